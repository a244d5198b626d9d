//! Renders tasks.

use standfast_domain::ids::Principal;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::record::{ForkOrigin, Phase, StepGroup, Stop, TaskState as State};
use standfast_domain::time::Time;
use standfast_engine::queries::records::TaskRecords;
use standfast_engine::queries::step_status::open_hold;
use standfast_engine::queries::summary::{ActiveStep, TaskSummary};
use standfast_protocol::children::ParentView;
use standfast_protocol::conversations::TurnOrigin;
use standfast_protocol::forks::ForkOriginView;
use standfast_protocol::steps::StepState;
use standfast_protocol::tasks::{
    FailureView, LineageView, PauseView, StepCounts, StopView, TaskState, TaskView,
};

use super::{error_details, hold, lease, step};
use crate::views::text::plain;

/// Converts a state to the wire type.
pub(crate) fn state(state: State) -> TaskState {
    match state {
        State::Queued => TaskState::Queued,
        State::Running => TaskState::Running,
        State::Waiting => TaskState::Waiting,
        State::Blocked => TaskState::Blocked,
        State::Cancelling => TaskState::Cancelling,
        State::Cancelled => TaskState::Cancelled,
        State::Completed => TaskState::Completed,
        State::Failed => TaskState::Failed,
    }
}

/// Renders a task.
pub(crate) fn view(summary: &TaskSummary) -> TaskView {
    let base = &summary.records;
    let (header, meta) = (&base.header, &base.meta);
    let running = summary.active_steps.iter().filter(|live| live.claim.is_some()).count() as u64;
    TaskView {
        id: base.task.to_string(),
        kind: meta.kind.to_string(),
        goal: meta.goal.clone(),
        state: state(header.state),
        stalled: is_stalled(summary),
        waiting_for: summary.waiting_for.and_then(step::waiting_for),
        owner: meta.owner.to_string(),
        tenant: meta.submitted_by.tenant().map(Into::into),
        operators: names(&meta.operators),
        approvers: names(&meta.approvers),
        viewers: names(&meta.viewers),
        parent: meta.parent.as_ref().map(|link| ParentView {
            id: link.parent().to_string(),
            step: link.position.step.to_string(),
            index: link.position.index.into(),
        }),
        forked_from: meta.forked_from.as_ref().map(forked_from),
        lineage: lineage(summary),
        key: meta.flow.task_key().cloned(),
        conversation: turn_origin(base).map(Box::new),
        labels: meta.labels.clone(),
        created_at: header.created_at.rfc3339(),
        changed_at: header.changed_at.rfc3339(),
        ended_at: ended_at(summary).map(Time::rfc3339),
        steps: counts(summary),
        attempts: header.attempts + running,
        cost_usd_micros: header.chain_cost_usd_micros(),
        limits: summary.lease.as_ref().map(lease::limits).unwrap_or_default(),
        holds: holds(summary),
        deadline: header.deadline_at.map(Time::rfc3339),
        checkpoint: header.checkpoint.clone(),
        next_action: header.next_action.clone(),
        pause: pause(summary),
        stop: base.gate.stop.as_ref().map(stop),
        failure: failure(summary),
    }
}

fn lineage(summary: &TaskSummary) -> Option<LineageView> {
    let TaskRecords { task, header, .. } = &summary.records;
    let (chain, mut view) = (header.lineage().chain.as_ref()?, LineageView::default());
    (view.first, view.generation) = (chain.first.to_string(), chain.generation);
    view.previous = chain.previous.as_ref().map(ToString::to_string);
    view.next = header.continued().map(|it| it.task.to_string());
    let latest = summary.latest.as_ref().or(header.is_current_generation().then_some(task));
    view.latest = latest.map(ToString::to_string);
    Some(view)
}

fn turn_origin(TaskRecords { header, meta, .. }: &TaskRecords) -> Option<TurnOrigin> {
    let mut view = TurnOrigin::default();
    (view.turn, view.key) = (header.turn()?.number, meta.flow.key.clone()?);
    (view.name, view.owner) =
        (meta.kind.to_string(), meta.flow.key_owner(&meta.submitted_by).to_string());
    Some(view)
}

