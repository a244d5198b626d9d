//! The cleanup, interruption, timeouts and replay versions of durable functions.

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::HandlerName;
use standfast_domain::plan::{ApprovalRequestPlan, EffectClass, Retry, StepPlan, Uses};
use standfast_domain::queries::journal;
use standfast_domain::queries::stop_plan::{self, PlannedAction, StopSubject};
use standfast_domain::rules::functions::offers::BuildMatch;
use standfast_domain::rules::functions::{FunctionAction, FunctionRequest, NewCall, SdkSupport};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{Call, CallKind, Runtime, StopMode, TaskState};
use standfast_domain::state::view::Attempt;

use crate::forks::after_new_step;
use crate::model::approval_requests::approve;
use crate::model::drive::{failure, success};
use crate::model::harness::{CommandResult, DomainHarness};
use crate::model::plans::{effect, id, plan, step, submission};
use crate::model::stop_plan_checker::{evaluate_on, view_of};
use crate::rewinds::{planned_as, to};
use crate::signals::{awaiting, paid, send};

const CLEANUP: &str = "main~cleanup-1";
const RELEASE: &str = "main~cleanup-1.release";

/// A task whose function `main` is running, in an SDK with the given cleanup steps.
pub struct Function {
    pub world: DomainHarness,
    sdk: SdkSupport,
}

impl Function {
    pub fn start(cleanup: &[&str]) -> Self {
        let main = StepPlan { function: true, retry: Retry::default(), ..step("main", &[]) };
        let mut world = DomainHarness::new(submission(plan(vec![main], Vec::new())), 0, 400);
        assert_eq!(world.claim(0, "main", "w1"), Ok(true));
        let cleanup = Some(
            cleanup.iter().map(|name| HandlerName::new(name).expect("a valid name")).collect(),
        );
        Self { world, sdk: SdkSupport { runtime: Runtime(2), cleanup, ..SdkSupport::default() } }
    }

    fn request(&mut self, at: Attempt, action: FunctionAction) -> CommandResult {
        let request = FunctionRequest {
            connected: Default::default(),
            handlers: None,
            at,
            action,
            start: Vec::new(),
            ceiling: Default::default(),
            is_queue_paused: false,
            received: 0,
            recorded: 0,
            sdk: self.sdk.clone(),
        };
        self.world.run(0, Command::Function(Box::new(request)))
    }

    fn sync(&mut self, function: &str, action: FunctionAction) -> CommandResult {
        let at = self.world.attempt_of(function);
        self.request(at, action)
    }

    pub fn call(&mut self, function: &str, call: NewCall) {
        assert_eq!(self.sync(function, FunctionAction::Call(vec![call])), Ok(true));
    }

    fn suspend(&mut self, function: &str, received: u32) {
        assert_eq!(self.sync(function, FunctionAction::Suspend(received)), Ok(true));
    }

    /// Cancels the task, and claims its cleanup step.
    fn cancel(&mut self) {
        assert_eq!(self.world.stop(), Ok(true));
        self.world.sweep_all();
        assert_eq!(self.world.claim(0, CLEANUP, "w2"), Ok(true));
    }

    fn finish(&mut self, step: &str) {
        let at = self.world.attempt_of(step);
        assert_eq!(self.world.complete(0, at, success(Vec::new())), Ok(true));
        self.world.sweep_all();
    }

    fn preview(&self) -> Vec<(StopSubject, PlannedAction)> {
        let mut view = view_of(&self.world.task, &self.world.store.records());
        let plan = evaluate_on(&mut view, |view| stop_plan::plan(view, StopMode::Halt))
            .expect("the task is open");
        plan.items.into_iter().map(|item| (item.subject, item.action)).collect()
    }
}

pub fn call(name: &str, handler: &str) -> NewCall {
    let plan = StepPlan {
        uses: Uses::Handler(HandlerName::new(handler).expect("a valid name")),
        ..step(name, &[])
    };
    NewCall { plan, templated: false, call: Call::default(), delta: None }
}

fn with_plan(mut call: NewCall, change: impl FnOnce(StepPlan) -> StepPlan) -> NewCall {
    call.plan = change(call.plan);
    call
}

