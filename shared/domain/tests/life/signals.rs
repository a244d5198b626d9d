//! Signals: regardless of timing, a signal is consumed by one step or rejected to its sender.

use std::collections::BTreeSet;

use serde_json::json;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::Principal;
use standfast_domain::plan::{ApprovalRequestPlan, OnExpiry, StepPlan, Uses};
use standfast_domain::rules::permissions::Groups;
use standfast_domain::rules::{Command, Signal, TimerKind};
use standfast_domain::state::hold::SignalName;
use standfast_domain::state::record::{Key, Record, SIGNALS_KEPT_MAX, Signals, TaskState};
use standfast_domain::time::Span;

use crate::model::harness::{CommandResult, DomainHarness};
use crate::model::plans::step;
use crate::scenarios::{done, start_task};

pub fn awaiting(name: &str, needs: &[&str], plan: ApprovalRequestPlan) -> StepPlan {
    let plan = Box::new(ApprovalRequestPlan { is_signal: true, ..plan });
    let with = json!({ "name": "paid", "key": "order-1" });
    StepPlan { uses: Uses::Signal(plan), with, ..step(name, needs) }
}

pub fn paid(id: Option<&str>) -> Signal {
    Signal {
        signal: SignalName { name: "paid".to_owned(), key: Some("order-1".to_owned()) },
        id: id.map(str::to_owned),
        payload: json!({ "cents": 800 }),
        groups: Groups::Named(BTreeSet::new()),
        may_answer: true,
        keep: true,
    }
}

pub fn send(world: &mut DomainHarness, signal: Signal) -> CommandResult {
    world.run(0, Command::Signal(Box::new(signal)))
}

fn signals(world: &mut DomainHarness) -> Signals {
    match world.store.load(&Key::Signals).0 {
        Some(Record::Signals(signals)) => signals,
        _ => Signals::default(),
    }
}

#[test]
fn a_signal_reaches_its_step_before_or_during_the_wait() {
    for early in [true, false] {
        let mut world =
            start_task(vec![step("a", &[]), awaiting("b", &["a"], ApprovalRequestPlan::default())]);
        if early {
            assert_eq!(send(&mut world, paid(Some("1"))), Ok(true));
            assert_eq!(signals(&mut world).kept.len(), 1);
        }
        world.work("a", done());
        world.sweep_all();
        if !early {
            assert_eq!(signals(&mut world).waits.len(), 1);
            assert_eq!(send(&mut world, paid(Some("1"))), Ok(true));
        }
        world.sweep_all();
        assert_eq!(world.header().state, TaskState::Completed, "early: {early}");
        let left = signals(&mut world);
        assert_eq!((left.waits.len(), left.kept.len()), (0, 0));
        assert!(world.store.load(&Key::Signal(1)).0.is_none(), "a consumed signal is deleted");
    }
}

#[test]
fn a_duplicate_signal_is_ignored_and_others_stay_in_order() {
    let mut world = start_task(vec![
        step("a", &[]),
        awaiting("b", &["a"], ApprovalRequestPlan::default()),
        awaiting("c", &["b"], ApprovalRequestPlan::default()),
    ]);
    for (id, changes) in [("1", true), ("1", false), ("2", true), ("1", false)] {
        assert_eq!(send(&mut world, paid(Some(id))), Ok(changes), "{id}");
    }
    assert_eq!(signals(&mut world).kept.iter().map(|kept| kept.number).collect::<Vec<_>>(), [1, 2]);
    world.work("a", done());
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn only_the_signal_that_is_waited_for_ends_the_wait() {
    let mut world = start_task(vec![awaiting("a", &[], ApprovalRequestPlan::default())]);
    for key in [None, Some("order-2")] {
        let signal = SignalName { name: "paid".to_owned(), key: key.map(str::to_owned) };
        assert_eq!(send(&mut world, Signal { signal: signal.clone(), ..paid(None) }), Ok(true));
        let refused = send(&mut world, Signal { signal, keep: false, ..paid(None) });
        assert!(matches!(refused, Err(CommandRejection::SignalRefused(_))), "{refused:?}");
    }
    assert_eq!(world.status_name("a"), "held");
    assert_eq!(send(&mut world, paid(None)), Ok(true));
    assert_eq!(world.status_name("a"), "succeeded");
}

#[test]
fn a_signal_is_accepted_only_from_allowed_senders() {
    let bank = Principal::new("service:bank").unwrap();
    let plan = ApprovalRequestPlan { by: vec![bank.clone()], ..ApprovalRequestPlan::default() };
    for waits in [true, false] {
        let steps = match waits {
            true => vec![awaiting("b", &[], plan.clone())],
            false => vec![step("a", &[]), awaiting("b", &["a"], plan.clone())],
        };
        let mut world = start_task(steps);
        world.person = Principal::new("service:shop").unwrap();
        let refused = send(&mut world, Signal { may_answer: false, ..paid(Some("1")) });
        assert!(matches!(refused, Err(CommandRejection::NotApprover(_))), "{refused:?}");
        world.person = bank.clone();
        let said = send(&mut world, Signal { may_answer: false, ..paid(Some("1")) });
        assert_eq!(said, Ok(true), "a rejection does not consume the ID");
        if !waits {
            world.work("a", done());
        }
        world.sweep_all();
        assert_eq!(world.header().state, TaskState::Completed);
    }
}

#[test]
fn a_signal_and_its_expiry_race_with_one_winner() {
    let plan = ApprovalRequestPlan {
        expires: Some(Span::from_secs(60)),
        on_expiry: OnExpiry::Skip,
        ..ApprovalRequestPlan::default()
    };
    for signal_first in [true, false] {
        let mut world = start_task(vec![awaiting("a", &[], plan.clone()), step("b", &[])]);
        world.pass(60);
        if signal_first {
            assert_eq!(send(&mut world, paid(None)), Ok(true));
            assert_eq!(world.fire(Some("a"), TimerKind::Hold), Ok(false));
            assert_eq!(world.status_name("a"), "succeeded");
        } else {
            assert_eq!(world.fire(Some("a"), TimerKind::Hold), Ok(true));
            let refused = send(&mut world, Signal { keep: false, ..paid(None) });
            assert!(matches!(refused, Err(CommandRejection::SignalRefused(_))), "{refused:?}");
            assert_eq!(world.status_name("a"), "skipped");
        }
    }
}

#[test]
fn an_ending_task_rejects_signals() {
    let mut world =
        start_task(vec![step("a", &[]), awaiting("b", &[], ApprovalRequestPlan::default())]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    assert_eq!(world.stop(), Ok(true));
    let refused = send(&mut world, paid(None));
    assert!(matches!(refused, Err(CommandRejection::SignalRefused(_))), "{refused:?}");
    world.drive();
    let refused = send(&mut world, paid(None));
    assert!(matches!(refused, Err(CommandRejection::TaskEnded(_))), "{refused:?}");
}

#[test]
fn the_number_of_buffered_signals_is_limited() {
    let mut world = start_task(vec![step("a", &[])]);
    for _ in 0..SIGNALS_KEPT_MAX {
        assert_eq!(send(&mut world, paid(None)), Ok(true));
    }
    let refused = send(&mut world, paid(None));
    assert!(matches!(refused, Err(CommandRejection::SignalRefused(_))), "{refused:?}");
}
