//! The model's actions and their transitions.

use std::collections::BTreeSet;

use standfast_domain::amounts::Amounts;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, WorkerId};
use standfast_domain::plan::Uses;
use standfast_domain::rules::ClaimStep;
use standfast_domain::rules::permissions::Groups;
use standfast_domain::rules::{
    ApprovalDecision, Command, RewindRequest, RewindTarget, Signal, TimerKind, Verdict,
};
use standfast_domain::state::hold::{Answer, SignalName};
use standfast_domain::state::index::{TIMERS, TimerEntry, WORK, parse_ready_member};
use standfast_domain::state::outcome::{EffectResult, Failure, Outcome, Success};
use standfast_domain::state::record::{
    Claim, Key, NotAppliedReason, Payload, Phase, Record, StepGroup, StepStatus, StopMode,
};
use standfast_domain::state::view::{Attempt, View};
use standfast_domain::time::{Span, Time};

use super::children::{self, ChildEnd};
use super::effects::{self, SendStage};
use super::rules::{ModelRule, RuleViolation};
use super::scenario::{ModelScenario, ObservedEvent};
use super::state::{HandlerResult, ModelMessage, ModelState, WorkerAttempt};

/// How long a claim lasts.
const CLAIM: Span = Span::from_secs(30);
/// The process that runs operator commands. It also hosts worker 0.
const PERSON: usize = 0;
/// The process that runs the scheduler. It also hosts worker 1.
const SCHEDULER: usize = 1;

/// One action of the model. Worker N runs in process N.
#[derive(Clone, Debug, PartialEq)]
pub enum ModelAction {
    /// A message reaches a worker, which claims the attempt and runs it. With `twice`, the message
    /// stays queued for redelivery.
    Deliver { worker: usize, message: ModelMessage, twice: bool },
    /// A message is lost, or was never sent.
    LoseMessage(ModelMessage),
    /// The sweep sends a message for a ready step that has none.
    Publish(StepId),
    /// A worker reports an outcome. Unless `heard`, the response is lost and it reports again.
    ReportOutcome { worker: usize, said: HandlerResult, heard: bool },
    /// A worker records that it is about to send.
    Intend { worker: usize },
    /// A worker sends its effect. Unless `heard`, no response arrives.
    Send { worker: usize, heard: bool },
    /// A worker reports a late receipt.
    Confirm { worker: usize },
    /// A worker checks the external system for an effect.
    CheckEffect { worker: usize },
    /// A worker hands back its attempt.
    HandBack { worker: usize },
    /// A worker renews its claim.
    Renew { worker: usize },
    /// A process loads all records for a command and then stalls, so its cache may become stale.
    ReadRecords { process: usize },
    /// A process crashes and restarts, losing its cache and its worker's state.
    Crash { process: usize },
    /// A claim expires and the scheduler ends the attempt.
    Expire(StepId),
    /// The clock advances to a timer, which fires.
    FireTimer { step: Option<StepId>, kind: TimerKind },
    /// A process handles an entry of the `work` index, either as the continuation of its own commit
    /// or in the scheduler's sweep.
    Sweep { process: usize, member: String },
    /// A process notifies the parent that a child task has ended.
    ChildEnds { process: usize, end: ChildEnd },
    /// An operator or approver resolves a hold.
    Answer { step: Option<StepId>, answer: Answer },
    /// A program sends the awaited signal, possibly as a duplicate.
    Signal,
    /// An operator stops the task.
    Stop(StopMode),
    /// An operator stops one attempt.
    StopAttempt { step: StepId, attempt: u32 },
    /// An operator takes over a step to complete it manually.
    TakeStep { step: StepId },
    /// An operator pauses the task.
    Pause,
    /// An operator resumes the task.
    Resume,
    /// An operator rewinds the task to a step.
    Rewind { step: StepId },
}

