//! Single-task scenarios, each covering one rule that is easy to break.

use crate::model::drive::{failure, success};
use crate::model::harness::DomainHarness;
use crate::model::history_checker::status;
use crate::model::plans::{id, plan, redo, step, submission};
use standfast_domain::amounts::Amounts;
use standfast_domain::error::CommandRejection;
use standfast_domain::plan::{OnFailure, StepPlan, Uses};
use standfast_domain::rules::{AddedStepInfo, Command, Submission, TimerKind};
use standfast_domain::state::event::Change;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::index::{OUTBOX, WORK, parse_outbox_member};
use standfast_domain::state::outcome::{FailureClass, Outcome};
use standfast_domain::state::record::{Key, Record, StepStatus, StopMode, TaskState};
use standfast_domain::time::Span;

/// A limit on changes per commit that fits all follow-up work, as the engine's does.
pub const ROOM: usize = 250;

pub fn start_task(steps: Vec<StepPlan>) -> DomainHarness {
    DomainHarness::new(submission(plan(steps, Vec::new())), 0, ROOM)
}

pub fn done() -> Outcome {
    success(Vec::new())
}

pub fn broken() -> Outcome {
    failure(FailureClass::Permanent)
}

pub fn with(on_failure: OnFailure, plan: StepPlan) -> StepPlan {
    StepPlan { on_failure: Some(on_failure), ..plan }
}

pub fn expire(world: &mut DomainHarness, step: &str, proven: bool) {
    let attempt = world.attempt_of(step).attempt;
    let said = world.run(1, Command::ExpireClaim { step: id(step), attempt, proven });
    assert!(said.is_ok(), "{said:?}");
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("d{n:03}")).collect()
}

