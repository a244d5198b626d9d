//! Drives a task under fair scheduling: workers claim and complete, timers fire, and holds are
//! resolved.

use standfast_domain::amounts::{Amounts, USD};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId, WorkerId};
use standfast_domain::plan::StepPlan;
use standfast_domain::rules::ClaimStep;
use standfast_domain::rules::{Command, EffectReporter, Intent, TimerKind, Verdict};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::index::{TIMERS, TimerEntry, WORK, parse_ready_member};
use standfast_domain::state::outcome::{Failure, FailureClass, Outcome, Success};
use standfast_domain::state::record::{
    Claim, Effect, EffectClass, Header, Key, MAIN_EFFECT, NotAppliedReason, Payload, Record,
    StepStatus, StopMode,
};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;

use super::approval_requests::{answer_to, escalation};
use super::harness::{CommandResult, DomainHarness};
use super::plans::id;

/// The number of scheduling rounds within which a task must end.
const ROUNDS_MAX: usize = 400;

/// Builds a successful outcome that adds the steps `then`.
pub fn success(then: Vec<StepPlan>) -> Outcome {
    let output = Payload::Inline(serde_json::json!({ "ok": true }));
    Outcome::Succeeded(Success {
        output,
        artifacts: Vec::new(),
        checkpoint: None,
        added_steps: then,
        result: None,
    })
}

pub fn failure(class: FailureClass) -> Outcome {
    Outcome::Failed(Failure::new(class, format!("it failed: {}", class.as_str())))
}

impl DomainHarness {
    /// Claims a step for a worker.
    pub fn claim(&mut self, process: usize, step: &str, worker: &str) -> CommandResult {
        self.run(process, claim_command(step, worker))
    }

    pub fn claim_of(&mut self, step: &str) -> Option<Claim> {
        match self.store.load(&Key::Claim(id(step))).0 {
            Some(Record::Claim(claim)) => Some(claim),
            _ => None,
        }
    }

    /// Returns the running attempt of a step.
    pub fn attempt_of(&mut self, step: &str) -> Attempt {
        let claim = self.claim_of(step).unwrap_or_else(|| panic!("`{step}` is not claimed"));
        let Claim { attempt, epoch, worker, .. } = claim;
        Attempt { step: id(step), attempt, epoch, worker }
    }

    pub fn complete(&mut self, process: usize, at: Attempt, outcome: Outcome) -> CommandResult {
        let (outcome, added) = (Box::new(outcome), Vec::new());
        let command = Command::CompleteAttempt { at, outcome, added, cost: Amounts::of(USD, 1) };
        self.run(process, command)
    }

    /// Renews a claim. Passing `details` also reports progress by the handler.
    pub fn renew(&mut self, process: usize, at: &Attempt, details: Option<&str>) -> CommandResult {
        let (at, alive) = (at.clone(), details.is_some());
        self.run(
            process,
            Command::RenewClaim { at, details: details.map(str::to_owned), alive, cost: None },
        )
    }

    /// Claims a step and completes the attempt.
    pub fn work(&mut self, step: &str, outcome: Outcome) {
        let said = self.claim(0, step, "w1");
        assert_eq!(said, Ok(true), "`{step}` is claimed");
        let at = self.attempt_of(step);
        assert_eq!(self.complete(0, at, outcome), Ok(true), "`{step}` is completed");
    }

    /// Resolves a hold of a step, or of the task if `step` is `None`.
    pub fn answer(&mut self, step: Option<&str>, answer: Answer) -> CommandResult {
        let (effect, receipt) = (None, None);
        let step = step.map(id);
        self.run(0, Command::Answer { step, answer, note: None, effect, receipt, digest: None })
    }

    /// Records that a running attempt is about to send.
    pub fn intend(
        &mut self,
        process: usize,
        at: &Attempt,
        name: &str,
        class: EffectClass,
    ) -> CommandResult {
        let command =
            Command::RecordIntent { at: at.clone(), intent: Box::new(intent(name, class)) };
        self.run(process, command)
    }

    pub fn effect(&mut self, step: &str, name: &str) -> Option<Effect> {
        match self.store.load(&Key::Effects(id(step))).0 {
            Some(Record::Effects(mut effects)) => effects.remove(name),
            _ => None,
        }
    }

    /// Reports that an effect happened.
    pub fn confirm(&mut self, process: usize, at: &Attempt, name: &str) -> CommandResult {
        let receipt = Payload::Inline(serde_json::json!({ "id": 1 }));
        self.run(process, Command::ConfirmEffect { by: speaker(at, name), receipt })
    }

    /// Reports that a check found that an effect did not happen.
    pub fn retract(&mut self, process: usize, at: &Attempt, name: &str) -> CommandResult {
        let how = NotAppliedReason::Checked;
        self.run(process, Command::RetractEffect { by: speaker(at, name), how })
    }