impl ModelScenario {
    /// Lists the actions that are enabled in a state.
    pub fn possible_actions(&self, state: &ModelState, deeds: &mut Vec<ModelAction>) {
        let faults = state.left.faults > 0;
        for worker in 0..state.workers.len() {
            self.of_worker(state, worker, deeds);
            let view = &state.views[worker];
            if faults && !state.is_current(worker) {
                deeds.push(ModelAction::ReadRecords { process: worker });
            }
            if faults && !(view.is_empty() && state.workers[worker].is_none()) {
                deeds.push(ModelAction::Crash { process: worker });
            }
        }
        if faults {
            deeds.extend(state.messages.iter().cloned().map(ModelAction::LoseMessage));
        }
        deeds.extend(steps_without_message(state).into_iter().map(ModelAction::Publish));
        for (step, claim) in state.claims() {
            let alive = state.workers.iter().flatten();
            let mut alive = alive.filter(|run| run.step == *step && run.attempt == claim.attempt);
            if faults || alive.next().is_none() {
                deeds.push(ModelAction::Expire(step.clone()));
            }
        }
        deeds.extend(
            timers(state)
                .map(|TimerEntry { step, kind, .. }| ModelAction::FireTimer { step, kind }),
        );
        for member in state.members(WORK) {
            let sweep = |process| ModelAction::Sweep { process, member: member.clone() };
            let goes_on = state.has_last_commit(PERSON).then(|| sweep(PERSON));
            deeds.extend(goes_on.into_iter().chain([sweep(SCHEDULER)]));
        }
        for end in children::ends(state) {
            let heard = |process| ModelAction::ChildEnds { process, end: end.clone() };
            deeds.extend([heard(PERSON), heard(SCHEDULER)]);
        }
        if state.left.answers > 0 {
            answers(state, deeds);
            if self.takes_signals() {
                deeds.push(ModelAction::Signal);
            }
        }
        if state.left.stops > 0 && !state.header().state.is_final() {
            deeds.extend(self.modes.iter().map(|mode| ModelAction::Stop(*mode)));
        }
        if state.left.pauses > 0 && state.header().phase == Phase::Main {
            deeds.push(ModelAction::Pause);
        }
        if state.header().paused && self.bounds.pauses > 0 {
            deeds.push(ModelAction::Resume);
        }
        if state.left.rewinds > 0 {
            let steps = self.submission.plan.steps.iter();
            deeds.extend(steps.map(|step| ModelAction::Rewind { step: step.id.clone() }));
        }
        if state.left.attempt_stops > 0 {
            let stop = |(step, claim): (&StepId, &Claim)| (step.clone(), claim.attempt);
            let running = state.claims().map(stop);
            deeds.extend(running.map(|(step, attempt)| ModelAction::StopAttempt { step, attempt }));
            let open =
                state.statuses().filter(|(_, status)| matches!(status, StepStatus::Ready { .. }));
            deeds.extend(open.map(|(step, _)| ModelAction::TakeStep { step: step.clone() }));
        }
    }

    fn of_worker(&self, state: &ModelState, worker: usize, deeds: &mut Vec<ModelAction>) {
        let faults = state.left.faults > 0;
        let Some(run) = &state.workers[worker] else {
            for message in &state.messages {
                let deliver =
                    |twice| ModelAction::Deliver { worker, message: message.clone(), twice };
                deeds.push(deliver(false));
                if faults {
                    deeds.push(deliver(true));
                }
            }
            return;
        };
        if let Some(said) = run.reported {
            deeds.push(ModelAction::ReportOutcome { worker, said, heard: true });
            return;
        }
        self.of_effect(state, worker, run, deeds);
        for said in self.ends(state, run) {
            deeds.push(ModelAction::ReportOutcome { worker, said, heard: true });
            if faults {
                deeds.push(ModelAction::ReportOutcome { worker, said, heard: false });
            }
        }
        if faults {
            deeds.push(ModelAction::HandBack { worker });
        }
        if self.renews && is_older(state, run) {
            deeds.push(ModelAction::Renew { worker });
        }
    }

