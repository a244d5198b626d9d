//! Model checks of small tasks: every interleaving of two workers, a scheduler, an operator, the
//! network and crashes, run against the real rules.
//!
//! Each test is a [`ModelScenario`]: a small plan with limits on faults, handler failures, answers
//! and cancellations. Time advances only to the next timer or claim expiry, so the state space is
//! finite. Its size is pinned: if a rule change alters it, confirm that this is intended.
//!
//! The default run checks small scenarios exhaustively and samples large ones. Both must reach
//! every expected state. `STANDFAST_TEST_LONG=1` checks all of them exhaustively.
//! `STANDFAST_MODEL_DEPTH=2` raises each limit by one and `3` by two, without pinned sizes.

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

use stateright::{Checker, Expectation, HasDiscoveries, Model, UniformChooser};

use scenario::{ModelScenario, expected_events};

/// Says how much deeper than usual to look.
#[expect(clippy::disallowed_methods, reason = "the depth is a setting of the run")]
fn extra_depth() -> u8 {
    match std::env::var("STANDFAST_MODEL_DEPTH") {
        Ok(depth) => depth.parse::<u8>().expect("a depth is 1, 2 or more").saturating_sub(1),
        Err(_) => 0,
    }
}

/// The size of the largest scenario that the default run checks exhaustively.
const DEFAULT_STATES_MAX: usize = 4_000;

/// States that random walks may visit before an expected state counts as unreachable.
const WALK_STATES_MAX: usize = 200_000;

/// Says whether a long run is wanted.
#[expect(clippy::disallowed_methods, reason = "the length is a setting of the run")]
fn is_long() -> bool {
    std::env::var_os("STANDFAST_TEST_LONG").is_some_and(|value| !value.is_empty())
}

/// Checks a scenario that has `states` states.
#[expect(clippy::print_stdout, reason = "reports the coverage")]
fn check(scenario: fn() -> ModelScenario, states: usize) {
    let deeper = extra_depth();
    if deeper == 0 && states > DEFAULT_STATES_MAX && !is_long() {
        return check_sample(scenario);
    }
    let checker = scenario().deeper(deeper).checker().threads(1).spawn_bfs().join();
    let name = checker.model().name;
    let (found, all) = (checker.unique_state_count(), checker.state_count());
    println!("{name}: {found} states, {all} transitions, depth {}", checker.max_depth());
    checker.assert_properties();
    if deeper == 0 {
        assert_eq!(found, states, "number of states in `{name}`");
    }
}

/// Searches the first states breadth-first, then takes seeded random walks until every expected
/// state has been reached. Without that, the invariants could hold only because nothing happened.
#[expect(clippy::print_stdout, reason = "reports the coverage")]
fn check_sample(scenario: fn() -> ModelScenario) {
    let checker = |states| scenario().checker().threads(1).target_state_count(states);
    let search = checker(DEFAULT_STATES_MAX).spawn_bfs().join();
    let (model, reached) = (search.model(), search.discoveries());
    let expected = model.expected_events.iter().copied();
    let missing: BTreeSet<&str> = expected.filter(|name| !reached.contains_key(name)).collect();
    let walks = checker(WALK_STATES_MAX).finish_when(HasDiscoveries::AllOf(missing.clone()));
    let walks = walks.spawn_simulation(1, UniformChooser).join();
    let (searched, walked) = (search.unique_state_count(), walks.state_count());
    println!("{}: {searched} states searched, {walked} in random walks", model.name);
    let found = walks.discoveries();
    for property in model.properties() {
        if property.expectation == Expectation::Always {
            let violation = reached.get(property.name).or(found.get(property.name));
            if let Some(path) = violation {
                panic!("`{}` is violated by {path}", property.name);
            }
        }
    }
    let unreached: Vec<_> = missing.iter().filter(|name| !found.contains_key(*name)).collect();
    assert!(unreached.is_empty(), "`{}` never reached {unreached:?}", model.name);
}

#[test]
fn every_reachability_property_is_used_by_a_scenario() {
    let all: BTreeSet<&str> = expected_events().iter().map(|sight| sight.name).collect();
    let asked: BTreeSet<&str> =
        scenarios::all().iter().flat_map(|setting| setting.expected_events).copied().collect();
    assert_eq!(asked, all);
}

#[test]
fn one_step_keeps_the_rules_under_crashes_failures_and_a_stop() {
    check(scenarios::one_step, 7720);
}

#[test]
fn a_chain_of_two_keeps_the_rules() {
    check(scenarios::chain, 4252);
}

#[test]
fn a_chain_of_two_keeps_the_rules_with_a_commit_for_each_thing_that_follows() {
    check(scenarios::chain_without_room, 7788);
}

