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

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use scenario::{ModelScenario, expected_events};

/// Returns how much `STANDFAST_MODEL_DEPTH` raises the limits.
#[expect(clippy::disallowed_methods, reason = "the depth is a setting of the run")]
fn extra_depth() -> u8 {
    match std::env::var("STANDFAST_MODEL_DEPTH") {
        Ok(depth) => depth.parse::<u8>().expect("a depth is 1, 2 or more").saturating_sub(1),
        Err(_) => 0,
    }
}

/// The size of the largest scenario that the default run checks exhaustively.
const DEFAULT_STATES_MAX: usize = 4_000;

/// Returns true if `STANDFAST_TEST_LONG` is set.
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

/// Searches the first states breadth-first, then depth-first until every expected state has been
/// reached. Without that, the invariants could hold only because nothing happened.
fn check_sample(scenario: fn() -> ModelScenario) {
    let checker = || scenario().checker().threads(1);
    let broad = checker().target_state_count(DEFAULT_STATES_MAX).spawn_bfs().join();
    assert_invariants(&broad);
    let reached = broad.discoveries();
    let expected = broad.model().expected_events.iter().copied();
    let missing: BTreeSet<&str> = expected.filter(|name| !reached.contains_key(name)).collect();
    if !missing.is_empty() {
        let deep = checker().finish_when(HasDiscoveries::AllOf(missing.clone())).spawn_dfs().join();
        assert_invariants(&deep);
        for name in missing {
            deep.assert_any_discovery(name);
        }
    }
}

#[expect(clippy::print_stdout, reason = "reports the coverage")]
fn assert_invariants(checker: &impl Checker<ModelScenario>) {
    println!("{}: sampled {} states", checker.model().name, checker.unique_state_count());
    for property in checker.model().properties() {
        if property.expectation == Expectation::Always {
            checker.assert_no_discovery(property.name);
        }
    }
}

#[test]
fn every_reachability_property_is_used_by_a_scenario() {
    let all: BTreeSet<&str> = expected_events().iter().map(|sight| sight.name).collect();
    let asked: BTreeSet<&str> =
        scenarios::all().iter().flat_map(|setting| setting.expected_events).copied().collect();
    assert_eq!(asked, all);
}

#[test]
fn one_step_upholds_invariants_under_crashes_failures_and_a_stop() {
    check(scenarios::one_step, 7720);
}

#[test]
fn a_chain_of_two_upholds_invariants() {
    check(scenarios::chain, 4252);
}

#[test]
fn a_chain_of_two_upholds_invariants_with_one_commit_per_follow_up() {
    check(scenarios::chain_without_room, 7788);
}

#[test]
fn two_steps_and_a_join_uphold_invariants() {
    check(scenarios::join, 20_276);
}

#[test]
fn parallel_steps_uphold_invariants_under_a_stop() {
    check(scenarios::parallel_stopped, 2016);
}

#[test]
fn a_retried_step_upholds_invariants() {
    check(scenarios::retry, 11_192);
}

#[test]
fn a_total_timeout_upholds_invariants() {
    check(scenarios::total_time, 2469);
}

#[test]
fn on_failure_fail_upholds_invariants() {
    check(scenarios::fail, 4407);
}

#[test]
fn on_failure_continue_upholds_invariants() {
    check(scenarios::go_on, 6228);
}

#[test]
fn on_failure_pause_upholds_invariants() {
    check(scenarios::pause, 14_299);
}

#[test]
fn a_redo_upholds_invariants() {
    check(scenarios::redo_once, 3468);
}

#[test]
fn overlapping_redos_uphold_invariants() {
    check(scenarios::redo_overlapping, 13_383);
}

#[test]
fn a_rewind_upholds_invariants() {
    check(scenarios::rewound, 219_413);
}

#[test]
fn a_rewound_and_stopped_task_stays_stopped() {
    check(scenarios::rewound_stopped, 133_393);
}

#[test]
fn a_rewind_while_a_child_task_ends_upholds_invariants() {
    check(scenarios::rewound_family, 82_591);
}

#[test]
fn a_timer_upholds_invariants() {
    check(scenarios::timer, 3103);
}

#[test]
fn a_renewed_claim_upholds_invariants() {
    check(scenarios::renewed, 1748);
}

#[test]
fn a_finally_step_upholds_invariants() {
    check(scenarios::finally, 10_457);
}

#[test]
fn a_deadline_that_pauses_upholds_invariants() {
    check(scenarios::deadline_pauses, 1823);
}

#[test]
fn attempts_stay_within_the_lease_despite_crashes() {
    check(scenarios::leased, 13_869);
}

#[test]
fn a_deadline_that_fails_its_task_upholds_invariants() {
    check(scenarios::deadline_fails, 2721);
}

#[test]
fn a_deadline_that_stops_its_task_upholds_invariants() {
    check(scenarios::deadline_stops, 2604);
}

#[test]
fn a_failed_completion_check_upholds_invariants() {
    check(scenarios::verification, 2477);
}

#[test]
fn an_irreversible_effect_is_resent_only_by_an_operators_decision() {
    check(scenarios::irreversible, 4027);
}

#[test]
fn a_stopped_attempt_upholds_invariants() {
    check(scenarios::attempt_stopped, 22_543);
}

#[test]
fn an_irreversible_effect_is_sent_once_though_its_attempt_is_stopped() {
    check(scenarios::irreversible_attempt_stopped, 19_030);
}

#[test]
fn an_irreversible_effect_is_sent_once_under_a_stop() {
    check(scenarios::irreversible_stopped, 9863);
}

#[test]
fn a_checkable_effect_is_sent_once() {
    check(scenarios::checkable, 4675);
}

#[test]
fn an_idempotent_effect_upholds_invariants() {
    check(scenarios::idempotent, 6448);
}

#[test]
fn a_changed_effect_is_sent_only_by_an_operators_decision() {
    check(scenarios::changed, 2868);
}

#[test]
fn a_drain_lets_attempts_finish_and_yields_to_a_stronger_stop() {
    check(scenarios::drained, 1621);
}

#[test]
fn confirmed_effects_are_undone_once_in_reverse_order() {
    check(scenarios::undone, 5039);
}

#[test]
fn a_failed_undo_waits_for_an_operator() {
    check(scenarios::undo_failed, 2828);
}

#[test]
fn an_undo_with_an_unknown_outcome_is_uncertain() {
    check(scenarios::undo_uncertain, 20_469);
}

#[test]
fn a_pause_suspends_timers_and_is_ended_by_a_stop() {
    check(scenarios::paused, 1759);
}

#[test]
fn child_tasks_join_once() {
    check(scenarios::family, 1867);
}

#[test]
fn a_stop_between_child_outcomes_upholds_invariants() {
    check(scenarios::family_stopped, 17_590);
}

#[test]
fn no_step_runs_without_approval() {
    check(scenarios::approval, 3594);
}

#[test]
fn a_signal_is_consumed_once_regardless_of_timing() {
    check(scenarios::signal, 15_021);
}
