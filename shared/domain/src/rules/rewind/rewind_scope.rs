//! Computes everything that a rewind affects, starting from its first steps.
//!
//! - Steps that need an affected step run again.
//! - Steps that an affected step added are withdrawn.
//! - Steps that used the workspace after an affected step run again.
//! - An unaffected step that waits for an affected added step keeps its result, but its dependents
//!   run again after that step.

use std::collections::{BTreeMap, BTreeSet};

use super::journals::{self, JournalCuts};
use super::rewound_steps::{count_waits, notifies};
use super::target::{RewindTarget, StepsToRun};
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::rules::effects::undo;
use crate::rules::steps::step_tree::StepTree;
use crate::rules::workspace;
use crate::state::record::AddedStepsReset;
use crate::state::view::View;

/// The maximum number of added steps that await needs in other branches. One commit notifies them.
const AWAITS_MAX: usize = 100;

/// The steps that a rewind changes.
pub(crate) struct RewindScope {
    pub steps: StepsToRun,
    pub added: AddedStepsReset,
    pub journals: JournalCuts,
}

impl RewindScope {
    /// Returns the steps that run again or are withdrawn.
    pub fn affected(&self) -> impl Iterator<Item = &StepId> + Clone {
        self.steps.keys().chain(&self.added.withdrawn)
    }
}

#[derive(Default)]
struct Reached {
    affected: BTreeSet<StepId>,
    waiters: BTreeSet<StepId>,
}

impl Reached {
    /// Follows all edges from some affected steps and a waiter.
    fn extend(
        &mut self,
        view: &View,
        tree: &StepTree<'_>,
        first: &BTreeSet<StepId>,
        waiter: Option<&StepId>,
    ) -> Result<(), DecideError> {
        let mut open: Vec<(&StepId, bool)> = first.iter().map(|step| (step, true)).collect();
        open.extend(waiter.map(|waiter| (waiter, false)));
        while let Some((step, is_affected)) = open.pop() {
            let seen = if is_affected { &mut self.affected } else { &mut self.waiters };
            if !seen.insert(step.clone()) {
                continue;
            }
            open.extend(view.dependents_of(step)?.into_iter().map(|it| (&it.step, true)));
            open.extend(view.definition(step)?.waiter().map(|waiter| (waiter, false)));
            if is_affected {
                open.extend(tree.readers(step).iter().map(|reader| (*reader, true)));
            }
        }
        Ok(())
    }

    /// Returns true if a function starts over, because it is the target or its input may change.
    fn restarts(
        &self,
        view: &View,
        function: &StepId,
        target: &RewindTarget,
    ) -> Result<bool, DecideError> {
        let definition = view.definition(function)?;
        for need in view.needs_of(definition)? {
            if self.affected.contains(need)
                || target.corrected_step() == Some(need)
                || (self.waiters.contains(need) && notifies(view, need, definition)?)
            {
                return Ok(true);
            }
        }
        Ok(match target {
            RewindTarget::Step(step) => step == function,
            RewindTarget::Input(_, readers) => readers.contains(function),
            RewindTarget::Failed | RewindTarget::Steps(_) | RewindTarget::Output(..) => false,
        })
    }

    /// Returns the affected calls, and the steps that affected handlers have added.
    fn withdrawn<'v>(&self, view: &View, tree: &StepTree<'v>) -> BTreeSet<&'v StepId> {
        let is_handler = |step: &&StepId| view.definition(step).is_ok_and(|it| !it.plan.function);
        let mut withdrawn = tree.descendants(self.affected.iter().filter(is_handler));
        let calls = tree.added.iter().filter(|it| it.call.is_some()).map(|it| &it.plan.id);
        withdrawn.extend(calls.filter(|call| self.affected.contains(*call)));
        withdrawn
    }
}

