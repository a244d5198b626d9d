//! The tasks that a rewind replaces: child tasks, detached tasks and successors.
//!
//! The rewound task starts nothing until they have ended and their effects are in its ledger. Its
//! new run, and the tasks that this starts, are then matched with those effects by content.

use super::successor::{Records, numbered};
use crate::error::DecideError;
use crate::ids::{Principal, StepId, TaskId};
use crate::rules::fork::Inheritance;
use crate::state::record::{CarriedState, Key, Phase, Restart, Signals, Stop, TaskOutcome};
use crate::state::superseded::{ReceiptLocation, ReplacedTasks, Sender, SupersededEffect};
use crate::state::view::{View, receipt_key};
use crate::time::Time;

/// Returns the steps whose tasks have yet to be stopped or collected.
pub fn replaced_tasks(view: &View) -> Result<Vec<ReplacedTasks>, DecideError> {
    if !view.header()?.lineage().is_collecting {
        return Ok(Vec::new());
    }
    Ok(view.superseded()?.into_iter().flat_map(|list| list.replaced.clone()).collect())
}

/// Turns the effects of a replaced task into entries of the ledger that replaces it, each with a
/// copy of its receipt.
pub fn collect_effects(
    task: &View,
    replaced: &ReplacedTasks,
) -> Result<Vec<(SupersededEffect, Records)>, DecideError> {
    let mut inherited = Inheritance::default();
    inherited.add_own_effects(task)?;
    let mut entries = Vec::new();
    for effect in inherited.superseded().into_iter().flat_map(|list| &list.effects) {
        let receipt = receipt_key(effect).and_then(|key| inherited.record(&key));
        let sender = effect.sender.as_deref();
        let mut entry = SupersededEffect {
            step: replaced.parent.step.clone(),
            sender: Some(Box::new(Sender {
                task: sender.map_or(task.task(), |it| &it.task).clone(),
                step: sender.map_or(&effect.step, |it| &it.step).clone(),
                child: replaced.parent.child.clone(),
                round: replaced.round,
            })),
            ..effect.clone()
        };
        // No effect name contains `~`, so the task's own receipts cannot replace the copy.
        entry.receipt = receipt.map(|_| ReceiptLocation::Record(format!("~{}", entry.id())));
        let copy = receipt_key(&entry).zip(receipt.cloned());
        entries.push((entry, Vec::from_iter(copy)));
    }
    Ok(entries)
}

/// Returns what the last replaced generation has spent and received since `rewound` continued.
pub fn carried_back(last: &View, rewound: &View) -> Result<(CarriedState, Records), DecideError> {
    let mut spent = last.lease()?.map(|lease| lease.all_spent()).unwrap_or_default();
    spent.subtract(&rewound.lease()?.map(|lease| lease.all_spent()).unwrap_or_default());
    let costs = (last.header()?.chain_cost_usd_micros(), rewound.header()?.chain_cost_usd_micros());
    let (own, later) = (rewound.signals()?, last.signals()?);
    let mut known = own.kept;
    let unread = later.kept.into_iter().filter(|signal| {
        let same = known.iter().position(|it| (it.at, &it.signal) == (signal.at, &signal.signal));
        same.map(|index| known.remove(index)).is_none()
    });
    let unread = unread.map(|it| (it.clone(), Key::Signal(it.number))).collect();
    let (kept, payloads) = numbered(last, unread)?;
    let last_number = kept.last().map_or(0, |it| it.number);
    let signals = Signals { waits: Vec::new(), kept, last_number, ids: later.ids };
    let carried = CarriedState {
        spent,
        cost_usd_micros: costs.0.saturating_sub(costs.1),
        signals: Some(signals).filter(|it| *it != Signals::default()),
        ..CarriedState::default()
    };
    Ok((carried, payloads))
}

/// Returns the task and step that have started a task, if a person has cancelled it.
pub fn cancelled_step(task: &View) -> Result<Option<(TaskId, StepId)>, DecideError> {
    task.require([Key::Gate, Key::Meta])?;
    let is_by_person = task.gate()?.stop.is_some_and(|stop| stop.by != Principal::system());
    let link = task.meta()?.parent.as_ref().filter(|_| is_by_person);
    Ok(link.map(|link| (link.parent().clone(), link.position.step.clone())))
}

/// How a child task starts that has the same plan and input as an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChildRestart {
    /// From its beginning.
    Afresh,
    /// With the results of the steps that had not failed.
    Resume,
    /// Not at all: a person has cancelled the earlier one.
    Cancelled(Box<Stop>),
}

/// Decides how the replacement of a child task starts. `restart` is that of its parent.
pub fn child_restart(
    earlier: &View,
    step: &StepId,
    restart: Option<&Restart>,
) -> Result<ChildRestart, DecideError> {
    let header = earlier.header()?;
    // Clocks may go back, so a task that this restart has started must be recognised as such.
    let own = header.lineage().restart.as_ref();
    let restart =
        restart.filter(|it| it.at >= header.created_at && own.is_none_or(|own| own.at < it.at));
    if let Some(stop) = earlier.gate()?.stop.filter(|stop| stop.by != Principal::system()) {
        let is_named = restart.is_some_and(|it| it.step.as_ref() == Some(step) && it.at >= stop.at);
        return Ok(match is_named {
            true => ChildRestart::Afresh,
            false => ChildRestart::Cancelled(Box::new(stop)),
        });
    }
    let has_failed = matches!(header.phase, Phase::Ended { ending: TaskOutcome::Failed, .. });
    // Its cleanup or `finally` steps may have released what the finished steps had produced.
    let has_cleaned_up = !earlier.meta()?.finally.is_empty() || has_run_cleanup(earlier)?;
    Ok(match has_failed && restart.is_none() && !has_cleaned_up {
        true => ChildRestart::Resume,
        false => ChildRestart::Afresh,
    })
}

/// Returns true if a detached task would run beside its replacement in the tree of `root`, although
/// no operator has chosen that. `kept_at` is that of the replacement's parent.
pub fn outlives_replacement(
    earlier: &View,
    root: &TaskId,
    kept_at: Option<Time>,
) -> Result<bool, DecideError> {
    let header = earlier.header()?;
    if header.state.is_final() || header.is_child {
        return Ok(false);
    }
    // The source of a fork has another root, and goes on.
    let link = earlier.meta()?.parent.as_ref();
    Ok(link.is_some_and(|link| link.ancestors.first() == Some(root))
        && kept_at.is_none_or(|at| at < header.created_at))
}

fn has_run_cleanup(task: &View) -> Result<bool, DecideError> {
    Ok(task.definitions()?.into_iter().any(|step| step.is_cleanup_call()))
}

/// Describes why a child task was cancelled before it started.
pub fn cancelled_again(earlier: &TaskId, parent: &TaskId, step: &StepId, stop: &Stop) -> String {
    let why = stop.reason.as_deref().map(|reason| reason.split("; to run it").next());
    let why = why.flatten().map_or_else(|| format!("{} cancelled {earlier}", stop.by), Into::into);
    format!("{why}; to run it again, use `standfast rewind {parent}/{step}`")
}
