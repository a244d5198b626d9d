//! Predicts which steps will wait for approval, for previews and explanations.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::batch::Evaluator;
use standfast_domain::commit::batch::dry_run::{approvals_after_rewind, approvals_in_fork};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::plan::Uses;
use standfast_domain::rules::{RewindRequest, Submission, steps_to_approve};
use standfast_domain::state::hold::Answer;
use standfast_domain::state::record::{Definition, Key, Phase, StepStatus};
use standfast_domain::state::view::View;

use crate::dispatch::claims::view_error;
use crate::queries::summary::TaskSummary;
use crate::runtime::resolve::ExpressionEvaluator;
use crate::{Engine, EngineError};

/// Held steps for which an explanation predicts the consequences of a replaced value.
const HOLDS_MAX: usize = 20;

/// The upcoming steps that an approval upstream will not cover.
#[derive(Clone, Debug, Default)]
pub struct Reapprovals {
    /// If the task continues as it is.
    usual: Vec<StepId>,
    /// If an answer replaces the values of a held step.
    after: BTreeMap<(StepId, Answer), Vec<StepId>>,
}

impl Reapprovals {
    /// Returns the steps that need approval again after an answer to a step, or without one.
    pub fn after(&self, answer: Option<(&StepId, Answer)>) -> &[StepId] {
        let special = answer.and_then(|(step, answer)| self.after.get(&(step.clone(), answer)));
        special.unwrap_or(&self.usual)
    }
}

/// Predicts which of the steps in `definitions` will need approval again.
pub(crate) async fn reapprovals(
    engine: &Engine,
    summary: &TaskSummary,
    definitions: &BTreeMap<StepId, Definition>,
) -> Result<Reapprovals, EngineError> {
    let header = &summary.records.header;
    let is_guarded =
        header.has_added_guards || definitions.values().any(|it| !it.guards.is_empty());
    if !is_guarded || header.phase != Phase::Main {
        return Ok(Reapprovals::default());
    }
    let steps: Vec<StepId> = definitions.keys().cloned().collect();
    let predict = |view: &View| {
        view.require([Key::Header])?;
        view.require_steps(&steps)?;
        let after = |answered| {
            let reads = |step: &_| ExpressionEvaluator.reads(step);
            steps_to_approve(view.clone(), &steps, answered, &reads).map(|mut found| {
                found.retain(|it| definitions.get(it).is_some_and(|it| it.plan.approval.is_none()));
                found
            })
        };
        let mut all = Reapprovals { usual: after(None)?, after: BTreeMap::new() };
        for live in summary.active_steps.iter().take(HOLDS_MAX) {
            let StepStatus::Held { hold } = &live.state.status else { continue };
            let answer = match definitions.get(&live.step).map(|it| &it.plan.uses) {
                Some(Uses::Approval(_)) => Answer::Modify,
                _ => Answer::Respond,
            };
            if hold.answers().contains(&answer) {
                all.after.insert((live.step.clone(), answer), after(Some((&live.step, answer)))?);
            }
        }
        Ok(all)
    };
    match engine.query(&summary.records.task, predict).await {
        Err(EngineError::Refused(_)) => Ok(Reapprovals::default()), // the task was removed
        result => result,
    }
}

/// Returns the steps that will wait for approval after a rewind that reruns some steps.
pub(crate) async fn after_rewind(
    engine: &Engine,
    task: &TaskId,
    request: &RewindRequest,
    rerun: &[StepId],
) -> Result<Vec<StepId>, EngineError> {
    let now = engine.now().await?;
    engine
        .query(task, |view| approvals_after_rewind(view, request, rerun, now, &ExpressionEvaluator))
        .await
}

/// Returns the steps that will wait for approval in a fork that is not created yet.
#[boxed]
pub async fn in_fork(
    engine: &Engine,
    task: &TaskId,
    submission: &Submission,
) -> Result<Vec<StepId>, EngineError> {
    let now = engine.now().await?;
    approvals_in_fork(task, submission, now, &ExpressionEvaluator).map_err(view_error)
}
