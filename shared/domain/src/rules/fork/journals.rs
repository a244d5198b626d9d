//! Carries the journal of a function into a fork.
//!
//! The fork restores the calls one at a time before it releases the function. They therefore settle
//! in their original order, and a journal of any length needs only bounded commits.

use super::Inheritance;
use crate::digest::RecordsDigest;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Plan;
use crate::rules::Decision;
use crate::state::event::Change;
use crate::state::record::{Definition, InheritedJournal, Key, Record};
use crate::state::view::View;

/// The number of calls whose records are loaded in one round trip.
const PREFETCH_CALLS: usize = 64;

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
        let journal = task.journal(function, 0..state.length)?;
        // Forking with a new input means keeping the results that the old input produced.
        let kept_until = if *task.input()? == plan.input { state.kept_until } else { state.length };
        let calls = journal.iter().copied().cloned().collect();
        self.step(function, task.task()).journal = Some(InheritedJournal { calls, kept_until });
        let mut definitions = Vec::with_capacity(journal.len());
        for call in journal {
            let definition = task.definition(call)?;
            let copy = Definition { inherits: true, ..self.adapt(definition, plan) };
            self.step(call, task.task()).call = Some(Box::new(copy));
            definitions.push(definition);
        }
        Ok(definitions)
    }
}

/// Adds the next inherited call of a function. Returns `None` once all have settled.
pub(super) fn restore(
    view: &View,
    function: &StepId,
    journal: &InheritedJournal,
) -> Result<Option<Decision>, DecideError> {
    let state = view.function(function)?;
    let position = state.length as usize;
    let Some(step) = journal.calls.get(position) else { return Ok(None) };
    if !state.open.is_empty() {
        return Ok(Some(Decision::unchanged()));
    }
    let page = journal.calls[position..].iter().take(PREFETCH_CALLS - position % PREFETCH_CALLS);
    let keys = [Key::Inherited, Key::Step, Key::Effects];
    view.require(page.flat_map(|call| keys.map(|key| key(call.clone()))))?;
    let Some(definition) = view.inherited(step)?.and_then(|it| it.call.clone()) else {
        return Ok(None);
    };
    let mut payloads = vec![(Key::Definition(step.clone()), Record::Definition(definition))];
    let added = Change::StepsAdded {
        by: function.clone(),
        steps: vec![(step.clone(), 0)],
        definitions_sha256: RecordsDigest::of(&payloads),
    };
    payloads.push((Key::Order(view.header()?.order_chunks), Record::Names(vec![step.clone()])));
    Ok(Some(Decision { changes: vec![added], payloads }))
}
