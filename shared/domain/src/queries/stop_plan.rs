//! The preview of a cancellation (*stop plan*) and its outcome (*settlement*).
//!
//! A stop plan lists the affected steps, side effects, holds and cleanup. A settlement lists the
//! same items with their outcomes. Both use one traversal of the records; a settlement reconstructs
//! their state at the time of the request.
//!
//! The digest covers only the items, so time and heartbeats do not change it. Claims are not
//! logged, so a stop with a digest also carries a [`StopPlanBasis`]: the header version and the
//! current claims. The stop applies only if that basis is unchanged, and its commit guards it.

mod affected_steps;
mod basis;
mod descendants;
mod digest;
mod item;
mod settlement;

use crate::error::{CommandRejection, DecideError};
use crate::ids::TaskId;
use crate::state::record::{Fork, Key, Phase, StopMode, TaskOutcome, effect_key};
use crate::state::view::View;
use crate::time::Time;

pub(crate) use self::descendants::UNSETTLED;
pub use basis::CLAIMS_COVERED_MAX;
pub use basis::StopPlanBasis;
pub use basis::basis;
pub(crate) use basis::is_current;
pub use descendants::{ChildEffects, child_effects, undo_turn};
pub use item::ItemState;
pub use item::PlanItem;
pub use item::PlannedAction;
pub use item::StopSubject;
pub use settlement::ItemOutcome;
pub use settlement::SettledItem;
pub use settlement::Settlement;
pub use settlement::settlement;

use affected_steps::{AffectedSteps, AsOf};

/// The preview of a cancellation in one mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopPlan {
    pub mode: StopMode,
    /// The affected items, in plan order.
    pub items: Vec<PlanItem>,
    /// The digest of the task ID, the mode and the items.
    pub digest: String,
    /// False if too many steps are ready for the digest to cover which of them are claimed.
    pub covers_claims: bool,
    /// The other copies of its job that keep the receipt of an effect that the stop undoes.
    pub forks: Vec<TaskId>,
    /// The open tasks that it has started detached. They keep running.
    pub detached: Vec<TaskId>,
    /// Whether the oldest generations of its chain have effects to undo that are not listed.
    pub omits_generations: bool,
}

impl StopPlan {
    /// Returns those of the task's `forks` that have inherited an effect which the stop undoes, and
    /// the other copies of its job that have taken a receipt since.
    pub fn copies_with_receipts(
        &self,
        view: &View,
        forks: &[Fork],
    ) -> Result<Vec<TaskId>, DecideError> {
        let undone =
            self.items.iter().filter(|it| matches!(it.action, PlannedAction::Undone { .. }));
        // An earlier generation has no time, so any fork may have inherited it.
        let first = undone.clone().map(|item| item.since.unwrap_or(Time(0))).min();
        let Some(first) = first else { return Ok(Vec::new()) };
        let keys = undone.filter_map(|item| match &item.subject {
            StopSubject::Effect { step, name, generation } => {
                Some(effect_key(item.task.as_ref().unwrap_or(view.task()), step, name, *generation))
            }
            _ => None,
        });
        let (mut copies, mut forks) =
            (view.copies_with_receipts(keys)?, Fork::inheriting(forks, first));
        copies.retain(|it| !forks.contains(it));
        forks.extend(copies);
        Ok(forks)
    }
}

/// Previews a cancellation. Fails if records are missing, if nothing is left to cancel, or if the
/// task was already cancelled in an equal or stronger mode.
pub fn plan(view: &View, mode: StopMode) -> Result<StopPlan, DecideError> {
    Ok(of(&stoppable(view, Some(mode))?, view.task(), mode))
}

/// Previews a cancellation in each mode, using one traversal. Each plan comes with its basis, which
/// is `None` if the view has no record versions. Fails if any mode would have no effect.
pub fn plans(
    view: &View,
    modes: &[StopMode],
) -> Result<Vec<(StopPlan, Option<StopPlanBasis>)>, DecideError> {
    let walk = stoppable(view, modes.iter().min().copied())?;
    let with_basis = |mode: &StopMode| {
        let plan = of(&walk, view.task(), *mode);
        let basis = basis::of(view, &walk, &plan.digest);
        (plan, basis)
    };
    Ok(modes.iter().map(with_basis).collect())
}

fn of(walk: &AffectedSteps<'_>, task: &TaskId, mode: StopMode) -> StopPlan {
    let mut items = walk.items(AsOf::Now, mode);
    if let Phase::Ended { .. } = walk.header.phase {
        // An earlier cancellation may already have undone or left some of the effects.
        items.retain_mut(|item| {
            let outcome = walk.settled(item.clone()).outcome;
            if outcome == ItemOutcome::LeftByAnswer {
                item.action = PlannedAction::Stays;
            }
            outcome != ItemOutcome::Undone
        });
    }
    let covers_claims = basis::covers_claims(walk);
    let digest = digest::digest(task, mode, &items, covers_claims);
    StopPlan {
        mode,
        items,
        digest,
        covers_claims,
        forks: Vec::new(),
        detached: Vec::new(),
        omits_generations: false,
    }
}

/// Returns true for a task that has ended and has something left to undo, or whose child tasks may.
pub fn can_undo_ended(view: &View) -> Result<bool, DecideError> {
    let header = view.header()?;
    if !matches!(header.phase, Phase::Ended { .. }) {
        return Ok(false);
    }
    let has_children = header.children > 0 && header.children_undone_after.is_none();
    let chain = header.lineage().chain.as_ref().filter(|_| header.is_current_generation());
    let has_earlier = chain.is_some_and(|chain| chain.awaited().is_some());
    Ok(has_children || has_earlier || header.undo_open > 0 || view.next_to_undo()?.is_some())
}

fn affected_steps(view: &View) -> Result<AffectedSteps<'_>, DecideError> {
    affected_steps::load_affected_steps(view)
}

/// Loads the affected steps. Rejects a task whose outcome is decided or that was already cancelled,
/// except that a stronger mode can replace a weaker one while attempts are running, and that a task
/// that has ended can be undone.
fn stoppable(view: &View, mode: Option<StopMode>) -> Result<AffectedSteps<'_>, DecideError> {
    view.require([Key::Header, Key::Gate])?;
    if mode == Some(StopMode::Undo) && can_undo_ended(view)? {
        return affected_steps(view);
    }
    let known = view.gate()?.stop.map(|stop| stop.mode);
    if known.is_some_and(|known| mode.is_none_or(|mode| mode <= known)) {
        return Err(CommandRejection::AlreadyStopped.into());
    }
    match view.header()?.phase {
        Phase::Main | Phase::Closing { ending: TaskOutcome::Failed } => affected_steps(view),
        Phase::Closing { ending: TaskOutcome::Cancelled } if known.is_some() => {
            affected_steps(view)
        }
        Phase::Closing { ending } | Phase::Finally { ending } => {
            Err(CommandRejection::OutcomeDecided(ending).into())
        }
        Phase::Undoing { .. } => {
            Err(CommandRejection::OutcomeDecided(TaskOutcome::Cancelled).into())
        }
        Phase::Ended { .. } => Err(CommandRejection::TaskEnded(view.header()?.state).into()),
    }
}
