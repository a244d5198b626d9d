//! Model-checks that a suspended function is always woken.
//!
//! A function awaits a remote call and an inline call that fails once. Three processes decide and
//! commit in separate steps, in every order. Steps are claimed only in response to a message, and
//! there is no sweep, so a lost wake-up would leave the task open.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use standfast_domain::commit::CommitId;
use standfast_domain::commit::batch::{
    BATCH_CHANGES_MAX, BatchCommand, BatchContext, decide_batch,
};
use standfast_domain::commit::stage::StagedCommit;
use standfast_domain::error::DecideError;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::plan::{Retry, StepPlan};
use standfast_domain::rules::functions::{FunctionAction, FunctionRequest, NewCall};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::invariants::{Records, violations};
use standfast_domain::state::outcome::{FailureClass, Outcome};
use standfast_domain::state::record::{Call, CallKind, Key, Record, StepState, StepStatus};
use standfast_domain::state::view::{Attempt, View};
use standfast_domain::time::Time;
use stateright::{Checker, Model, Property};

use crate::model::drive::{claim_command, failure, success};
use crate::model::harness::SeededEvaluator;
use crate::model::plans::{self, id, plan, submission};
use crate::model::store::ModelStore;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Process {
    Function,
    Worker,
    Scheduler,
}

/// A decided command: its commit, and the journal length that its response reports.
type Pending = (Command, StagedCommit, u32);

#[derive(Clone, Default)]
struct State {
    store: ModelStore,
    records: Arc<Records>,
    pending: [Option<Arc<Pending>>; 3],
    messages: BTreeSet<(String, u32)>,
    /// The journal length that the function last saw.
    received: u32,
    commits: u64,
    has_crashed: bool,
    has_raced: bool,
}

impl State {
    fn step(&self, name: &str) -> Option<&StepState> {
        let Record::Step(state) = self.records.get(&Key::Step(id(name)))? else { return None };
        Some(state)
    }

    fn attempt(&self, name: &str) -> Option<Attempt> {
        let Record::Claim(it) = self.records.get(&Key::Claim(id(name)))? else { return None };
        Some(Attempt { step: id(name), attempt: it.attempt, epoch: 1, worker: it.worker.clone() })
    }

    fn claim(&self, name: &str) -> Option<Command> {
        let message = (name.to_owned(), self.step(name)?.attempt);
        self.messages.contains(&message).then(|| claim_command(name, "w"))
    }

    fn commands(&self, process: Process) -> Vec<Command> {
        let complete = |at, outcome: Outcome| Command::CompleteAttempt {
            at,
            outcome: Box::new(outcome),
            added: Vec::new(),
            cost: Default::default(),
        };
        let mut commands = Vec::new();
        match (process, self.attempt("main")) {
            (Process::Function, None) => commands.extend(self.claim("main")),
            (Process::Function, Some(at)) if self.received == 2 => {
                commands.push(complete(at, success(Vec::new())))
            }
            (Process::Function, Some(at)) => {
                let calls = [("remote", CallKind::Step), ("inline", CallKind::Inline)].map(call);
                commands.push(sync(&at, FunctionAction::Call(calls.into()), &["inline"]));
                commands.push(sync(&at, FunctionAction::Suspend(self.received), &[]));
            }
            (Process::Worker, _) => {
                commands.extend(self.claim("remote"));
                commands.extend(self.attempt("remote").map(|at| complete(at, success(Vec::new()))));
                commands.extend(self.attempt("inline").map(|at| match at.attempt {
                    1 => complete(at, failure(FailureClass::Retryable)),
                    _ => complete(at, success(Vec::new())),
                }));
            }
            (Process::Scheduler, function) => {
                let is_retrying = |it: &StepState| matches!(it.status, StepStatus::Retrying { .. });
                for name in ["main", "inline"]
                    .into_iter()
                    .filter(|it| self.step(it).is_some_and(is_retrying))
                {
                    commands.push(Command::FireTimer {
                        step: Some(id(name)),
                        kind: TimerKind::Retry,
                        why: None,
                    });
                }
                if let Some(Attempt { step, attempt, .. }) = function.filter(|_| !self.has_crashed)
                {
                    commands.push(Command::ExpireClaim { step, attempt, proven: true });
                }
            }
        }
        commands
    }

