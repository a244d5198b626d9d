//! Fills in the approval request and effect labels of a call.
//!
//! Code builds these strings, often from user data. Only a template that reads `args` and nothing
//! else is evaluated, and it shows only what the request shows anyway. All other text is literal.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use standfast_domain::error::DecideError;
use standfast_domain::plan::{EFFECT_LABELS_FIELD, StepPlan};
use standfast_domain::rules::Resolution;
use standfast_domain::state::record::Definition;
use standfast_domain::state::view::View;
use standfast_expressions::{EvaluationContext, References, Template, has_templates, json_bytes};

use super::DESCRIPTION_BYTES_MAX;

/// Resolves a call whose input has no templates.
pub(super) fn resolve(view: &View, call: &Definition) -> Result<Resolution, DecideError> {
    let plan = &call.plan;
    if plan.approval.is_none() && plan.effect.is_none() {
        return Ok(Resolution::PLAIN);
    }
    let input = view.defined_input(call)?;
    let mut shown = plan.approval.as_ref().map_or_else(|| json!({}), |it| it.card.clone());
    if let Some(effect) = &plan.effect {
        let labels = [("target", &effect.target), ("says", &effect.says)].into_iter();
        let labels = labels.filter_map(|(name, text)| Some((name, text.as_deref()?)));
        shown[EFFECT_LABELS_FIELD] = labels.collect();
    }
    let description = has_templates(&shown).then(|| {
        let local = Some(("args", arguments(plan, &input)));
        fill(&mut shown, &EvaluationContext { local, ..EvaluationContext::default() });
        shown
    });
    // A call that gained its approval or effect later may be stored as a delta, but approvals and
    // the effect ledger compare whole inputs.
    let is_delta =
        call.original_policy.is_some() && call.call.as_ref().is_some_and(|it| it.deltas > 0);
    Ok(Resolution::Run {
        with: is_delta.then(|| input.into_owned()),
        check: None,
        description: description.filter(|it| json_bytes(it) <= DESCRIPTION_BYTES_MAX),
        is_exempt: false,
    })
}

/// Returns the value of `args`: a step's input, with the default arguments that it omits.
pub(super) fn arguments(step: &StepPlan, input: &Value) -> Value {
    let Value::Object(given) = input else { return input.clone() };
    step.defaults.clone().into_iter().chain(given.clone()).collect()
}

fn fill(shown: &mut Value, context: &EvaluationContext) {
    match shown {
        Value::String(text) => *text = filled(text, context),
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, context)),
        Value::Object(fields) => fields.values_mut().for_each(|field| fill(field, context)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn filled(mut rest: &str, context: &EvaluationContext) -> String {
    let mut text = String::new();
    while let Some(start) = rest.find("${{")
        && let Some(length) = rest[start..].find("}}")
    {
        let (template, after) = rest[start..].split_at(length + "}}".len());
        text.push_str(&rest[..start]);
        match evaluate(template, context) {
            Some(Value::String(value)) => text.push_str(&value),
            Some(value) => text.push_str(&value.to_string()),
            None => text.push_str(template),
        }
        rest = after;
    }
    text + rest
}

fn evaluate(template: &str, context: &EvaluationContext) -> Option<Value> {
    let template = Template::parse(template).ok()??;
    let local_fields = template.references().local_fields.clone();
    let only_args =
        References { locals: BTreeSet::from(["args"]), local_fields, ..References::default() };
    (*template.references() == only_args).then(|| template.evaluate(context).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_templates_that_read_the_arguments_are_evaluated() {
        let local = Some(("args", json!({ "cents": 10, "note": "${{ args.cents }}" })));
        let context = EvaluationContext { local, ..EvaluationContext::default() };
        let text = "${{ args.cents }}, ${{ args.cents * 2 }}, ${{ args.note }}";
        assert_eq!(filled(text, &context), "10, 20, ${{ args.cents }}");
        for literal in ["${{ 1 + 1 }}", "${{ secrets.KEY }}", "${{ args.x }}", "${{ input }} ${{"] {
            assert_eq!(filled(literal, &context), literal);
        }
    }
}