    /// Returns the state after an action.
    pub fn apply_action(&self, state: &ModelState, deed: &ModelAction) -> ModelState {
        let mut next = state.clone();
        match deed {
            ModelAction::Deliver { worker, message, twice } => {
                if *twice {
                    next.left.faults -= 1;
                } else {
                    next.messages.remove(message);
                }
                self.claim(&mut next, *worker, message);
            }
            ModelAction::LoseMessage(message) => {
                next.left.faults -= 1;
                next.messages.remove(message);
            }
            ModelAction::Publish(step) => publish(&mut next, step),
            ModelAction::ReportOutcome { worker, said, heard } => {
                self.report_outcome(&mut next, *worker, *said, *heard)
            }
            ModelAction::Intend { worker } => self.intend(&mut next, *worker),
            ModelAction::Send { worker, heard } => self.send(&mut next, *worker, *heard),
            ModelAction::Confirm { worker } => self.confirm(&mut next, *worker),
            ModelAction::CheckEffect { worker } => self.check_effect(&mut next, *worker),
            ModelAction::HandBack { worker } => {
                next.left.faults -= 1;
                let at = self.attempt(&mut next, *worker);
                let command = Command::HandBack { at: at.clone(), why: String::new() };
                let _ = self.report_attempt(&mut next, *worker, &at, &command); // may be fenced
            }
            ModelAction::Renew { worker } => {
                let kept = next.workers[*worker].clone();
                let at = self.attempt(&mut next, *worker);
                let command =
                    Command::RenewClaim { at: at.clone(), details: None, alive: true, cost: None };
                if self.report_attempt(&mut next, *worker, &at, &command).is_ok() {
                    next.workers[*worker] = kept; // otherwise it abandons the attempt
                }
            }
            ModelAction::ReadRecords { process } => {
                next.left.faults -= 1;
                let view = self.read(&next);
                next.cache(*process, view);
            }
            ModelAction::Crash { process } => {
                next.left.faults -= 1;
                next.workers[*process] = None;
                next.cache(*process, View::new(self.task.clone()));
            }
            ModelAction::Expire(step) => self.expire(&mut next, step),
            ModelAction::FireTimer { step, kind } => self.fire(&mut next, step.as_ref(), *kind),
            ModelAction::Sweep { process, member } => self.sweep(&mut next, *process, member),
            ModelAction::ChildEnds { process, end } => self.hear(&mut next, *process, end),
            ModelAction::Rewind { step } => self.rewind(&mut next, step),
            ModelAction::Answer { .. }
            | ModelAction::Stop(_)
            | ModelAction::StopAttempt { .. }
            | ModelAction::TakeStep { .. }
            | ModelAction::Pause
            | ModelAction::Resume
            | ModelAction::Signal => {
                self.apply_person_action(&mut next, deed);
            }
        }
        next
    }

    /// Previews a rewind and confirms it.
    fn rewind(&self, next: &mut ModelState, step: &StepId) {
        next.left.rewinds -= 1;
        let to = RewindTarget::Step(step.clone());
        let mut wanted = RewindRequest { to, ..RewindRequest::default() };
        let shown = self.execute(next, PERSON, &Command::Rewind(Box::new(wanted.clone())));
        if let Err(CommandRejection::RewindNotConfirmed(plan)) = shown {
            wanted.digest = Some(plan.digest);
            let _ = self.execute(next, PERSON, &Command::Rewind(Box::new(wanted)));
        }
    }

    fn takes_signals(&self) -> bool {
        self.submission.plan.steps.iter().any(|step| matches!(step.uses, Uses::Signal(_)))
    }

    /// Runs an operator's command, which may be rejected as too late.
    fn apply_person_action(&self, next: &mut ModelState, deed: &ModelAction) {
        let command = match deed {
            ModelAction::Signal => {
                next.left.answers -= 1;
                signal()
            }
            ModelAction::Answer { step, answer } => {
                next.left.answers -= 1;
                let (step, answer) = (step.clone(), *answer);
                if let (Some(step), Answer::NotHappened) = (&step, answer) {
                    next.now = next.now.max(effects::settled_by(next, step)); // rejected earlier
                }
                match (step, verdict(answer)) {
                    (Some(step), Some(verdict)) => decide_approval(next, step, verdict),
                    (step, _) => {
                        let (note, effect, receipt) = (None, None, None);
                        Command::Answer { step, answer, note, effect, receipt, digest: None }
                    }
                }
            }
            ModelAction::StopAttempt { step, attempt } => {
                next.left.attempt_stops -= 1;
                Command::StopAttempt { step: step.clone(), attempt: *attempt, reason: None }
            }
            ModelAction::TakeStep { step } => {
                next.left.attempt_stops -= 1;
                Command::TakeStep { step: step.clone(), reason: None }
            }
            ModelAction::Stop(mode) => {
                next.left.stops -= 1;
                Command::Stop { reason: None, mode: *mode }
            }
            ModelAction::Pause => {
                next.left.pauses -= 1;
                Command::Pause { reason: None }
            }
            _ => Command::Resume { reason: None },
        };
        let _ = self.execute(next, PERSON, &command);
    }

    fn claim(&self, next: &mut ModelState, worker: usize, message: &ModelMessage) {
        let claim = ClaimStep::new(message.step.clone(), name(worker), CLAIM);
        let command = Command::ClaimStep(ClaimStep { attempt: Some(message.attempt), ..claim });
        if self.execute(next, worker, &command) != Ok(true) {
            return; // the message is consumed
        }
        let claimed = next.claims().find(|(step, _)| **step == message.step);
        let Some((_, claim)) = claimed else {
            return; // the lease has no budget left for it
        };
        let (attempt, epoch) = (claim.attempt, claim.epoch);
        let (step, stage, send_before) = (message.step.clone(), SendStage::Begun, Time(0));
        let run = WorkerAttempt { step, attempt, epoch, stage, send_before, reported: None };
        next.workers[worker] = Some(run);
    }

