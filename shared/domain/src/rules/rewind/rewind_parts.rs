//! Carries out a rewind in commits of bounded size.
//!
//! The first commit starts the round and lists its steps. Later commits reset them in batches. Any
//! other command first finishes the rewind, so no command sees a partial one.

use super::{redo, rewound_tasks};
use crate::error::DecideError;
use crate::queries::rewind_plan::{RewoundTasks, TasksChoice};
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, StepsRewound};
use crate::state::record::{AddedStepsReset, Key, Record, RoundFailure};
use crate::state::view::View;

/// The part of a rewind that one commit applies.
pub(crate) struct RewindPart {
    /// The ends of running attempts, which come first.
    pub interrupted: Vec<Change>,
    pub rewound: StepsRewound,
    /// The changes to open child tasks, which come last.
    pub children: Vec<Change>,
}

/// Applies the next part of a rewind that is under way.
pub(crate) fn continue_rewind(
    view: &View,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let header = view.header()?;
    if header.rewinding == 0 {
        return Ok(Decision::unchanged());
    }
    let key = Key::Failure(header.round);
    let Some(Record::Failure(round)) = view.get(&key)? else { return Ok(Decision::unchanged()) };
    let done = entries(round).saturating_sub(header.rewinding as usize);
    let RewindPart { interrupted, rewound, children } = part(view, round, done, given)?;
    Ok([interrupted, vec![Change::StepsRewound(rewound)], children].concat().into())
}

fn entries(round: &RoundFailure) -> usize {
    round.steps.len() + round.added.len()
}

/// Returns the part that follows the first `done` entries of a round.
pub(crate) fn part(
    view: &View,
    round: &RoundFailure,
    done: usize,
    given: &DecisionContext,
) -> Result<RewindPart, DecideError> {
    // Each entry changes a record and some index entries.
    let end = entries(round).min(done + (given.changes_max / 2).max(1));
    let mut offset = 0;
    let mut next = |len: usize| {
        let range = done.saturating_sub(offset).min(len)..end.saturating_sub(offset).min(len);
        offset += len;
        range
    };
    let steps = next(round.steps.len()).map(|n| (round.steps[n].clone(), round.waits[n]));
    let (steps, all): (Vec<_>, _) = (steps.collect(), &round.added);
    let added = AddedStepsReset {
        withdrawn: all.withdrawn[next(all.withdrawn.len())].to_vec(),
        added_open: all.added_open[next(all.added_open.len())].to_vec(),
        awaits: all.awaits[next(all.awaits.len())].to_vec(),
    };
    let affected = steps.iter().map(|(step, _)| step).chain(&added.withdrawn);
    view.require(affected.clone().flat_map(crate::rules::decision::step_keys))?;
    let mut tasks = Vec::new();
    for step in affected.clone() {
        if let (Some(choice), Some(children)) = (round.tasks.get(step), &view.step(step)?.children)
        {
            let (step, total, open) = (step.clone(), children.total, children.open());
            tasks.push(RewoundTasks::new(&step, *choice, total, open));
        }
    }
    let adopted = tasks.iter().filter(|tasks| tasks.choice == TasksChoice::Adopt);
    let adopted = adopted.map(|tasks| tasks.step.clone()).collect();
    let left = (entries(round) - end) as u32;
    Ok(RewindPart {
        interrupted: redo::interrupt_attempts(view, &round.message, affected)?,
        rewound: StepsRewound { round: round.round, steps, adopted, added, left },
        children: rewound_tasks::part(view, &tasks)?,
    })
}
