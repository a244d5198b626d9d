//! What a rewind does to the other tasks of a job.

use super::rewind_scope::RewindScope;
use super::target::RewindTarget;
use crate::error::{CommandRejection, DecideError};
use crate::plan::Join;
use crate::queries::rewind_plan::{RewoundTasks, TasksChoice};
use crate::rules::effects::superseded::has_tasks_in_source;
use crate::state::event::{Change, LineageChange};
use crate::state::record::{Key, Turn};
use crate::state::record::{Phase, Restart};
use crate::state::superseded::{ParentStep, ReplacedTasks};
use crate::state::view::View;
use crate::time::{Span, Time};

/// Rejects a generation that was replaced, or that is only kept for the sake of later ones.
pub(super) fn check(view: &View, now: Time) -> Result<(), DecideError> {
    let header = view.header()?;
    let is_expired = match header.phase {
        Phase::Ended { at, .. } => at.after(view.meta()?.retention) <= now,
        _ => false,
    };
    let why = if header.lineage().superseded.is_some() {
        "a rewind of an earlier task has replaced it"
    } else if header.continued().is_some() && is_expired {
        "its retention has expired, and so may that of its successors; rewind a later generation"
    } else {
        return Ok(());
    };
    Err(CommandRejection::RewindRefused(why.to_owned()).into())
}

/// Returns the changes that replace the tasks of the rewound steps.
pub(super) fn changes(
    view: &View,
    target: &RewindTarget,
    scope: &RewindScope,
    rewound: &[RewoundTasks],
    now: Time,
) -> Result<Vec<Change>, DecideError> {
    let (header, mut changes, mut tasks) = (view.header()?, Vec::new(), Vec::new());
    let continuation = header.lineage().continuation.as_ref();
    for RewoundTasks { step, choice, successor, .. } in rewound {
        let definition = view.definition(step)?;
        let is_detached = definition.plan.uses.children().is_some_and(|it| it.join == Join::None);
        let is_stopped = *choice == TasksChoice::Stop || successor.is_some();
        let is_collected = definition.call.is_some();
        if (is_collected || (is_stopped && is_detached)) && !view.step(step)?.is_withdrawn() {
            let (parent, successor) = (ParentStep::new(view.task(), step), successor.clone());
            // Adopted tasks stay in use, but the new code may send their effects from elsewhere.
            let round = if *choice == TasksChoice::Adopt { 0 } else { header.round + 1 };
            let in_use = ReplacedTasks::in_use(parent, successor);
            tasks.push(ReplacedTasks { round, is_stopped, is_collected, ..in_use });
        }
    }
    for step in &scope.added.withdrawn {
        if has_tasks_in_source(view, step)? {
            tasks.push(ReplacedTasks::in_use(ParentStep::new(view.task(), step), None));
        }
    }
    if continuation.is_some_and(|it| scope.added.withdrawn.contains(&it.step)) {
        changes.push(LineageChange::ContinuationWithdrawn);
    } else if header.continued().is_some() {
        let why = "its continuation does not depend on this step; rewind to an earlier call";
        return Err(CommandRejection::RewindRefused(why.to_owned()).into());
    }
    if let Some(turn) = header.turn() {
        changes.push(rewind_turn(view, turn, target, scope)?);
        // The mailbox stands for the later turns, which only it can list.
        let parent = ParentStep::new(view.task(), &view.names(&Key::Order(0))?[0]);
        let in_use = ReplacedTasks::in_use(parent, Some(turn.mailbox.clone()));
        tasks.push(ReplacedTasks { round: header.round + 1, is_stopped: true, ..in_use });
    }
    changes.extend((!tasks.is_empty()).then_some(LineageChange::TasksReplaced { tasks }));
    let step = match target {
        RewindTarget::Failed | RewindTarget::Steps(_) => None,
        RewindTarget::Step(step) => Some(Some(step.clone())),
        RewindTarget::Output(..) | RewindTarget::Input(..) => Some(None),
    };
    let at = header.lineage().restart.as_ref().map_or(now, |last| now.max(last.at.after(Span(1))));
    if let Some(step) = step
        && (!rewound.is_empty() || has_inherited_tasks(view, scope)?)
    {
        changes.push(LineageChange::Restarted(Restart { at, step }));
    }
    if rewound.iter().any(|it| it.choice == TasksChoice::Keep) {
        changes.push(LineageChange::TasksKept { kept_at: now });
    }
    Ok(changes.into_iter().map(Change::from).collect())
}

/// Returns true if a rewound step has kept the result of another task's child tasks.
fn has_inherited_tasks(view: &View, scope: &RewindScope) -> Result<bool, DecideError> {
    for step in scope.affected() {
        let starts_tasks = view.definition(step)?.plan.uses.children().is_some();
        if starts_tasks
            && view.step(step)?.is_settled()
            && view.inherited(step)?.is_some_and(|it| it.result.is_some())
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn rewind_turn(
    view: &View,
    turn: &Turn,
    target: &RewindTarget,
    scope: &RewindScope,
) -> Result<LineageChange, DecideError> {
    if let RewindTarget::Output(step, _) = target
        && view.definition(step)?.turn_call().is_some()
    {
        let why = format!("`{step}` belongs to the conversation; correct the message or a step");
        return Err(CommandRejection::RewindRefused(why).into());
    }
    let calls = turn.calls.iter().map(|(step, _)| step);
    let withdrawn = calls.filter(|it| it.is_cleanup() || scope.added.withdrawn.contains(it));
    Ok(LineageChange::TurnRewound { withdrawn: withdrawn.cloned().collect() })
}
