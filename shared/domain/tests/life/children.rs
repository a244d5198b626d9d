//! Child tasks: each outcome counts once, and each join happens once.

use crate::model::children::ended;
use crate::model::harness::DomainHarness;
use crate::model::plans::{id, plan, step, submission, tasks, tasks_with};
use crate::scenarios::{ROOM, broken, done, start_task, with};
use serde_json::json;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::{
    Deadline, DeadlineAction, Join, OnChildFailure, OnFailure, OnStop, TimeSpec,
};
use standfast_domain::rules::{ChildrenCommand, Command, TimerKind, TreeCommand};
use standfast_domain::state::hold::{Answer, Hold, HoldReason};
use standfast_domain::state::index::{INBOX, TASKS, WORK};
use standfast_domain::state::outcome::Payload;
use standfast_domain::state::record::{
    CHILDREN_STARTED_MAX, ChildPosition, EffectClass, Gate, JoinStatus, MAIN_EFFECT, ParentLink,
    TaskOutcome, TaskState,
};
use standfast_domain::time::{Span, Time};

const COMPLETED: TaskOutcome = TaskOutcome::Completed;
const FAILED: TaskOutcome = TaskOutcome::Failed;

fn family(count: usize, join: Join, policy: OnChildFailure) -> DomainHarness {
    start_task(vec![with(OnFailure::Fail, tasks("all", count, join, policy))])
}

fn end(world: &mut DomainHarness, index: u32, outcome: TaskOutcome) -> bool {
    let ended = vec![ended(&id("all"), index, 1, outcome)];
    world.tell(&id("all"), ChildrenCommand::End(ended)) == Ok(true)
}

fn join(world: &mut DomainHarness) -> bool {
    world.tell(&id("all"), ChildrenCommand::Join(Payload::Inline(json!({})))) == Ok(true)
}

#[test]
fn child_outcomes_determine_the_join_status() {
    use OnChildFailure::{Continue, Fail, StopSiblings};
    // `ends` lists child outcomes in order (`c`ompleted or `f`ailed), followed by the join status.
    for (policy, to_join, ends, expected) in [
        (Fail, Join::All, "ccc", JoinStatus::Reached),
        (Fail, Join::All, "cc", JoinStatus::Waiting),
        (Fail, Join::All, "cf", JoinStatus::Left),
        (StopSiblings, Join::All, "f", JoinStatus::Stopping),
        (Continue, Join::All, "fc", JoinStatus::Waiting),
        (Continue, Join::Any, "fc", JoinStatus::Reached),
        (Continue, Join::Quorum(2), "cfc", JoinStatus::Reached),
        (Fail, Join::Any, "cf", JoinStatus::Reached),
        (Continue, Join::Settled, "ff", JoinStatus::Waiting),
        (Continue, Join::Settled, "fff", JoinStatus::Reached),
    ] {
        let mut world = family(3, to_join, policy);
        for (index, letter) in (0..).zip(ends.chars()) {
            assert!(end(&mut world, index, if letter == 'c' { COMPLETED } else { FAILED }));
        }
        let found = world.children_of(&id("all")).join;
        assert_eq!(found, expected, "{to_join:?}, {policy:?}: {ends}");
        world.drive();
    }
}

#[test]
fn a_missed_quorum_fails_the_step_once_all_children_have_ended() {
    let mut world = family(3, Join::Quorum(2), OnChildFailure::Continue);
    for index in 0..2 {
        assert!(end(&mut world, index, FAILED));
        assert_eq!(world.status_name("all"), "held");
    }
    assert!(end(&mut world, 2, COMPLETED));
    assert_eq!(world.status_name("all"), "failed");
    world.drive();
    assert_eq!(world.header().state, TaskState::Failed);
}