pub(crate) fn compute(
    view: &View,
    tree: &StepTree<'_>,
    mut first: BTreeSet<StepId>,
    target: &RewindTarget,
) -> Result<RewindScope, DecideError> {
    let corrected = target.corrected_step();
    let waiter = corrected.filter(|step| view.step(step).is_ok_and(|state| state.added_open > 0));
    let mut reached = Reached::default();
    loop {
        reached.extend(view, tree, &first, waiter)?;
        if let Some(undo) = reached.waiters.iter().find(|step| step.undo_target().is_some()) {
            let why = format!("the steps that the undo `{undo}` added cannot run again");
            return Err(CommandRejection::RewindRefused(why).into());
        }
        let restarts = |function: &StepId| reached.restarts(view, function, target);
        let journals = journals::cut(view, tree, &reached.affected, corrected, restarts)?;
        if !journals.affected.is_subset(&reached.affected) {
            first = journals.affected;
            continue;
        }
        first = workspace::later_users(view, &reached.affected)?;
        if !first.is_empty() {
            continue;
        }
        let withdrawn = reached.withdrawn(view, tree);
        let rerun = reached.affected.iter().filter(|step| !withdrawn.contains(step));
        // Open steps of an earlier round join in, since they only notify steps of their own round.
        let (mut steps, joins) = count_waits(view, &rerun.cloned().collect(), &reached.waiters)?;
        if !joins.is_empty() {
            first = joins;
            continue;
        }
        if let Some(step) = undo::open_dependents(view)?.iter().find(|it| withdrawn.contains(it)) {
            let why = format!("step `{step}` is waiting for an undo; try again when it has ended");
            return Err(CommandRejection::RewindRefused(why).into());
        }
        if let Some(step) = corrected.filter(|step| reached.affected.contains(*step)) {
            let why =
                format!("step `{step}` would run again and lose the correction; rewind first");
            return Err(CommandRejection::RewindRefused(why).into());
        }
        let added = AddedStepsReset {
            added_open: count_open(view, tree, &reached, &withdrawn)?,
            awaits: await_needs(view, tree, &mut steps, &withdrawn)?,
            withdrawn: withdrawn.into_iter().cloned().collect(),
        };
        return Ok(RewindScope { steps, added, journals });
    }
}

/// Counts the added steps that each reached step waits for after the rewind.
fn count_open(
    view: &View,
    tree: &StepTree<'_>,
    reached: &Reached,
    withdrawn: &BTreeSet<&StepId>,
) -> Result<Vec<(StepId, u32)>, DecideError> {
    let added = || tree.added.iter().filter(|it| !withdrawn.contains(&it.plan.id));
    let rerun = added().map(|it| &it.plan.id).filter(|step| reached.affected.contains(*step));
    let waiters = reached.waiters.iter().filter(|step| !withdrawn.contains(step));
    let mut counts: BTreeMap<&StepId, u32> = rerun.chain(waiters).map(|step| (step, 0)).collect();
    for definition in added() {
        let step = &definition.plan.id;
        let is_open = counts.contains_key(step) || !view.step(step)?.dependents_notified;
        if let Some(count) = definition.waiter().and_then(|waiter| counts.get_mut(waiter)) {
            *count += u32::from(is_open);
        }
    }
    Ok(counts.into_iter().map(|(step, open)| (step.clone(), open)).collect())
}

/// Makes added steps wait for needs that were settled when they were added, and are open now.
fn await_needs(
    view: &View,
    tree: &StepTree<'_>,
    steps: &mut StepsToRun,
    withdrawn: &BTreeSet<&StepId>,
) -> Result<Vec<(StepId, StepId)>, DecideError> {
    let mut open = Vec::new();
    for definition in tree.added.iter().filter(|it| steps.contains_key(&it.plan.id)) {
        for need in view.needs_of(definition)? {
            let is_open = steps.contains_key(need) || !view.step(need)?.is_settled();
            let is_adder = definition.added_by.as_ref() == Some(need);
            if is_open
                && !is_adder
                && !withdrawn.contains(need)
                && !notifies(view, need, definition)?
            {
                open.push((definition.plan.id.clone(), need.clone()));
            }
        }
    }
    if open.len() > AWAITS_MAX {
        let why = format!(
            "more than {AWAITS_MAX} added steps in other branches need these steps; rewind to a \
             checkpoint before they were added"
        );
        return Err(CommandRejection::RewindRefused(why).into());
    }
    let mut awaits = Vec::new();
    for (step, need) in open {
        // After a `redo`, a step can need one that comes after it. Waiting would deadlock.
        let mut downstream = Reached::default();
        downstream.extend(view, tree, &BTreeSet::from([step.clone()]), None)?;
        if !downstream.affected.contains(&need) {
            steps.entry(step.clone()).or_default().waits += 1;
            awaits.push((step, need));
        }
    }
    Ok(awaits)
}
