//! A call's changes to its task's own data, which an SDK stores inside the call's output.

use serde_json::{Value, json};

/// The field in which each SDK annotates a value.
const MARKERS: [&str; 2] = ["$python", "$typescript"];

/// Returns true if an output has changes.
pub(crate) fn are_in(output: &Value) -> bool {
    MARKERS.iter().any(|marker| !output[marker]["changes"].is_null())
}

/// Returns true if a field of the object named `parent` holds changes.
pub(crate) fn is_field(parent: &str, field: &str) -> bool {
    field == "changes" && MARKERS.contains(&parent)
}

/// Copies the changes to a corrected output that has none, because the tool does not run again.
pub fn carry_over(recorded: &Value, mut corrected: Value) -> Value {
    for marker in MARKERS {
        let changes = &recorded[marker]["changes"];
        if changes.is_null() {
            continue;
        }
        match corrected.get_mut(marker).and_then(Value::as_object_mut) {
            Some(own) => _ = own.entry("changes").or_insert_with(|| changes.clone()),
            None => corrected = json!({ marker: { "changes": changes }, "$value": corrected }),
        }
    }
    corrected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correction_keeps_the_changes_unless_it_has_its_own() {
        for marker in MARKERS {
            let with = |changes, value| json!({ marker: { "changes": changes }, "$value": value });
            let recorded = with(json!({ "price": 80 }), "old");
            let expected = with(json!({ "price": 80 }), "new");
            assert_eq!(carry_over(&recorded, json!("new")), expected);
            assert_eq!(carry_over(&recorded, json!({ marker: {}, "$value": "new" })), expected);
            assert_eq!(carry_over(&recorded, with(json!({}), "new")), with(json!({}), "new"));
        }
    }

    #[test]
    fn other_corrections_are_unchanged() {
        for recorded in [json!(1), json!({ "changes": {} }), json!({ "$python": "Denied" })] {
            assert_eq!(carry_over(&recorded, json!({ "usd": 2 })), json!({ "usd": 2 }));
        }
    }
}