#[test]
fn a_child_outcome_counts_once_and_a_join_happens_once() {
    let mut world = family(2, Join::All, OnChildFailure::Fail);
    assert!(end(&mut world, 1, COMPLETED));
    assert!(!end(&mut world, 1, COMPLETED), "duplicate report");
    assert!(!end(&mut world, 1, FAILED), "the child already completed");
    assert!(!join(&mut world), "one is open");
    assert!(end(&mut world, 0, COMPLETED));
    assert!(join(&mut world));
    assert!(!join(&mut world), "already joined");
    assert!(!end(&mut world, 0, COMPLETED), "late");
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_retry_restarts_only_the_children_that_did_not_complete() {
    let mut world = start_task(vec![tasks("all", 2, Join::All, OnChildFailure::Continue)]);
    assert!(end(&mut world, 0, COMPLETED));
    assert!(end(&mut world, 1, FAILED));
    assert_eq!(world.held(), [(id("all"), HoldReason::Failures)]);
    assert_eq!(world.answer(Some("all"), Answer::Retry), Ok(true));
    world.sweep_all();
    assert_eq!(world.children_of(&id("all")).open(), 1);
    assert!(!end(&mut world, 1, COMPLETED), "report for the first start");
    let again = vec![ended(&id("all"), 1, 2, COMPLETED)];
    assert_eq!(world.tell(&id("all"), ChildrenCommand::End(again)), Ok(true));
    assert!(join(&mut world));
    world.drive();
}

#[test]
fn a_late_creation_report_does_not_count_for_a_retried_child() {
    let created = |starts: [u32; 2]| {
        let position = |(index, start)| ended(&id("all"), index, start, COMPLETED).position;
        ChildrenCommand::Created(2, (0..).zip(starts).map(position).collect())
    };
    let mut world = start_task(vec![tasks("all", 2, Join::All, OnChildFailure::Continue)]);
    assert!(end(&mut world, 0, COMPLETED));
    assert!(end(&mut world, 1, FAILED));
    assert_eq!(world.answer(Some("all"), Answer::Retry), Ok(true));
    world.sweep_all();
    assert_eq!(world.tell(&id("all"), created([1, 1])), Ok(false));
    assert!(world.children_of(&id("all")).needs_work());
    assert_eq!(world.tell(&id("all"), created([1, 2])), Ok(true));
    assert_eq!(world.children_of(&id("all")).started, 2);
}

#[test]
fn a_skip_before_the_join_is_final() {
    let mut world = family(1, Join::All, OnChildFailure::Fail);
    assert!(end(&mut world, 0, COMPLETED));
    assert_eq!(world.answer(Some("all"), Answer::Skip), Ok(true));
    assert!(!join(&mut world));
    assert_eq!(world.status_name("all"), "skipped");
    world.drive();
}

#[test]
fn uncreated_children_are_dropped_after_the_join() {
    let mut world = family(1_000, Join::Any, OnChildFailure::Continue);
    assert_eq!(
        world.tell(&id("all"), ChildrenCommand::Cut),
        Ok(false),
        "the children are still needed"
    );
    assert_eq!(world.tell(&id("all"), ChildrenCommand::Start(100)), Ok(true));
    assert!(end(&mut world, 0, COMPLETED));
    assert!(join(&mut world));
    assert_eq!(world.tell(&id("all"), ChildrenCommand::Cut), Ok(true));
    assert_eq!(world.children_of(&id("all")).total, 100 + CHILDREN_STARTED_MAX);
    world.drive();
}

#[test]
fn no_work_remains_if_children_end_before_their_start_is_recorded() {
    let mut world = family(1, Join::All, OnChildFailure::Fail);
    assert!(end(&mut world, 0, FAILED));
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Failed);
    assert!(world.store.members(WORK).is_empty());
}

#[test]
fn a_quorum_that_cannot_be_reached_fails_the_step_at_once() {
    let mut world = family(1, Join::Quorum(2), OnChildFailure::Continue);
    world.sweep_all();
    assert_eq!(world.status_name("all"), "failed");
}

#[test]
fn join_none_succeeds_once_all_children_have_started() {
    let mut world = family(150, Join::None, OnChildFailure::Continue);
    assert_eq!(world.tell(&id("all"), ChildrenCommand::Start(100)), Ok(true));
    assert_eq!(world.header().children_open, 50);
    assert!(!join(&mut world), "50 are still to be started");
    assert_eq!(world.tell(&id("all"), ChildrenCommand::Start(150)), Ok(true));
    assert!(join(&mut world));
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_stop_applies_the_on_stop_policy_to_children() {
    for (join, on_stop, parted, then) in [
        (Join::All, OnStop::Stop, JoinStatus::Stopping, None),
        (Join::All, OnStop::Wait, JoinStatus::Finishing, None),
        (Join::All, OnStop::Detach, JoinStatus::Detaching, Some(ChildrenCommand::Detach)),
        (Join::None, OnStop::Stop, JoinStatus::Detaching, Some(ChildrenCommand::Detach)),
    ] {
        let mut world =
            start_task(vec![tasks_with("all", 2, join, OnChildFailure::Continue, on_stop)]);
        assert_eq!(world.tell(&id("all"), ChildrenCommand::Start(1)), Ok(true));
        assert_eq!(world.stop(), Ok(true));
        assert_eq!(world.tell(&id("all"), ChildrenCommand::Leave), Ok(true));
        assert_eq!(world.children_of(&id("all")).join, parted, "{join:?}, {on_stop:?}");
        world.sweep_all();
        assert_eq!(world.header().state, TaskState::Cancelling);
        match then {
            Some(command) => assert_eq!(world.tell(&id("all"), command), Ok(true)),
            None => (0..2).for_each(|index| assert!(end(&mut world, index, COMPLETED))),
        }
        world.sweep_all();
        assert_eq!(world.header().state, TaskState::Cancelled, "{join:?}, {on_stop:?}");
        assert!(!end(&mut world, 0, COMPLETED), "the parent no longer waits");
    }
}

/// A task two levels below a root, with two steps and a `finally` step.
fn grandchild() -> (TaskId, DomainHarness) {
    grandchild_with(|_| {})
}

fn grandchild_with(link: impl FnOnce(&mut ParentLink)) -> (TaskId, DomainHarness) {
    let (root, parent) = (TaskId::random([1; 16]), TaskId::random([2; 16]));
    let mut submission =
        submission(plan(vec![step("a", &[]), step("b", &[])], vec![step("tidy", &[])]));
    let mut above = ParentLink {
        job: None,
        ancestors: vec![root.clone(), parent],
        position: ChildPosition { step: id("all"), index: 0, start: 1 },
        item: None,
        output_step: id("b"),
        stops_from: 0,
        leases_from: None,
        outlives_parent: false,
        detached: false,
        guards: Vec::new(),
        former_owners: Vec::new(),
        parent_created_at: None,
    };
    link(&mut above);
    let (when, then) = (TimeSpec::In(Span::from_secs(3_600)), DeadlineAction::Fail);
    submission.plan.deadline = Some(Deadline { when, then });
    submission.parent = Some(above);
    (root, DomainHarness::new(submission, 0, ROOM))
}

#[test]
fn a_deadline_does_not_overtake_the_pause_of_an_ancestor() {
    let (root, mut world) = grandchild_with(|link| link.leases_from = Some(0));
    let deadline = world.header().deadline_at.unwrap();
    let hold = Hold::new(HoldReason::Paused, "paused", Time(deadline.0 - 60_000));
    world.store.set_gate_above(&root, Gate { holds: vec![hold], ..Gate::default() });
    world.pass(7_200);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true), "it follows the pause");
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(false));
    world.store.set_gate_above(&root, Gate::default());
    assert_eq!(world.run(0, Command::Tree(TreeCommand::FollowPause)), Ok(true));
    let header = world.header();
    assert_eq!(header.deadline_at, Some(header.changed_at.after(Span::from_secs(60))));
}