    fn report_outcome(
        &self,
        next: &mut ModelState,
        worker: usize,
        said: HandlerResult,
        heard: bool,
    ) {
        let told = next.workers[worker].clone().expect("the worker has an attempt");
        let outcome = match said {
            HandlerResult::Success => {
                let output = Payload::Inline(serde_json::Value::Null);
                let (artifacts, checkpoint, then) = (Vec::new(), None, Vec::new());
                Outcome::Succeeded(Success {
                    result: None,
                    output,
                    artifacts,
                    checkpoint,
                    added_steps: then,
                })
            }
            HandlerResult::Failure(class) => {
                let effect = match told.stage {
                    SendStage::Begun | SendStage::Intended => {
                        EffectResult::NotApplied(NotAppliedReason::NotSent)
                    }
                    SendStage::Unanswered | SendStage::Answered | SendStage::Asking => {
                        EffectResult::Unknown
                    }
                };
                Outcome::Failed(Failure { effect, ..Failure::new(class, "it failed") })
            }
        };
        let (at, outcome) = (self.attempt(next, worker), Box::new(outcome));
        let added = Vec::new();
        let command =
            Command::CompleteAttempt { at: at.clone(), outcome, added, cost: Amounts::default() };
        if self.report_attempt(next, worker, &at, &command) == Ok(false) {
            self.observe(ObservedEvent::TakenOnce);
        }
        if told.reported.is_none() && said != HandlerResult::Success {
            next.left.failures = next.left.failures.saturating_sub(1);
        }
        if !heard {
            next.left.faults -= 1;
            next.workers[worker] = Some(WorkerAttempt { reported: Some(said), ..told });
        }
    }

    /// Removes and returns a worker's attempt, which is about to be reported.
    pub fn attempt(&self, next: &mut ModelState, worker: usize) -> Attempt {
        let run = next.workers[worker].take().expect("the worker has an attempt");
        let WorkerAttempt { step, attempt, epoch, .. } = run;
        Attempt { step, attempt, epoch, worker: name(worker) }
    }

    /// Runs a command for an attempt, and checks that it advances the step only if the worker holds
    /// the claim.
    pub fn report_attempt(
        &self,
        next: &mut ModelState,
        worker: usize,
        at: &Attempt,
        command: &Command,
    ) -> Result<bool, CommandRejection> {
        let epoch = next.gate().epoch;
        let held = next.claims().any(|(step, claim)| {
            let same = (&claim.worker, claim.attempt, claim.epoch);
            *step == at.step && same == (&at.worker, at.attempt, at.epoch) && epoch == at.epoch
        });
        let progress = step_progress(next, &at.step);
        let said = self.execute(next, worker, command);
        let late = said == Ok(true) && !held;
        if late && progress != self::step_progress(next, &at.step) {
            let why = format!("{command:?} was accepted from a fenced attempt");
            next.broken = Some(RuleViolation { rule: ModelRule::Fences, why });
        }
        if late || matches!(said, Err(CommandRejection::Fenced { .. })) {
            self.observe(ObservedEvent::LateRefused);
        }
        said
    }

    fn expire(&self, next: &mut ModelState, step: &StepId) {
        let (_, claim) = next.claims().find(|(own, _)| *own == step).expect("it is claimed");
        let (attempt, due) = (claim.attempt, claim.expires_at);
        let mut holders = next.workers.iter().flatten();
        if holders.any(|run| run.step == *step && run.attempt == attempt) {
            next.left.faults -= 1;
        }
        next.now = next.now.max(due);
        let command = Command::ExpireClaim { step: step.clone(), attempt, proven: false };
        if self.execute(next, SCHEDULER, &command) == Ok(true) {
            self.observe(ObservedEvent::TakenOver);
        }
    }

    fn fire(&self, next: &mut ModelState, step: Option<&StepId>, kind: TimerKind) {
        let due = timers(next).find(|timer| timer.step.as_ref() == step && timer.kind == kind);
        next.now = next.now.max(due.expect("it is listed").due);
        let command = Command::FireTimer { step: step.cloned(), kind, why: None };
        let _ = self.execute(next, SCHEDULER, &command); // a late timer does nothing
    }
}