#[test]
fn two_checks_that_redo_the_same_draft_share_a_round() {
    let checks = [redo("b", &["a"], "a", 2), redo("c", &["a"], "a", 2)];
    let mut world = start_task([vec![step("a", &[])], checks.to_vec()].concat());
    world.work("a", done());
    world.work("b", broken());
    world.work("c", broken());
    assert_eq!(world.status_name("a"), "ready");
    world.work("a", done());
    assert_eq!((world.status_name("b"), world.status_name("c")), ("ready", "ready"));
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_round_ends_the_attempts_of_an_overlapping_one_uncharged() {
    let checks = [redo("b", &["a"], "a", 2), redo("c", &["a"], "a", 2)];
    let mut world = start_task([vec![step("a", &[])], checks.to_vec()].concat());
    world.work("a", done());
    assert_eq!(world.claim(0, "c", "w2"), Ok(true));
    world.work("b", broken());
    assert_eq!(world.claim(0, "a", "w3"), Ok(true));
    let (old, at) = (world.attempt_of("a"), world.attempt_of("c"));
    assert_eq!(world.complete(0, at, broken()), Ok(true));
    assert_eq!(world.claim_of("a"), None);
    assert_eq!(world.complete(1, old.clone(), done()), Ok(true), "the late result is recorded");
    assert!(matches!(world.complete(1, old, done()), Err(CommandRejection::Fenced { .. })));
    world.drive();
}

#[test]
fn a_new_round_ends_a_claim_granted_by_another_process() {
    let checks = [redo("b", &["a"], "a", 2), redo("c", &["a"], "a", 2)];
    let mut world = start_task([vec![step("a", &[])], checks.to_vec()].concat());
    world.work("a", done());
    assert_eq!(world.claim(0, "c", "w2"), Ok(true));
    world.work("b", broken());
    let at = world.attempt_of("c");
    // Process 0's cache still shows `a` as unclaimed.
    assert_eq!(world.claim(1, "a", "w3"), Ok(true));
    assert_eq!(world.complete(0, at, broken()), Ok(true));
    assert_eq!(world.claim_of("a"), None);
    world.drive();
}

#[test]
fn a_redo_within_a_redo_keeps_the_outer_one_waiting() {
    let steps = vec![
        step("a", &[]),
        redo("b", &["a"], "a", 3),
        redo("c", &["b"], "a", 3),
        step("d", &["c"]),
    ];
    let mut world = start_task(steps);
    world.work("a", done());
    world.work("b", done());
    world.work("c", broken());
    world.work("a", done());
    world.work("b", broken()); // the inner redo, within the round of the outer one
    world.work("a", done());
    world.work("b", done());
    assert_eq!(world.status_name("c"), "ready");
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_step_outside_a_round_reads_the_last_settled_state_of_its_needs() {
    let steps =
        vec![step("a", &[]), step("z", &[]), redo("b", &["a"], "a", 2), step("d", &["a", "z"])];
    let mut world = start_task(steps);
    let seen = |world: &mut DomainHarness| match world.store.load(&Key::Step(id("a"))).0 {
        Some(Record::Step(state)) => {
            (matches!(state.last_settled().0, StepStatus::Succeeded { .. }), state.last_settled().1)
        }
        _ => panic!("`a` has a state"),
    };
    world.work("a", done());
    world.work("b", broken());
    world.work("z", done()); // `a` notified `d` in round one, so `d` starts while `a` reruns
    assert_eq!((world.status_name("a"), world.status_name("d")), ("ready", "ready"));
    assert_eq!(seen(&mut world), (true, 1));
    world.work("a", done());
    assert_eq!(seen(&mut world), (true, 2));
    world.drive();
}

#[test]
fn a_step_skipped_for_a_need_outside_the_round_stays_skipped() {
    let steps =
        vec![step("a", &[]), step("z", &[]), step("w", &["a", "z"]), redo("b", &["w"], "a", 2)];
    let mut submitted = submission(plan(steps, Vec::new()));
    submitted.templated.insert(id("z"));
    submitted.named_in_if.insert(id("b"), [id("w")].into());
    let skips = |seed: &u64| {
        seed.is_multiple_of(5)
            && crate::model::harness::seeded_number(*seed, &["z", "1"]).is_multiple_of(8)
    };
    let mut world =
        DomainHarness::new(submitted, (0..).find(skips).expect("a matching seed"), ROOM);
    world.work("a", done());
    assert_eq!((world.status_name("z"), world.status_name("w")), ("skipped", "skipped"));
    world.work("b", broken());
    world.work("a", done());
    assert_eq!((world.status_name("w"), world.status_name("b")), ("skipped", "ready"));
    world.drive();
}

#[test]
fn dependents_wait_for_the_new_steps_that_a_redone_step_adds() {
    let mut world =
        start_task(vec![step("a", &[]), redo("b", &["a"], "a", 2), redo("c", &["a"], "a", 2)]);
    world.work("a", success(vec![step("x1", &[])]));
    world.work("x1", done());
    world.work("b", broken());
    world.work("a", success(vec![step("x2", &[]), step("x3", &["x2"])]));
    assert_eq!(world.status_name("b"), "pending");
    world.work("c", broken()); // `a` has settled, but its added steps are still open
    world.work("a", done());
    assert_eq!((world.status_name("b"), world.status_name("c")), ("pending", "pending"));
    world.work("x2", done());
    world.work("x3", done());
    assert_eq!((world.status_name("b"), world.status_name("c")), ("ready", "ready"));
    world.drive();
}

#[test]
fn a_redone_step_that_adds_the_same_steps_reruns_them() {
    let then = || success(vec![step("x1", &[]), step("x2", &["x1"])]);
    let mut world = start_task(vec![step("a", &[]), redo("b", &["a"], "a", 2)]);
    world.work("a", then());
    world.work("x1", done());
    world.work("x2", done());
    world.work("b", broken());
    world.work("a", then());
    assert_eq!(
        (world.status_name("x1"), world.status_name("x2"), world.status_name("b")),
        ("ready", "pending", "pending")
    );
    world.work("x1", done());
    world.work("x2", done());
    assert_eq!(world.status_name("b"), "ready");
    world.work("b", broken());
    world.work("a", success(vec![step("x1", &[]), step("y", &[])])); // drops `x2` and adds `y`
    assert_eq!(
        (world.status_name("x1"), world.status_name("x2"), world.status_name("y")),
        ("ready", "succeeded", "ready")
    );
    world.work("x1", done());
    world.work("y", done());
    assert_eq!(world.status_name("b"), "ready");
    assert_eq!((world.header().steps, world.header().open), (5, 1));
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn running_steps_restart_when_they_are_added_again() {
    let then = || success(vec![step("x", &[]), redo("y", &["x"], "x", 2)]);
    let mut world =
        start_task(vec![step("a", &[]), redo("b", &["a"], "a", 3), redo("c", &["a"], "a", 3)]);
    world.work("a", done());
    world.work("b", broken());
    world.work("a", then());
    world.work("x", done());
    assert_eq!(world.claim(0, "y", "w2"), Ok(true));
    let old = world.attempt_of("y");
    assert_eq!(world.status_name("c"), "ready"); // notified in round one
    world.work("c", broken());
    world.work("a", then()); // `y` still runs
    assert_eq!(world.complete(0, old, done()), Ok(true)); // recorded as late and ignored
    assert_eq!((world.status_name("x"), world.status_name("y")), ("ready", "pending"));
    world.work("x", done());
    world.work("y", broken()); // a nested redo
    assert_eq!((world.status_name("x"), world.status_name("y")), ("ready", "pending"));
    world.work("x", done());
    assert_eq!((world.status_name("b"), world.status_name("c")), ("pending", "pending"));
    world.work("y", done());
    assert_eq!((world.status_name("b"), world.status_name("c")), ("ready", "ready"));
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_different_step_with_an_existing_id_is_rejected() {
    let mut other = step("x", &[]);
    other.with = serde_json::json!({ "other": 1 });
    let cases = [
        (vec![other], "/then/0/id: step `x` already exists"),
        (vec![step("x", &["z"])], "/then/0/id: step `x` already exists"),
        (vec![step("b", &[])], "/then/0/id: step `b` already exists"),
        (
            vec![step("x", &[]), step("n", &["x"])],
            "/then/1/needs: `x` was added in an earlier round",
        ),
    ];
    for (then, said) in cases {
        let steps = vec![step("z", &[]), step("a", &[]), redo("b", &["a"], "a", 2)];
        let mut world = start_task(steps);
        world.work("z", done());
        world.work("a", success(vec![step("x", &[])]));
        world.work("x", done());
        world.work("b", broken());
        world.work("a", success(then));
        assert_eq!(world.held(), [(id("a"), HoldReason::Failures)]);
        let Some(StepStatus::Held { hold }) = status(&mut world.store, &id("a")) else {
            panic!("`a` is held");
        };
        assert!(hold.message.contains(said), "{}", hold.message);
        world.drive();
    }
}

#[test]
fn dependents_wait_for_transitively_added_steps() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    world.work("a", success(vec![step("x", &[])]));
    world.work("x", success(vec![step("y", &[])]));
    world.work("y", success(vec![step("z", &[])]));
    assert_eq!(world.status_name("b"), "pending");
    world.work("z", done());
    assert_eq!(world.status_name("b"), "ready");
    world.drive();
}

#[test]
fn an_added_step_counts_the_adding_one_among_its_needs() {
    let mut world = start_task(vec![step("a", &[])]);
    world.work("a", success(vec![step("x", &[])]));
    let Some(Record::Definition(x)) = world.store.load(&Key::Definition(id("x"))).0 else {
        panic!("`x` is defined");
    };
    assert_eq!(x.needs_count, 1);
}

#[test]
fn an_added_step_cannot_redo_an_existing_step() {
    let mut world = start_task(vec![step("a", &[])]);
    world.work("a", success(vec![redo("x", &[], "a", 5)]));
    assert_eq!(world.status_name("a"), "held");
    world.drive();
}

#[test]
fn a_round_that_opens_during_notification_notifies_each_dependent_once() {
    let names = names(210);
    let dependents = names.iter().map(|name| {
        let needs = ["a", "z"];
        step(name, &needs)
    });
    let check = redo("b", &["a"], "a", 2);
    let steps = [vec![step("a", &[]), step("z", &[]), check], dependents.collect()].concat();
    let mut world = DomainHarness::new(submission(plan(steps, Vec::new())), 0, 1);
    world.sweep_all();
    world.work("a", done());
    world.sweep(0, &release(&world, "b"));
    world.work("b", broken()); // one chunk of the dependents of `a` is not yet notified
    world.sweep(0, &release(&world, "a"));
    world.work("a", done());
    world.sweep_all();
    assert_eq!((world.status_name("d000"), world.status_name("d209")), ("pending", "pending"));
    world.work("z", done());
    world.sweep_all();
    assert_eq!((world.status_name("d000"), world.status_name("d209")), ("ready", "ready"));
}

fn release(world: &DomainHarness, step: &str) -> String {
    let members = world.store.members(WORK);
    members.into_iter().find(|member| member.ends_with(&format!("|{step}"))).expect("an entry")
}

#[test]
fn more_than_two_hundred_dependents_are_released_in_several_commits() {
    let names = names(250);
    let dependents = names.iter().map(|name| step(name, &["a"]));
    let steps = [vec![step("a", &[])], dependents.collect()].concat();
    let mut world = start_task(steps);
    world.sweep_all();
    world.work("a", done());
    world.sweep_all();
    assert_eq!(world.ready().len(), 250);
}

#[test]
fn a_chain_of_skips_continues_across_commits() {
    let mut steps = vec![step("s000", &[])];
    for n in 1..120 {
        let need = format!("s{:03}", n - 1);
        steps.push(step(&format!("s{n:03}"), &[&need]));
    }
    let mut submitted = submission(plan(steps, Vec::new()));
    submitted.templated.insert(id("s000"));
    let skips = |seed: &u64| {
        seed.is_multiple_of(5)
            && crate::model::harness::seeded_number(*seed, &["s000", "1"]).is_multiple_of(8)
    };
    let mut world = DomainHarness::new(submitted, (0..).find(skips).expect("a matching seed"), 10);
    assert!(world.header().skipped < 20, "one commit does not walk the whole chain");
    assert_eq!(world.store.members(WORK).len(), 1, "the rest is left to the index");
    world.drive();
    assert_eq!(world.header().skipped, 120);
}

#[test]
fn a_result_after_a_takeover_is_fenced() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    expire(&mut world, "a", true);
    assert_eq!(world.complete(0, at.clone(), done()), Ok(true), "the late result is recorded");
    assert!(matches!(world.history_checker.history.last(), Some(Change::LateResultRefused { .. })));
    assert!(matches!(world.complete(0, at.clone(), done()), Err(CommandRejection::Fenced { .. })));
    assert!(matches!(world.complete(0, at, broken()), Err(CommandRejection::Fenced { .. })));
}

#[test]
fn a_repeated_outcome_is_accepted_and_changes_nothing() {
    for outcome in [done(), broken()] {
        let mut world =
            start_task(vec![with(OnFailure::Continue, step("a", &[])), step("b", &["a"])]);
        assert_eq!(world.claim(0, "a", "w1"), Ok(true));
        let at = world.attempt_of("a");
        assert_eq!(world.complete(0, at.clone(), outcome.clone()), Ok(true));
        assert_eq!(world.complete(1, at, outcome), Ok(false));
    }
}

#[test]
fn a_step_that_is_handed_back_in_the_millisecond_of_its_start_stays_listed() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.run(0, Command::HandBack { at, why: String::new() }), Ok(true));
    assert_eq!(world.ready(), [id("a")]);
}

