//! Replays a function on a scratch view, to predict whether a build can take it over.
//!
//! The worker's requests are decided by the rules of a real attempt, up to the first one that would
//! start something.

use super::Evaluator;
use super::dry_run::apply;
use crate::error::DecideError;
use crate::ids::{Build, Principal, StepId, WorkerId};
use crate::rules::functions::{FunctionAction, FunctionRequest, NewCall, SdkSupport};
use crate::rules::{Command, DecisionContext, decide};
use crate::state::event::{Change, JournalChange};
use crate::state::record::{CallKind, Claim, Key, Record};
use crate::state::view::{Attempt, View};
use crate::time::{Span, Time};

/// How long the scratch claim lasts. A replay that takes longer has hung.
pub const TIME_MAX: Span = Span::from_secs(5 * 60);

/// What a build's code has done so far.
#[derive(Clone, Debug)]
pub struct Trial {
    pub step: StepId,
    pub build: Build,
    pub sdk: SdkSupport,
    /// Its requests, each with the number of journal entries that it had received.
    pub actions: Vec<(FunctionAction, u32)>,
    /// Set once it has returned, or has raised an error.
    pub outcome: Option<Result<(), String>>,
}

/// Whether a build can take a function over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialVerdict {
    /// The code must go on.
    Undecided,
    Compatible,
    Incompatible {
        call: StepId,
        problem: String,
    },
    /// The function or its task has ended, or is ending.
    NotOpen,
}

/// Returns the verdict, and the view in which the trial holds the function's claim.
pub fn replay(
    view: &View,
    trial: &Trial,
    now: Time,
    evaluator: &dyn Evaluator,
) -> Result<(TrialVerdict, View), DecideError> {
    let step = &trial.step;
    view.require([Key::Header, Key::Gate, Key::Meta, Key::Claim(step.clone())])?;
    view.require_steps([step])?;
    let (state, group) = (view.step(step)?, view.definition(step)?.step_group());
    if state.function.is_none() || state.is_settled() || !view.header()?.phase.allows(group) {
        return Ok((TrialVerdict::NotOpen, view.clone()));
    }
    let mut attempt = ScratchAttempt::begin(view.clone(), trial, now, evaluator)?;
    let verdict = attempt.run(state.is_suspended())?;
    Ok((verdict, attempt.view))
}

struct ScratchAttempt<'a> {
    view: View,
    trial: &'a Trial,
    at: Attempt,
    now: Time,
    evaluator: &'a dyn Evaluator,
}

impl<'a> ScratchAttempt<'a> {
    fn begin(
        mut view: View,
        trial: &'a Trial,
        now: Time,
        evaluator: &'a dyn Evaluator,
    ) -> Result<Self, DecideError> {
        let (step, worker) = (trial.step.clone(), WorkerId::new("check").expect("a valid name"));
        let (attempt, epoch) = (view.step(&step)?.attempt, view.gate()?.epoch);
        let claim = Claim::new(worker.clone(), attempt, epoch, now, TIME_MAX);
        let claim = Claim { build: trial.build.clone(), ..claim };
        view.put(Key::Claim(step.clone()), Some(Record::Claim(claim)))?;
        view.edit_step(&step, |state| {
            // The code may have changed under the same name, so its open calls are compared anyway.
            let function = state.function.get_or_insert_default();
            if function.build == trial.build && !function.is_pinned {
                function.build = Build::new("(recorded)").expect("a valid name");
            }
            function.repeated = None;
        })?;
        Ok(Self { view, trial, at: Attempt { step, attempt, epoch, worker }, now, evaluator })
    }