    /// Decides a command on the current records. Returns `None` if it changes nothing.
    fn decide(mut self, process: Process, command: Command) -> Option<Self> {
        let (mut view, actor) = (View::new(TaskId::random([7; 16])), &Principal::local());
        let batch =
            [BatchCommand { command: &command, actor, wanted_keys: &[], chained_claim: None }];
        self.commits += 1;
        let (now, evaluator) = (Time(self.commits as i64 * 100_000), &SeededEvaluator { seed: 0 });
        let context = BatchContext {
            now,
            changes_max: BATCH_CHANGES_MAX,
            evaluator,
            notifies: false,
            pause: None,
            recovered_at: None,
            jitter: true,
        };
        let staged = loop {
            let decided = decide_batch(&mut view, &batch, &[], &context);
            match decided
                .and_then(|mut it| it.stage(&mut view, CommitId(self.commits)).map(|()| it.staged))
            {
                Ok(staged) => break staged,
                Err(DecideError::Rejected(rejection)) => panic!("{rejection}"),
                Err(DecideError::MissingRecords(keys)) => {
                    for key in keys {
                        let (record, version) = self.store.load(&key);
                        view.load(key, record, version);
                    }
                }
            }
        };
        view.changes().for_each(|(key, ..)| self.store.learn(key));
        let length = view.function(&id("main")).map_or(0, |function| function.length);
        match staged {
            Some(staged) => {
                self.pending[process as usize] = Some(Arc::new((command, staged, length)))
            }
            None if matches!(command, Command::Function(_)) && length > self.received => {
                self.received = length
            }
            None => return None,
        }
        Some(self)
    }

    fn commit(mut self, process: Process) -> Option<Self> {
        let (command, staged, length) = &*self.pending[process as usize].take()?;
        let action = if let Command::Function(it) = command { Some(&it.action) } else { None };
        if !self.store.commit(&staged.commit) {
            self.has_raced = matches!(action, Some(FunctionAction::Suspend(_)));
            return Some(self);
        }
        self.received = action.map_or(self.received, |_| *length);
        self.has_crashed |= matches!(command, Command::ExpireClaim { .. });
        self.messages.extend(staged.wakes.iter().map(|it| (it.step.to_string(), it.attempt)));
        self.records = Arc::new(self.store.records());
        Some(self)
    }

    /// Describes everything that affects what can happen next. Times and versions do not.
    fn summary(&self) -> String {
        let steps = ["main", "remote", "inline"].map(|name| {
            let state = self.step(name)?;
            let status = std::mem::discriminant(&state.status);
            Some((
                status,
                state.attempt,
                &state.function,
                self.attempt(name),
                self.claim(name).is_some(),
            ))
        });
        let pending = self.pending.each_ref().map(|pending| {
            let (command, staged, _) = &**pending.as_ref()?;
            Some((command, self.store.clone().commit(&staged.commit)))
        });
        format!("{:?}", (steps, pending, self.received, self.has_crashed, self.has_raced))
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.summary().hash(hasher);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.summary() == other.summary()
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.summary())
    }
}

fn step(name: &str) -> StepPlan {
    StepPlan { retry: Retry::default(), ..plans::step(name, &[]) }
}

fn call((name, kind): (&str, CallKind)) -> NewCall {
    let call = Call { kind, ..Call::default() };
    NewCall { plan: step(name), templated: false, call, delta: None }
}

fn sync(at: &Attempt, action: FunctionAction, start: &[&str]) -> Command {
    let (at, start) = (at.clone(), start.iter().map(|name| id(name)).collect());
    Command::Function(Box::new(FunctionRequest {
        connected: Default::default(),
        handlers: None,
        received: 0,
        recorded: 0,
        sdk: Default::default(),
        at,
        action,
        start,
        ceiling: Arc::default(),
        is_queue_paused: false,
    }))
}

struct Suspension;

impl Model for Suspension {
    type State = State;
    /// A process decides a command, or commits the one that it has decided.
    type Action = (Process, Option<Command>);

    fn init_states(&self) -> Vec<State> {
        let main = StepPlan { function: true, ..step("main") };
        let submit = Command::Submit(Box::new(submission(plan(vec![main], Vec::new()))));
        let decided = State::default().decide(Process::Worker, submit);
        vec![decided.and_then(|state| state.commit(Process::Worker)).expect("the task is new")]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        for process in [Process::Function, Process::Worker, Process::Scheduler] {
            match state.pending[process as usize] {
                Some(_) => actions.push((process, None)),
                None => actions
                    .extend(state.commands(process).into_iter().map(|it| (process, Some(it)))),
            }
        }
    }

    fn next_state(&self, state: &State, (process, command): Self::Action) -> Option<State> {
        let next = State { has_raced: false, ..state.clone() };
        match command {
            Some(command) => next.decide(process, command),
            None => next.commit(process),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("invariants hold", |_, it| violations(&it.records).is_empty()),
            Property::<Self>::eventually("it returns", |_, it| {
                it.step("main").is_some_and(StepState::is_settled)
            }),
            Property::<Self>::sometimes("it is suspended", |_, it| {
                it.step("main").is_some_and(StepState::is_suspended)
            }),
            Property::<Self>::sometimes("a suspension loses a race", |_, it| it.has_raced),
        ]
    }
}

#[test]
fn a_suspended_function_is_woken_in_every_interleaving() {
    Suspension.checker().spawn_bfs().join().assert_properties();
}
