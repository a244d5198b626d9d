//! Repairs diagnostic text in a request, so that it cannot invalidate the outcome beside it.
//!
//! JavaScript produces an unpaired surrogate when it truncates a string inside an emoji, and Python
//! when it decodes an invalid file name.

use serde_json::Value;

/// Replaces unpaired surrogates in JSON text by U+FFFD if all of them are within the values at
/// `pointers`. Returns `None` if there are none, or if that would alter any other value.
pub fn repair_diagnostics(json: &[u8], pointers: &[&str]) -> Option<Vec<u8>> {
    let offsets = unpaired_surrogates(json);
    if offsets.is_empty() {
        return None;
    }
    let replaced_by = |escape: &[u8; ESCAPE_BYTES]| {
        let mut text = json.to_vec();
        offsets.iter().for_each(|at| text[*at..][..ESCAPE_BYTES].copy_from_slice(escape));
        text
    };
    let other_values = |text: &[u8]| {
        let mut value: Value = serde_json::from_slice(text).ok()?;
        for pointer in pointers {
            value.pointer_mut(pointer).map(Value::take);
        }
        Some(value)
    };
    // The other values contain no surrogate if they do not depend on its replacement.
    let repaired = replaced_by(br"\ufffd");
    (other_values(&repaired)? == other_values(&replaced_by(br"\u0020"))?).then_some(repaired)
}

/// The length of `\uXXXX`.
const ESCAPE_BYTES: usize = 6;

fn unpaired_surrogates(json: &[u8]) -> Vec<usize> {
    let unit = |at: usize| {
        let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(byte) = json.get(at) {
        at += match unit(at) {
            Some(0xd800..=0xdbff) if matches!(unit(at + ESCAPE_BYTES), Some(0xdc00..=0xdfff)) => {
                2 * ESCAPE_BYTES
            }
            Some(0xd800..=0xdfff) => {
                found.push(at);
                ESCAPE_BYTES
            }
            _ if *byte == b'\\' => 2,
            _ => 1,
        };
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unpaired_surrogates_in_diagnostics_are_replaced() {
        let repair = |text: &str| repair_diagnostics(text.as_bytes(), &["/error"]);
        let broken = r#"{"error":["a\ud83d","\udc80\ud83d\ude00"],"output":"\\ud83d"}"#;
        let fixed = r#"{"error":["a\ufffd","\ufffd\ud83d\ude00"],"output":"\\ud83d"}"#;
        assert_eq!(repair(broken), Some(fixed.into()));
        assert_eq!(repair(fixed), None);
        assert_eq!(repair(r#"{"error":"\ud83d","output":"\ud83d"}"#), None);
        assert_eq!(repair(r#"{"error":"\ud83d\"#), None);
    }
}