    fn run(&mut self, was_suspended: bool) -> Result<TrialVerdict, DecideError> {
        for (action, received) in &self.trial.actions {
            let verdict = match action {
                FunctionAction::Call(calls) => self.call(calls)?,
                FunctionAction::Suspend(_) if *received == self.length()? => self.go_on()?,
                FunctionAction::Suspend(_) | FunctionAction::Wake => TrialVerdict::Undecided,
                FunctionAction::Close => self.go_on()?,
                other => self.apply(other.clone())?,
            };
            if verdict != TrialVerdict::Undecided {
                return Ok(verdict);
            }
        }
        let waits_for = self.view.function(&self.at.step)?.open.first().cloned();
        match (&self.trial.outcome, waits_for.filter(|_| was_suspended)) {
            (None, _) => Ok(TrialVerdict::Undecided),
            (Some(Ok(())), _) => self.go_on(),
            (Some(Err(error)), Some(call)) => {
                self.apply(FunctionAction::Raised(call, error.clone()))
            }
            // The recorded results may well make it fail.
            (Some(Err(_)), None) => Ok(TrialVerdict::Compatible),
        }
    }

    fn length(&self) -> Result<u32, DecideError> {
        Ok(self.view.function(&self.at.step)?.length)
    }

    /// Applies recorded calls and values. Any other call ends the trial.
    fn call(&mut self, calls: &[NewCall]) -> Result<TrialVerdict, DecideError> {
        self.view.require_steps(calls.iter().map(|it| &it.plan.id))?;
        let starts_nothing = |it: &&NewCall| {
            it.call.kind == CallKind::Value
                || self.view.step(&it.plan.id).is_ok_and(|state| !state.is_withdrawn())
        };
        let harmless = Vec::from_iter(calls.iter().filter(starts_nothing).cloned());
        let goes_on = harmless.len() < calls.len();
        if goes_on {
            match self.mismatch(&self.command(FunctionAction::Call(calls.to_vec()))?) {
                Ok(Some(verdict)) => return Ok(verdict),
                Ok(None) | Err(DecideError::Rejected(_)) => {}
                Err(missing) => return Err(missing),
            }
        }
        match self.apply(FunctionAction::Call(harmless))? {
            TrialVerdict::Undecided if goes_on => self.go_on(),
            verdict => Ok(verdict),
        }
    }

    /// Decides for code that has made all the recorded calls that it is going to make.
    fn go_on(&self) -> Result<TrialVerdict, DecideError> {
        match self.mismatch(&self.command(FunctionAction::Suspend(self.length()?))?) {
            Ok(Some(verdict)) => Ok(verdict),
            // The calls are compared before a lease can reject the suspension.
            Ok(None) | Err(DecideError::Rejected(_)) => Ok(TrialVerdict::Compatible),
            Err(missing) => Err(missing),
        }
    }

    fn apply(&mut self, action: FunctionAction) -> Result<TrialVerdict, DecideError> {
        let command = self.command(action)?;
        if let Some(verdict) = self.mismatch(&command)? {
            return Ok(verdict);
        }
        apply(&mut self.view, &command, self.now, self.evaluator)?;
        Ok(TrialVerdict::Undecided)
    }

    fn mismatch(&self, command: &Command) -> Result<Option<TrialVerdict>, DecideError> {
        let given = DecisionContext::dry_run(self.now, Principal::system(), 0);
        let changes = decide(&self.view, command, &given)?.changes;
        Ok(changes.into_iter().find_map(|change| match change {
            Change::JournalChanged(JournalChange::Mismatch { call, incompatibility, .. }) => {
                Some(TrialVerdict::Incompatible { call, problem: incompatibility?.problem })
            }
            // A named step replaces a closure, and the function then replays without it.
            Change::JournalChanged(JournalChange::Withdrawn { .. }) => {
                Some(TrialVerdict::Compatible)
            }
            // The SDK is too old.
            Change::AttemptFailed { step, message, .. } if step == self.at.step => {
                Some(TrialVerdict::Incompatible {
                    call: step,
                    problem: format!("cannot run: {message}"),
                })
            }
            _ => None,
        }))
    }

    fn command(&self, action: FunctionAction) -> Result<Command, DecideError> {
        Ok(Command::Function(Box::new(FunctionRequest {
            at: self.at.clone(),
            action,
            start: Vec::new(),
            ceiling: Default::default(),
            is_queue_paused: false,
            received: self.length()?,
            recorded: 0,
            sdk: self.trial.sdk.clone(),
            handlers: None,
            connected: Default::default(),
        })))
    }
}
