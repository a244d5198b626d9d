//! Reads the evaluated labels of a step's declared side effect.

use serde_json::Value;

use super::View;
use crate::error::DecideError;
use crate::plan::{EffectLabels, StepPlan};
use crate::state::record::{Key, Record};

impl View {
    /// Returns the labels of a round. They still contain their templates until it is released.
    pub(crate) fn effect_labels(
        &self,
        step: &StepPlan,
        round: u32,
    ) -> Result<EffectLabels, DecideError> {
        let Some(effect) = &step.effect else { return Ok(EffectLabels::default()) };
        if effect.templated
            && let Some(Record::Value(description)) =
                self.get(&Key::Description(step.id.clone(), round))?
        {
            return Ok(effect.labels(description).shortened());
        }
        Ok(effect.labels(&Value::Null))
    }
}
