//! Tests the formats of index members.

use super::*;

#[test]
fn time_keys_sort_chronologically() {
    for (time, right) in [
        (-5, "000000000000000"),
        (0, "000000000000000"),
        (7, "000000000000007"),
        (1_796_051_408_703, "001796051408703"),
        (999_999_999_999_999, "999999999999999"),
        (1_000_000_000_000_000, "1000000000000000"),
    ] {
        assert_eq!(time_key(Time(time)), right);
    }
}

#[test]
fn members_round_trip() {
    let task = TaskId::random([7; 16]);
    let step = StepId::new("a.b-c").unwrap();
    let entry =
        TimerEntry { due: Time(12), task: task.clone(), step: None, kind: TimerKind::Deadline };
    assert_eq!(TimerEntry::parse(&entry.member()), Some(entry));
    let entry = ClaimEntry { task: task.clone(), step: step.clone(), expires_at: Time(30) };
    assert_eq!(ClaimEntry::parse(&entry.member()), Some(entry));
    let ready = ready_member(Time(3), &task, &step);
    assert_eq!(parse_ready_member(&ready), Some((Time(3), task.clone(), step.clone())));
    let member = step_member(&task, Some(&step));
    assert_eq!(parse_step_member(&member), Some((task.clone(), Some(step))));
    let member = outbox_member(Time(4), &task, "a1");
    assert_eq!(parse_outbox_member(&member), Some((Time(4), task.clone(), "a1".to_owned())));
    let member = held_member(Time(5), &task, None);
    assert_eq!(parse_held_member(&member), Some((Time(5), task.clone(), None)));
    assert_eq!(parse_task_member(&task_member(Time(9), &task)), Some((Time(9), task)));
}