#[test]
fn a_success_removes_the_index_entry_of_a_concurrently_renewed_claim() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    world.pass(5);
    // Process 0 does not see the renewal. The harness checks all index entries after each commit.
    assert_eq!(world.renew(1, &at, None), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
}

#[test]
fn the_total_timeout_does_not_fire_over_a_concurrent_claim() {
    let mut timed = step("a", &[]);
    timed.timeout.total = Some(Span::from_secs(10));
    let mut world = start_task(vec![timed]);
    assert_eq!(world.claim(1, "a", "w1"), Ok(true));
    world.pass(11);
    // Process 0's cache shows no claim. The timer must wait for the attempt to end or expire.
    assert_eq!(world.fire(Some("a"), TimerKind::GiveUp), Ok(false));
    expire(&mut world, "a", true);
    assert_eq!(world.held(), [(id("a"), HoldReason::WorkerDied)]);
    world.drive();
}

#[test]
fn dependents_are_not_notified_after_a_stop() {
    let names = names(250);
    let dependents = names.iter().map(|name| step(name, &["a"]));
    let steps = [vec![step("a", &[])], dependents.collect()].concat();
    let mut world = DomainHarness::new(submission(plan(steps, Vec::new())), 0, 1);
    world.sweep_all();
    world.work("a", done());
    let member = release(&world, "a");
    assert_eq!(world.stop(), Ok(true));
    let events = world.store.events.len();
    world.sweep(0, &member);
    assert_eq!(world.store.events.len(), events, "no dependent is notified");
    world.drive();
}

