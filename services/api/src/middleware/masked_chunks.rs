//! Masks the sensitive values that a stream has split across chunks.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::masking::{MASK, Masker};

#[derive(Default)]
pub(super) struct ChunkMasks {
    /// Whether the stream may start inside a value.
    pub is_resumed: bool,
    steps: BTreeMap<String, StepText>,
}

#[derive(Default)]
struct StepText {
    /// The end of the text so far, which may be the start of a value.
    pending: String,
    /// Whether a chunk has been outside all values.
    is_aligned: bool,
}

impl ChunkMasks {
    pub fn mask(&mut self, masker: &Masker, event: &mut Value) {
        let step = event["step"].to_string();
        let field = if event["data"].is_string() { "/data" } else { "/data/text" };
        let Some(Value::String(text)) = event.pointer_mut(field) else { return };
        let step = self.steps.entry(step).or_default();
        step.is_aligned = step.is_aligned || !self.is_resumed || !masker.may_start_inside(text);
        masker.mask_chunk(&mut step.pending, text);
        if !step.is_aligned {
            MASK.clone_into(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn at_most_three_bytes_of_a_split_value_are_shown() {
        let (mut masker, text) = (Masker::default(), "card 4242123456789999, and so on");
        masker.add("card", &json!("4242123456789999"));
        for (size, from) in (1..12).flat_map(|size| (0..20).map(move |from| (size, from))) {
            let mut masks = ChunkMasks { is_resumed: from > 0, ..ChunkMasks::default() };
            let shown = String::from_iter(text.as_bytes()[from..].chunks(size).map(|chunk| {
                let mut event = json!({ "step": "a", "data": str::from_utf8(chunk).unwrap() });
                masks.mask(&masker, &mut event);
                event["data"].as_str().unwrap().to_owned()
            }));
            let digits = shown.bytes().filter(u8::is_ascii_digit).count();
            assert!(digits <= 3 && shown.ends_with(" on"), "{size}, {from}: {shown}");
        }
    }
}
