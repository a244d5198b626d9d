//! Evaluates a step's `once` key.

use serde_json::Value;
use standfast_domain::error::DecideError;
use standfast_domain::flow::once::OnceKey;
use standfast_domain::ids::StepId;
use standfast_domain::plan::flow::evaluated_key;
use standfast_domain::state::view::View;
use standfast_expressions::{find_faults_and_references, resolve_data};

use super::context::context;
use super::limits::input;

/// Evaluates the key on the input that would run. The inner error describes an invalid template.
pub(crate) fn once_key(view: &View, step: &StepId) -> Result<Result<OnceKey, String>, DecideError> {
    let Some(once) = view.definition(step)?.plan.once() else {
        return Ok(Err("the step has no `once`".to_owned()));
    };
    let template = Value::from(once.key.as_str());
    let (references, _) = find_faults_and_references(&template, "once");
    let (context, args) = (context(view, &references, 1, None)?, input(view, step)?);
    let key = context.and_then(|mut context| {
        context.local = Some(("args", args));
        let key = resolve_data(&template, &context, "once");
        evaluated_key(&key.map_err(|(_, error)| error.to_string())?)
    });
    let tenant = view.meta()?.submitted_by.tenant();
    Ok(key
        .map(|key| OnceKey::new(once.app.as_ref(), tenant.as_ref(), &key))
        .map_err(|why| format!("once: {why}")))
}
