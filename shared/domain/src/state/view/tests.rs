//! Tests of loading, changing and rolling back a view.

use super::*;
use crate::ids::Principal;
use crate::state::record::{StepGroup, Stop, StopMode};
use crate::time::Time;

fn gate(epoch: u32) -> Record {
    Record::Gate(Gate { epoch, ..Gate::default() })
}

#[test]
fn a_rolled_back_creation_is_unknown_not_absent() {
    let mut view = View::new(TaskId::random([1; 16]));
    let savepoint = view.savepoint();
    view.create(Key::Gate, gate(2));
    view.rollback(savepoint);
    assert!(!view.knows(&Key::Gate));
    assert_eq!(view.changes_len(), 0);
}

#[test]
fn after_creation_only_self_guarded_records_are_unknown() {
    let mut view = View::new(TaskId::random([1; 16]));
    view.load(Key::Header, None, None);
    let header = Header::new(Time(0), 1, 0, None);
    view.put(Key::Header, Some(Record::Header(header))).unwrap();
    view.commit_applied(CommitId(1));
    let step = StepId::new("a").unwrap();
    assert!(view.knows(&Key::Gate) && view.knows(&Key::Step(step.clone())));
    assert!(!view.knows(&Key::Claim(step)));
    view.commit_refused();
    assert!(!view.knows(&Key::Gate));
}

#[test]
fn a_stop_does_not_cancel_undo_or_finally_steps() {
    let stop = |mode| Stop {
        by: Principal::local(),
        at: Time(0),
        reason: None,
        mode,
        plan_sha256: None,
        ended_holds: Vec::new(),
        deadline_at: None,
    };
    for (closed, mode, ends) in [
        (false, None, false),
        (true, None, true),
        (true, Some(StopMode::Halt), true),
        (true, Some(StopMode::Undo), true),
        (true, Some(StopMode::Drain), false),
    ] {
        let gate = Gate { closed, stop: mode.map(stop), ..Gate::default() };
        assert_eq!(gate.cancels(StepGroup::Main), ends, "{mode:?}");
        assert!(!gate.cancels(StepGroup::Undo) && !gate.cancels(StepGroup::Finally), "{mode:?}");
    }
}

fn changed(view: &View) -> Vec<Key> {
    view.changes().map(|(key, _, _)| key.clone()).collect()
}

#[test]
fn a_record_changed_again_after_drop_unchanged_is_listed() {
    let mut view = View::new(TaskId::random([1; 16]));
    view.load(Key::Gate, Some(gate(2)), Some(CommitId(1)));
    view.edit_gate(|gate| gate.epoch = 2).unwrap();
    view.drop_unchanged();
    assert_eq!(changed(&view), []);
    view.edit_gate(|gate| gate.epoch = 3).unwrap();
    view.create(Key::Owner, gate(1));
    view.create(Key::Header, gate(1));
    view.drop_unchanged();
    assert_eq!(changed(&view), [Key::Header, Key::Gate, Key::Owner]);
}

#[test]
fn a_rollback_reverts_only_changes_since_the_savepoint() {
    let mut view = View::new(TaskId::random([1; 16]));
    view.load(Key::Gate, Some(gate(2)), Some(CommitId(1)));
    let first = view.savepoint();
    view.edit_gate(|gate| gate.epoch = 3).unwrap();
    let second = view.savepoint();
    view.edit_gate(|gate| gate.epoch = 4).unwrap();
    view.create(Key::Owner, gate(1));
    view.drop_unchanged();
    view.rollback(second);
    assert_eq!((view.gate().unwrap().epoch, changed(&view)), (3, vec![Key::Gate]));
    view.rollback(first);
    assert_eq!((view.gate().unwrap().epoch, changed(&view)), (2, vec![]));
    view.edit_gate(|gate| gate.epoch = 5).unwrap();
    assert_eq!(changed(&view), [Key::Gate]);
}

#[test]
fn an_unchanged_record_keeps_its_version() {
    let mut view = View::new(TaskId::random([1; 16]));
    view.load(Key::Gate, Some(gate(2)), Some(CommitId(1)));
    let header = Header::new(Time(0), 1, 0, None);
    view.load(Key::Header, Some(Record::Header(header)), Some(CommitId(1)));
    view.edit_gate(|gate| gate.closed = false).unwrap();
    view.edit_header(|header| header.started = true).unwrap();
    view.commit_applied(CommitId(2));
    assert_eq!(view.version(&Key::Gate), Some(CommitId(1)));
    assert_eq!(view.version(&Key::Header), Some(CommitId(2)));
}

#[test]
fn cached_records_are_dropped_when_the_task_is_replaced_or_revised() {
    let header =
        |at, revised| Some(Record::Header(Header { revised, ..Header::new(Time(at), 1, 0, None) }));
    for (reloaded, is_kept) in
        [(header(1, 0), true), (None, false), (header(2, 0), false), (header(1, 3), false)]
    {
        let mut view = View::new(TaskId::random([1; 16]));
        view.load(Key::Header, header(1, 0), None);
        view.load(Key::Order(0), Some(Record::Names(Vec::new())), None);
        view.forget_mutable();
        view.forget_mutable();
        view.load(Key::Header, reloaded, None);
        assert_eq!(matches!(view.get(&Key::Order(0)), Ok(Some(_))), is_kept);
    }
}
