//! Whole worlds under one seed and virtual time: engine, schedulers, workers and in-process queues
//! over a store in memory, with faults in store, broker, clock and processes, and an oracle that
//! knows only what clients were promised.
//!
//! ```text
//! clients, person ─▶ api ─┐                       ┌─ ledger of starts
//!         supervisors ──▶ workers ─▶ ports, which │  handlers that follow a script
//!             weather ──▶ schedulers    draw ─────┤
//!                             │        faults     └─▶ the world outside, with its ledger of
//!                             │                       what it was sent and has done
//!                             ▼
//!              one store in memory, one trace ──▶ oracle
//! ```
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod broker;
mod client_commands;
mod clients;
mod effects;
mod external_system;
mod families;
mod faults;
mod guarantees;
mod handlers;
mod oracle;
mod plans;
mod process;
mod random;
mod records;
mod replica;
mod rewinds;
mod runner;
mod scenarios;
mod signals;
mod state;
mod stops;
mod store;
mod supervisor;
mod trace;
mod workload;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use standfast_tests::length;

use crate::external_system::ResponseBehavior;
use crate::faults::InjectedFault;
use crate::runner::{SimulationResult, run_seed};

/// Worlds of a daily run, and of a long one.
const SEEDS: SeedCounts = SeedCounts { daily: 60, long: 300 };
/// Worlds from which on every kind of fault and state must have occurred.
const SEEDS_FOR_COVERAGE: u64 = 250;

/// A long run reports its progress after this many seeds.
const SEEDS_PER_REPORT: u64 = 100;

/// What must occur in a run, besides every fault.
const MUST_OCCUR: &[&str] = &[
    "installation embedded",
    "installation of services",
    "submission repeated",
    "stop acknowledged",
    "start under way at a stop",
    "retention passed",
    "commit refused",
    "commit repeated",
    "task queued",
    "task running",
    "task waiting",
    "task blocked",
    "task cancelling",
    "task cancelled",
    "task completed",
    "task failed",
    "step pending",
    "step ready",
    "step running",
    "step retrying",
    "step held",
    "step succeeded",
    "step failed",
    "step skipped",
    "hold timer",
    "hold paused",
    "hold approval",
    "hold failures",
    "hold worker_died",
    "hold verification",
    "answer retry",
    "answer skip",
    "answer stop",
    "skipped Condition",
    "skipped Need",
    "skipped Answer",
    "skipped Expired",
    "failure retryable",
    "failure permanent",
    "failure rate_limited",
    "failure timeout",
    "failure cancelled",
    "failure lost",
    "event roots_opened",
    "event steps_added",
    "event round_opened",
    "event step_reopened",
    "event deadline_passed",
    "event entries_cleared",
    "hold uncertain_effect",
    "hold effect_changed",
    "answer happened",
    "answer not_happened",
    "answer keep",
    "answer send_also",
    "effect in flight",
    "effect uncertain",
    "effect landed",
    "effect not_sent",
    "effect refused",
    "effect checked",
    "effect answered",
    "sent idempotent",
    "sent checkable",
    "sent irreversible",
    "sent again after a refusal",
    "sent again after an answer",
    "sent again after its check",
    "sent again under its key",
    "send of a zombie",
    "outside not reached",
    "check yes",
    "check no",
    "check unanswered",
    "receipt kept",
    "receipt after the attempt's end",
    "landed after the task's end",
    "truth told too early",
    "truth told after the end",
    "Killed before intent",
    "Killed after intent",
    "Killed after send",
    "Killed after receipt",
    "Stopped before intent",
    "Stopped after intent",
    "Stopped after receipt",
    "Suspended after receipt",
    "attempt outlived an outage",
    "take-over from the dead",
    "take-over from the frozen",
    "start of a zombie",
    "stop with drain",
    "stop with halt",
    "stop with undo",
    "event stop_strengthened",
    "stop by digest",
    "stop refused, the plan has moved",
    "Pause acknowledged",
    "Resume acknowledged",
    "held back by a pause",
    "attempt stop acknowledged",
    "attempt stopped",
    "event undo_added",
    "undo landed",
    "undo sent a request",
    "hold undo_failed",
    "undo tried anew by a person",
    "undo left by a person",
    "settlement compared",
    "hold task",
    "task of a task",
    "task on its own",
    "event children_joined",
    "event children_restarted",
    "event children_left",
    "event lease_changed",
    "held at a limit",
    "hold lease_expired",
];

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a whole number, not `{text}`")))
}