fn needs_approval(plan: StepPlan) -> StepPlan {
    StepPlan { approval: Some(Box::new(ApprovalRequestPlan::default())), ..plan }
}

/// Returns a function that is suspended while its call `wait` is queued.
fn waiting(cleanup: &[&str]) -> Function {
    let mut function = Function::start(cleanup);
    function.call("main", call("wait", "work"));
    function.suspend("main", 0);
    function
}

#[test]
fn a_cancelled_function_runs_only_its_cleanup_steps_as_previewed() {
    let mut function = waiting(&["release"]);
    let cleanup = (StopSubject::Finally { step: id(CLEANUP) }, PlannedAction::Runs);
    assert!(function.preview().contains(&cleanup));
    function.cancel();
    for other in [call("main~cleanup-1.work", "work"), call("release", "release")] {
        let refused = function.sync(CLEANUP, FunctionAction::Call(vec![other]));
        assert!(matches!(refused, Err(CommandRejection::InvalidCall(_))), "{refused:?}");
    }
    function.call(CLEANUP, call(RELEASE, "release"));
    function.suspend(CLEANUP, 0);
    assert!(function.world.claim(0, "wait", "w1").is_err());
    function.world.work(RELEASE, success(Vec::new()));
    assert_eq!(function.world.header().state, TaskState::Cancelling);
    function.world.work(CLEANUP, success(Vec::new()));
    function.world.sweep_all();
    assert_eq!(function.world.header().state, TaskState::Cancelled);
}

#[test]
fn the_journal_of_a_cleanup_step_continues_that_of_its_function() {
    let mut function = Function::start(&["release"]);
    let value = |name: String| NewCall {
        call: Call { kind: CallKind::Value, ..Call::default() },
        ..call(&name, "value")
    };
    // Both parts cross the boundary of a chunk.
    let before = Vec::from_iter((0..40).map(|n| format!("v{n}")));
    let after = Vec::from_iter((0..30).map(|n| format!("{CLEANUP}.v{n}")));
    before.iter().for_each(|name| function.call("main", value(name.clone())));
    function.call("main", call("wait", "work"));
    function.suspend("main", 40);
    function.cancel();
    after.iter().for_each(|name| function.call(CLEANUP, value(name.clone())));
    let mut view = view_of(&function.world.task, &function.world.store.records());
    let entries = evaluate_on(&mut view, |view| journal::page(view, &id(CLEANUP), 0, 100)).unwrap();
    let found = Vec::from_iter(entries.iter().map(|entry| entry.step.to_string()));
    assert_eq!(found, [before, after].concat());
}

#[test]
fn a_function_that_has_succeeded_needs_no_cleanup() {
    let mut function = Function::start(&["release"]);
    function.call("main", call("work", "work"));
    function.world.work("work", success(Vec::new()));
    function.finish("main");
    let header = function.world.header();
    assert_eq!((header.state, header.cleanups), (TaskState::Completed, 0));
}

#[test]
fn a_cleanup_without_a_worker_does_not_keep_its_task_open() {
    for (cleanup, timer, seconds, status) in [
        (&[][..], TimerKind::Queue, 2, "skipped"),
        (&["release"], TimerKind::GiveUp, 600, "failed"),
    ] {
        let mut function = waiting(cleanup);
        assert_eq!(function.world.stop(), Ok(true));
        function.world.sweep_all();
        assert_eq!(function.world.fire(Some(CLEANUP), timer), Ok(false));
        function.world.pass(seconds);
        assert_eq!(function.world.fire(Some(CLEANUP), timer), Ok(true));
        function.world.sweep_all();
        assert_eq!(function.world.status_name(CLEANUP), status);
        assert_eq!(function.world.header().state, TaskState::Cancelled);
    }
}

#[test]
fn a_cleanup_call_that_is_running_survives_the_cancellation() {
    let mut function = Function::start(&["release"]);
    function.call("main", call("release", "release"));
    function.suspend("main", 0);
    assert_eq!(function.world.claim(0, "release", "w1"), Ok(true));
    let attempt = StopSubject::Attempt { step: id("release"), attempt: 1 };
    assert!(function.preview().contains(&(attempt, PlannedAction::MayFinish)));
    assert_eq!(function.world.stop(), Ok(true));
    function.finish("release");
    assert_eq!(function.world.status_name("release"), "succeeded");
}