fn forked_from(origin: &ForkOrigin) -> ForkOriginView {
    ForkOriginView {
        id: origin.task.to_string(),
        checkpoint: origin.checkpoint,
        step: origin.step.as_ref().map(ToString::to_string),
    }
}

fn names(people: &[Principal]) -> Vec<String> {
    people.iter().map(Principal::to_string).collect()
}

/// Returns whether a running attempt's heartbeat is overdue.
pub(crate) fn is_stalled(summary: &TaskSummary) -> bool {
    summary
        .active_steps
        .iter()
        .any(|live| live.claim.as_ref().is_some_and(|claim| step::is_stalled(claim, summary.now)))
}

fn ended_at(summary: &TaskSummary) -> Option<Time> {
    match summary.records.header.phase {
        Phase::Ended { at, .. } => Some(at),
        Phase::Main | Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => None,
    }
}

/// Renders the task's pause, if any.
pub(crate) fn pause(summary: &TaskSummary) -> Option<PauseView> {
    let paused = summary.records.gate.holds.iter().filter(|hold| hold.reason == HoldReason::Paused);
    let since = paused.map(|hold| hold.since).min()?;
    let runs = |live: &ActiveStep| live.claim.is_some();
    let drained = summary.descendant_attempts == 0 && !summary.active_steps.iter().any(runs);
    Some(PauseView { since: since.rfc3339(), drained })
}

/// Renders a stop request.
pub(crate) fn stop(stop: &Stop) -> StopView {
    StopView {
        mode: stop.mode.to_string(),
        reason: stop.reason.as_deref().map(plain),
        by: stop.by.to_string(),
        at: stop.at.rfc3339(),
    }
}

/// Lists the open holds of an unfinished task, its own first.
pub(crate) fn holds(summary: &TaskSummary) -> Vec<standfast_protocol::holds::HoldView> {
    let base = &summary.records;
    if base.header.state.is_final() {
        return Vec::new();
    }
    let own = base.gate.holds.iter().map(|open| hold::view(base, summary.now, None, open, None));
    let of_steps = summary.active_steps.iter().filter_map(|live| {
        let open = open_hold(&base.header.phase, live.step_group, &live.state)?;
        let request = live.state.ask.as_ref().map(|it| it.digest.as_str());
        let mut view = hold::view(base, summary.now, Some(&live.step), open, request);
        if let Some(children) = &live.state.children
            && open.reason == HoldReason::Task
        {
            hold::add_children_counts(&mut view, children);
        }
        if let Some(found) = summary.blocked_children.get(&live.step) {
            hold::add_blocked_children(&mut view, found);
        }
        Some(view)
    });
    let below = summary.blocked_children.iter();
    let below = below.filter_map(|(step, found)| hold::child_question(step, summary.now, found));
    own.chain(of_steps).chain(below).collect()
}

/// Counts steps by state. The counts add up to the total.
pub(crate) fn counts(summary: &TaskSummary) -> StepCounts {
    let header = &summary.records.header;
    let phase = &header.phase;
    let total = u64::from(header.steps + header.undos + header.cleanups)
        + summary.records.meta.finally.len() as u64;
    let mut counts = StepCounts {
        total,
        succeeded: header.succeeded.into(),
        failed: header.failed.into(),
        skipped: header.skipped.into(),
        ..StepCounts::default()
    };
    for live in &summary.active_steps {
        match step::state(phase, live.step_group, &live.state, live.claim.is_some()) {
            StepState::Ready => counts.ready += 1,
            StepState::Running => counts.running += 1,
            StepState::Retrying => counts.retrying += 1,
            StepState::Held => counts.held += 1,
            StepState::Pending
            | StepState::Succeeded
            | StepState::Failed
            | StepState::Skipped
            | StepState::Cancelled => {}
        }
    }
    let moving = counts.ready + counts.running + counts.retrying + counts.held;
    let (open, finally_open) = (u64::from(header.open), u64::from(header.finally_open));
    let running_of_plan = summary
        .active_steps
        .iter()
        .filter(|live| live.claim.is_some() && live.step_group == StepGroup::Main)
        .count() as u64;
    counts.cancelled = match phase {
        Phase::Main => 0,
        Phase::Closing { .. } => open.saturating_sub(running_of_plan),
        Phase::Undoing { .. } | Phase::Finally { .. } => open,
        Phase::Ended { .. } => open + finally_open,
    };
    let settled = counts.succeeded + counts.failed + counts.skipped + counts.cancelled;
    counts.pending = total.saturating_sub(settled + moving);
    counts
}

