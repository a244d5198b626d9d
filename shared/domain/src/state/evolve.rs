//! Applies a change to a task's records. No other code modifies them.
//!
//! Live execution, recovery and `verify` all use it. Like `decide`, it returns
//! [`DecideError::MissingRecords`] when a required record is not loaded.

mod added;
mod amend;
mod approval_request;
mod attempts;
mod builds;
mod children;
mod effects;
mod flow;
mod functions;
mod inherited;
mod lease;
pub(crate) mod ledger;
mod lifecycle;
mod lineage;
mod once;
mod owner;
mod policy;
mod published;
mod results;
mod rewind;
mod roots;
mod signal;
mod sources;
mod superseded;
mod timers;
mod tree;
mod workspace;

pub(crate) use self::effects::intended as intended_effect;
pub use self::ledger::release as release_entries;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::TimeSpec;
use crate::state::event::{Change, Event, children_change, effect_outcome};
use crate::state::hold::{Hold, HoldClass};
use crate::state::record::{
    Dependent, Header, Key, Phase, Record, RoundResult, SkipReason, StepGroup, StepState,
    StepStatus,
};
use crate::state::view::{FollowUp, View};
use crate::time::Time;

/// Applies one event to the view.
pub fn evolve(view: &mut View, event: &Event) -> Result<(), DecideError> {
    apply_change(view, event, event.at)?;
    if event.change.is_logged() {
        let at = event.at;
        ledger::restamp(view, event)?;
        view.edit_header(|header| {
            header.changed_at = at;
            header.state = header.shown();
            header.has_blocked_child &= header.children_open > 0;
        })?;
        add_header_follow_up(view)?;
    }
    Ok(())
}

/// Queues the follow-up that the header requires, if any.
fn add_header_follow_up(view: &mut View) -> Result<(), DecideError> {
    let todo = header_follow_up(view.header()?);
    if let Some(todo) = todo
        && !view.follow_ups.contains(&todo)
    {
        view.follow_ups.push_back(todo);
    }
    Ok(())
}

/// Returns the follow-up that a header requires. The header's `work` index entry refers to it.
pub fn header_follow_up(header: &Header) -> Option<FollowUp> {
    match header.phase {
        Phase::Main if header.rewinding > 0 => Some(FollowUp::Rewind),
        Phase::Main if header.roots_from.is_some() => Some(FollowUp::OpenRoots),
        Phase::Main if header.is_done() => Some(FollowUp::VerifyCompletion),
        Phase::Main if header.suspended_timers > 0 && !header.paused => {
            Some(FollowUp::ResumeTimers)
        }
        Phase::Closing { .. } => Some(FollowUp::AdvanceEnding),
        Phase::Undoing { .. } if header.undo_open == 0 => Some(FollowUp::AdvanceEnding),
        Phase::Finally { .. } if header.finally_open == 0 => Some(FollowUp::AdvanceEnding),
        Phase::Main | Phase::Undoing { .. } | Phase::Finally { .. } | Phase::Ended { .. } => None,
    }
}

