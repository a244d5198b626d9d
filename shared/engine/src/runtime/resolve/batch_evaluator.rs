//! Limits the resolved input that one commit carries.

use std::cell::Cell;

use standfast_domain::commit::batch::Evaluator;
use standfast_domain::error::DecideError;
use standfast_domain::flow::LimitRequest;
use standfast_domain::ids::StepId;
use standfast_domain::plan::StepPlan;
use standfast_domain::rules::{Resolution, StepReads};
use standfast_domain::state::record::Payload;
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use standfast_expressions::json_bytes;

use super::ExpressionEvaluator;

/// Bytes of resolved input after which further steps wait for the next commit. Without a limit,
/// 100 steps that read one large output would hold 100 copies in memory.
const BATCH_INPUT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Evaluates the expressions of one batch and counts what they produce.
#[derive(Default)]
pub(crate) struct BatchEvaluator {
    bytes: Cell<usize>,
}

impl Evaluator for BatchEvaluator {
    fn resolve_step(
        &self,
        view: &View,
        step: &StepId,
        now: Time,
    ) -> Result<Resolution, DecideError> {
        let resolution = ExpressionEvaluator.resolve_step(view, step, now)?;
        let bytes = match &resolution {
            Resolution::Run { with, check, .. } => with.iter().chain(check).map(json_bytes).sum(),
            Resolution::Children { with: Some(with), .. } => json_bytes(with),
            _ => 0,
        };
        self.bytes.set(self.bytes.get() + bytes);
        Ok(resolution)
    }

    fn reads(&self, step: &StepPlan) -> StepReads {
        ExpressionEvaluator.reads(step)
    }

    fn limits(
        &self,
        view: &View,
        step: &StepId,
    ) -> Result<Result<Vec<LimitRequest>, String>, DecideError> {
        ExpressionEvaluator.limits(view, step)
    }

    fn completion_fault(&self, view: &View) -> Result<Option<String>, DecideError> {
        ExpressionEvaluator.completion_fault(view)
    }

    fn task_output(&self, view: &View) -> Result<Option<Result<Payload, String>>, DecideError> {
        ExpressionEvaluator.task_output(view)
    }

    fn is_full(&self) -> bool {
        self.bytes.get() >= BATCH_INPUT_BYTES_MAX
    }
}