/// Renders the cause of a task's failure.
fn failure(summary: &TaskSummary) -> Option<FailureView> {
    let header = &summary.records.header;
    if header.state != State::Failed {
        return None;
    }
    let reason = header.failure.as_deref()?;
    let of_step = summary.cause.as_ref().and_then(|(_, state)| state.failure.as_ref());
    let class = match (&summary.cause, of_step) {
        (_, Some(failure)) => failure.class.as_str(),
        (Some(_), None) => "permanent",
        (None, None) => "timeout", // without a step it was the deadline
    };
    Some(FailureView {
        step: summary.cause.as_ref().map(|(step, _)| step.to_string()),
        class: class.to_owned(),
        message: plain(reason),
        error: of_step.and_then(|failure| failure.error.as_deref()).map(error_details::view),
        at: of_step.map_or(header.changed_at, |failure| failure.at).rfc3339(),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use serde_json::Value;
    use standfast_domain::ids::{StepId, TaskId, TaskKind};
    use standfast_domain::queries::results::parse_step_failure;
    use standfast_domain::state::ceiling::Ceiling;
    use standfast_domain::state::record::{Gate, Header, Meta, TaskOutcome};
    use standfast_domain::time::Span;
    use standfast_engine::queries::records::TaskRecords;

    use super::*;

    pub(crate) fn base() -> TaskRecords {
        let who = |text: &str| Principal::new(text).unwrap();
        let meta = Meta {
            kind: TaskKind::new("refund").unwrap(),
            goal: String::new(),
            input: Value::Null,
            large_start_sha256: None,
            owner: who("user:ana"),
            submitted_by: who("user:ana"),
            viewers: Vec::new(),
            operators: vec![who("group:finance")],
            approvers: Vec::new(),
            senders: Vec::new(),
            ceiling: Ceiling::default(),
            lease: Default::default(),
            approve: Default::default(),
            labels: BTreeMap::new(),
            parent: None,
            idempotency_key: None,
            body_sha256: None,
            created_at: Time(0),
            plan_dir: None,
            complete_when: None,
            output: None,
            wait_for_handlers: false,
            flow: Default::default(),
            inherited_results: 0,
            artifacts: Vec::new(),
            deadline: None,
            retention: Span(0),
            finally: vec![StepId::new("tidy").unwrap()],
            traceparent: None,
            forked_from: None,
            workspace: None,
        };
        let header = Header::new(Time(0), 3, 1, None);
        TaskRecords { task: TaskId::random([1; 16]), header, gate: Gate::default(), meta }
    }

    fn summary(edit: impl FnOnce(&mut Header)) -> TaskSummary {
        let mut base = base();
        edit(&mut base.header);
        TaskSummary::of(base, Vec::new())
    }

    fn sum(counts: &StepCounts) -> u64 {
        let StepCounts { total: _, pending, ready, running, retrying, held, .. } = counts;
        let settled = counts.succeeded + counts.failed + counts.skipped + counts.cancelled;
        pending + ready + running + retrying + held + settled
    }

    #[test]
    fn counts_add_up_in_every_phase() {
        let ending = TaskOutcome::Cancelled;
        for (phase, cancelled, pending) in [
            (Phase::Main, 0, 3),
            (Phase::Closing { ending }, 2, 1),
            (Phase::Finally { ending }, 2, 1),
            (Phase::Ended { ending, at: Time(1) }, 3, 0),
        ] {
            let counts = counts(&summary(|header| {
                header.phase = phase;
                header.open = 2;
                header.succeeded = 1;
            }));
            assert_eq!((counts.cancelled, counts.pending), (cancelled, pending), "{phase:?}");
            assert_eq!(sum(&counts), counts.total, "{phase:?}");
        }
    }

    #[test]
    fn a_failed_task_names_its_step() {
        let (step, _) = parse_step_failure("step `a.b` failed: it said `no`").unwrap();
        assert_eq!(step.as_str(), "a.b");
        assert_eq!(parse_step_failure("its deadline has passed"), None);
    }
}