/// Dispatches an event to its handler. The match has no wildcard arm, so a new event does not
/// compile until its effect on the state is defined.
fn apply_change(view: &mut View, event: &Event, at: Time) -> Result<(), DecideError> {
    match &event.change {
        Change::TaskSubmitted { steps, .. } => task_submitted(view, at, *steps),
        Change::TaskStarted { .. } => view.edit_header(|header| header.started = true),
        Change::RootsOpened { chunk } => roots_opened(view, *chunk),
        Change::StepReady { .. } => attempts::step_ready(view, event),
        Change::StartPostponed { step, start_by } => timers::start_by(view, step, *start_by),
        Change::TimerPostponed { step, recheck_at } => timers::postponed(view, step, *recheck_at),
        Change::TimerSuspended { step } => timers::suspended(view, step),
        Change::TimersResumed { left } => timers::resumed(view, *left, at),
        Change::StepReopened { step } => step_reopened(view, at, step),
        Change::StepHeld { step, hold } => step_held(view, at, step, hold),
        Change::StepInherited(inheriting) => inherited::step_inherited(view, at, inheriting),
        Change::StepSkipped { step, reason: why } => step_skipped(view, at, step, *why),
        Change::TimerFired { step } => settle(view, step, StepStatus::Succeeded { at }),
        Change::StepSucceeded { .. } => attempts::step_succeeded(view, event),
        Change::StepsAdded { steps, .. } => added::steps_added(view, steps),
        Change::StepsRepeated { round, steps, .. } => added::repeated(view, *round, steps),
        Change::StepsRevised(revised) => added::revised(view, at, revised.round),
        Change::EffectsSuperseded(work) => superseded::listed(view, work),
        Change::AttemptFailed { .. } => attempts::attempt_failed(view, event),
        Change::LateResultRefused { .. } => attempts::late_result_refused(view, event),
        Change::ResultSet(set) => results::set(view, set),
        Change::ResultRequested(queue) => results::requested(view, queue),
        children_change!() => children_changed(view, event),
        effect_outcome!() => effects::outcome(view, event),
        Change::EffectIntended { .. } => effects::effect_intended(view, event),
        Change::Detached { .. } => lifecycle::detached(view),
        Change::PeopleAsked { .. } => approval_request::requested(view, event),
        Change::InputModified(_) => approval_request::input_modified(view, event),
        Change::StandingApproval(change) => approval_request::standing(view, event, change),
        Change::SourcesChanged(change) => sources::changed(view, change),
        Change::WorkspaceSaved(saved) => workspace::saved(view, saved),
        Change::Escalated { .. } => approval_request::escalated(view, event),
        Change::StepAnswered { .. } => approval_request::step_answered(view, event),
        Change::SignalReceived(_) | Change::SignalTaken { .. } => signal::changed(view, event),
        Change::RetryScheduled { step, due } => retry_scheduled(view, at, step, *due),
        Change::StepFailed { .. } => attempts::step_failed(view, event),
        Change::RoundOpened { by, round, steps, .. } => round_opened(view, by, *round, steps),
        Change::TaskRewound(rewinding) => rewind::rewound(view, at, rewinding),
        Change::StepsRewound(steps) => rewind::steps_rewound(view, at, steps),
        Change::DependentsNotified { step, chunk } => dependents_notified(view, step, *chunk),
        Change::TaskHeld { hold } => lifecycle::task_held(view, at, hold),
        Change::TaskReleased { reason, by } => lifecycle::task_released(view, at, *reason, by),
        Change::HoldAnswered { .. } => approval_request::hold_answered(view, event),
        Change::HandedOver(change) => owner::handed_over(view, change),
        Change::TreeChanged(change) => tree::changed(view, event, change),
        Change::FunctionSuspended(suspension) => attempts::suspended(view, at, suspension),
        Change::JournalChanged(change) => functions::journal_changed(view, at, change),
        Change::PolicyChanged(change) => policy::changed(view, change),
        Change::StepThrottled(event) => flow::throttled(view, event),
        Change::StepUnthrottled(event) => flow::resumed(view, at, event),
        Change::LimitsPassed(permit) => flow::limits_passed(view, permit),
        Change::StartReached => start(view),
        Change::TaskForked(fork) => inherited::task_forked(view, at, fork),
        Change::TaskAmended(amendment) => amend::amended(view, event, amendment),
        Change::LeaseChanged(change) => lease::changed(view, change),
        Change::StartDeferred(waiting) => lease::start_deferred(view, waiting),
        Change::DeadlinePassed => view.edit_header(|header| header.deadline_at = None),
        Change::StopRequested { .. } => lifecycle::stop_requested(view, event),
        Change::StopStrengthened { mode, .. } => lifecycle::stop_strengthened(view, *mode),
        Change::TaskFailing { reason } => lifecycle::task_failing(view, at, reason),
        Change::EpochRaised { epoch } => view.edit_gate(|gate| gate.epoch = *epoch),
        Change::UndoAllowed { until } => lifecycle::undo_allowed(view, *until),
        Change::UndoAdded { .. } => lifecycle::undo_added(view, event),
        Change::FinallyStarted { ending } => lifecycle::finally_started(view, *ending),
        Change::TaskEnded { .. } => lifecycle::task_ended(view, event),
        Change::IndexEntriesCleared => view.edit_header(|header| header.has_stale_entries = false),
        Change::StepClaimed { step, claim } => attempts::step_claimed(view, step, claim),
        Change::ClaimRenewed(renewal) => attempts::claim_renewed(view, renewal),
    }
}

