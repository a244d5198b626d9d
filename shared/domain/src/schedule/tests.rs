//! Checks slots against the documented rules, and catch-up with a virtual clock.

use serde_json::{Value, json};

use super::*;
use crate::plan::automation::read_schedule;

const MINUTE: Span = Span::from_secs(60);
const NEW_YORK: &str = "America/New_York";

fn time(text: &str) -> Time {
    Time::parse_rfc3339(text).unwrap()
}

/// Lists the local times of the slots after `from`, and checks that `before` agrees with them.
fn slots(cron: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
    let timing = Timing { recurrence: Recurrence::Cron(cron.into()), timezone: zone.into() };
    let calendar = timing.calendar().unwrap();
    let slots: Vec<Time> = calendar.slots_after(time(from)).take(count).collect();
    for pair in slots.windows(2) {
        assert_eq!(calendar.before(pair[1]), Some(pair[0]), "{cron} in {zone}");
    }
    slots.into_iter().map(|slot| calendar.format(slot)).collect()
}

fn apply(previous: Option<Schedule>, mut spec: Value, now: Time) -> (Schedule, Calendar) {
    spec["function"] = json!("report");
    let (spec, calendar) = read_schedule(&spec, now).unwrap();
    let creator = Creator { principal: Principal::local(), token: None };
    (Schedule::apply(previous, "nightly".to_owned(), spec, creator, &calendar, now), calendar)
}

/// Starts every run that is due, and returns the slots.
fn run_due(schedule: &mut Schedule, calendar: &Calendar, now: Time) -> Vec<Time> {
    let mut started = Vec::new();
    while let Some(slot) = schedule.catch_up(calendar, now) {
        schedule.record(slot, RunOutcome::Started(TaskId::random([1; 16])), calendar);
        started.push(slot);
    }
    started
}

#[test]
fn a_fixed_time_in_a_repeated_hour_runs_once_at_its_first_occurrence() {
    assert_eq!(
        slots("30 1 * * *", NEW_YORK, "2026-10-31T12:00:00Z", 2),
        ["2026-11-01T01:30:00-04:00", "2026-11-02T01:30:00-05:00"]
    );
}

#[test]
fn a_fixed_time_in_a_skipped_hour_runs_when_the_gap_ends() {
    assert_eq!(
        slots("30 2 * * *", NEW_YORK, "2026-03-07T00:00:00Z", 3),
        ["2026-03-07T02:30:00-05:00", "2026-03-08T03:00:00-04:00", "2026-03-09T02:30:00-04:00"]
    );
}

#[test]
fn an_hourly_schedule_runs_once_in_every_real_hour() {
    for (day, hours) in [("2026-11-01", 25), ("2026-03-08", 23)] {
        let all = slots("0 * * * *", NEW_YORK, &format!("{day}T00:00:00Z"), 40);
        assert_eq!(all.iter().filter(|slot| slot.starts_with(day)).count(), hours);
        assert!(all.windows(2).all(|it| time(&it[1]).since(time(&it[0])).0 == 3_600_000));
    }
}

#[test]
fn zones_with_unusual_transitions_run_once_a_day() {
    assert_eq!(
        slots("50 3 * * *", "Pacific/Chatham", "2026-09-25T00:00:00Z", 3),
        ["2026-09-26T03:50:00+12:45", "2026-09-27T03:50:00+13:45", "2026-09-28T03:50:00+13:45"]
    );
    assert_eq!(
        slots("50 3 * * *", "Pacific/Chatham", "2026-04-03T00:00:00Z", 3),
        ["2026-04-04T03:50:00+13:45", "2026-04-05T03:50:00+12:45", "2026-04-06T03:50:00+12:45"]
    );
    assert_eq!(
        slots("0 23 * * *", "Antarctica/Troll", "2026-10-24T00:00:00Z", 3),
        ["2026-10-24T23:00:00+02:00", "2026-10-25T23:00:00+00:00", "2026-10-26T23:00:00+00:00"]
    );
}

#[test]
fn a_day_that_a_month_lacks_is_skipped() {
    let days = |cron| -> Vec<String> {
        let all = slots(cron, "UTC", "2027-01-01T00:00:00Z", 3);
        all.iter().map(|slot| slot[..10].to_owned()).collect()
    };
    assert_eq!(days("0 0 29 2 *"), ["2028-02-29", "2032-02-29", "2036-02-29"]);
    assert_eq!(days("0 0 31 * *"), ["2027-01-31", "2027-03-31", "2027-05-31"]);
    assert_eq!(days("0 0 L * *"), ["2027-01-31", "2027-02-28", "2027-03-31"]);
    assert_eq!(days("0 0 * January Monday#1"), ["2027-01-04", "2028-01-03", "2029-01-01"]);
    assert_eq!(days("@daily"), ["2027-01-02", "2027-01-03", "2027-01-04"]);
    assert_eq!(days("0 0 2 * MON"), ["2027-01-02", "2027-01-04", "2027-01-11"]);
}

