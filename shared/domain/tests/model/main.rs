//! An exhaustive check of small tasks: every order in which two workers, a scheduler, a person,
//! the network and crashes can act, over the rules themselves.
//!
//! Each test is one [`ModelScenario`]: a small plan, and bounds on what could happen for ever.
//! Within them all states are visited, and their number is pinned: a rule that forbids or allows
//! more than before changes it, and whoever changed the rule says whether that was meant.
//!
//! - Bounded: faults (crashes, lost and repeated messages, lost answers, hand-backs, slow reads,
//!   takings-over of workers that live), failures of handlers, answers, stops. Each is counted
//!   down in the state.
//! - Time moves only when a timer fires or a claim expires, to that very moment; so it has as
//!   few points as there are timers and expiries.
//! - What follows from the bounds: attempts are at most one, the retries, the answers `retry`
//!   and the faults together; rounds are what `redo` allows.
//!
//! A daily run visits small settings whole and the first states of the large ones; with
//! `STANDFAST_TEST_LONG=1` all are visited whole. `STANDFAST_MODEL_DEPTH=2` raises each bound by
//! one, `3` by two; then no number is pinned.

#[expect(dead_code, reason = "random lives draw their plans, this check names its own")]
#[path = "../life/model/plans.rs"]
mod plans;

mod actions;
mod children;
mod effects;
mod fairness;
mod process;
mod rules;
mod scenario;
mod scenarios;
mod state;

use std::collections::BTreeSet;

use stateright::{Checker, Expectation, Model};

use scenario::{ModelScenario, expected_events};

/// Says how much deeper than usual to look.
#[expect(clippy::disallowed_methods, reason = "the depth is a setting of the run")]
fn extra_depth() -> u8 {
    match std::env::var("STANDFAST_MODEL_DEPTH") {
        Ok(depth) => depth.parse::<u8>().expect("a depth is 1, 2 or more").saturating_sub(1),
        Err(_) => 0,
    }
}

/// States of the largest setting that a daily run visits whole.
const DAILY_STATES_MAX: usize = 4_000;

/// Says whether a long run is wanted.
#[expect(clippy::disallowed_methods, reason = "the length is a setting of the run")]
fn is_long() -> bool {
    std::env::var_os("STANDFAST_TEST_LONG").is_some_and(|value| !value.is_empty())
}

/// Visits all states of a setting; `states` is how many there are.
#[expect(clippy::print_stdout, reason = "how much was visited is what the check is worth")]
fn check(setting: ModelScenario, states: usize) {
    let (name, deeper) = (setting.name, extra_depth());
    if deeper == 0 && states > DAILY_STATES_MAX && !is_long() {
        return check_first_states(setting);
    }
    let checker = setting.deeper(deeper).checker().threads(1).spawn_bfs().join();
    let (found, all) = (checker.unique_state_count(), checker.state_count());
    println!("{name}: {found} states, {all} transitions, {} deep", checker.max_depth());
    checker.assert_properties();
    if deeper == 0 {
        assert_eq!(found, states, "states of the setting `{name}`");
    }
}

/// Visits the first states of a large setting: what holds always holds there too.
#[expect(clippy::print_stdout, reason = "how much was visited is what the check is worth")]
fn check_first_states(setting: ModelScenario) {
    let name = setting.name;
    let checker = setting.checker().threads(1).target_state_count(DAILY_STATES_MAX);
    let checker = checker.spawn_bfs().join();
    println!("{name}: the first {} states", checker.unique_state_count());
    for property in checker.model().properties() {
        if property.expectation == Expectation::Always {
            checker.assert_no_discovery(property.name);
        }
    }
}

#[test]
fn every_sight_is_asked_for_in_some_setting() {
    let all: BTreeSet<&str> = expected_events().iter().map(|sight| sight.name).collect();
    let asked: BTreeSet<&str> =
        scenarios::all().iter().flat_map(|setting| setting.expected_events).copied().collect();
    assert_eq!(asked, all);
}

#[test]
fn one_step_keeps_the_rules_under_crashes_failures_and_a_stop() {
    check(scenarios::one_step(), 7720);
}

#[test]
fn a_chain_of_two_keeps_the_rules() {
    check(scenarios::chain(), 4252);
}

#[test]
fn a_chain_of_two_keeps_the_rules_with_a_commit_for_each_thing_that_follows() {
    check(scenarios::chain_without_room(), 7788);
}

#[test]
fn two_steps_and_a_join_keep_the_rules() {
    check(scenarios::join(), 20_276);
}

#[test]
fn two_steps_at_a_time_keep_the_rules_under_a_stop() {
    check(scenarios::parallel_stopped(), 2016);
}