/// Notes panics in tasks of the runtime, which nobody else would see.
fn record_panics() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        runner::record_panic(format!("a panic: {info}"));
        before(info);
    }));
}

#[test]
fn every_simulation_keeps_its_promises() {
    let (seeds, counts) = run_seeds("faults", SEEDS, run_seed, &[]);
    if seeds >= SEEDS_FOR_COVERAGE {
        let wanted = MUST_OCCUR.iter().map(|what| (*what).to_owned());
        let wanted = wanted
            .chain(InjectedFault::ALL.map(InjectedFault::name))
            .chain(ResponseBehavior::ALL.map(ResponseBehavior::name));
        assert_occurred(wanted, &counts);
    }
}

#[test]
fn guarantees_hold_when_features_are_combined() {
    let required: Vec<String> = guarantees::coverage::commands_and_step_types().collect();
    let (seeds, counts) =
        run_seeds("guarantees", guarantees::SEEDS, guarantees::run_seed, &required);
    if seeds >= guarantees::SEEDS.long {
        assert_occurred(guarantees::coverage::combinations(), &counts);
    }
}

#[test]
fn lost_writes_repeat_no_effect_and_revive_no_task() {
    use guarantees::lost_writes::{MUST_OCCUR, SEEDS, run_seed};
    run_seeds("lost-writes", SEEDS, run_seed, &MUST_OCCUR.map(str::to_owned));
}

#[test]
fn once_keys_pay_each_order_once() {
    use guarantees::once::{MUST_OCCUR, SEEDS, run_seed};
    run_seeds("once", SEEDS, run_seed, &MUST_OCCUR.map(str::to_owned));
}

/// Seeds beyond the default run that have found a defect.
#[test]
fn regression_seeds_pass() {
    record_panics();
    let results = [
        ("a kept receipt hides an identical payment", guarantees::run_seed(253)),
        ("a deleted source appears to be damaged", guarantees::run_seed(1675)),
        ("a decision covers a key that another task has resent", guarantees::run_seed(101)),
        ("the loser of a race repeats its fallback after a hold", guarantees::run_seed(311)),
        ("an idempotent call gets a new key after a restore", guarantees::run_seed(136)),
        ("an idempotent call gets a new key after a lost race", guarantees::run_seed(262)),
        ("a fork does not know a payment that a restore has lost", guarantees::run_seed(94)),
        ("a failover loses a step, but not its child task", guarantees::run_seed(640)),
        ("a failover loses a child task, but not its start", guarantees::run_seed(808)),
        ("a fork takes a receipt that a kept generation had kept", guarantees::run_seed(122)),
        ("a correction leaves a task with a lost payment running", guarantees::run_seed(661)),
        ("a fork does not list a payment that its source is taking", guarantees::run_seed(1361)),
        ("a `once` key takes the effect of a call with its step's ID", guarantees::run_seed(1550)),
        ("a lost payment stands for two others", guarantees::run_seed(1291)),
        ("a rewind forgets a payment whose key a fork has taken", guarantees::run_seed(192)),
        ("a lost payment is ruled out by a later attempt", guarantees::once::run_seed(10)),
        ("a failover during a purge frees a `once` key", guarantees::once::run_seed(13)),
        ("a step waits for an attempt that a restore has lost", guarantees::once::run_seed(150)),
        ("a restore revives a cancelled task", guarantees::lost_writes::run_seed(386)),
        ("a restore repeats a payment", guarantees::lost_writes::run_seed(470)),
    ];
    for (defect, result) in results {
        assert!(result.faults.is_empty(), "{defect}: {:?}", result.faults);
    }
}

/// The number of seeds in a default run and in a long run.
struct SeedCounts {
    daily: u64,
    long: u64,
}

/// The results of the seeds so far.
#[derive(Default)]
struct Totals {
    seeds: u64,
    counts: BTreeMap<String, u64>,
    broken: Vec<u64>,
}

