//! One job across task IDs: continuations, detached tasks and the tasks that a rewind replaces.
//!
//! The engine sends these commands, possibly late or more than once. Each is checked against the
//! current records, so a repetition changes nothing.

pub(crate) mod continuation;
pub mod gaps;
pub(crate) mod replacement;
pub(crate) mod successor;

use std::collections::BTreeMap;

use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::rules::decision::Decision;
use crate::rules::effects::manual;
use crate::rules::effects::repeats;
use crate::state::event::{Change, Collected, LineageChange};
use crate::state::ledger::RewoundEntry;
use crate::state::record::{CarriedState, Chain, ContinuationStage, Key, Phase, Record};
use crate::state::superseded::{CancelledTask, ParentStep};
use crate::state::view::View;
use crate::time::Time;

pub use self::continuation::awaited_generation;
pub use self::replacement::{
    ChildRestart, cancelled_again, carried_back, child_restart, collect_cancellations,
    count_rewound_effects, describe_cancellation, detached_tasks, is_cancelled_rerun,
    is_collected_by_rewind, is_uncollected, needs_detached, needs_mark, needs_replaced,
    outlives_replacement, replaced_tasks, rewound_effects, sources_of_calls,
};
pub use self::successor::{Successor, after_turn, job_lease, successor};
pub(crate) use crate::rules::effects::manual::covered_parent_steps;

/// A command that links a task to the other tasks of its job.
#[derive(Clone, Debug, PartialEq)]
pub enum LineageCommand {
    /// This successor exists. Later generations need the task's records if it is pinned.
    Continued { successor: TaskId, is_pinned: bool },
    /// List effects of replaced tasks, which the rerun is expected to take.
    Collect(Box<Collection>),
    /// Let steps start again, unless more tasks were replaced in the meantime.
    FinishCollection,
    /// A rewind of this other task, in this round, has replaced the task.
    Supersede(TaskId, u32),
    /// Skip the cleanup of a turn that had finished, and is cancelled before its rewind takes
    /// effect. It has nothing to release, and would run beside another turn.
    AbandonTurn,
    /// Undo the effects of an earlier generation.
    UndoGeneration,
    /// This generation is undone. It leads to these others, the next one last.
    GenerationUndone(TaskId, Vec<TaskId>),
    /// An operator is completing a step above this failed task, and may have done its work.
    CompletedManually,
    /// Another task of the job has resent this step's uncertain effect under this key.
    EffectResent { step: StepId, name: String, key: String, by: TaskId },
    /// Keep an ended task until this time.
    Retain(Time),
    /// The child tasks of a step have read these versions of data sources.
    ReadSources(StepId, BTreeMap<String, (String, Time)>),
}

/// Effects of replaced tasks, as much as fits into one commit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Collection {
    /// The task's round when the replaced tasks were read.
    pub round: u32,
    pub rewound: Vec<RewoundEntry>,
    /// The payloads of carried signals.
    pub records: Vec<(Key, Record)>,
    /// The steps whose tasks have no more effects.
    pub finished: Vec<ParentStep>,
    /// Those of their tasks that a person had cancelled.
    pub cancelled: Vec<CancelledTask>,
    /// What replaced generations have spent and received.
    pub carried: Option<CarriedState>,
    /// Lets a cancelled task end although some of the remaining tasks have been deleted. Their
    /// steps stay listed, so that a fork is refused.
    pub is_abandoned: bool,
}

pub(crate) fn decide(view: &View, command: &LineageCommand) -> Result<Decision, DecideError> {
    let header = view.header()?;
    let lineage = header.lineage();
    let change = match command {
        LineageCommand::Continued { successor, is_pinned } => header
            .continued()
            .filter(|it| it.stage == ContinuationStage::Sealed && it.task == *successor)
            .map(|_| LineageChange::Continued { is_pinned: *is_pinned }),
        LineageCommand::Collect(collection) => return collect(view, collection),
        LineageCommand::FinishCollection => (lineage.is_collecting
            && replaced_tasks(view)?.is_empty())
        .then_some(LineageChange::CollectionFinished),
        LineageCommand::Supersede(by, round) => lineage
            .superseded
            .is_none()
            .then(|| LineageChange::Superseded { by: by.clone(), round: *round }),
        LineageCommand::AbandonTurn => (lineage.is_collecting
            && matches!(header.phase, Phase::Closing { .. })
            && !header.needs_cleanup.is_empty())
        .then_some(LineageChange::TurnAbandoned),
        LineageCommand::UndoGeneration => return continuation::undo_generation(view),
        LineageCommand::GenerationUndone(task, further) => {
            let mut pending = lineage.chain.as_ref().map(Chain::pending).unwrap_or_default();
            pending.pop();
            pending.extend_from_slice(further);
            (awaited_generation(view)?.as_ref() == Some(task))
                .then_some(LineageChange::GenerationUndone { pending })
        }
        LineageCommand::CompletedManually => return manual::record_task(view),
        LineageCommand::EffectResent { step, name, key, by } => {
            repeats::transfer(view, step, name, key, Some(by))?
        }
        LineageCommand::Retain(until) => header
            .remove_at
            .filter(|at| at < until)
            .map(|_| LineageChange::RetentionExtended { until: *until }),
        LineageCommand::ReadSources(step, sources) => {
            view.require_steps([step])?;
            let (state, mut sources) = (view.step(step)?, sources.clone());
            sources.retain(|name, _| !state.sources.contains_key(name));
            let is_current = state.children.as_ref().is_some_and(|it| it.rewound.is_none());
            (is_current && header.phase == Phase::Main && !sources.is_empty())
                .then(|| LineageChange::ChildSourcesRead { step: step.clone(), sources })
        }
    };
    Ok(Vec::from_iter(change.map(Change::from)).into())
}

/// Adds effects only while their tasks are still listed, so that none is added again once matched.
fn collect(view: &View, collection: &Collection) -> Result<Decision, DecideError> {
    let Collection { round, rewound, records, finished, mut cancelled, carried, is_abandoned } =
        collection.clone();
    // The next turn does not rerun an ending one, so a task that it starts is new work.
    if matches!(view.header()?.phase, Phase::Finally { .. }) {
        cancelled.clear();
    }
    let listed = replaced_tasks(view)?;
    let is_listed = |step: &StepId| listed.iter().any(|it| it.parent.step == *step);
    let mut steps = rewound.iter().map(|it| &it.step).chain(finished.iter().map(|it| &it.step));
    if round != view.header()?.round || listed.is_empty() || !steps.all(is_listed) {
        return Ok(Decision::unchanged());
    }
    let changes =
        vec![LineageChange::EffectsCollected(Collected { rewound, finished, cancelled }).into()];
    let mut decision = Decision { changes, payloads: records };
    if let Some(mut carried) = carried {
        successor::renumber_signals(view, &mut carried, &mut decision.payloads)?;
        decision.changes.push(LineageChange::StateCarried(Box::new(carried)).into());
    }
    if is_abandoned && view.header()?.phase != Phase::Main {
        decision.changes.push(LineageChange::CollectionFinished.into());
    }
    Ok(decision)
}