#[test]
fn no_step_starts_in_the_descendants_of_a_cancelled_task() {
    let (root, mut world) = grandchild();
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    world.store.set_gate_above(&root, Gate { closed: true, ..Gate::default() });
    // This process has cached every record that a claim needs, from before the stop.
    let said = world.claim(0, "b", "w1");
    assert!(matches!(said, Err(CommandRejection::NotClaimable { .. })), "{said:?}");
    let at = world.attempt_of("a");
    let sent = world.intend(0, &at, MAIN_EFFECT, EffectClass::Idempotent);
    assert!(world.claim_of("a").is_none(), "a running attempt cannot send: {sent:?}");
}

#[test]
fn a_child_that_outlives_its_parent_obeys_ancestor_pauses_but_not_stops() {
    let below_one = |link: &mut ParentLink| link.stops_from = 1;
    let by_itself = |link: &mut ParentLink| link.outlives_parent = true;
    for link in [&below_one as &dyn Fn(&mut ParentLink), &by_itself] {
        let (root, mut world) = grandchild_with(link);
        let hold = Hold::new(HoldReason::Paused, "paused", Time(0));
        let held = Gate { holds: vec![hold], ..Gate::default() };
        world.store.set_gate_above(&root, held.clone());
        assert!(world.claim(0, "a", "w1").is_err(), "a pause holds all descendants");
        world.store.set_gate_above(&root, Gate { closed: true, ..held });
        assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    }
}

#[test]
fn a_detached_task_is_listed_and_does_not_notify_its_parent() {
    let (root, mut world) = grandchild_with(|link| link.outlives_parent = true);
    let listed = |world: &DomainHarness| world.store.members(TASKS).len();
    assert_eq!((listed(&world), world.header().is_child), (0, true));
    assert_eq!(world.run(0, Command::Detach), Ok(true));
    assert_eq!(world.run(0, Command::Detach), Ok(false), "idempotent");
    assert_eq!((listed(&world), world.header().is_child), (1, false));
    world.store.set_gate_above(&root, Gate { closed: true, ..Gate::default() });
    world.work("a", done());
    world.work("b", done());
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
    assert!(world.store.members(INBOX).is_empty());
}

#[test]
fn finally_steps_run_although_an_ancestor_is_stopped() {
    let (root, mut world) = grandchild();
    world.work("a", done());
    world.store.set_gate_above(&root, Gate { closed: true, ..Gate::default() });
    assert_eq!(world.stop(), Ok(true));
    world.sweep_all();
    world.work("tidy", done());
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn a_child_task_fails_when_its_step_fails() {
    let (_, mut world) = grandchild();
    world.work("a", done());
    world.work("b", broken());
    world.drive();
    assert_eq!(world.header().state, TaskState::Failed);
}

#[test]
fn a_stop_waits_for_child_tasks() {
    let mut world = family(2, Join::All, OnChildFailure::Fail);
    assert_eq!(world.run(0, Command::Stop { reason: None, mode: Default::default() }), Ok(true));
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Cancelling);
    for index in 0..2 {
        assert!(end(&mut world, index, TaskOutcome::Cancelled));
        world.sweep_all();
    }
    assert_eq!(world.header().state, TaskState::Cancelled);
}
