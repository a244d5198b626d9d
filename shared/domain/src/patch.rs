//! Values that omit the parts which they share with another value.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum number of copies in a patch, which bounds the size of its result.
const COPIES_MAX: usize = 32;

/// A value, without the parts that its copies restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    pub value: Value,
    /// Applied in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<SharedPart>,
}

/// Adds part of an array, string or object of the base to one of the same type in the value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SharedPart {
    /// The JSON Pointer of the target.
    pub to: String,
    /// The JSON Pointer of the source, if it differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Where the items or bytes are inserted.
    #[serde(skip_serializing_if = "is_zero")]
    pub at: usize,
    /// The first item or byte to copy.
    #[serde(skip_serializing_if = "is_zero")]
    pub start: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub count: usize,
    /// An object gets all fields that it lacks, except these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl Patch {
    /// Returns the whole value. A copy moves its source, so a chain of patches takes linear time.
    pub fn apply(mut self, mut base: Value) -> Result<Value, String> {
        if self.copies.len() > COPIES_MAX {
            return Err(format!("expected at most {COPIES_MAX} copies"));
        }
        let may_overlap = self.copies.iter().any(|copy| copy.from.is_some());
        for copy in &self.copies {
            let source = base.pointer_mut(copy.from.as_ref().unwrap_or(&copy.to));
            let source = source.map(|it| if may_overlap { it.clone() } else { it.take() });
            source
                .zip(self.value.pointer_mut(&copy.to))
                .and_then(|(source, target)| copy.apply(source, target))
                .ok_or_else(|| format!("the copy to `{}` does not match its base", copy.to))?;
        }
        Ok(self.value)
    }
}

impl SharedPart {
    fn apply(&self, source: Value, target: &mut Value) -> Option<()> {
        let end = self.start.checked_add(self.count)?;
        match (source, target) {
            (Value::Array(mut items), Value::Array(own))
                if end <= items.len() && self.at <= own.len() =>
            {
                items.truncate(end);
                items.splice(..self.start, own.drain(..self.at));
                items.append(own);
                *own = items;
            }
            (Value::String(mut text), Value::String(own)) => {
                let (before, after) = own.split_at_checked(self.at)?;
                text.get(self.start..end)?;
                text.replace_range(end.., after);
                text.replace_range(..self.start, before);
                *own = text;
            }
            (Value::Object(mut fields), Value::Object(own)) => {
                self.without.iter().for_each(|name| drop(fields.shift_remove(name)));
                fields.extend(std::mem::take(own));
                *own = fields;
            }
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_patches_of_the_sdks_restore_their_values() {
        let vectors = include_str!("../../sdks/vectors/patches.json");
        for case in serde_json::from_str::<Vec<Value>>(vectors).unwrap() {
            let patch = Patch::deserialize(&case["patch"]).unwrap();
            assert_eq!(
                patch.apply(case["base"].clone()).unwrap(),
                case["value"],
                "{}",
                case["name"]
            );
        }
    }

    #[test]
    fn a_copy_that_does_not_fit_is_an_error() {
        for (base, value, copy) in [
            (json!([1]), json!([]), json!({ "count": 2 })),
            (json!([1]), json!([]), json!({ "at": 1 })),
            (json!("é"), json!(""), json!({ "count": 1 })),
            (json!({}), json!([]), json!({})),
            (json!([1]), json!([]), json!({ "start": u64::MAX, "count": 1 })),
        ] {
            let patch = Patch::deserialize(json!({ "value": value, "copies": [copy] })).unwrap();
            assert!(patch.apply(base).is_err(), "{copy}");
        }
    }
}
