//! Rewinds: a step and its dependents run again, and nothing else does.

use crate::model::children::ended;
use crate::model::harness::{CommandResult, DomainHarness};
use crate::model::plans::{effect, id, plan, redo, step, submission, tasks, undo};
use crate::scenarios::{ROOM, broken, done, start_task};
use serde_json::json;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::{EffectClass, Join, OnChildFailure, OnFailure, StepPlan};
use standfast_domain::queries::rewind_plan::{
    RewindPlan, RewoundEffect, RewoundTasks, TasksChoice,
};
use standfast_domain::rules::{
    ChildrenCommand, Command, FailureFilter, RewindRequest, RewindTarget, TasksSelection,
    UndoSelection, hold_digest,
};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{
    JoinStatus, Key, Payload, Record, StepStatus, StopMode, TaskOutcome, TaskState,
};
use standfast_domain::time::Time;

use crate::model::drive::failure;

pub fn to(step: Option<&str>) -> RewindRequest {
    let to = step.map_or(RewindTarget::Failed, |step| RewindTarget::Step(id(step)));
    RewindRequest { to, ..RewindRequest::default() }
}

pub fn planned_as(
    world: &mut DomainHarness,
    wanted: RewindRequest,
) -> Result<RewindPlan, CommandRejection> {
    match world.run(0, Command::Rewind(Box::new(wanted))) {
        Err(CommandRejection::RewindNotConfirmed(plan)) => Ok(*plan),
        Err(other) => Err(other),
        Ok(changed) => panic!("rewound without confirmation: {changed}"),
    }
}

fn planned(world: &mut DomainHarness, step: Option<&str>) -> Result<RewindPlan, CommandRejection> {
    planned_as(world, to(step))
}

fn follow(world: &mut DomainHarness, step: Option<&str>, digest: &str) -> CommandResult {
    let wanted = RewindRequest { digest: Some(digest.to_owned()), ..to(step) };
    world.run(0, Command::Rewind(Box::new(wanted)))
}

/// Previews and confirms a rewind. Returns the steps that run again.
fn rewind_as(world: &mut DomainHarness, wanted: RewindRequest) -> Vec<String> {
    let plan = planned_as(world, wanted.clone()).expect("the task can be rewound");
    let confirmed = RewindRequest { digest: Some(plan.digest), ..wanted };
    assert_eq!(world.run(0, Command::Rewind(Box::new(confirmed))), Ok(true));
    plan.steps.iter().map(ToString::to_string).collect()
}

pub fn rewind(world: &mut DomainHarness, step: Option<&str>) -> Vec<String> {
    rewind_as(world, to(step))
}

fn diamond() -> Vec<StepPlan> {
    vec![step("a", &[]), step("b", &["a"]), step("c", &["a"]), step("d", &["b", "c"])]
}

