//! Renders steps and artifacts.

use standfast_domain::ids::{Build, StepId};
use standfast_domain::plan::Uses;
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{
    ChildrenState, Claim, LastFailure, Phase, StepGroup, StepState as StoredStep, StepStatus,
};
use standfast_domain::time::{Span, Time};
use standfast_engine::queries::records::TaskRecords;
use standfast_engine::queries::step_status::{StepSnapshot, StepWait, last_attempt, open_hold};
use standfast_engine::queries::steps::StepDetails;
use standfast_protocol::artifacts::ArtifactView;
use standfast_protocol::children::ChildCounts;
use standfast_protocol::paths::{self, fill};
use standfast_protocol::steps::{StepState, StepView, WaitingFor};
use standfast_protocol::tasks::FailureView;

use super::hold;
use crate::views::text::plain;

/// Returns a step's reported state. A claimed step is running. Other unfinished steps are cancelled
/// once the task has moved past them.
pub(crate) fn state(
    phase: &Phase,
    part: StepGroup,
    state: &StoredStep,
    claimed: bool,
) -> StepState {
    let past = phase.is_past(part);
    match &state.status {
        StepStatus::Succeeded { .. } => StepState::Succeeded,
        StepStatus::Failed { .. } => StepState::Failed,
        StepStatus::Skipped { .. } => StepState::Skipped,
        StepStatus::Ready { .. } if claimed => StepState::Running,
        StepStatus::Pending
        | StepStatus::Ready { .. }
        | StepStatus::Retrying { .. }
        | StepStatus::Held { .. }
            if past =>
        {
            StepState::Cancelled
        }
        StepStatus::Pending => StepState::Pending,
        StepStatus::Ready { .. } => StepState::Ready,
        StepStatus::Retrying { .. } => StepState::Retrying,
        StepStatus::Held { .. } => StepState::Held,
    }
}

/// Returns whether the worker's or the handler's heartbeat is overdue.
pub(crate) fn is_stalled(claim: &Claim, now: Time) -> bool {
    now >= worker_overdue_at(claim) || handler_overdue_at(claim).is_some_and(|at| at <= now)
}

/// Returns when the worker's heartbeat is overdue: 1.5 intervals after the last one.
fn worker_overdue_at(claim: &Claim) -> Time {
    if claim.is_renewal_capped() {
        return claim.expires_at; // its length says nothing about the last beat
    }
    let beat_at = Time(claim.expires_at.0.saturating_sub_unsigned(claim.length.0));
    beat_at.after(Span(claim.heartbeat_interval().0 * 3 / 2))
}

/// Returns the handler's heartbeat deadline, plus the time to report it.
pub(crate) fn handler_overdue_at(claim: &Claim) -> Option<Time> {
    claim.heartbeat_deadline().map(|silent_at| silent_at.after(claim.heartbeat_interval()))
}

/// Returns when a step entered its current state.
pub(crate) fn since(
    base: &TaskRecords,
    word: StepState,
    state: &StoredStep,
    claim: Option<&Claim>,
) -> Time {
    if word == StepState::Cancelled {
        let stopped = base.gate.stop.as_ref().map(|stop| stop.at);
        return stopped.unwrap_or(base.header.changed_at);
    }
    if let Some(claim) = claim {
        return claim.started_at;
    }
    match &state.status {
        StepStatus::Pending => base.header.created_at,
        StepStatus::Ready { since, .. } => *since,
        StepStatus::Retrying { at } => state.failure.as_ref().map_or(*at, |failure| failure.at),
        StepStatus::Held { hold } => hold.since,
        StepStatus::Succeeded { at }
        | StepStatus::Failed { at, .. }
        | StepStatus::Skipped { at, .. } => *at,
    }
}