fn children_changed(view: &mut View, event: &Event) -> Result<(), DecideError> {
    match &event.change {
        Change::ChildBlocked(child) => children::blocked(view, child),
        Change::ChildrenPlanned { .. } => children::planned(view, event),
        Change::ChildrenRestarted { .. } => children::restarted(view, event),
        Change::ChildrenStarted { .. } => children::started(view, event),
        Change::ChildrenCut(cut) => children::cut(view, &cut.step, cut.count),
        Change::ChildrenEnded { .. } => children::ended(view, event),
        Change::ChildrenLeft { .. } => children::left(view, event),
        Change::ChildrenDetached { step } => children::detached(view, step),
        Change::ChildrenJoined { .. } => children::joined(view, event),
        _ => unreachable!("not a change to child tasks"),
    }
}

fn task_submitted(view: &mut View, at: Time, steps: u32) -> Result<(), DecideError> {
    let meta = view.meta()?;
    let deadline_at = meta.deadline.map(|deadline| match deadline.when {
        TimeSpec::In(span) => at.after(span),
        TimeSpec::At(time) => time,
    });
    let finally_open = u32::try_from(meta.finally.len()).expect("fewer than the limit of steps");
    let (is_child, results) = (meta.was_child(), meta.inherited_results);
    let tenant = meta.submitted_by.tenant();
    let (rank, start_at) = (meta.flow.rank(tenant.as_ref()), meta.flow.start_at(at));
    let start_by = meta.flow.expires.map(|expires| start_at.unwrap_or(at).after(expires));
    let new = Header::new(at, steps, finally_open, deadline_at);
    let workspace = meta.workspace.clone();
    let tenant_budget = tenant.map(|it| it.id());
    let header =
        Header { tenant_budget, is_child, results, rank, start_at, start_by, workspace, ..new };
    view.put(Key::Header, Some(Record::Header(header)))?;
    owner::set_first_owner(view)?;
    lease::begin(view, at)?;
    if view.get(&Key::Prewrite)?.is_some() {
        view.put(Key::Prewrite, None)?; // also removes the cleanup timer
    }
    if start_at.is_some() { Ok(()) } else { open_roots(view) }
}

fn start(view: &mut View) -> Result<(), DecideError> {
    view.edit_header(|header| header.start_at = None)?;
    open_roots(view)
}

fn open_roots(view: &mut View) -> Result<(), DecideError> {
    if view.names(&Key::Roots(1))?.is_empty() {
        return roots_opened(view, 0);
    }
    view.edit_header(|header| header.roots_from = Some(0))
}

fn roots_opened(view: &mut View, chunk: u32) -> Result<(), DecideError> {
    let next = view.names(&Key::Roots(chunk + 1))?.first().map(|_| chunk + 1);
    let roots = roots::chunk(view, chunk)?;
    view.require(roots.iter().map(|step| Key::Step(step.clone())))?;
    for step in &roots {
        open_step(view, step)?;
    }
    view.edit_header(|header| header.roots_from = next)
}

/// Creates the state record of a step without open needs, and queues its release.
pub(crate) fn open_step(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    if view.get(&Key::Step(step.clone()))?.is_none() {
        view.put(Key::Step(step.clone()), Some(Record::Step(StepState::pending(0))))?;
    }
    view.follow_ups.push_back(FollowUp::Release(step.clone()));
    Ok(())
}

/// Decrements without underflow. A view may mix a stale header with newer records. The header's
/// guard rejects the resulting commit, and nothing may panic before that.
fn decrement(count: &mut u32) {
    *count = count.saturating_sub(1);
}