    /// Stops the task (`halt`).
    pub fn stop(&mut self) -> CommandResult {
        self.stop_as(StopMode::Halt)
    }

    pub fn stop_as(&mut self, mode: StopMode) -> CommandResult {
        self.run(1, Command::Stop { reason: None, mode })
    }

    /// Stops the task in one process, which leaves the other's cache stale.
    pub fn stop_in(&mut self, process: usize) -> CommandResult {
        self.run(process, Command::Stop { reason: None, mode: StopMode::Halt })
    }

    pub fn pause(&mut self) -> CommandResult {
        self.run(0, Command::Pause { reason: None })
    }

    pub fn resume(&mut self) -> CommandResult {
        self.run(1, Command::Resume { reason: None })
    }

    /// Fires a timer of a step or of the task.
    pub fn fire(&mut self, step: Option<&str>, kind: TimerKind) -> CommandResult {
        self.run(0, Command::FireTimer { step: step.map(id), kind, why: None })
    }

    /// Advances the clock.
    pub fn pass(&mut self, secs: u64) {
        self.now = self.now.after(Span::from_secs(secs));
    }

    /// Processes the `work` index until it produces no more events.
    pub fn sweep_all(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let events = self.store.events.len();
            for member in self.store.members(WORK) {
                self.sweep(0, &member);
            }
            if self.store.events.len() == events {
                return;
            }
        }
        panic!("the work index never drains: {:#?}", self.history_checker.history);
    }

    pub fn header(&mut self) -> Header {
        self.store.header()
    }

    /// Returns the name of a step's status.
    pub fn status_name(&mut self, step: &str) -> &'static str {
        match super::history_checker::status(&mut self.store, &id(step)) {
            None | Some(StepStatus::Pending) => "pending",
            Some(StepStatus::Ready { .. }) => "ready",
            Some(StepStatus::Retrying { .. }) => "retrying",
            Some(StepStatus::Held { .. }) => "held",
            Some(StepStatus::Succeeded { .. }) => "succeeded",
            Some(StepStatus::Failed { .. }) => "failed",
            Some(StepStatus::Skipped { .. }) => "skipped",
        }
    }

    /// Returns the number of a step's running attempt, or else of its next one.
    pub fn attempt_number(&mut self, step: &str) -> u32 {
        match self.store.load(&Key::Step(id(step))).0 {
            Some(Record::Step(state)) => state.attempt,
            _ => 1,
        }
    }

    /// Lists the unclaimed ready steps of the default queue.
    pub fn ready(&self) -> Vec<StepId> {
        let members = self.store.members("ready:default");
        members.iter().filter_map(|member| Some(parse_ready_member(member)?.2)).collect()
    }

    /// Lists the held steps and their hold reasons.
    pub fn held(&self) -> Vec<(StepId, HoldReason)> {
        let records = self.store.records();
        let each = records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Step(step), Record::Step(state)) => match &state.status {
                StepStatus::Held { hold } => Some((step.clone(), hold.reason)),
                _ => None,
            },
            _ => None,
        });
        each.collect()
    }

    /// Lists the running attempts.
    pub fn running(&self) -> Vec<Attempt> {
        let records = self.store.records();
        let each = records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Claim(step), Record::Claim(claim)) => Some(Attempt {
                step: step.clone(),
                attempt: claim.attempt,
                epoch: claim.epoch,
                worker: claim.worker.clone(),
            }),
            _ => None,
        });
        each.collect()
    }

    /// Returns the names of the open effects of an attempt's step.
    pub fn in_flight(&mut self, at: &Attempt) -> Vec<String> {
        let Some(Record::Effects(effects)) = self.store.load(&Key::Effects(at.step.clone())).0
        else {
            return Vec::new();
        };
        effects
            .iter()
            .filter(|(_, effect)| effect.is_open())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Drives the task to its end.
    pub fn drive(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.sweep_all();
            if self.header().state.is_final() {
                break;
            }
            // Do all of this before the next timer, which may expire a lease that was just granted.
            self.answer_all();
            self.sweep_all();
            for step in self.ready() {
                match self.claim(0, step.as_str(), "w1") {
                    Ok(_) | Err(CommandRejection::NotClaimable { .. }) => {}
                    Err(other) => panic!("a ready step is not claimed: {other}"),
                }
            }
            for at in self.running() {
                for name in self.in_flight(&at) {
                    assert_eq!(self.confirm(0, &at, &name), Ok(true), "the receipt is accepted");
                }
                let said = self.complete(0, at, success(Vec::new()));
                let trail = &self.history_checker.history;
                assert_eq!(said, Ok(true), "a running attempt completes: {trail:#?}");
            }
            self.move_children();
            self.fire_next();
        }
        self.sweep_all();
        let header = self.header();
        let trail = &self.history_checker.history;
        assert!(header.state.is_final(), "the task did not end: {header:#?}\n{trail:#?}");
        let work = self.store.members(WORK);
        assert!(work.is_empty(), "work is left after the end: {work:?}\n{trail:#?}");
        if self.history_checker.stop.is_some() {
            assert_eq!(header.state.as_str(), "cancelled", "a stop did not cancel: {trail:#?}");
        }
        self.history_checker.fold(&self.task, &mut self.store);
    }

    fn answer_all(&mut self) {
        while self.header().task_holds > 0 {
            let Some(Record::Gate(gate)) = self.store.load(&Key::Gate).0 else { return };
            if self.header().effects_unresolved > 0 && self.header().open == 0 {
                self.resolve_uncertain();
                continue;
            }
            let answer = match gate.holds[0].reason {
                HoldReason::Verification => Answer::Skip,
                HoldReason::Limit | HoldReason::LeaseExpired => Answer::Grant,
                _ => Answer::Retry,
            };
            assert_eq!(self.answer(None, answer), Ok(true), "a hold of the task is answered");
        }
        for (step, reason) in self.held() {
            let part = self.history_checker.part(&step);
            if !self.header().phase.allows(part) {
                continue;
            }
            let waits = matches!(reason, HoldReason::Timer | HoldReason::Task);
            if !waits && self.status_name(step.as_str()) == "held" {
                if reason == HoldReason::Approval {
                    let digest = self.request_digest(&step);
                    for who in ["user:ana", "user:ben"] {
                        self.person = Principal::new(who).expect("a principal");
                        // The request may have been escalated to other approvers.
                        let _ = self.run(0, escalation(step.clone(), self.person.clone(), true));
                        let yes = answer_to(step.clone(), Verdict::Approve, digest.clone());
                        // May be rejected if the quorum is already met, or be a duplicate.
                        let _ = self.run(0, yes);
                    }
                    continue;
                }
                let answer = match reason {
                    HoldReason::UncertainEffect => return self.resolve_uncertain(),
                    HoldReason::EffectChanged => Answer::SendAlso,
                    HoldReason::Lease | HoldReason::Limit => Answer::Grant,
                    _ => Answer::Skip,
                };
                let said = self.answer(Some(step.as_str()), answer);
                assert_eq!(said, Ok(true), "a held step is answered");
            }
        }
    }

    /// Resolves each uncertain effect as not having happened.
    fn resolve_uncertain(&mut self) {
        for (key, record) in self.store.records() {
            let (Key::Effects(step), Record::Effects(effects)) = (key, record) else { continue };
            if self.claim_of(step.as_str()).is_some() {
                continue;
            }
            for (name, effect) in effects.iter().filter(|(_, effect)| effect.is_open()) {
                self.now = self.now.max(effect.settled_by); // rejected before this time
                let command = Command::Answer {
                    step: Some(step.clone()),
                    answer: Answer::NotHappened,
                    note: None,
                    effect: Some(name.clone()),
                    receipt: None,
                    digest: None,
                };
                assert_eq!(self.run(0, command), Ok(true), "the effect is resolved");
            }
        }
    }

    fn fire_next(&mut self) {
        let members = self.store.members(TIMERS);
        let timers = members.iter().filter_map(|member| TimerEntry::parse(member));
        let due = timers.filter(|timer| timer.kind != TimerKind::Remove);
        for timer in due.collect::<Vec<_>>() {
            self.now = self.now.max(timer.due);
            let step = timer.step.as_ref().map(StepId::as_str);
            assert!(self.fire(step, timer.kind).is_ok(), "a timer was rejected: {timer:?}");
        }
    }
}

pub fn intent(name: &str, class: EffectClass) -> Intent {
    let request = (name != MAIN_EFFECT).then(|| Payload::Inline(serde_json::json!({ "to": name })));
    Intent {
        name: name.to_owned(),
        class,
        request,
        request_sha256: "5".repeat(64),
        window: Span::from_secs(10),
        request_timeout: Span::from_secs(5),
        target: None,
        says: None,
    }
}

/// Identifies an attempt as the reporter of the effect `name`.
pub fn speaker(at: &Attempt, name: &str) -> EffectReporter {
    let Attempt { step, attempt, epoch, worker } = at.clone();
    EffectReporter { step, name: name.to_owned(), attempt, epoch, worker }
}

pub fn claim_command(step: &str, worker: &str) -> Command {
    let worker = WorkerId::new(worker).expect("a name");
    Command::ClaimStep(ClaimStep::new(id(step), worker, Span::from_secs(30)))
}
