//! Evaluates the keys and weights of a step's limits.

use serde_json::Value;
use standfast_domain::error::DecideError;
use standfast_domain::flow::LimitRequest;
use standfast_domain::ids::StepId;
use standfast_domain::plan::flow::LimitPlan;
use standfast_domain::state::record::Record;
use standfast_domain::state::view::View;
use standfast_expressions::{find_faults_and_references, has_templates, resolve_data};

use super::context::context;

/// Evaluates the limits for each try, on the input that would run, so an approver's edit applies.
pub(super) fn evaluate(
    view: &View,
    step: &StepId,
) -> Result<Result<Vec<LimitRequest>, String>, DecideError> {
    let limits = &view.definition(step)?.plan.limits;
    let tenant = match view.header()?.tenant_budget {
        Some(_) => view.meta()?.submitted_by.tenant(),
        None => None,
    };
    let tenant = tenant.as_ref();
    let templates = Value::from_iter(limits.iter().map(LimitPlan::templates));
    if !has_templates(&templates) {
        return Ok(limits.iter().map(|limit| limit.request(&limit.templates(), tenant)).collect());
    }
    let (references, _) = find_faults_and_references(&templates, "");
    let mut context = match context(view, &references, 1, None)? {
        Ok(context) => context,
        Err(message) => return Ok(Err(message)),
    };
    if references.locals.contains("args") {
        context.local = Some(("args", input(view, step)?));
    }
    let evaluate = |limit: &LimitPlan| {
        let evaluated = resolve_data(&limit.templates(), &context, limit.terms.kind().as_str());
        limit.request(&evaluated.map_err(|(pointer, error)| format!("{pointer}: {error}"))?, tenant)
    };
    Ok(limits.iter().map(evaluate).collect())
}

pub(super) fn input(view: &View, step: &StepId) -> Result<Value, DecideError> {
    let definition = view.definition(step)?;
    if let Some(key) = view.step(step)?.input_key(step)
        && let Some(Record::Value(input)) = view.get(&key)?
    {
        return Ok(input.clone());
    }
    Ok(view.defined_input(definition)?.into_owned())
}
