//! Defers the work that follows a commit and needs indexes or the lanes of other tasks.

use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::mailbox::mail_check;
use standfast_domain::rules::TreeCommand;
use standfast_domain::rules::lineage::LineageCommand;
use standfast_domain::state::event::{Change, Event, KeyReused, LineageChange, TreeChange};
use standfast_domain::state::record::{Key, Phase};
use standfast_domain::state::view::View;

use crate::runtime::core::{CommittedRecords, DeferredWork, EngineCore};

pub(super) fn defer(core: &EngineCore, view: &View, generation: u64, events: &[Event]) {
    let Ok(header) = view.header() else { return };
    let task = || view.task().clone();
    let mut continues = match header.phase {
        Phase::Closing { .. } => true,
        Phase::Undoing { .. } => header.undo_open == 0,
        Phase::Ended { .. } => header.has_stale_entries,
        Phase::Main | Phase::Finally { .. } => header.lineage().is_collecting,
    };
    for event in events {
        match &event.change {
            Change::ChildrenPlanned { step, .. }
            | Change::ChildrenRestarted { step, .. }
            | Change::ChildrenLeft { step, .. }
            | Change::ChildrenEnded { step, reached: true, .. } => {
                let records = CommittedRecords { view: children_records(view, step), generation };
                core.defer(DeferredWork::MoveChildren(task(), step.clone(), Some(records.into())));
            }
            Change::StopStrengthened { .. } => core.defer(DeferredWork::MoveAllChildren(task())),
            Change::TreeChanged(TreeChange::CascadeRequested(_)) => continues = true,
            Change::TreeChanged(TreeChange::Lineage(LineageChange::CollectionFinished)) => {
                core.defer(DeferredWork::WakeReadySteps(task()));
            }
            Change::TreeChanged(TreeChange::Lineage(LineageChange::KeyReused(reused))) => {
                notify_failed_call(core, task(), reused);
            }
            Change::StepSucceeded { step, .. } => withdraw_shortfalls(core, view, step),
            Change::TaskEnded { .. } | Change::StartReached => {
                if view.meta().is_ok_and(|meta| meta.flow.singleton.is_some()) {
                    core.defer(DeferredWork::ReleaseKey(task()));
                }
                notify_parent(core, view);
                notify_lineage(core, view);
            }
            _ => {}
        }
    }
    if let Some(timer) = mail_check(view, events) {
        core.defer(DeferredWork::CheckMail(timer));
    }
    if continues {
        core.defer(DeferredWork::Continue(task()));
    }
}

/// Returns the records from which the child tasks of a step are usually created or joined.
fn children_records(view: &View, step: &StepId) -> View {
    let own = [Key::Definition(step.clone()), Key::Step(step.clone())];
    let round = view.step(step).map_or(1, |state| state.children_round());
    let children = [Key::Children(step.clone(), 0), Key::Resolution(step.clone(), round)];
    view.subset(
        [Key::Header, Key::Gate, Key::Meta, Key::Owner].into_iter().chain(own).chain(children),
    )
}

/// Continues the tasks that wait for the end of a generation or of a replaced task.
fn notify_lineage(core: &EngineCore, view: &View) {
    let Some(header) = view.header().ok().filter(|header| header.state.is_final()) else { return };
    let superseded = header.lineage().superseded.as_ref();
    if let Some((by, _)) = superseded {
        core.defer(DeferredWork::Continue(by.clone()));
    }
    let Some(chain) = &header.lineage().chain else { return };
    if header.continued().is_none() && superseded.is_none() {
        core.defer(DeferredWork::ReleaseKey(chain.first.clone()));
    } else if view.gate().is_ok_and(|gate| gate.reopened_for_undo) {
        core.defer(DeferredWork::ContinueLatest(view.task().clone()));
    }
}

fn notify_parent(core: &EngineCore, view: &View) {
    let Some(link) = view.meta().ok().and_then(|meta| meta.parent.as_ref()) else { return };
    core.defer(match view.gate().is_ok_and(|gate| gate.reopened_for_undo) {
        true => DeferredWork::Continue(link.parent().clone()),
        false => DeferredWork::TakeNotices(link.parent().clone()),
    });
}

/// If a crash loses this, the ancestor's budget hold stays open until an operator resolves it.
fn withdraw_shortfalls(core: &EngineCore, view: &View, step: &StepId) {
    for (ancestor, gate) in view.leased_ancestors().unwrap_or_default() {
        let mut limits = gate.holds.iter().filter_map(|hold| hold.limit.as_ref());
        if limits.any(|limit| limit.asked_in.as_ref() == Some(view.task())) {
            let command = TreeCommand::WithdrawShortfall(view.task().clone(), step.clone());
            core.defer(DeferredWork::SendTreeCommand(ancestor.clone(), command));
        }
    }
}

/// If a crash loses this, the earlier task goes on showing the effect as uncertain. Its rules
/// read the ledger, so it cannot confirm the effect.
fn notify_failed_call(core: &EngineCore, by: TaskId, reused: &KeyReused) {
    if let Some((task, step)) = reused.from.clone() {
        let (name, key) = (reused.name.clone(), reused.key.clone());
        let command = TreeCommand::Lineage(LineageCommand::EffectResent { step, name, key, by });
        core.defer(DeferredWork::SendTreeCommand(task, command));
    }
}
