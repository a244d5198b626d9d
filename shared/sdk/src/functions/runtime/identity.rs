//! The IDs and fingerprints by which replay recognizes a call.

use std::collections::{BTreeMap, HashMap};

use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::checked_bytes::sha256;

const NAME_CHARS_MAX: usize = 64;
/// Leaves room for a counter in a step ID.
const STEM_CHARS_MAX: usize = 53;
const SUFFIX_DIGITS: usize = 8;
const FINGERPRINT_DIGITS: usize = 16;
/// The values of `uses` that the server interprets itself.
const BUILT_IN: [&str; 7] = ["http", "exec", "timer", "task", "approval", "input", "signal"];

#[derive(Default)]
pub(super) struct CallIds(HashMap<String, u32>);

impl CallIds {
    /// Returns the next ID for a name that includes its prefix.
    pub fn next(&mut self, name: &str) -> String {
        let mut stem = name.replace(|it| !is_name_char(it), "_");
        if !stem.starts_with(|first: char| first.is_ascii_alphanumeric()) {
            stem.insert(0, 'x');
        }
        if stem.len() > STEM_CHARS_MAX {
            let start = &stem[..STEM_CHARS_MAX - SUFFIX_DIGITS - 1];
            stem = format!("{start}_{}", &sha256(stem.as_bytes())[..SUFFIX_DIGITS]);
        }
        let count = self.0.entry(stem.clone()).or_default();
        *count += 1;
        format!("{stem}-{count}")
    }
}

/// Returns the prefix of the calls of the function that runs as `step`.
pub(super) fn root_prefix(step: &str) -> String {
    if step == "main" { String::new() } else { format!("{step}.") }
}

pub(crate) fn is_handler_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(is_name_char)
        && name.len() <= NAME_CHARS_MAX
        && !BUILT_IN.contains(&name)
}

fn is_name_char(it: char) -> bool {
    it.is_ascii_alphanumeric() || "._-".contains(it)
}

/// Digests a target and its arguments, ignoring the order of keys.
pub(crate) fn fingerprint(target: &str, args: &Value) -> String {
    let json = serde_json::to_vec(&(target, Sorted(args))).expect("JSON values are serializable");
    sha256(&json)[..FINGERPRINT_DIGITS].to_owned()
}

/// Sorts keys even if another crate enables the `preserve_order` feature of `serde_json`.
struct Sorted<'a>(&'a Value);

impl Serialize for Sorted<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(Sorted)),
            Value::Object(fields) => {
                let fields = fields.iter().map(|(key, value)| (key, Sorted(value)));
                fields.collect::<BTreeMap<_, _>>().serialize(serializer)
            }
            scalar => scalar.serialize(serializer),
        }
    }
}