#[test]
fn rewinding_a_completed_task_reruns_the_step_and_its_dependents() {
    let finally = vec![step("tidy", &[]), step("tell", &["tidy"])];
    let mut world = DomainHarness::new(submission(plan(diamond(), finally)), 0, ROOM);
    ["a", "b", "c", "d", "tidy", "tell"].into_iter().for_each(|step| world.work(step, done()));
    assert_eq!(world.header().state, TaskState::Completed);

    assert_eq!(rewind(&mut world, Some("b")), ["b", "d"]);
    assert_eq!(world.header().state, TaskState::Running);
    assert_eq!((world.status_name("b"), world.status_name("c")), ("ready", "succeeded"));
    assert_eq!(world.attempt_number("b"), 2, "late results of the first one are fenced");
    ["b", "d", "tidy", "tell"].into_iter().for_each(|step| world.work(step, done()));
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn rewinding_a_failed_task_runs_its_failed_and_unfinished_steps() {
    let mut steps = diamond();
    steps[1].on_failure = Some(OnFailure::Fail);
    let mut world = start_task(steps);
    world.work("a", done());
    assert_eq!(world.claim(0, "c", "w1"), Ok(true));
    world.work("b", broken());
    world.settle(0);
    let at = world.attempt_of("c");
    assert_eq!(world.complete(0, at, failure(FailureClass::Cancelled)), Ok(true));
    world.settle(0);
    world.settle(0);
    assert_eq!(world.header().state, TaskState::Failed);

    let all = ["b", "c", "d"].map(id);
    assert_eq!(planned(&mut world, Some("c")).expect("a plan").steps, all, "`b` ended the task");
    assert_eq!(rewind(&mut world, None), ["b", "c", "d"]);
    ["b", "c", "d"].into_iter().for_each(|step| world.work(step, done()));
    assert_eq!(world.header().state, TaskState::Completed);
    assert!(matches!(planned(&mut world, None), Err(CommandRejection::RewindRefused(_))));
}

#[test]
fn a_failure_filter_rewinds_only_matching_tasks() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    world.work("a", done());
    let filter =
        |step: Option<&str>, class| FailureFilter { step: step.map(id), class, as_of: None };
    let asked = |world: &mut DomainHarness, filter: FailureFilter| {
        let wanted = RewindRequest { if_failed: Some(filter), ..RewindRequest::default() };
        world.run(0, Command::Rewind(Box::new(wanted))).expect_err("not confirmed")
    };
    assert_eq!(asked(&mut world, filter(None, None)), CommandRejection::NothingFailed);
    world.work("b", broken());
    for (filter, is_meant) in [
        (filter(None, None), true),
        (filter(Some("b"), Some(FailureClass::Permanent)), true),
        (filter(Some("a"), None), false),
        (filter(None, Some(FailureClass::Timeout)), false),
        (FailureFilter { as_of: Some(Time(-1)), ..FailureFilter::default() }, false),
    ] {
        let refusal = asked(&mut world, filter.clone());
        assert_eq!(refusal != CommandRejection::NothingFailed, is_meant, "{filter:?}: {refusal:?}");
    }
}

