//! The conditions under which a task can be forked.

use std::collections::BTreeSet;

use super::Inheritance;
use crate::error::{CommandRejection, DecideError};
use crate::plan::{Fault, Plan, StepPlan, Uses};
pub use crate::rules::steps::foreign_callbacks::require_no_foreign_callback;
use crate::state::ceiling::Ceiling;
use crate::state::record::{Header, StopMode};
use crate::state::view::View;

/// Rejects a fork that could repeat, or rely on, effects which only other generations know.
pub fn require_known_effects(source: &Header, has_new_plan: bool) -> Result<(), CommandRejection> {
    let lineage = source.lineage();
    let why = match (&lineage.superseded, &lineage.chain) {
        _ if lineage.turn.is_some() => {
            "it is a turn of a conversation; rewind or correct it instead".to_owned()
        }
        (Some((by, _)), _) => format!("a rewind of task {by} has replaced it; fork that task"),
        _ if has_new_plan && let Some(first) = source.earlier_generations() => format!(
            "a new plan could repeat the side effects of earlier generations; change only the \
             input, or fork task {first} with `--from`"
        ),
        (None, Some(chain)) if chain.generation > 1 && chain.undone.is_some() => format!(
            "it relies on side effects of earlier generations, which have been undone; fork task \
             {} with `--from 0`",
            chain.first
        ),
        _ => return Ok(()),
    };
    Err(CommandRejection::ForkRefused(why))
}

/// Rejects a fork that would inherit receipts which are about to be undone.
pub fn require_no_pending_undo(source: &View) -> Result<(), DecideError> {
    let header = source.header()?;
    let undoes_all = source.gate()?.stop.is_some_and(|stop| stop.mode == StopMode::Undo);
    if header.state.is_final() || (header.undo_open == 0 && !undoes_all) {
        return Ok(());
    }
    let why = format!("task {} is undoing side effects; fork it afterwards", source.task());
    Err(CommandRejection::ForkRefused(why).into())
}

impl Inheritance {
    /// Rejects a fork with a new input or plan that keeps a planned approval step, or the
    /// answer of a named person. Its condition and its request were evaluated for other values.
    pub fn require_no_kept_approval(&self, plan: &Plan) -> Result<(), CommandRejection> {
        let is_decision = |step: &StepPlan| match &step.uses {
            Uses::Input(request) => !request.by.is_empty() || !plan.approvers.is_empty(),
            uses => matches!(uses, Uses::Approval(_)),
        };
        let kept = plan.steps.iter().find(|step| is_decision(step) && self.keeps(&step.id));
        let Some(StepPlan { id, .. }) = kept else { return Ok(()) };
        Err(CommandRejection::ForkRefused(format!(
            "the approval at `{id}` does not cover the new input or plan; fork from an earlier \
             step, or from 0"
        )))
    }

    /// Rejects a new plan that uses the ID of an inherited added step or call.
    pub(super) fn require_free_ids(&self, plan: &Plan) -> Result<(), CommandRejection> {
        let planned = BTreeSet::from_iter(plan.steps.iter().chain(&plan.finally).map(|it| &it.id));
        for (by, inherited) in &self.steps {
            let added = inherited.result.iter().flat_map(|result| &result.added);
            let calls = inherited.journal.iter().flat_map(|journal| &journal.calls);
            let mut ids = added.map(|added| &added.definition.plan.id).chain(calls);
            if let Some(id) = ids.find(|id| planned.contains(id)) {
                return Err(CommandRejection::ForkRefused(format!(
                    "step `{by}` has already added a step `{id}`; use another ID in the new plan, \
                     or fork from before `{by}`"
                )));
            }
        }
        Ok(())
    }

    /// Checks the inherited added steps against the ceiling of the caller who forks.
    pub fn ceiling_violations(&self, ceiling: &Ceiling) -> Vec<Fault> {
        let results = self.steps.values().filter_map(|inherited| inherited.result.as_ref());
        let added = results.flat_map(|result| &result.added);
        let added: Vec<StepPlan> = added.map(|added| added.definition.plan.clone()).collect();
        ceiling.step_violations(&added, "/then")
    }
}

/// Moves a checkpoint back over the events that only note forks from the same point.
pub fn before_forks(view: &View, checkpoint: u64) -> Result<u64, DecideError> {
    let forks = view.forks()?;
    let last = forks.last().map_or(checkpoint, |fork| fork.checkpoint);
    let noted = forks.iter().rev().take_while(|fork| fork.checkpoint == last).count();
    Ok(if last + noted as u64 == checkpoint { last } else { checkpoint })
}