#[test]
fn a_timer_step_is_skipped_by_an_answer_and_counts_as_done() {
    let timer = StepPlan { uses: Uses::Timer, ..step("t", &[]) };
    let mut world = start_task(vec![timer, step("b", &["t"])]);
    assert_eq!(world.header().state, TaskState::Waiting);
    assert_eq!(world.answer(Some("t"), Answer::Skip), Ok(true));
    let found = status(&mut world.store, &id("t"));
    assert!(matches!(found, Some(StepStatus::Succeeded { .. })), "{found:?}");
    world.drive();
}

#[test]
fn twenty_generations_of_an_agent_loop_end() {
    let mut world = start_task(vec![step("g0", &[]), step("last", &["g0"])]);
    for n in 1..20 {
        let next = step(&format!("g{n}"), &[]);
        world.work(&format!("g{}", n - 1), success(vec![next]));
    }
    assert_eq!(world.status_name("last"), "pending");
    world.work("g19", done());
    assert_eq!(world.status_name("last"), "ready");
    world.drive();
}

#[test]
fn a_batch_of_outcomes_ends_the_task_once() {
    let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    assert_eq!(world.claim(0, "b", "w2"), Ok(true));
    let complete = |at| Command::CompleteAttempt {
        at,
        outcome: Box::new(done()),
        added: Vec::<AddedStepInfo>::new(),
        cost: Amounts::default(),
    };
    let batch = [complete(world.attempt_of("a")), complete(world.attempt_of("b"))];
    assert_eq!(world.execute(0, &batch), [Ok(true), Ok(true)]);
    let ended = world
        .history_checker
        .history
        .iter()
        .filter(|change| matches!(change, Change::TaskEnded { .. }));
    assert_eq!(ended.count(), 1);
}