#[test]
fn a_weekly_schedule_runs_once_when_it_is_applied_again() {
    let spec = json!({"cron": "0 6 * * MON", "timezone": NEW_YORK});
    let (first, _) = apply(None, spec.clone(), time("2026-10-27T12:00:00Z"));
    let (mut schedule, calendar) = apply(Some(first), spec.clone(), time("2026-10-31T12:00:00Z"));
    let monday = time("2026-11-02T06:00:00-05:00");
    assert_eq!(run_due(&mut schedule, &calendar, Time(monday.0 - 1)), []);
    assert_eq!(run_due(&mut schedule, &calendar, monday), [monday]);
    let (mut schedule, _) = apply(Some(schedule), spec, monday);
    assert_eq!(run_due(&mut schedule, &calendar, monday.after(MINUTE)), []);
}

#[test]
fn the_catch_up_policy_decides_how_many_missed_runs_start() {
    let (stopped, restarted) = (time("2027-01-04T09:00:30Z"), time("2027-01-04T09:15:30Z"));
    for (policy, runs) in
        [(json!({}), 1), (json!({"catch_up": "none"}), 0), (json!({"catch_up": "all"}), 15)]
    {
        let mut spec = policy.clone();
        spec["cron"] = json!("* * * * *");
        let (mut schedule, calendar) = apply(None, spec, stopped);
        let started = run_due(&mut schedule, &calendar, restarted);
        assert_eq!(started.len(), runs, "{policy}");
        assert!(started.is_sorted());
        assert_eq!(schedule.next, Some(time("2027-01-04T09:16:00Z")));
    }
    let (mut schedule, calendar) = apply(None, json!({"every": "1s", "catch_up": "all"}), stopped);
    assert_eq!(run_due(&mut schedule, &calendar, restarted).len(), CATCH_UP_MAX);
}

#[test]
fn runs_within_a_pause_are_not_caught_up() {
    let (paused, resumed) = (time("2027-01-04T09:00:30Z"), time("2027-01-04T09:15:30Z"));
    let spec = json!({"cron": "* * * * *", "catch_up": "all"});
    let (mut schedule, calendar) = apply(None, spec.clone(), paused);
    schedule.set_paused(true, &calendar, paused);
    let (mut schedule, _) = apply(Some(schedule), spec, paused);
    assert_eq!(run_due(&mut schedule, &calendar, resumed), []);
    schedule.set_paused(false, &calendar, resumed);
    assert_eq!(run_due(&mut schedule, &calendar, resumed), []);
    assert_eq!(schedule.next, Some(time("2027-01-04T09:16:00Z")));
}

#[test]
fn an_overlapping_run_is_dropped_or_stays_due() {
    let (now, slot) = (time("2027-01-04T09:00:30Z"), time("2027-01-04T09:01:00Z"));
    for (overlap, next) in [("skip", slot.after(MINUTE)), ("queue", slot)] {
        let (mut schedule, calendar) = apply(None, json!({"every": "1m", "overlap": overlap}), now);
        schedule.record(slot, RunOutcome::Skipped(TaskId::random([1; 16])), &calendar);
        assert_eq!(schedule.next, Some(next));
    }
}

#[test]
fn restarts_within_the_interval_do_not_postpone_a_run() {
    let (start, spec) = (time("2027-01-04T09:00:05Z"), json!({"every": "60s"}));
    let (mut stored, mut runs) = (None, 0);
    for restart in 0..=12 {
        let now = start.after(Span::from_secs(restart * 20));
        let previous = stored.map(|record| serde_json::from_value(record).unwrap());
        let (mut schedule, calendar) = apply(previous, spec.clone(), now);
        runs += run_due(&mut schedule, &calendar, now).len();
        stored = Some(serde_json::to_value(schedule).unwrap());
    }
    assert_eq!(runs, 4);
}

#[test]
fn jitter_delays_each_run_by_less_than_its_maximum() {
    let now = time("2027-01-04T09:00:30Z");
    let (schedule, calendar) = apply(None, json!({"every": "1h", "jitter": "1m"}), now);
    let slots = calendar.slots_after(now).take(100);
    let delays: Vec<Span> = slots.map(|slot| schedule.due_at(slot).since(slot)).collect();
    assert!(delays.iter().all(|delay| *delay < MINUTE));
    assert!(delays.iter().any(|it| it.0 < 10_000) && delays.iter().any(|it| it.0 > 50_000));
}

#[test]
fn an_invalid_timing_names_its_field_and_the_expected_form() {
    let cases = [
        (json!({"cron": "61 * * * *"}), "/cron", "expected a cron expression such as"),
        (json!({"cron": "* * *"}), "/cron", "minute, hour, day, month, weekday"),
        (json!({"cron": "0 0 30 2 *"}), "/cron", "no future date"),
        (json!({"cron": "@daily", "timezone": "Mars/Base"}), "/timezone", "`Europe/Berlin`"),
        (json!({"every": "10ms"}), "/every", "whole number of seconds"),
    ];
    for (mut spec, path, expected) in cases {
        spec["function"] = json!("report");
        let errors = read_schedule(&spec, time("2027-01-04T09:00:30Z")).err().unwrap();
        assert_eq!((errors.len(), errors[0].pointer.as_str()), (1, path), "{errors:?}");
        assert!(errors[0].message.contains(expected), "{errors:?}");
    }
}