#[test]
fn a_step_that_is_tried_again_keeps_the_rules() {
    check(scenarios::retry(), 11_127);
}

#[test]
fn a_step_with_a_total_time_keeps_the_rules() {
    check(scenarios::total_time(), 2469);
}

#[test]
fn a_failure_that_fails_its_task_keeps_the_rules() {
    check(scenarios::fail(), 4407);
}

#[test]
fn a_failure_that_counts_as_settled_keeps_the_rules() {
    check(scenarios::go_on(), 6166);
}

#[test]
fn a_failure_that_pauses_its_task_keeps_the_rules() {
    check(scenarios::pause(), 13_729);
}

#[test]
fn a_redo_keeps_the_rules() {
    check(scenarios::redo_once(), 3468);
}

#[test]
fn two_redos_of_one_draft_keep_the_rules() {
    check(scenarios::redo_overlapping(), 13_383);
}

#[test]
fn a_task_that_is_taken_back_keeps_the_rules() {
    check(scenarios::rewound(), 219_283);
}

#[test]
fn a_task_that_is_taken_back_and_stopped_stays_stopped() {
    check(scenarios::rewound_stopped(), 133_393);
}

#[test]
fn a_step_that_is_taken_back_while_a_task_ends_keeps_the_rules() {
    check(scenarios::rewound_family(), 81_146);
}

#[test]
fn a_timer_keeps_the_rules() {
    check(scenarios::timer(), 3103);
}

#[test]
fn a_claim_that_is_renewed_keeps_the_rules() {
    check(scenarios::renewed(), 1748);
}

#[test]
fn a_finally_step_keeps_the_rules() {
    check(scenarios::finally(), 10_457);
}

#[test]
fn a_deadline_that_pauses_keeps_the_rules() {
    check(scenarios::deadline_pauses(), 1823);
}

#[test]
fn attempts_stay_within_the_lease_whoever_dies() {
    check(scenarios::leased(), 7254);
}

#[test]
fn a_deadline_that_fails_its_task_keeps_the_rules() {
    check(scenarios::deadline_fails(), 2721);
}

#[test]
fn a_deadline_that_stops_its_task_keeps_the_rules() {
    check(scenarios::deadline_stops(), 2604);
}

#[test]
fn a_check_that_does_not_hold_keeps_the_rules() {
    check(scenarios::verification(), 2477);
}

#[test]
fn an_irreversible_effect_is_sent_once_unless_a_person_says_otherwise() {
    check(scenarios::irreversible(), 3393);
}

#[test]
fn an_attempt_that_a_person_stops_keeps_the_rules() {
    check(scenarios::attempt_stopped(), 14_742);
}

#[test]
fn an_irreversible_effect_is_sent_once_though_its_attempt_is_stopped() {
    check(scenarios::irreversible_attempt_stopped(), 10_593);
}

#[test]
fn an_irreversible_effect_is_sent_once_under_a_stop() {
    check(scenarios::irreversible_stopped(), 9628);
}

#[test]
fn a_checkable_effect_is_sent_once() {
    check(scenarios::checkable(), 4643);
}

#[test]
fn an_idempotent_effect_keeps_the_rules() {
    check(scenarios::idempotent(), 6384);
}

#[test]
fn an_effect_whose_request_has_changed_is_sent_only_as_bidden() {
    check(scenarios::changed(), 2510);
}

#[test]
fn a_drain_lets_what_runs_land_and_gives_way_to_a_stronger_stop() {
    check(scenarios::drained(), 1545);
}

#[test]
fn what_has_landed_is_undone_in_reverse_and_once() {
    check(scenarios::undone(), 5039);
}

#[test]
fn an_undo_that_fails_waits_for_a_person() {
    check(scenarios::undo_failed(), 2950);
}

#[test]
fn an_undo_that_fell_silent_is_uncertain_itself() {
    check(scenarios::undo_uncertain(), 20_467);
}

#[test]
fn a_pause_stops_the_clocks_and_ends_with_a_stop() {
    check(scenarios::paused(), 1759);
}

#[test]
fn tasks_of_a_step_join_once() {
    check(scenarios::family(), 1829);
}

#[test]
fn a_stop_between_the_ends_of_tasks_keeps_the_rules() {
    check(scenarios::family_stopped(), 17_590);
}

#[test]
fn nothing_runs_that_nobody_has_approved() {
    check(scenarios::approval(), 3464);
}

#[test]
fn a_signal_is_taken_once_whenever_it_comes() {
    check(scenarios::signal(), 13_655);
}