#[test]
fn outbox_messages_are_stored_at_submission_and_never_rewritten() {
    let mut submission = submission(plan(vec![step("a", &[]), step("b", &["a"])], Vec::new()));
    submission.outgoing.insert("m1".to_owned(), serde_json::json!({"to": "someone"}));
    let mut world = DomainHarness::new(submission, 0, ROOM);
    let entries = world.store.members(OUTBOX);
    let [member] = &entries[..] else { panic!("{entries:?}") };
    let (at, task, id) = parse_outbox_member(member).expect("a valid outbox entry");
    assert_eq!((at, task, id.as_str()), (world.header().created_at, world.task.clone(), "m1"));
    let (_, version) = world.store.load(&Key::Outgoing(id.clone()));
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
    assert!(world.store.members(OUTBOX).contains(member), "only its sender removes it");
    assert_eq!(world.store.load(&Key::Outgoing(id)).1, version);
}

#[test]
fn an_idempotency_key_accepts_only_the_same_body() {
    let body = |key: Option<&str>, sha256: &str| Submission {
        idempotency_key: key.map(str::to_owned),
        sha256: sha256.to_owned(),
        ..submission(plan(vec![step("a", &[])], Vec::new()))
    };
    let submit = |body| Command::Submit(Box::new(body));
    let mut world = DomainHarness::new(body(Some("k"), "one"), 0, ROOM);
    let reused = CommandRejection::IdempotencyKeyReused(world.task.clone());
    for _ in 0..2 {
        for process in 0..2 {
            assert_eq!(world.run(process, submit(body(Some("k"), "one"))), Ok(false));
            assert_eq!(world.run(process, submit(body(Some("k"), "two"))), Err(reused.clone()));
        }
        world.drive();
    }
    // Without a key, the task ID is private to the submitter, so this is a retry after a lost
    // response.
    let mut world = DomainHarness::new(body(None, "one"), 0, ROOM);
    assert_eq!(world.run(1, submit(body(None, "one"))), Ok(false));
}

#[test]
fn a_claim_decided_before_a_cancellation_is_rejected() {
    let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
    assert_eq!(world.claim(1, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.run(1, Command::HandBack { at, why: String::new() }), Ok(true));
    assert_eq!(world.claim(0, "b", "w2"), Ok(true));
    let stop = Command::Stop { reason: None, mode: StopMode::Halt };
    assert_eq!(world.run(0, stop), Ok(true));
    // Process 1 has cached every record that a claim needs, from before the stop. The stop is
    // waiting for `b` to end, and has not changed the records of `a`.
    let said = world.claim(1, "a", "w1");
    assert!(matches!(said, Err(CommandRejection::NotClaimable { .. })), "{said:?}");
    world.drive();
}