#[test]
fn rewinding_a_running_task_fences_its_old_attempts() {
    let mut world = start_task(diamond());
    world.work("a", done());
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    let old = world.attempt_of("b");
    let plan = planned(&mut world, Some("a")).expect("it has run");
    assert_eq!(follow(&mut world, Some("a"), &plan.digest), Ok(true));
    assert_eq!(follow(&mut world, Some("a"), &plan.digest), Ok(false), "idempotent");
    assert_eq!(world.complete(1, old.clone(), done()), Ok(true), "the late result is recorded");
    assert_eq!(world.status_name("b"), "pending");
    ["a", "b", "c", "d"].into_iter().for_each(|step| world.work(step, done()));
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn the_second_of_two_concurrent_rewinds_gets_a_new_preview() {
    let mut world = start_task(diamond());
    ["a", "b", "c", "d"].into_iter().for_each(|step| world.work(step, done()));
    let (one, other) = (planned(&mut world, Some("b")), planned(&mut world, Some("c")));
    let (one, other) = (one.expect("a plan"), other.expect("a plan"));
    assert_eq!(follow(&mut world, Some("b"), &one.digest), Ok(true));
    let refused = follow(&mut world, Some("c"), &other.digest);
    assert!(matches!(refused, Err(CommandRejection::RewindNotConfirmed(_))), "{refused:?}");
}

#[test]
fn a_rewind_absorbs_an_open_redo_round() {
    let steps =
        vec![step("a", &[]), redo("b", &["a"], "a", 3), step("c", &["a"]), step("d", &["c"])];
    let mut world = start_task(steps);
    world.work("a", done());
    world.work("c", done());
    world.work("b", broken());
    assert_eq!(world.status_name("a"), "ready", "it is redone");
    let all = ["a", "b", "c", "d"];
    assert_eq!(rewind(&mut world, Some("c")), all, "`c` would miss the new result of `a`");
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_rewind_is_rejected_with_open_effects_or_after_a_stop() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.intend(0, &at, "mail", EffectClass::Irreversible), Ok(true));
    let refused = planned(&mut world, Some("a"));
    assert!(matches!(refused, Err(CommandRejection::StepNotSteerable { .. })), "{refused:?}");
    assert_eq!(world.confirm(0, &at, "mail"), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
    let plan = planned(&mut world, Some("a")).expect("its effect is known");
    let name = "mail".to_owned();
    let mail = RewoundEffect { step: id("a"), name, is_undone: false, can_undo: false };
    assert_eq!(plan.effects, [mail]);
    assert_eq!(world.stop_as(StopMode::Halt), Ok(true));
    (0..4).for_each(|_| world.settle(0));
    assert_eq!(world.header().state, TaskState::Cancelled);
    assert!(matches!(planned(&mut world, Some("a")), Err(CommandRejection::RewindRefused(_))));
}

/// Runs a step with an irreversible effect.
fn send(world: &mut DomainHarness, step: &str) {
    assert_eq!(world.claim(0, step, "w1"), Ok(true), "`{step}` is claimed");
    let at = world.attempt_of(step);
    assert_eq!(world.intend(0, &at, "main", EffectClass::Irreversible), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
}

/// A chain `a` to `c` of effects with undos, and an effect `d` without one.
fn sending() -> Vec<StepPlan> {
    let sends = |name, needs: &[&str]| effect(EffectClass::Irreversible, step(name, needs));
    let undone = |name, needs: &[&str]| undo(sends(name, needs));
    vec![undone("a", &[]), undone("b", &["a"]), undone("c", &["b"]), sends("d", &["b"])]
}

fn generation(world: &mut DomainHarness, step: &str) -> (u32, bool) {
    let main = world.effect(step, "main").expect("the step has an effect");
    (main.generation, main.is_confirmed())
}

#[test]
fn a_rewind_undoes_effects_before_resending_them() {
    let mut world = start_task(sending());
    ["a", "b", "c", "d"].into_iter().for_each(|step| send(&mut world, step));
    assert_eq!(world.header().state, TaskState::Completed);

    let all = UndoSelection { all: true, ..UndoSelection::default() };
    let wanted = RewindRequest { undo: all.clone(), ..to(Some("b")) };
    let refused = planned_as(&mut world, wanted.clone());
    assert!(matches!(refused, Err(CommandRejection::RewindRefused(why)) if why.contains("d/main")));
    let keep = [(id("d"), None)].into();
    let wanted = RewindRequest { undo: UndoSelection { keep, ..all }, ..wanted };
    assert_eq!(rewind_as(&mut world, wanted), ["b", "c", "d"]);

    assert_eq!(world.ready(), [id("c~undo-3")], "the last confirmed effect is first");
    world.work("c~undo-3", done());
    assert_eq!(world.ready(), [id("b~undo-2")]);
    assert_eq!(world.status_name("b"), "pending");
    world.work("b~undo-2", done());
    assert_eq!(world.ready(), [id("b")]);
    let generations = ["a", "b"].map(|step| generation(&mut world, step));
    assert_eq!(generations, [(1, true), (2, false)]);
    ["b", "c"].into_iter().for_each(|step| send(&mut world, step));
    let generations = ["c", "d"].map(|step| generation(&mut world, step));
    assert_eq!(generations, [(2, true), (1, true)]);
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_stop_finishes_the_undos_that_a_rewind_started() {
    for mode in [StopMode::Undo, StopMode::Halt] {
        let mut world = start_task(sending());
        ["a", "b", "c"].into_iter().for_each(|step| send(&mut world, step));
        let undo = UndoSelection { undo: [(id("b"), None)].into(), ..UndoSelection::default() };
        rewind_as(&mut world, RewindRequest { undo, ..to(Some("b")) });
        assert_eq!(world.ready(), [id("b~undo-2")]);
        assert_eq!(world.stop_as(mode), Ok(true));
        world.drive();
        assert_eq!(world.header().state, TaskState::Cancelled);
        let undone = if mode == StopMode::Undo { 3 } else { 1 };
        assert_eq!(world.header().undos, undone, "each once, with {mode:?}");
    }
}

#[test]
fn a_failed_undo_blocks_its_step_until_an_operator_resolves_it() {
    for answer in [Answer::Retry, Answer::Skip] {
        let mut world = start_task(sending());
        ["a", "b"].into_iter().for_each(|step| send(&mut world, step));
        let undo = UndoSelection { undo: [(id("b"), None)].into(), ..UndoSelection::default() };
        rewind_as(&mut world, RewindRequest { undo, ..to(Some("b")) });
        world.work("b~undo-2", broken());
        assert_eq!(world.held(), [(id("b~undo-2"), HoldReason::UndoFailed)]);
        assert_eq!(world.status_name("b"), "pending");
        let next = planned(&mut world, Some("b")).expect("a second rewind is allowed");
        assert!(next.effects[0].is_undone, "the undo is already in progress: {next:?}");
        assert_eq!(world.answer(Some("b~undo-2"), answer), Ok(true));
        if answer == Answer::Retry {
            world.work("b~undo-2", done());
        }
        assert_eq!(world.ready(), [id("b")]);
        assert_eq!(generation(&mut world, "b").1, answer == Answer::Skip, "{answer:?}");
        world.drive();
        assert_eq!(world.header().state, TaskState::Completed);
        if answer == Answer::Skip {
            let undo = UndoSelection { all: true, ..UndoSelection::default() };
            let refused = planned_as(&mut world, RewindRequest { undo, ..to(Some("b")) });
            let why = refused.expect_err("an operator skipped the undo").to_string();
            assert!(why.contains("cannot be undone: b/main"), "{why}");
        }
    }
}

#[test]
fn an_undo_that_was_open_when_its_task_failed_continues_after_a_rewind() {
    for is_held in [true, false] {
        let other = StepPlan { on_failure: Some(OnFailure::Fail), ..step("other", &[]) };
        let mut world = start_task([sending(), vec![other]].concat());
        ["a", "b"].into_iter().for_each(|step| send(&mut world, step));
        let undo = UndoSelection { undo: [(id("b"), None)].into(), ..UndoSelection::default() };
        rewind_as(&mut world, RewindRequest { undo, ..to(Some("b")) });
        if is_held {
            world.work("b~undo-2", broken());
        }
        world.work("other", broken());
        world.drive();
        assert_eq!(world.header().state, TaskState::Failed);

        rewind_as(&mut world, to(None));
        if is_held {
            let asked = world.store.members("asked");
            assert!(asked.iter().any(|member| member.ends_with("|b~undo-2")), "{asked:?}");
            assert_eq!(world.answer(Some("b~undo-2"), Answer::Retry), Ok(true));
        }
        assert!(world.ready().contains(&id("b~undo-2")), "held: {is_held}");
        world.work("b~undo-2", done());
        world.work("other", done());
        ["b", "c", "d"].into_iter().for_each(|step| send(&mut world, step));
        assert_eq!(world.header().state, TaskState::Completed);
    }
}

#[test]
fn a_claimed_undo_of_a_rewind_finishes_after_a_cancellation() {
    let mut world = start_task(sending());
    ["a", "b"].into_iter().for_each(|step| send(&mut world, step));
    let undo = UndoSelection { all: true, ..UndoSelection::default() };
    rewind_as(&mut world, RewindRequest { undo, ..to(Some("b")) });
    assert_eq!(world.claim(0, "b~undo-2", "w1"), Ok(true));
    let at = world.attempt_of("b~undo-2");
    assert_eq!(world.stop(), Ok(true));
    assert_eq!(world.intend(0, &at, "main", EffectClass::Irreversible), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
    world.sweep_all();
    assert_eq!((world.header().state, world.status_name("b")), (TaskState::Cancelled, "pending"));
}

#[test]
fn a_corrected_output_reruns_only_its_dependents() {
    let mut world = start_task(diamond());
    ["a", "b", "c", "d"].into_iter().for_each(|step| world.work(step, done()));
    let output = Payload::Inline(12.into());
    let target = RewindTarget::Output(id("b"), output.clone());
    assert_eq!(rewind_as(&mut world, RewindRequest { to: target, ..to(None) }), ["d"]);
    assert_eq!((world.status_name("b"), world.status_name("d")), ("succeeded", "ready"));
    let key = Key::Output(id("b"), world.header().round);
    assert_eq!(world.store.load(&key).0, Some(Record::Payload(output)));
    world.work("d", done());
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_corrected_input_reruns_only_steps_that_depend_on_it() {
    let mut world = start_task(diamond());
    ["a", "b", "c", "d"].into_iter().for_each(|step| world.work(step, done()));
    for (readers, again) in [(vec![], vec![]), (vec![id("c")], vec!["c", "d"])] {
        let target = RewindTarget::Input(json!({"region": "eu"}), readers.into_iter().collect());
        assert_eq!(rewind_as(&mut world, RewindRequest { to: target, ..to(None) }), again);
        again.into_iter().for_each(|step| world.work(step, done()));
        world.drive();
        assert_eq!(world.header().state, TaskState::Completed);
    }
    assert_eq!(world.header().input_round, 3);
}

fn outcomes(world: &mut DomainHarness, ends: &str) {
    let children = world.children_of(&id("each"));
    let starts = match world.store.load(&Key::Children(id("each"), 0)).0 {
        Some(Record::Children(outcomes)) => outcomes,
        _ => Default::default(),
    };
    assert_eq!(world.tell(&id("each"), ChildrenCommand::Start(children.total)), Ok(true));
    let ended = (0..).zip(ends.chars()).filter(|(_, letter)| *letter != '.').map(|(n, letter)| {
        let outcome = if letter == 'c' { TaskOutcome::Completed } else { TaskOutcome::Failed };
        ended(&id("each"), n, starts.start(n), outcome)
    });
    assert_eq!(world.tell(&id("each"), ChildrenCommand::End(ended.collect())), Ok(true));
}

fn rewind_tasks(world: &mut DomainHarness, choice: TasksChoice) -> RewoundTasks {
    let tasks = TasksSelection { all: choice, ..TasksSelection::default() };
    let wanted = RewindRequest { tasks, ..to(Some("a")) };
    let plan = planned_as(world, wanted.clone()).expect("the task can be rewound");
    assert_eq!(rewind_as(world, wanted), ["a", "each"]);
    plan.tasks[0].clone()
}

fn starts_tasks(join: Join) -> DomainHarness {
    let each = tasks("each", 3, join, OnChildFailure::Continue);
    let mut world = start_task(vec![step("a", &[]), StepPlan { needs: vec![id("a")], ..each }]);
    world.work("a", done());
    world
}

#[test]
fn open_children_are_stopped_before_their_step_restarts_them() {
    let mut world = starts_tasks(Join::All);
    outcomes(&mut world, "c..");
    let seen = rewind_tasks(&mut world, TasksChoice::Stop);
    assert_eq!((seen.total, seen.open), (3, 2));
    assert_eq!(world.children_of(&id("each")).join, JoinStatus::Stopping);
    world.work("a", done());
    assert_eq!(world.held(), [(id("each"), HoldReason::Task)], "two of them have not ended");
    let ended = [1, 2].map(|index| ended(&id("each"), index, 1, TaskOutcome::Cancelled));
    assert_eq!(world.tell(&id("each"), ChildrenCommand::End(ended.to_vec())), Ok(true));
    let restarted = world.children_of(&id("each"));
    assert_eq!((restarted.total, restarted.open(), restarted.round_before), (3, 3, 1));
    outcomes(&mut world, "ccc");
    world.move_children();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn adopted_children_rerun_only_if_they_did_not_complete() {
    let mut world = starts_tasks(Join::All);
    outcomes(&mut world, "cf.");
    rewind_tasks(&mut world, TasksChoice::Adopt);
    outcomes_of_late_ones(&mut world);
    world.work("a", done());
    let adopted = world.children_of(&id("each"));
    assert_eq!((adopted.completed, adopted.open()), (2, 1));

    let mut world = starts_tasks(Join::Any);
    outcomes(&mut world, "c..");
    world.move_children();
    assert_eq!(world.header().state, TaskState::Running, "two tasks are still to end");
    rewind_tasks(&mut world, TasksChoice::Adopt);
    world.work("a", done());
    assert_eq!(world.children_of(&id("each")).join, JoinStatus::Reached, "one is enough");
    world.drive();
}

/// Completes the last child while its step is waiting to be released.
fn outcomes_of_late_ones(world: &mut DomainHarness) {
    let late = vec![ended(&id("each"), 2, 1, TaskOutcome::Completed)];
    assert_eq!(world.tell(&id("each"), ChildrenCommand::End(late)), Ok(true));
}

#[test]
fn kept_children_are_detached_and_replaced() {
    let mut world = starts_tasks(Join::All);
    outcomes(&mut world, "c..");
    rewind_tasks(&mut world, TasksChoice::Keep);
    assert_eq!(world.tell(&id("each"), ChildrenCommand::Detach), Ok(true));
    world.work("a", done());
    let restarted = world.children_of(&id("each"));
    assert_eq!((restarted.open(), restarted.detached), (3, 0));
    let late = vec![ended(&id("each"), 1, 1, TaskOutcome::Completed)];
    assert_eq!(world.tell(&id("each"), ChildrenCommand::End(late)), Ok(false), "a detached child");
    world.drive();
}

#[test]
fn a_step_restarts_after_the_detached_tasks_that_it_was_still_creating() {
    for choice in [TasksChoice::Stop, TasksChoice::Keep] {
        let mut world = starts_tasks(Join::None);
        let tasks = TasksSelection { all: choice, ..TasksSelection::default() };
        rewind_as(&mut world, RewindRequest { tasks, ..to(Some("each")) });
        assert!(world.children_of(&id("each")).rewound.is_some(), "{choice:?}");
        assert_eq!(world.tell(&id("each"), ChildrenCommand::Start(3)), Ok(true));
        let restarted = world.children_of(&id("each"));
        assert_eq!((restarted.open(), restarted.rewound), (3, None), "{choice:?}");
    }
}

#[test]
fn another_process_finishes_a_large_rewind() {
    let names: Vec<String> = (0..40).map(|n| format!("s{n:02}")).collect();
    let needs = |n: usize| if n == 0 { Vec::new() } else { vec![names[n - 1].as_str()] };
    let steps = (0..40).map(|n| step(&names[n], &needs(n))).collect();
    let mut world = start_task(steps);
    names.iter().for_each(|name| world.work(name, done()));
    world.soft_max = 6;
    let wanted = RewindRequest { ..to(Some("s01")) };
    let digest = Some(planned_as(&mut world, wanted.clone()).expect("a plan").digest);
    let confirmed = Command::Rewind(Box::new(RewindRequest { digest, ..wanted }));
    assert_eq!(world.run(0, confirmed.clone()), Ok(true));
    assert_eq!(world.header().rewinding, 36, "three steps, half of the commit limit");
    assert_eq!(world.status_name("s20"), "succeeded");

    // The first process has died. The other finishes the rewind when it runs its next command.
    assert_eq!(world.run(1, confirmed), Ok(false), "idempotent");
    assert_eq!((world.header().rewinding, world.header().open), (0, 39));
    assert_eq!(world.status_name("s20"), "pending");
    world.soft_max = ROOM;
    world.sweep_all();
    names[1..].iter().for_each(|name| world.work(name, done()));
    assert_eq!(world.header().state, TaskState::Completed);
    world.history_checker.fold(&world.task, &mut world.store);
}

#[test]
fn equal_holds_of_two_rounds_have_different_digests() {
    let mut world = start_task(vec![step("a", &[])]);
    let digests = [(); 2].map(|()| {
        assert_eq!(world.run(0, Command::TakeStep { step: id("a"), reason: None }), Ok(true));
        let records = world.store.records();
        let Record::Step(state) = &records[&Key::Step(id("a"))] else { panic!("no step") };
        let StepStatus::Held { hold } = state.status.clone() else { panic!("{state:?}") };
        rewind(&mut world, Some("a"));
        let task = TaskId::parse("t07-4k9v2mq8r5x1c").unwrap();
        (hold.since, hold_digest(&task, Some(&id("a")), &hold))
    });
    assert_eq!(digests[0].0, digests[1].0, "the clock has not advanced");
    assert_ne!(digests[0].1, digests[1].1);
}
