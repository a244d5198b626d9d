//! Carries the journal of a function into a fork.
//!
//! The fork restores the calls one at a time before it releases the function. They therefore settle
//! in their original order, and a journal of any length needs only bounded commits.

use std::collections::BTreeSet;

use super::Inheritance;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::Plan;
use crate::rules::rewind::failed_steps::causes;
use crate::state::record::{CallKind, Definition, InheritedJournal, StepStatus};
use crate::state::view::View;

impl Inheritance {
    /// Adds the journal that a function had at the checkpoint. Returns its calls.
    pub(super) fn add_journal<'v>(
        &mut self,
        task: &'v View,
        plan: &Plan,
        function: &StepId,
    ) -> Result<Vec<&'v Definition>, DecideError> {
        let state = task.function(function)?;
        let is_replaced = || plan.steps.iter().any(|it| it.id == *function && !it.function);
        if state.length == 0 || is_replaced() {
            return Ok(Vec::new());
        }
        let mut journal = task.journal(function, 0..state.length)?;
        if self.retries_failures {
            // As in a rewind, the calls that had seen a failure are made again too.
            let mut causes = causes(task, function)?;
            // A call that has used up its retries fails a child task without reaching the code.
            task.require_steps(journal.iter().copied())?;
            let has_failed =
                |call: &&&StepId| task.step(call).is_ok_and(|it| super::has_failed(&it.status));
            let last = journal.iter().rfind(has_failed).filter(|_| causes.is_empty());
            causes.extend(last.map(|call| (*call).clone()));
            let first = journal.iter().position(|call| causes.contains(*call));
            let first = first.map_or(u32::MAX, |position| position as u32);
            let seen =
                |call| task.definition(call).ok().and_then(|it| Some(it.call.as_ref()?.seen));
            journal
                .retain(|call| !causes.contains(*call) && seen(call).is_some_and(|it| it <= first));
        }
        if !matches!(task.step(function)?.status, StepStatus::Succeeded { .. }) {
            self.drop_open_callbacks(task, &mut journal)?;
        }
        // Forking with a new input means keeping the results that the old input produced.
        let kept_until = if *task.input()? == plan.input { state.kept_until } else { state.length };
        let calls = journal.iter().copied().cloned().collect();
        self.step(function, task.task()).journal = Some(InheritedJournal { calls, kept_until });
        let mut definitions = Vec::with_capacity(journal.len());
        for call in journal {
            let definition = task.definition(call)?;
            let mut copy = Definition { inherits: true, ..self.adapt(definition, plan) };
            if let Some(call) = &mut copy.call {
                // The calls that stored these may be open or withdrawn.
                call.cleanup = state.cleanup.clone().filter(|_| definitions.is_empty());
                call.start = state.start.clone().filter(|_| definitions.is_empty());
            }
            self.step(call, task.task()).call = Some(Box::new(copy));
            definitions.push(definition);
        }
        Ok(definitions)
    }

    /// Drops the callbacks that still have to be awaited, and the calls that had seen them. Their
    /// URLs name the source, so the new task needs its own.
    fn drop_open_callbacks(
        &self,
        task: &View,
        journal: &mut Vec<&StepId>,
    ) -> Result<(), DecideError> {
        let mut calls =
            journal.iter().map(|it| task.definition(it)).collect::<Result<Vec<_>, _>>()?;
        loop {
            let awaited = BTreeSet::from_iter(calls.iter().filter_map(|it| it.awaited_callback()));
            let is_open =
                |it: &&Definition| it.creates_callback() && !awaited.contains(&it.plan.id);
            let Some(first) = calls.iter().position(is_open) else { break };
            let callback = &calls.remove(first).plan.id;
            let has_seen =
                |it: &Definition| it.call.as_ref().is_some_and(|it| it.seen as usize > first);
            let has_run =
                |it: &Definition| it.call.as_ref().is_some_and(|it| it.kind != CallKind::Value);
            if !self.retries_failures && calls.iter().any(|it| has_seen(it) && has_run(it)) {
                let why = format!(
                    "the URL of `{callback}` can only complete the original task; fork from \
                     `{callback}` to get a new URL, or from `{callback}.wait` to keep its result"
                );
                return Err(CommandRejection::ForkRefused(why).into());
            }
            calls.retain(|it| !has_seen(it));
        }
        let kept = BTreeSet::from_iter(calls.iter().map(|it| &it.plan.id));
        journal.retain(|call| kept.contains(call));
        Ok(())
    }
}
