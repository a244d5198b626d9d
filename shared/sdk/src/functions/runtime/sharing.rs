//! Omits the parts of a call's arguments that an earlier call already stored.

use std::collections::BTreeMap;

use serde_json::Value;

/// A smaller part costs less to repeat than to look up.
pub(super) const SHARED_BYTES_MIN: usize = 256;

type Shared = BTreeMap<String, Option<usize>>;

#[derive(Default)]
pub(super) struct Difference {
    pub sent: Value,
    pub shared: Shared,
    pub saved_bytes: usize,
}

impl Difference {
    pub fn new(base: &Value, args: &Value) -> Self {
        let mut difference = Self::default();
        difference.sent = difference.remainder(base, args, "").unwrap_or_else(|| args.clone());
        difference
    }

    /// Returns the part of `new` to send, or `None` for all of it.
    fn remainder(&mut self, old: &Value, new: &Value, pointer: &str) -> Option<Value> {
        match (old, new) {
            _ if !pointer.is_empty() && old == new => {
                self.share(pointer, json_size(new), None).then_some(Value::Null)
            }
            (Value::String(old), Value::String(new)) => {
                let equal = old.bytes().zip(new.bytes()).take_while(|(a, b)| a == b).count();
                let length = new.floor_char_boundary(equal);
                self.share(pointer, length, Some(length)).then(|| new[length..].into())
            }
            (Value::Array(old), Value::Array(new)) => {
                let length = old.iter().zip(new).take_while(|(a, b)| a == b).count();
                let bytes = items_size(&new[..length]);
                self.share(pointer, bytes, Some(length)).then(|| new[length..].into())
            }
            (Value::Object(old), Value::Object(new)) => {
                let fields = new.iter().map(|(key, value)| {
                    let path = format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"));
                    let rest = old.get(key).and_then(|old| self.remainder(old, value, &path));
                    (key.clone(), rest.unwrap_or_else(|| value.clone()))
                });
                Some(Value::Object(fields.collect()))
            }
            _ => None,
        }
    }

    fn share(&mut self, pointer: &str, bytes: usize, length: Option<usize>) -> bool {
        if bytes < SHARED_BYTES_MIN {
            return false;
        }
        self.shared.insert(pointer.to_owned(), length);
        self.saved_bytes += bytes;
        true
    }
}

/// Estimates the size of a value as JSON.
pub(super) fn json_size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 2,
        Value::Array(items) => items_size(items),
        Value::Object(fields) => fields.iter().map(|(key, it)| key.len() + json_size(it) + 4).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 8,
    }
}

fn items_size(items: &[Value]) -> usize {
    items.iter().map(|item| json_size(item) + 1).sum()
}