/// Returns an accessor for the header counter of steps with this status.
fn status_counter(status: &StepStatus) -> Option<fn(&mut Header) -> &mut u32> {
    match status {
        StepStatus::Ready { .. } | StepStatus::Retrying { .. } => Some(|header| &mut header.active),
        StepStatus::Held { hold } => match hold.reason.class() {
            HoldClass::Waiting => Some(|header| &mut header.waiting),
            HoldClass::Blocked => Some(|header| &mut header.blocked),
        },
        StepStatus::Succeeded { .. } => Some(|header| &mut header.succeeded),
        StepStatus::Failed { .. } => Some(|header| &mut header.failed),
        StepStatus::Skipped { .. } => Some(|header| &mut header.skipped),
        StepStatus::Pending => None,
    }
}

fn stalls_calls(status: &StepStatus) -> bool {
    matches!(status, StepStatus::Held { hold } if hold.stalls_calls)
}

/// Removes a step from the header counter of its current status.
fn leave_status(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    signal::end_wait(view, step)?;
    flow::leave_queue(view, step)?;
    if let StepStatus::Held { hold } = &view.step(step)?.status
        && hold.reason.needs_person()
    {
        count_wait(view, hold.since, at)?;
    }
    if builds::is_waiting(&view.step(step)?.status) {
        view.edit_header(|header| decrement(&mut header.mismatched))?;
    }
    if stalls_calls(&view.step(step)?.status) {
        view.edit_header(|header| decrement(&mut header.stalled))?;
    }
    match status_counter(&view.step(step)?.status) {
        Some(place) => view.edit_header(|header| decrement(place(header))),
        None => Ok(()),
    }
}

/// Adds a finished wait to the total time spent waiting for people.
fn count_wait(view: &mut View, since: Time, at: Time) -> Result<(), DecideError> {
    let waited = at.since(since).0;
    view.edit_header(|header| header.people_ms = header.people_ms.saturating_add(waited))
}

/// Sets a step's status and increments the matching header counter.
fn enter_status(view: &mut View, step: &StepId, status: StepStatus) -> Result<(), DecideError> {
    signal::begin_wait(view, step, &status)?;
    if builds::is_waiting(&status) {
        view.edit_header(|header| header.mismatched += 1)?;
    }
    if stalls_calls(&status) {
        view.edit_header(|header| header.stalled += 1)?;
    }
    if let Some(place) = status_counter(&status) {
        view.edit_header(|header| *place(header) += 1)?;
    }
    view.edit_step(step, |state| {
        state.status = status;
        if state.is_settled() {
            state.previous_result = None;
        }
    })
}

fn step_reopened(view: &mut View, at: Time, step: &StepId) -> Result<(), DecideError> {
    leave_status(view, step, at)?;
    enter_status(view, step, StepStatus::Pending)?;
    view.edit_step(step, |state| state.is_exempt = false)?;
    view.follow_ups.push_back(FollowUp::Release(step.clone()));
    Ok(())
}

fn step_held(view: &mut View, at: Time, step: &StepId, hold: &Hold) -> Result<(), DecideError> {
    leave_status(view, step, at)?;
    enter_status(view, step, StepStatus::Held { hold: Box::new(hold.clone()) })?;
    if view.step(step)?.ask.as_ref().is_some_and(|request| request.renewal.is_some())
        || (!hold.asked.is_empty() && view.definition(step)?.call.is_some())
    {
        // The approvers may be named only in code, or in the plan of a parent or child task.
        hold.asked.iter().try_for_each(|approver| owner::add_approver(view, approver))?;
    }
    view.edit_step(step, timers::reset)
}

fn step_skipped(
    view: &mut View,
    at: Time,
    step: &StepId,
    reason: SkipReason,
) -> Result<(), DecideError> {
    settle(view, step, StepStatus::Skipped { at, reason })
}

fn retry_scheduled(view: &mut View, at: Time, step: &StepId, due: Time) -> Result<(), DecideError> {
    leave_status(view, step, at)?;
    enter_status(view, step, StepStatus::Retrying { at: due })
}