#[test]
fn two_steps_and_a_join_keep_the_rules() {
    check(scenarios::join, 20_276);
}

#[test]
fn two_steps_at_a_time_keep_the_rules_under_a_stop() {
    check(scenarios::parallel_stopped, 2016);
}

#[test]
fn a_step_that_is_tried_again_keeps_the_rules() {
    check(scenarios::retry, 11_127);
}

#[test]
fn a_step_with_a_total_time_keeps_the_rules() {
    check(scenarios::total_time, 2469);
}

#[test]
fn a_failure_that_fails_its_task_keeps_the_rules() {
    check(scenarios::fail, 4407);
}

#[test]
fn a_failure_that_counts_as_settled_keeps_the_rules() {
    check(scenarios::go_on, 6166);
}

#[test]
fn a_failure_that_pauses_its_task_keeps_the_rules() {
    check(scenarios::pause, 13_729);
}

#[test]
fn a_redo_keeps_the_rules() {
    check(scenarios::redo_once, 3468);
}

#[test]
fn two_redos_of_one_draft_keep_the_rules() {
    check(scenarios::redo_overlapping, 13_383);
}

#[test]
fn a_task_that_is_taken_back_keeps_the_rules() {
    check(scenarios::rewound, 219_283);
}

#[test]
fn a_task_that_is_taken_back_and_stopped_stays_stopped() {
    check(scenarios::rewound_stopped, 133_393);
}

#[test]
fn a_step_that_is_taken_back_while_a_task_ends_keeps_the_rules() {
    check(scenarios::rewound_family, 81_146);
}

#[test]
fn a_timer_keeps_the_rules() {
    check(scenarios::timer, 3103);
}

#[test]
fn a_claim_that_is_renewed_keeps_the_rules() {
    check(scenarios::renewed, 1748);
}

#[test]
fn a_finally_step_keeps_the_rules() {
    check(scenarios::finally, 10_457);
}

#[test]
fn a_deadline_that_pauses_keeps_the_rules() {
    check(scenarios::deadline_pauses, 1823);
}

#[test]
fn attempts_stay_within_the_lease_whoever_dies() {
    check(scenarios::leased, 7254);
}

#[test]
fn a_deadline_that_fails_its_task_keeps_the_rules() {
    check(scenarios::deadline_fails, 2721);
}

#[test]
fn a_deadline_that_stops_its_task_keeps_the_rules() {
    check(scenarios::deadline_stops, 2604);
}

#[test]
fn a_check_that_does_not_hold_keeps_the_rules() {
    check(scenarios::verification, 2477);
}

#[test]
fn an_irreversible_effect_is_sent_once_unless_a_person_says_otherwise() {
    check(scenarios::irreversible, 3393);
}

#[test]
fn an_attempt_that_a_person_stops_keeps_the_rules() {
    check(scenarios::attempt_stopped, 14_742);
}

#[test]
fn an_irreversible_effect_is_sent_once_though_its_attempt_is_stopped() {
    check(scenarios::irreversible_attempt_stopped, 10_593);
}

#[test]
fn an_irreversible_effect_is_sent_once_under_a_stop() {
    check(scenarios::irreversible_stopped, 9628);
}

#[test]
fn a_checkable_effect_is_sent_once() {
    check(scenarios::checkable, 4643);
}

#[test]
fn an_idempotent_effect_keeps_the_rules() {
    check(scenarios::idempotent, 6384);
}

#[test]
fn an_effect_whose_request_has_changed_is_sent_only_as_bidden() {
    check(scenarios::changed, 2510);
}

#[test]
fn a_drain_lets_what_runs_land_and_gives_way_to_a_stronger_stop() {
    check(scenarios::drained, 1545);
}

#[test]
fn what_has_landed_is_undone_in_reverse_and_once() {
    check(scenarios::undone, 5039);
}

#[test]
fn an_undo_that_fails_waits_for_a_person() {
    check(scenarios::undo_failed, 2950);
}

#[test]
fn an_undo_that_fell_silent_is_uncertain_itself() {
    check(scenarios::undo_uncertain, 20_467);
}

#[test]
fn a_pause_stops_the_clocks_and_ends_with_a_stop() {
    check(scenarios::paused, 1759);
}

#[test]
fn tasks_of_a_step_join_once() {
    check(scenarios::family, 1829);
}

#[test]
fn a_stop_between_the_ends_of_tasks_keeps_the_rules() {
    check(scenarios::family_stopped, 17_590);
}

#[test]
fn nothing_runs_that_nobody_has_approved() {
    check(scenarios::approval, 3464);
}

#[test]
fn a_signal_is_taken_once_whenever_it_comes() {
    check(scenarios::signal, 13_655);
}