/// Returns a step's status and claim, which a fenced command must not change.
fn step_progress(state: &ModelState, step: &StepId) -> (Option<StepStatus>, Option<Claim>) {
    let status = state.statuses().find(|(own, _)| *own == step);
    let claim = state.claims().find(|(own, _)| *own == step);
    (status.map(|(_, status)| status.clone()), claim.map(|(_, claim)| claim.clone()))
}

/// Returns the ID of a worker.
pub fn name(worker: usize) -> WorkerId {
    WorkerId::new(["w0", "w1"][worker]).expect("a name")
}

/// Lists the task's timers, except the one that deletes it.
pub fn timers(state: &ModelState) -> impl Iterator<Item = TimerEntry> {
    let timers = state.members(TIMERS).filter_map(|member| TimerEntry::parse(member));
    timers.filter(|timer| timer.kind != TimerKind::Remove)
}

/// Lists the ready steps that have no queued message.
pub fn steps_without_message(state: &ModelState) -> Vec<StepId> {
    let ready = state.members("ready:default").filter_map(|member| parse_ready_member(member));
    let current = |step: &StepId| ModelMessage {
        step: step.clone(),
        attempt: attempt_of(state, step),
        epoch: state.gate().epoch,
    };
    ready.map(|(_, _, step)| step).filter(|step| !state.messages.contains(&current(step))).collect()
}

fn publish(next: &mut ModelState, step: &StepId) {
    let (attempt, epoch) = (attempt_of(next, step), next.gate().epoch);
    next.messages.insert(ModelMessage { step: step.clone(), attempt, epoch });
}

fn attempt_of(state: &ModelState, step: &StepId) -> u32 {
    match state.get(&Key::Step(step.clone())) {
        Some(Record::Step(own)) => own.attempt,
        _ => 1,
    }
}

/// Returns true if time has passed since the claim was last renewed.
fn is_older(state: &ModelState, run: &WorkerAttempt) -> bool {
    state.claims().any(|(step, claim)| {
        *step == run.step
            && claim.attempt == run.attempt
            && claim.expires_at < state.now.after(CLAIM)
    })
}

/// Converts an answer to a verdict, if it applies to an approval request or input request.
fn verdict(answer: Answer) -> Option<Verdict> {
    match answer {
        Answer::Approve => Some(Verdict::Approve),
        Answer::Modify => Some(Verdict::Modify(serde_json::json!({ "changed": true }))),
        Answer::Reject => Some(Verdict::Reject),
        Answer::Respond => Some(Verdict::Respond(serde_json::Value::Null)),
        _ => None,
    }
}

/// Builds a response to a step's current request.
fn decide_approval(state: &ModelState, step: StepId, verdict: Verdict) -> Command {
    let digest = match state.get(&Key::Step(step.clone())) {
        Some(Record::Step(own)) => own.ask.as_ref().map(|request| request.digest.clone()),
        _ => None,
    };
    let groups = Groups::Named(BTreeSet::new());
    let (note, may_answer) = (None, true);
    Command::DecideApproval(Box::new(ApprovalDecision {
        step,
        verdict,
        digest,
        note,
        groups,
        may_answer,
        has_link: false,
    }))
}

fn signal() -> Command {
    Command::Signal(Box::new(Signal {
        signal: SignalName { name: "go".to_owned(), key: None },
        id: Some("1".to_owned()),
        payload: serde_json::Value::Null,
        groups: Groups::Named(BTreeSet::new()),
        may_answer: true,
        keep: true,
    }))
}

/// Lists the answers that the open holds accept.
fn answers(state: &ModelState, deeds: &mut Vec<ModelAction>) {
    if let Some(hold) = state.gate().holds.first() {
        let each = hold.reason.answers().iter();
        deeds.extend(each.map(|answer| ModelAction::Answer { step: None, answer: *answer }));
    }
    effects::answers(state, deeds);
    for (step, status) in state.statuses() {
        let part = if step.undo_target().is_some() { StepGroup::Undo } else { StepGroup::Main };
        if !state.header().phase.allows(part) {
            continue;
        }
        if let StepStatus::Held { hold } = status {
            let of_effect = |answer: &&Answer| {
                matches!(answer, Answer::Happened | Answer::NotHappened) // listed already
            };
            let each = hold.reason.answers().iter().filter(|answer| !of_effect(answer));
            let step = Some(step.clone());
            deeds.extend(
                each.map(|answer| ModelAction::Answer { step: step.clone(), answer: *answer }),
            );
        }
    }
}