/// Renders a step.
pub(crate) fn view(parts: StepDetails<'_>) -> StepView {
    let StepDetails {
        records: base,
        now,
        definition,
        state: record,
        claim,
        needs,
        artifacts,
        waiting_for,
    } = parts;
    let (plan, phase) = (&definition.plan, &base.header.phase);
    let request = record.ask.as_ref().map(|it| it.digest.as_str());
    let word = state(phase, definition.step_group(), &record, claim.is_some());
    let since = since(base, word, &record, claim.as_ref());
    let last = record.last.as_ref().map(|last| (&last.worker, &last.build));
    let ran_on = claim.as_ref().map(|claim| (&claim.worker, &claim.build)).or(last);
    StepView {
        id: plan.id.to_string(),
        attempts_max: matches!(plan.uses, Uses::Handler(_)).then_some(plan.retry.max_attempts),
        uses: plan.uses.as_str().to_owned(),
        queue: plan.queue.to_string(),
        state: word,
        skip_reason: record.status.skip_reason().map(|reason| reason.as_str().to_owned()),
        round: record.round,
        attempt: last_attempt(&definition, &record, claim.is_some()),
        charged: record.charged,
        needs: needs.iter().map(StepId::to_string).collect(),
        since: since.rfc3339(),
        started_at: claim
            .as_ref()
            .map(|claim| claim.started_at)
            .or(record.last.as_ref().map(|last| last.started_at))
            .map(Time::rfc3339),
        ended_at: record.is_settled().then(|| since.rfc3339()),
        attempt_ended_at: record
            .last
            .as_ref()
            .filter(|_| claim.is_none())
            .map(|last| last.ended_at.rfc3339()),
        retry_at: match (&record.status, word) {
            (StepStatus::Retrying { at }, StepState::Retrying) => Some(at.rfc3339()),
            _ => None,
        },
        worker: ran_on.map(|(worker, _)| worker.to_string()),
        build: ran_on.map(|(_, build)| build).filter(|it| !it.is_default()).map(Build::to_string),
        waiting_for: waiting_for.and_then(self::waiting_for).filter(|_| word == StepState::Ready),
        throttled_by: (record.throttled_by().filter(|_| word == StepState::Ready))
            .map(|id| format!("{}:{}", id.kind.as_str(), id.key)),
        stalled: claim.as_ref().is_some_and(|claim| is_stalled(claim, now)),
        summary: match &claim {
            Some(claim) => claim.details.as_deref().map(plain),
            None if record.is_suspended() && word == StepState::Pending => {
                Some("waiting for its calls".to_owned())
            }
            None if plan.function && word == StepState::Cancelled => None,
            None => record.details.as_deref().map(plain),
        },
        failure: record.failure.as_deref().map(failure),
        hold: open_hold(phase, definition.step_group(), &record)
            .map(|open| hold::view(base, now, Some(&plan.id), open, request)),
        artifacts: artifacts.iter().map(|found| artifact(base, &plan.id, found)).collect(),
        cost_usd_micros: record.cost_usd_micros,
        children: record.children.as_deref().map(child_counts),
        input: None,
        output: None,
        finally: definition.finally,
        function: definition.plan.function,
        called_by: definition.called_by().map(ToString::to_string),
    }
}

fn child_counts(children: &ChildrenState) -> ChildCounts {
    ChildCounts {
        total: children.total.into(),
        open: children.open().into(),
        completed: children.completed.into(),
        failed: children.failed.into(),
        cancelled: children.cancelled.into(),
    }
}

fn failure(failure: &LastFailure) -> FailureView {
    FailureView {
        step: None,
        class: failure.class.as_str().to_owned(),
        message: plain(&failure.message),
        error: failure.error.as_deref().map(super::error_details::view),
        at: failure.at.rfc3339(),
    }
}

/// Returns the reported state of a step after a command.
pub(crate) fn snapshot_state(step: &StepSnapshot) -> StepState {
    state(&step.header.phase, step.group, &step.state, step.is_claimed)
}

pub(crate) fn waiting_for(reason: StepWait) -> Option<WaitingFor> {
    WaitingFor::parse(reason.as_str())
}

pub(crate) fn artifacts(base: &TaskRecords, all: &[(StepId, Artifact)]) -> Vec<ArtifactView> {
    all.iter().map(|(step, found)| artifact(base, step, found)).collect()
}