#[test]
fn a_cleanup_call_skips_no_approval_and_repeats_no_effect() {
    let mut function = Function::start(&["release", "refund"]);
    let refund = |name| with_plan(call(name, "refund"), |it| effect(EffectClass::Idempotent, it));
    function
        .call("main", with_plan(refund("refund"), |it| StepPlan { retry: Retry::default(), ..it }));
    function.suspend("main", 0);
    function.world.work("refund", failure(FailureClass::Timeout));
    function.cancel();
    function.call(CLEANUP, refund("main~cleanup-1.refund"));
    function.call(CLEANUP, with_plan(call(RELEASE, "release"), needs_approval));
    assert_eq!(function.world.status_name("main~cleanup-1.refund"), "failed");
    assert_eq!(function.world.status_name(RELEASE), "failed");
}

#[test]
fn a_replay_mismatch_fails_a_cleanup_instead_of_blocking_the_cancellation() {
    let mut function = waiting(&["release"]);
    function.cancel();
    let missing = FunctionAction::Missing { call: id("wait"), instead: None };
    assert_eq!(function.sync(CLEANUP, missing), Ok(true));
    assert_eq!(function.world.status_name(CLEANUP), "ready", "another build may replay it");
    let request =
        BuildMatch { step: id(CLEANUP), connected: <_>::default(), follows_mismatch: true };
    assert_eq!(function.world.run(0, Command::MatchBuilds(request)), Ok(true));
    function.world.sweep_all();
    assert_eq!(function.world.status_name(CLEANUP), "failed");
    assert_eq!(function.world.header().state, TaskState::Cancelled);
}

#[test]
fn only_an_interruptible_call_without_an_effect_is_interrupted() {
    let mut function = Function::start(&[]);
    let interruptible = |name| NewCall {
        call: Call { is_interruptible: true, ..Call::default() },
        ..call(name, "work")
    };
    let calls = [interruptible("talk"), interruptible("sends"), call("plain", "work")];
    let ids = Vec::from_iter(calls.iter().map(|call| call.plan.id.clone()));
    assert_eq!(function.sync("main", FunctionAction::Call(calls.into())), Ok(true));
    ids.iter().for_each(|id| assert_eq!(function.world.claim(0, id.as_str(), "w2"), Ok(true)));
    let sends = function.world.attempt_of("sends");
    assert_eq!(function.world.intend(0, &sends, "mail", EffectClass::Irreversible), Ok(true));
    assert_eq!(function.sync("main", FunctionAction::Cancel(ids)), Ok(true));
    let running = Vec::from_iter(function.world.running().into_iter().map(|at| at.step));
    assert_eq!(running, ["main", "plain", "sends"].map(id));
    assert_eq!(function.world.status_name("talk"), "skipped");
}

#[test]
fn an_older_sdk_gets_no_part_of_a_newer_journal() {
    let mut function = Function::start(&[]);
    function.call("main", call("work", "work"));
    function.sdk = SdkSupport::default();
    assert_eq!(function.sync("main", FunctionAction::Call(vec![call("next", "work")])), Ok(true));
    assert_eq!(function.world.status_name("main"), "retrying");
    assert_eq!(function.world.header().steps, 2);
}

#[test]
fn a_journal_keeps_the_version_that_recorded_it() {
    let mut function = Function::start(&[]);
    let newer = std::mem::take(&mut function.sdk);
    function.call("main", call("first", "work"));
    function.sdk = newer.clone();
    function.call("main", call("second", "work"));
    let mut view = view_of(&function.world.task, &function.world.store.records());
    assert_eq!(evaluate_on(&mut view, |view| newer.runtime_of(view, &id("main"))), Ok(Runtime(1)));
}