/// Settles a step and notifies its dependents, unless steps it has added are still open.
fn settle(view: &mut View, step: &StepId, status: StepStatus) -> Result<(), DecideError> {
    let part = view.definition(step)?.step_group();
    let at = status.settled_at().unwrap_or(view.header()?.changed_at);
    leave_status(view, step, at)?;
    let has_succeeded = matches!(status, StepStatus::Succeeded { .. });
    enter_status(view, step, status)?;
    if view.step(step)?.children.is_some() {
        let turn = view.take_undo_turn(at)?;
        view.edit_step(step, |state| state.late_undo_turn = turn)?;
    }
    if let Some(of) = view.definition(step)?.undo_of.clone()
        && has_succeeded
    {
        ledger::undo(view, step, true)?;
        if view.header()?.phase == Phase::Main {
            effects::effect_undone(view, &of, at)?;
        }
    }
    view.edit_header(|header| match part {
        StepGroup::Main => decrement(&mut header.open),
        StepGroup::Undo => decrement(&mut header.undo_open),
        StepGroup::Finally => decrement(&mut header.finally_open),
    })?;
    flow::step_settled(view, step)?;
    functions::call_settled(view, step, at)?;
    functions::update_needs_cleanup(view, step)?;
    added::notify_awaiting(view, step)?;
    let mut next = Some(step.clone());
    while let Some(step) = next.take() {
        if view.step(&step)?.added_open > 0 || !view.step(&step)?.is_settled() {
            break;
        }
        next = notify_dependents(view, &step)?;
    }
    Ok(())
}

/// Notifies a settled step's dependents. Returns the step that waits for it as an added step, if
/// that one may now notify its own.
fn notify_dependents(view: &mut View, step: &StepId) -> Result<Option<StepId>, DecideError> {
    let definition = view.definition(step)?;
    let (dependents, chunks) = (definition.dependents.clone(), definition.dependents_chunks);
    notify_each(view, step, 0, &dependents)?;
    if chunks > 0 {
        view.edit_step(step, |state| state.notifying_chunk = Some(0))?;
        view.follow_ups.push_back(FollowUp::NotifyDependents(step.clone()));
        return Ok(None);
    }
    mark_notified(view, step)
}

fn mark_notified(view: &mut View, step: &StepId) -> Result<Option<StepId>, DecideError> {
    let first = !view.step(step)?.dependents_notified;
    view.edit_step(step, |state| {
        state.dependents_notified = true;
        state.notifying_chunk = None;
    })?;
    let parent = view.definition(step)?.waiter().cloned();
    if let Some(parent) = &parent
        && first
    {
        view.edit_step(parent, |state| decrement(&mut state.added_open))?;
    }
    Ok(parent.filter(|_| first))
}

fn dependents_notified(view: &mut View, step: &StepId, chunk: u32) -> Result<(), DecideError> {
    let chunks = view.definition(step)?.dependents_chunks;
    let dependents = view.dependents(step, chunk)?.to_vec();
    notify_each(view, step, chunk + 1, &dependents)?;
    if chunk + 1 < chunks {
        view.edit_step(step, |state| state.notifying_chunk = Some(chunk + 1))?;
        view.follow_ups.push_back(FollowUp::NotifyDependents(step.clone()));
        return Ok(());
    }
    let mut next = mark_notified(view, step)?;
    while let Some(parent) = next.take() {
        if view.step(&parent)?.added_open == 0 && view.step(&parent)?.is_settled() {
            next = notify_dependents(view, &parent)?;
        }
    }
    Ok(())
}