fn artifact(base: &TaskRecords, step: &StepId, artifact: &Artifact) -> ArtifactView {
    let url = fill(paths::ARTIFACT, &[base.task.as_str(), step.as_str(), &artifact.name]);
    ArtifactView {
        step: step.to_string(),
        name: artifact.name.clone(),
        bytes: artifact.bytes,
        sha256: artifact.sha256.clone(),
        url,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use standfast_domain::ids::{Principal, Queue, WorkerId};
    use standfast_domain::state::hold::{Hold, HoldReason};
    use standfast_domain::state::record::TaskOutcome;
    use standfast_engine::dispatch::registry::WaitReason;

    use super::*;

    /// A claim of half a minute, from the beginning of time.
    pub(crate) fn claim() -> Claim {
        Claim {
            worker: WorkerId::new("w").unwrap(),
            principal: Principal::local(),
            attempt: 1,
            epoch: 1,
            started_at: Time(0),
            expires_at: Time(30_000),
            ends_at: Time(1_000_000),
            length: Span::from_secs(30),
            details: None,
            last_alive_at: None,
            heartbeat: None,
            request: None,
            reserved: Default::default(),
            cost: None,
            is_over_limit: false,
            reserved_above: Default::default(),
            permit: None,
            limited: Vec::new(),
            build: Default::default(),
        }
    }

    #[test]
    fn the_protocol_has_a_word_for_every_reason_to_wait() {
        for reason in WaitReason::ALL {
            assert!(WaitingFor::parse(reason.as_str()).is_some(), "{reason:?}");
        }
    }

    fn record(status: StepStatus) -> StoredStep {
        StoredStep { status, ..StoredStep::pending(0) }
    }

    fn ready() -> StoredStep {
        record(StepStatus::Ready { since: Time(0), queue: Queue::new("q").unwrap() })
    }

    fn held() -> StoredStep {
        let hold = Hold::new(HoldReason::Failures, "", Time(0));
        record(StepStatus::Held { hold: Box::new(hold) })
    }

    #[test]
    fn the_word_for_a_step_follows_from_phase_record_and_claim() {
        let ending = TaskOutcome::Cancelled;
        let (main, closing) = (Phase::Main, Phase::Closing { ending });
        let (last, ended) = (Phase::Finally { ending }, Phase::Ended { ending, at: Time(0) });
        let undoing = Phase::Undoing { until: Time(0) };
        let done = record(StepStatus::Succeeded { at: Time(0) });
        for (phase, part, record, claimed, word) in [
            (main, StepGroup::Main, ready(), false, StepState::Ready),
            (main, StepGroup::Main, ready(), true, StepState::Running),
            (main, StepGroup::Main, StoredStep::pending(1), false, StepState::Pending),
            (main, StepGroup::Main, held(), false, StepState::Held),
            (closing, StepGroup::Main, ready(), true, StepState::Running),
            (closing, StepGroup::Main, ready(), false, StepState::Cancelled),
            (closing, StepGroup::Finally, StoredStep::pending(0), false, StepState::Pending),
            (last, StepGroup::Main, held(), false, StepState::Cancelled),
            (undoing, StepGroup::Main, held(), false, StepState::Cancelled),
            (undoing, StepGroup::Undo, held(), false, StepState::Held),
            (last, StepGroup::Finally, ready(), false, StepState::Ready),
            (ended, StepGroup::Finally, StoredStep::pending(0), false, StepState::Cancelled),
            (ended, StepGroup::Main, done, false, StepState::Succeeded),
        ] {
            assert_eq!(state(&phase, part, &record, claimed), word, "{phase:?} {record:?}");
        }
        assert!(open_hold(&main, StepGroup::Main, &held()).is_some());
        assert!(open_hold(&closing, StepGroup::Main, &held()).is_none());
    }

    #[test]
    fn a_heartbeat_is_overdue_after_an_interval_and_a_half() {
        let claim = claim();
        assert!(!is_stalled(&claim, Time(14_999)));
        assert!(is_stalled(&claim, Time(15_000)));
        let watched = Claim {
            expires_at: Time(60_000),
            last_alive_at: Some(Time(10_000)),
            heartbeat: Some(Span::from_secs(18)),
            ..claim.clone()
        };
        assert!(!is_stalled(&watched, Time(36_999)), "its worker was heard at 30 s");
        assert!(is_stalled(&watched, Time(37_000)), "its handler was not");
        let cut = Claim { ends_at: Time(0), ..claim };
        assert!(!is_stalled(&cut, Time(29_999)));
        assert!(is_stalled(&cut, Time(30_000)));
    }
}
