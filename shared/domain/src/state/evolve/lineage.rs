//! Applies the changes that link a task to the other tasks of its job.

use super::{children, effects, flow, lease, published, sources, superseded};
use crate::error::DecideError;
use crate::ids::Meter;
use crate::state::event::LineageChange;
use crate::state::lease::Limit;
use crate::state::record::{
    CarriedState, Chain, Continuation, ContinuationStage, Key, Lineage, Phase, Record,
    SIGNAL_IDS_MAX, TaskOutcome, Undone,
};
use crate::state::view::View;
use crate::time::Time;

pub(super) fn changed(
    view: &mut View,
    change: &LineageChange,
    at: Time,
) -> Result<(), DecideError> {
    match change {
        LineageChange::Joined(joined) => view.edit_lineage(|it| it.clone_from(joined)),
        LineageChange::StateCarried(state) => carried(view, state),
        LineageChange::ContinuationRequested { step, task } => view.edit_lineage(|it| {
            it.continuation = Some(Continuation {
                step: step.clone(),
                task: task.clone(),
                stage: ContinuationStage::Requested,
                deadline_at: None,
                is_pinned: false,
            });
        }),
        LineageChange::MarkedSensitive => mark_sensitive(view),
        LineageChange::Sealed => sealed(view),
        LineageChange::Continued { is_pinned } => view.edit_lineage(|it| continued(it, *is_pinned)),
        LineageChange::ContinuationWithdrawn => continuation_withdrawn(view),
        LineageChange::BudgetShared => view.edit_lineage(|it| it.shares_budget = true),
        LineageChange::LeftBudgets => view.edit_lineage(|it| it.budgets.clear()),
        LineageChange::TasksReplaced { tasks } => superseded::replaced(view, tasks),
        LineageChange::EffectsCollected(collected) => superseded::collected(view, collected),
        LineageChange::CollectionFinished => view.edit_lineage(|it| it.is_collecting = false),
        LineageChange::Superseded { by, round } => {
            view.edit_lineage(|it| it.superseded = Some((by.clone(), *round)))
        }
        LineageChange::Restarted(restart) => {
            view.edit_lineage(|it| it.restart = Some(restart.clone()))
        }
        LineageChange::TasksKept { kept_at } => view.edit_lineage(|it| it.kept_at = Some(*kept_at)),
        LineageChange::AdoptionWithdrawn { call } => children::rewound(view, call, false),
        LineageChange::KeyReused(reused) => effects::take_key(view, reused, at),
        LineageChange::KeysListed {} => Ok(()),
        LineageChange::EffectMoved { step, name, .. } => {
            effects::transfer_key(view, step, name, at)
        }
        LineageChange::GenerationUndone { pending } => {
            edit_chain(view, |chain| chain.undone = Some(Undone { pending: pending.clone() }))
        }
        LineageChange::TurnStopDeferred { reason } => {
            view.edit_turn(|turn| turn.pending_stop = Some(reason.clone()))
        }
        LineageChange::TurnRewound { withdrawn } => view.edit_turn(|turn| {
            (turn.rewinds, turn.is_unsaved) = (turn.rewinds + 1, false);
            turn.calls.retain(|(step, _)| !withdrawn.contains(step));
        }),
        LineageChange::TurnAbandoned => view.edit_header(|header| header.needs_cleanup.clear()),
        LineageChange::TurnUnsaved => view.edit_turn(|turn| turn.is_unsaved = true),
        LineageChange::ConversationBudgetRaised { meter, limit } => {
            budget_raised(view, meter, *limit)
        }
        LineageChange::RetentionExtended { until } => {
            view.edit_header(|header| header.remove_at = Some(*until))
        }
        LineageChange::ChildSourcesRead { step, sources } => sources
            .iter()
            .try_for_each(|(name, (version, at))| sources::read(view, step, name, version, *at)),
    }
}

fn continued(lineage: &mut Lineage, is_pinned: bool) {
    if let Some(continuation) = &mut lineage.continuation {
        (continuation.stage, continuation.is_pinned) = (ContinuationStage::Started, is_pinned);
    }
}