/// Notifies one list of dependents. A dependent is notified once by each step that it needs, and
/// once more in each later round that both belong to (their rounds are then equal). `list` is the
/// index of `dependents` among the step's lists: a round may begin before every list was notified
/// for the first time.
fn notify_each(
    view: &mut View,
    step: &StepId,
    list: u32,
    dependents: &[Dependent],
) -> Result<(), DecideError> {
    view.require(dependents.iter().map(|dependent| Key::Step(dependent.step.clone())))?;
    let state = view.step(step)?;
    let (round, told_lists) = (state.round, state.notified_chunks);
    let guards: Vec<_> =
        state.added_guards.iter().rev().chain(&state.upstream_guards).cloned().collect();
    let skipped = matches!(
        state.status,
        StepStatus::Skipped { reason: SkipReason::Condition | SkipReason::Need, .. }
    );
    for dependent in dependents {
        let key = Key::Step(dependent.step.clone());
        let mut waiting = match view.get(&key)? {
            Some(Record::Step(waiting)) => waiting.clone(),
            _ => StepState::pending(dependent.needs),
        };
        let again = told_lists > list && waiting.round != round;
        if again || waiting.remaining == 0 {
            continue;
        }
        decrement(&mut waiting.remaining);
        waiting.add_upstream_guards(&guards);
        waiting.need_skipped |= skipped && !dependent.tolerant;
        if waiting.remaining == 0 {
            view.follow_ups.push_back(FollowUp::Release(dependent.step.clone()));
        }
        view.put(key, Some(Record::Step(waiting)))?;
    }
    view.edit_step(step, |state| state.notified_chunks = state.notified_chunks.max(list + 1))
}

fn round_opened(
    view: &mut View,
    by: &StepId,
    round: u32,
    steps: &[(StepId, u32)],
) -> Result<(), DecideError> {
    let skipped = match view.get(&Key::Failure(round))? {
        Some(Record::Failure(failure)) => failure.skipped.clone(),
        _ => Vec::new(),
    };
    view.require(steps.iter().map(|(step, _)| Key::Step(step.clone())))?;
    for (step, remaining) in steps {
        reopen(view, step, round, *remaining)?;
        view.edit_step(step, |state| {
            state.need_skipped = skipped.contains(step);
            if step == by {
                state.redo_count += 1;
            } else {
                state.attempt += 1;
            }
        })?;
    }
    view.edit_header(|header| header.round = round)
}

/// Makes a step pending again, in a new round.
fn reopen(view: &mut View, step: &StepId, round: u32, remaining: u32) -> Result<(), DecideError> {
    let before = view.step(step)?.into_owned();
    let settled = before.is_settled();
    results::withdraw(view, step)?;
    sources::withdraw(view, step)?;
    let after_stop = settled && view.gate()?.stop.is_some();
    leave_status(view, step, view.header()?.changed_at)?;
    enter_status(view, step, StepStatus::Pending)?;
    view.edit_step(step, |state| {
        if settled {
            let (status, round) = (before.status, before.round);
            state.previous_result = Some(Box::new(RoundResult { status, round }));
        }
        state.round = round;
        state.after_stop |= after_stop;
        state.remaining = remaining;
        state.charged = 0;
        state.first_ready_at = None;
        state.give_up_at = None;
        state.paused_ms = 0;
        timers::reset(state);
        state.start_by = None;
        state.details = None;
        state.resolved = false;
        state.notifying_chunk = None;
        state.awaits.clear();
        state.added_guards.clear();
        state.allowed_repeats.clear();
        (state.position, state.signal_at, state.is_kept) = (None, None, false);
        state.first_settled_at = None;
        state.message = None;
        state.has_changed = false;
        state.is_exempt = false;
        if let Some(function) = &mut state.function {
            function.is_suspended = false;
            builds::clear_incompatible(function);
        }
        if state.ask.as_ref().is_some_and(|request| request.renewal.is_some()) {
            state.inputs_given = state.last_modified_input();
            state.renewed_in =
                state.ask.take().and_then(|request| request.asked_at).map_or(0, |at| at.round);
        }
        if let Some(request) = &mut state.ask {
            request.votes.clear(); // the new round needs its own approval
            (request.modified_by, request.is_standing) = (None, false);
        }
    })?;
    functions::update_needs_cleanup(view, step)?;
    if settled {
        let group = view.definition(step)?.step_group();
        view.edit_header(|header| match group {
            StepGroup::Main => header.open += 1,
            StepGroup::Undo => header.undo_open += 1,
            StepGroup::Finally => header.finally_open += 1,
        })?;
    }
    if remaining == 0 {
        view.follow_ups.push_back(FollowUp::Release(step.clone()));
    }
    Ok(())
}

/// Returns the timestamp for a new event, which is never earlier than the previous event's.
pub fn event_time(header: Option<&Header>, now: Time) -> Time {
    header.map_or(now, |header| now.max(header.changed_at))
}
