//! The `workspace` field of a step.

use serde_json::Value;

use super::StepPlan;
use super::faults::FaultCollector;
use super::fields::ObjectFields;
use super::flow::LimitPlan;
use crate::flow::{LimitKind, Terms};

/// Validates a workspace step. Workspace steps run one at a time, under a concurrency limit of
/// their task.
pub(super) fn restrict(
    fields: &ObjectFields<'_>,
    step: &mut StepPlan,
    errors: &mut FaultCollector,
) {
    if !step.workspace {
        return;
    }
    let error = match step.uses.as_str() {
        _ if step.function => {
            "a function cannot have a workspace; set it on the steps that it calls"
        }
        _ if step.limits.iter().any(|limit| limit.terms.kind() == LimitKind::Concurrency) => {
            "a workspace step cannot have `concurrency`; use `rate`, or limit its queue's workers"
        }
        "exec" if fields.has("artifact") => {
            "an `exec` step cannot have both `workspace` and `artifact`; later workspace steps \
             see its files"
        }
        "http" => "an `http` step has no files",
        _ => {
            let (key, terms) = ("workspace".to_owned(), Terms::Max(1));
            return step
                .limits
                .insert(0, LimitPlan { key, terms, weight: Value::Null, is_shared: false });
        }
    };
    errors.push(fields.field_pointer("workspace"), error);
}