#[test]
fn only_the_attempt_that_suspended_a_function_can_wake_it() {
    let mut function = Function::start(&[]);
    function.call("main", call("wait", "work"));
    let at = function.world.attempt_of("main");
    function.suspend("main", 0);
    assert!(function.request(Attempt { attempt: 7, ..at.clone() }, FunctionAction::Wake).is_err());
    assert_eq!(function.request(at.clone(), FunctionAction::Wake), Ok(true));
    assert_eq!(function.world.status_name("main"), "ready");
    assert!(function.request(at, FunctionAction::Wake).is_err());
}

#[test]
fn an_approved_call_waits_until_its_function_has_seen_a_timer_that_fired() {
    let mut function = Function::start(&[]);
    function.call("main", with_plan(call("pay", "pay"), needs_approval));
    function
        .call("main", with_plan(call("timer", "work"), |it| StepPlan { uses: Uses::Timer, ..it }));
    function.suspend("main", 0);
    function.world.pass(30);
    assert_eq!(function.world.fire(Some("timer"), TimerKind::Hold), Ok(true));
    assert_eq!(approve(&mut function.world, "pay", "user:ana"), Ok(true));
    assert!(function.world.claim(0, "pay", "w2").is_err());
    assert_eq!(function.world.claim(0, "main", "w1"), Ok(true));
    assert!(function.world.claim(0, "pay", "w2").is_err());
    function.suspend("main", 1); // The code has kept the call.
    assert_eq!(function.world.claim(0, "pay", "w2"), Ok(true));
}

#[test]
fn the_entry_of_a_signal_has_its_arrival_time_even_if_it_was_buffered() {
    let mut function = Function::start(&[]);
    let wait = |name| with_plan(call(name, "work"), |_| awaiting(name, &[], Default::default()));
    function.call("main", wait("early"));
    let mut sent = Vec::new();
    for _ in 0..2 {
        assert_eq!(send(&mut function.world, paid(None)), Ok(true));
        sent.push(Some(function.world.now));
        function.world.pass(5);
    }
    function.call("main", wait("late"));
    let mut view = view_of(&function.world.task, &function.world.store.records());
    let entries = evaluate_on(&mut view, |view| journal::page(view, &id("main"), 0, 9)).unwrap();
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.signal_at)), sent);
}

#[test]
fn a_rewind_preview_names_the_cleanup_that_has_run_since_its_target() {
    let mut function = Function::start(&["release"]);
    for (name, seen) in [("use", 0), ("release", 1), ("report", 2)] {
        let new = NewCall { call: Call { seen, ..Call::default() }, ..call(name, name) };
        function.call("main", new);
        function.world.work(name, success(Vec::new()));
    }
    function.finish("main");
    for (target, expected) in [("use", vec![id("release")]), ("report", vec![]), ("main", vec![])] {
        let plan = planned_as(&mut function.world, to(Some(target))).unwrap();
        assert_eq!(plan.cleaned_up, expected, "{target}");
    }
}

#[test]
fn a_cleanup_outlasts_repeated_crashes() {
    let mut function = waiting(&["release"]);
    function.cancel();
    for _ in 0..10 {
        let Attempt { step, attempt, .. } = function.world.attempt_of(CLEANUP);
        let expire = Command::ExpireClaim { step, attempt, proven: true };
        assert_eq!(function.world.run(0, expire), Ok(true));
        function.world.pass(20);
        assert!(function.world.fire(Some(CLEANUP), TimerKind::Retry).is_ok());
        assert_eq!(function.world.claim(0, CLEANUP, "w2"), Ok(true));
    }
}

#[test]
fn a_fork_does_not_restore_a_call_over_another_step() {
    let mut function = waiting(&[]);
    function.world.work("wait", success(Vec::new()));
    let refused = function.world.fork(|plan| plan.steps.push(step("wait", &[]))).err();
    assert!(matches!(refused, Some(CommandRejection::ForkRefused(_))), "{refused:?}");

    let mut fork = function.world.fork(after_new_step).expect("a fork");
    fork.work("new", success(vec![step("wait", &[])]));
    fork.work("wait", success(Vec::new()));
    assert_eq!(fork.held(), [(id("main"), HoldReason::Failures)]);
}