fn budget_raised(view: &mut View, meter: &Meter, limit: Limit) -> Result<(), DecideError> {
    let Some(mailbox) = view.header()?.lineage().conversation_budget.clone() else {
        return Ok(());
    };
    view.edit_ancestor_lease(&mailbox, |it| it.terms.limits.extend([(meter.clone(), limit)]))
}

pub(super) fn mark_sensitive(view: &mut View) -> Result<(), DecideError> {
    let root = view.meta()?.parent.as_ref().map_or(view.task(), |it| &it.ancestors[0]).clone();
    view.edit_header(|header| header.sensitive_in = Some(root))
}

fn edit_chain(view: &mut View, edit: impl FnOnce(&mut Chain)) -> Result<(), DecideError> {
    view.edit_lineage(|it: &mut Lineage| it.chain.as_mut().map_or((), edit))
}

fn sealed(view: &mut View) -> Result<(), DecideError> {
    let (first, header) = (view.task().clone(), view.header()?);
    let (created_at, deadline_at) = (header.created_at, header.deadline_at);
    lease::end(view)?;
    view.edit_gate(|gate| gate.closed = true)?;
    view.edit_header(|header| {
        header.phase = Phase::Closing { ending: TaskOutcome::Completed };
        header.deadline_at = None;
    })?;
    view.edit_lineage(|it| {
        it.chain.get_or_insert(Chain {
            first,
            generation: 1,
            previous: None,
            created_at,
            cost_usd_micros: 0,
            undo_next: None,
            replaced: Vec::new(),
            undone: None,
        });
        if let Some(continuation) = &mut it.continuation {
            continuation.stage = ContinuationStage::Sealed;
            continuation.deadline_at = deadline_at;
        }
    })
}

/// Makes the task the latest generation again, with the deadline that it passed on.
fn continuation_withdrawn(view: &mut View) -> Result<(), DecideError> {
    let deadline_at = view.header()?.continued().and_then(|it| it.deadline_at);
    view.edit_header(|header| header.deadline_at = header.deadline_at.or(deadline_at))?;
    view.edit_lineage(|it| it.continuation = None)
}

fn carried(view: &mut View, state: &CarriedState) -> Result<(), DecideError> {
    view.edit_lease(|lease| {
        lease.spent.add(&state.spent);
        lease.calls.extend(state.calls.clone());
    })?;
    edit_chain(view, |chain| {
        chain.cost_usd_micros += state.cost_usd_micros;
        chain.replaced.extend(state.replaced.clone());
    })?;
    state.permit.iter().try_for_each(|permit| flow::limits_passed(view, permit))?;
    published::carried(view, &state.published)?;
    if let Some(carried) = &state.signals {
        let mut signals = view.signals()?;
        // A signal that returns from a successor may be older than those that stayed here.
        let mut next = 0;
        for signal in &carried.kept {
            next += signals.kept[next..].iter().take_while(|it| it.at <= signal.at).count();
            signals.kept.insert(next, signal.clone());
            next += 1;
        }
        signals.last_number = signals.last_number.max(carried.last_number);
        signals.ids.retain(|id| !carried.ids.contains(id));
        signals.ids.extend_from_slice(&carried.ids);
        signals.ids.drain(..signals.ids.len().saturating_sub(SIGNAL_IDS_MAX));
        view.put(Key::Signals, Some(Record::Signals(signals)))?;
    }
    if let Some(sources) = &state.sources {
        view.edit_gate(|gate| gate.has_sources = true)?;
        view.put(Key::Sources, Some(Record::Sources(sources.clone())))?;
    }
    if !state.standing.is_empty() {
        view.edit_gate(|gate| gate.standing.clone_from(&state.standing))?;
    }
    if !state.former_owners.is_empty() {
        let mut owner = view.owner()?;
        owner.former.clone_from(&state.former_owners);
        view.put(Key::Owner, Some(Record::Owner(owner)))?;
    }
    Ok(())
}