impl Totals {
    fn add(&mut self, name: &str, seed: u64, result: &SimulationResult) {
        for (what, count) in &result.counts {
            *self.counts.entry(what.clone()).or_insert(0) += count;
        }
        if !result.faults.is_empty() {
            println!("seed {seed}:");
            result.faults.iter().take(20).for_each(|fault| println!("    {fault}"));
            println!(
                "  for its trace, run: STANDFAST_TEST_SEED={seed} ./tests/scripts/simulate {name}"
            );
            self.broken.push(seed);
        }
    }
}

/// Runs the seeds that the environment selects. Returns their number and what occurred in them.
///
/// Everything in `required` must occur in a run of at least the daily length. A short run takes
/// more seeds until it has, because any change to the product changes what each seed reaches.
fn run_seeds(
    name: &str,
    planned: SeedCounts,
    run: fn(u64) -> SimulationResult,
    required: &[String],
) -> (u64, BTreeMap<String, u64>) {
    record_panics();
    let only = number("STANDFAST_TEST_SEED");
    let from = only.or(number("STANDFAST_TEST_SEED_FROM")).unwrap_or(1);
    let step = number("STANDFAST_TEST_SEED_STEP").unwrap_or(1);
    let usual = length::default_or_long(planned.daily, planned.long);
    let wanted = only.map_or_else(|| number("STANDFAST_TEST_SEEDS").unwrap_or(usual), |_| 1);
    let (began, totals) = (Instant::now(), Mutex::new(Totals::default()));
    let required = if wanted >= planned.daily { required } else { &[] };
    let next_seed = || {
        let mut totals = totals.lock().unwrap();
        let is_covered = required.iter().all(|what| totals.counts.contains_key(what));
        let goes_on = totals.seeds < wanted || (totals.seeds < SEEDS_FOR_COVERAGE && !is_covered);
        // A default run stops at its first failure, which is all that a mutant needs.
        let goes_on = goes_on && (wanted != planned.daily || totals.broken.is_empty());
        totals.seeds += u64::from(goes_on);
        goes_on.then(|| from + (totals.seeds - 1) * step)
    };
    let work = || {
        while let Some(seed) = next_seed() {
            let result = run(seed);
            if only.is_some() {
                result.lines.iter().for_each(|line| println!("{line}"));
            }
            totals.lock().unwrap().add(name, seed, &result);
            if seed.is_multiple_of(SEEDS_PER_REPORT) {
                println!("{name}: seed {seed} after {} s", began.elapsed().as_secs());
            }
        }
    };
    // A short run shares the machine with other tests, and its length must be reproducible.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 1..if wanted > SEEDS_FOR_COVERAGE { cores } else { 1 } {
            scope.spawn(work);
        }
        work();
    });
    let Totals { seeds, counts, broken } = totals.into_inner().unwrap();
    println!("{name}: {seeds} seeds from {from} in {:.1} s", began.elapsed().as_secs_f64());
    counts.iter().for_each(|(what, count)| println!("{count:>9} {what}"));
    assert!(broken.is_empty(), "seeds {broken:?} failed");
    assert_occurred(required.iter().cloned(), &counts);
    (seeds, counts)
}

fn assert_occurred(wanted: impl Iterator<Item = String>, counts: &BTreeMap<String, u64>) {
    let never: Vec<String> = wanted.filter(|what| !counts.contains_key(what)).collect();
    assert!(never.is_empty(), "never occurred: {never:?}");
}

#[test]
fn the_same_seed_gives_the_same_bytes() {
    let seeds = length::default_or_long(&[1, 8][..], &[1, 2, 3, 5, 8, 13]);
    let runs = [run_seed, guarantees::run_seed, guarantees::lost_writes::run_seed];
    for (seed, run) in seeds.iter().flat_map(|seed| runs.map(|run| (*seed, run))) {
        let (first, second) = (run(seed), run(seed));
        for (n, (one, other)) in first.lines.iter().zip(&second.lines).enumerate() {
            assert_eq!(one, other, "seed {seed}, line {} of the trace", n + 1);
        }
        assert_eq!(first.lines.len(), second.lines.len(), "seed {seed}");
        assert!(first.contents == second.contents, "seed {seed} stores other contents");
        assert!(!first.counts.is_empty(), "seed {seed} lives");
    }
}
