//! Finds the values that a step's expressions read, without evaluating them.

use std::collections::BTreeSet;

use standfast_domain::ids::StepId;
use standfast_domain::plan::StepPlan;
use standfast_domain::rules::StepReads;
use standfast_expressions::{Expression, find_faults_and_references};

pub(super) fn of(step: &StepPlan) -> StepReads {
    let condition = step.condition.as_deref().and_then(|text| Expression::parse(text).ok());
    let mut references = condition.map(|it| it.references().clone()).unwrap_or_default();
    let in_condition = step_ids(std::mem::take(&mut references.steps).iter());
    let check = step.effect.as_ref().and_then(|effect| effect.check.as_ref());
    let templates = step.templates();
    let values =
        [Some(&*templates), check.map(|it| &it.with), step.approval_request().map(|it| &it.card)];
    for value in values.into_iter().flatten().chain(&step.effect_templates()) {
        references.merge(&find_faults_and_references(value, "").0);
    }
    StepReads {
        in_values: step_ids(references.steps.iter().chain(&references.artifacts)),
        in_condition,
        input_fields: references.input_fields,
        whole_input: references.whole_input,
    }
}

/// Extracts the steps from names of the form `STEP` or `STEP/ARTIFACT`.
fn step_ids<'n>(names: impl Iterator<Item = &'n String>) -> BTreeSet<StepId> {
    names.filter_map(|name| StepId::new(name.split('/').next()?).ok()).collect()
}
