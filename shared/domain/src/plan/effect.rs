//! Templates in the `says` and `target` of a declared side effect.
//!
//! They are evaluated once, when the step is released, and stored in the step's description record.

use serde_json::Value;

use super::values::WORDS_BYTES_MAX;
use super::{EffectClass, EffectPlan, StepPlan};

/// The field of the description record that holds the evaluated `says` and `target`.
pub const EFFECT_LABELS_FIELD: &str = "effect";

/// Describes a side effect to approvers and operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EffectLabels {
    /// The system or resource that it changes.
    pub target: Option<String>,
    /// A summary of the change.
    pub says: Option<String>,
}

impl EffectLabels {
    /// Shortens both labels to the size that an effect's intent accepts.
    pub fn shortened(mut self) -> Self {
        for text in self.target.iter_mut().chain(&mut self.says) {
            if text.len() > WORDS_BYTES_MAX {
                text.truncate(text.floor_char_boundary(WORDS_BYTES_MAX - '…'.len_utf8()));
                text.push('…');
            }
        }
        self
    }
}

impl EffectPlan {
    /// Creates an effect without labels or a check.
    pub fn new(class: EffectClass) -> Self {
        Self { class, target: None, says: None, check: None, templated: false, once: None }
    }

    /// Returns `says` and `target` as an object, if either must be evaluated.
    pub fn templates(&self) -> Option<Value> {
        let fields = [("target", &self.target), ("says", &self.says)].into_iter();
        let fields = fields.filter_map(|(name, text)| Some((name, text.as_deref()?)));
        self.templated.then(|| fields.collect())
    }

    /// Returns the evaluated labels from the step's description record, or else those in the plan.
    pub fn labels(&self, description: &Value) -> EffectLabels {
        let label = |name: &str, planned: &Option<String>| match description[EFFECT_LABELS_FIELD]
            .get(name)
        {
            Some(Value::String(text)) => Some(text.clone()),
            Some(other) => Some(other.to_string()),
            None => planned.clone(),
        };
        EffectLabels { target: label("target", &self.target), says: label("says", &self.says) }
    }
}

impl StepPlan {
    /// Returns the [templates](EffectPlan::templates) of the step's declared effect.
    pub fn effect_templates(&self) -> Option<Value> {
        self.effect.as_ref()?.templates()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_older_stored_effect_stays_literal_and_keeps_its_encoding() {
        let stored = r#"{"class":"irreversible","says":"${{ anything }}"}"#;
        let effect: EffectPlan = serde_json::from_str(stored).unwrap();
        assert_eq!(effect.templates(), None);
        assert_eq!(serde_json::to_string(&effect).unwrap(), stored);
    }

    #[test]
    fn evaluated_labels_become_strings_that_fit_an_intent() {
        let description = json!({ "effect": { "target": 7, "says": "é".repeat(200) } });
        let labels = EffectPlan::new(EffectClass::Irreversible).labels(&description).shortened();
        assert_eq!(labels.target.as_deref(), Some("7"));
        assert_eq!(labels.says, Some("é".repeat(126) + "…"));
    }
}
