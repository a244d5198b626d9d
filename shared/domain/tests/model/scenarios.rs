//! The settings that are checked: small plans, each with enough trouble for one question.

use serde_json::json;
use standfast_domain::amounts::USD;
use standfast_domain::ids::Meter;
use standfast_domain::plan::{
    AskPlan, Deadline, DeadlineAction, Join, OnChildFailure, OnExpiry, OnFailure, Plan, StepPlan,
    TimeSpec, Uses,
};
use standfast_domain::rules::Submission;
use standfast_domain::state::lease::{Lease, Limit};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{EffectClass, StopMode};
use standfast_domain::time::Span;

use super::plans::{effect, id, plan, redo, step, submission, tasks, undo};
use super::scenario::ModelScenario;
use super::state::EventBudget;

/// Handlers fail for good.
const BROKEN: &[FailureClass] = &[FailureClass::Permanent];

fn of(steps: Vec<StepPlan>) -> Submission {
    submission(plan(steps, Vec::new()))
}

fn bounds(faults: u8, failures: u8, answers: u8, stops: u8) -> EventBudget {
    EventBudget { faults, failures, answers, stops, attempt_stops: 0, pauses: 0, rewinds: 0 }
}

fn with(on_failure: OnFailure, plan: StepPlan) -> StepPlan {
    StepPlan { on_failure: Some(on_failure), ..plan }
}

/// One step, and more trouble than anywhere else.
pub fn one_step() -> ModelScenario {
    ModelScenario {
        bounds: bounds(2, 1, 0, 1),
        fails: BROKEN,
        renews: true,
        expected_events: &[
            "queued",
            "running",
            "blocked",
            "cancelling",
            "cancelled",
            "completed",
            "a ready step",
            "a claimed step",
            "a held step",
            "a step that succeeded",
            "held: failures",
            "held: worker_died",
            "a second epoch",
            "a stale commit is refused",
            "a late outcome is refused",
            "a repeated outcome is taken once",
            "an attempt is taken over",
        ],
        ..ModelScenario::new("one step", of(vec![step("a", &[])]))
    }
}

/// Two steps, one after the other; what follows a success is in its commit.
pub fn chain() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 0, 0, 1),
        expected_events: &[
            "completed",
            "cancelled",
            "a stale commit is refused",
            "an attempt is taken over",
        ],
        ..ModelScenario::new("chain of two", of(vec![step("a", &[]), step("b", &["a"])]))
    }
}

/// The same, with a commit for each thing that follows.
pub fn chain_without_room() -> ModelScenario {
    ModelScenario {
        room: 1,
        expected_events: &["a pending step", "completed", "cancelled", "a late outcome is refused"],
        ..ModelScenario { name: "chain of two, one thing a commit", ..chain() }
    }
}

/// Two steps at a time, and one that needs both.
pub fn join() -> ModelScenario {
    let steps = vec![step("a", &[]), step("b", &[]), step("c", &["a", "b"])];
    ModelScenario {
        bounds: bounds(2, 0, 0, 0),
        expected_events: &["a pending step", "completed", "a late outcome is refused"],
        ..ModelScenario::new("two and a join", of(steps))
    }
}

/// Two steps at a time under a stop.
pub fn parallel_stopped() -> ModelScenario {
    ModelScenario {
        bounds: bounds(0, 0, 0, 1),
        expected_events: &["cancelling", "cancelled", "a second epoch"],
        ..ModelScenario::new("two at a time, stopped", of(vec![step("a", &[]), step("b", &[])]))
    }
}

/// A step with two attempts and a wait between.
pub fn retry() -> ModelScenario {
    let mut again = step("a", &[]);
    again.retry.max_attempts = 2;
    again.retry.backoff = Span::from_secs(1);
    ModelScenario {
        bounds: bounds(1, 2, 1, 1),
        fails: &[FailureClass::Retryable],
        expected_events: &[
            "a retrying step",
            "held: failures",
            "held: worker_died",
            "completed",
            "cancelled",
        ],
        ..ModelScenario::new("retry", of(vec![again]))
    }
}

/// A step whose attempts have a total time.
pub fn total_time() -> ModelScenario {
    let mut timed = step("a", &[]);
    timed.retry.max_attempts = 2;
    timed.retry.backoff = Span::from_secs(1);
    timed.timeout.total = Some(Span::from_secs(20));
    ModelScenario {
        bounds: bounds(1, 1, 1, 0),
        fails: &[FailureClass::Retryable],
        expected_events: &["a retrying step", "held: failures", "held: worker_died"],
        ..ModelScenario::new("total time", of(vec![timed]))
    }
}

/// A failure that fails the task while another step may run.
pub fn fail() -> ModelScenario {
    let steps = vec![with(OnFailure::Fail, step("a", &[])), step("b", &[])];
    ModelScenario {
        bounds: bounds(0, 1, 0, 1),
        fails: BROKEN,
        expected_events: &["a step that failed", "failed", "cancelled", "a second epoch"],
        ..ModelScenario::new("on_failure: fail", of(steps))
    }
}

/// A failure that counts as settled.
pub fn go_on() -> ModelScenario {
    let steps = vec![with(OnFailure::Continue, step("a", &[])), step("b", &["a"])];
    ModelScenario {
        bounds: bounds(2, 1, 0, 0),
        fails: BROKEN,
        expected_events: &["a step that failed", "completed"],
        ..ModelScenario::new("on_failure: continue", of(steps))
    }
}

/// A failure that pauses the task while another step may run.
pub fn pause() -> ModelScenario {
    let steps = vec![with(OnFailure::Pause, step("a", &[])), step("b", &[])];
    ModelScenario {
        bounds: bounds(0, 1, 1, 1),
        fails: BROKEN,
        expected_events: &[
            "held: paused",
            "held: failures",
            "a skipped step",
            "completed",
            "cancelled",
        ],
        ..ModelScenario::new("on_failure: pause", of(steps))
    }
}

/// A check that has its draft made anew.
pub fn redo_once() -> ModelScenario {
    let steps = vec![step("a", &[]), redo("b", &["a"], "a", 1)];
    ModelScenario {
        bounds: bounds(1, 2, 0, 0),
        fails: BROKEN,
        expected_events: &[
            "a second round",
            "held: failures",
            "completed",
            "a late outcome is refused",
        ],
        ..ModelScenario::new("redo", of(steps))
    }
}

/// Two checks that have one draft made anew, at the same time.
pub fn redo_overlapping() -> ModelScenario {
    let steps = vec![step("a", &[]), redo("b", &["a"], "a", 1), redo("c", &["a"], "a", 1)];
    ModelScenario {
        bounds: bounds(0, 2, 0, 0),
        fails: BROKEN,
        expected_events: &[
            "a second round",
            "held: failures",
            "completed",
            "a late outcome is refused",
        ],
        ..ModelScenario::new("two redos", of(steps))
    }
}

/// Two people who take a task back, against its end and against each other.
pub fn rewound() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { rewinds: 2, ..bounds(1, 0, 0, 0) },
        expected_events: &[
            "taken back after its end",
            "a second round",
            "completed",
            "a late outcome is refused",
        ],
        ..ModelScenario::new("taken back", of(vec![step("a", &[]), step("b", &["a"])]))
    }
}

/// A task that is taken back, and stopped.
pub fn rewound_stopped() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { rewinds: 1, ..bounds(1, 0, 0, 1) },
        expected_events: &["taken back after its end", "completed", "cancelled"],
        ..ModelScenario { name: "taken back and stopped", ..rewound() }
    }
}

/// A step that is taken back while the task of another one ends.
pub fn rewound_family() -> ModelScenario {
    let steps = vec![tasks("t", 1, Join::All, OnChildFailure::Continue), step("b", &[])];
    ModelScenario {
        bounds: EventBudget { rewinds: 1, ..bounds(1, 0, 0, 0) },
        expected_events: &["a second round", "held: task", "completed"],
        ..ModelScenario::new("taken back beside a task", of(steps))
    }
}

/// A step that waits, and one after it.
pub fn timer() -> ModelScenario {
    let timer = StepPlan { uses: Uses::Timer, ..step("t", &[]) };
    ModelScenario {
        bounds: bounds(1, 0, 1, 1),
        expected_events: &["waiting", "held: timer", "completed", "cancelled"],
        ..ModelScenario::new("timer", of(vec![timer, step("b", &["t"])]))
    }
}

/// A claim that is renewed while a timer makes time pass.
pub fn renewed() -> ModelScenario {
    let timer = StepPlan { uses: Uses::Timer, ..step("t", &[]) };
    ModelScenario {
        bounds: bounds(2, 0, 0, 0),
        renews: true,
        expected_events: &[
            "waiting",
            "completed",
            "an attempt is taken over",
            "a stale commit is refused",
        ],
        ..ModelScenario::new("renewed claim", of(vec![timer, step("a", &[])]))
    }
}

/// A step that runs at every end.
pub fn finally() -> ModelScenario {
    let submission = submission(plan(vec![step("a", &[])], vec![step("f", &[])]));
    ModelScenario {
        bounds: bounds(1, 1, 0, 1),
        fails: BROKEN,
        expected_events: &["a second epoch", "a step that failed", "completed", "cancelled"],
        ..ModelScenario::new("finally", submission)
    }
}

fn deadline(then: DeadlineAction) -> Submission {
    let mut submission = of(vec![step("a", &[])]);
    submission.plan.deadline = Some(Deadline { when: TimeSpec::In(Span::from_secs(40)), then });
    submission
}

/// A deadline that pauses.
pub fn deadline_pauses() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 0, 1, 0),
        expected_events: &["held: paused", "completed", "cancelled"],
        ..ModelScenario::new("deadline, then: pause", deadline(DeadlineAction::Pause))
    }
}

/// Two steps at once, of which the lease pays one. What a lost attempt may have cost counts.
pub fn leased() -> ModelScenario {
    let usd = Meter::new(USD).expect("a name");
    let costing =
        |name: &str| StepPlan { estimate: [(usd.clone(), 400_000)].into(), ..step(name, &[]) };
    let limits = [(usd.clone(), Limit::of(500_000))].into();
    let lease = Lease { limits, ..Lease::default() };
    let plan = Plan { lease, ..plan(vec![costing("a"), costing("b")], Vec::new()) };
    ModelScenario {
        bounds: bounds(1, 0, 1, 0),
        expected_events: &["held: limit", "completed", "an attempt is taken over"],
        ..ModelScenario::new("lease", submission(plan))
    }
}

/// A deadline that fails the task.
pub fn deadline_fails() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 0, 0, 1),
        expected_events: &["failed", "cancelled", "completed"],
        ..ModelScenario::new("deadline, then: fail", deadline(DeadlineAction::Fail))
    }
}

/// A deadline that stops the task.
pub fn deadline_stops() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 0, 0, 1),
        expected_events: &["cancelled", "completed"],
        ..ModelScenario::new("deadline, then: stop", deadline(DeadlineAction::Stop))
    }
}

/// A check of completion that does not hold.
pub fn verification() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 0, 2, 1),
        fault: Some("`complete_when` is false"),
        expected_events: &["held: verification", "completed", "cancelled"],
        ..ModelScenario::new("verification", of(vec![step("a", &[])]))
    }
}

fn effect_of(class: EffectClass, max_attempts: u32) -> Submission {
    let mut own = effect(class, step("a", &[]));
    own.retry.max_attempts = max_attempts;
    own.retry.backoff = Span::from_secs(0);
    of(vec![own])
}

/// An effect that only a person can find out about.
pub fn irreversible() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 1, 1, 0),
        fails: &[FailureClass::Retryable],
        expected_events: &[
            "held: uncertain_effect",
            "a late receipt ends its hold",
            "an effect is sent again as bidden",
            "completed",
        ],
        ..ModelScenario::new("irreversible effect", effect_of(EffectClass::Irreversible, 2))
    }
}

/// One step whose attempt a person stops, while its worker may be slow to hear of it.
pub fn attempt_stopped() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { attempt_stops: 2, ..bounds(1, 0, 0, 1) },
        expected_events: &["a late outcome is refused", "cancelled", "completed"],
        ..ModelScenario { name: "attempt stopped", ..one_step() }
    }
}

/// A person stops an attempt that may be sending.
pub fn irreversible_attempt_stopped() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { attempt_stops: 1, ..bounds(1, 0, 1, 0) },
        expected_events: &["held: uncertain_effect", "a late receipt ends its hold", "completed"],
        ..ModelScenario { name: "irreversible effect, attempt stopped", ..irreversible() }
    }
}

/// The same under a stop.
pub fn irreversible_stopped() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 0, 1, 1),
        expected_events: &[
            "held: uncertain_effect",
            "a late receipt ends its hold",
            "an effect lands after the end",
            "cancelled",
        ],
        ..ModelScenario { name: "irreversible effect, stopped", ..irreversible() }
    }
}

/// An effect that the outside world can be asked about.
pub fn checkable() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 1, 1, 0),
        fails: &[FailureClass::Retryable],
        expected_events: &["held: uncertain_effect", "completed"],
        ..ModelScenario::new("checkable effect", effect_of(EffectClass::Checkable, 2))
    }
}

/// An effect that may be sent again under its key.
pub fn idempotent() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 1, 0, 1),
        fails: &[FailureClass::Retryable],
        expected_events: &["completed", "cancelled", "a late outcome is refused"],
        ..ModelScenario::new("idempotent effect", effect_of(EffectClass::Idempotent, 2))
    }
}

/// An effect that has happened, and whose step is redone with another input.
pub fn changed() -> ModelScenario {
    let steps = vec![effect(EffectClass::Irreversible, step("a", &[])), redo("b", &["a"], "a", 1)];
    let mut submission = of(steps);
    submission.templated.insert(id("a"));
    ModelScenario {
        bounds: bounds(0, 2, 2, 0),
        fails: BROKEN,
        expected_events: &[
            "held: effect_changed",
            "an effect is sent again as bidden",
            "completed",
        ],
        ..ModelScenario::new("changed effect", submission)
    }
}

/// A step whose effect can be undone, by something that changes nothing itself.
fn undoable(class: EffectClass, name: &str) -> StepPlan {
    undo(effect(class, step(name, &[])))
}

/// An effect under a stop that lets it land, and perhaps a stronger one after that.
pub fn drained() -> ModelScenario {
    ModelScenario {
        bounds: bounds(0, 0, 0, 2),
        modes: &[StopMode::Drain, StopMode::Undo],
        expected_events: &[
            "cancelled",
            "a step succeeds under a drain",
            "a stop is strengthened",
            "what has landed is being undone",
        ],
        ..ModelScenario::new("drained", of(vec![undoable(EffectClass::Irreversible, "a")]))
    }
}

/// Two effects, undone in the reverse of the order in which they landed.
pub fn undone() -> ModelScenario {
    let [a, b] = ["a", "b"].map(|name| undoable(EffectClass::Idempotent, name));
    let steps = [a, StepPlan { needs: vec![id("a")], ..b }];
    ModelScenario {
        bounds: bounds(0, 0, 0, 1),
        modes: &[StopMode::Undo],
        expected_events: &[
            "cancelled",
            "what has landed is being undone",
            "two effects are undone",
        ],
        ..ModelScenario::new("two undone", of(steps.to_vec()))
    }
}

/// An undo that fails until a person has settled it.
pub fn undo_failed() -> ModelScenario {
    ModelScenario {
        bounds: bounds(0, 1, 1, 1),
        fails: BROKEN,
        modes: &[StopMode::Undo],
        expected_events: &["cancelled", "held: undo_failed", "an undo is settled by hand"],
        ..ModelScenario::new("failed undo", of(vec![undoable(EffectClass::Idempotent, "a")]))
    }
}

/// An effect that is undone by another one, of which nobody may know.
pub fn undo_uncertain() -> ModelScenario {
    let mut own = undoable(EffectClass::Idempotent, "a");
    own.undo.as_mut().expect("it has one").effect =
        effect(EffectClass::Irreversible, step("a", &[])).effect;
    ModelScenario {
        bounds: bounds(1, 0, 0, 1),
        modes: &[StopMode::Undo],
        expected_events: &["cancelled", "an undo is uncertain"],
        ..ModelScenario::new("uncertain undo", of(vec![own]))
    }
}

/// A step with a total time, paused and stopped at every point.
pub fn paused() -> ModelScenario {
    let mut timed = step("a", &[]);
    timed.timeout.total = Some(Span::from_secs(20));
    ModelScenario {
        bounds: EventBudget { pauses: 1, ..bounds(0, 0, 0, 1) },
        expected_events: &["a pause", "a clock struck in a pause", "completed", "cancelled"],
        ..ModelScenario::new("paused", of(vec![timed]))
    }
}

/// A step that runs two tasks, and one that needs both: ends are told late and twice.
pub fn family() -> ModelScenario {
    let tasks = tasks("a", 2, Join::All, OnChildFailure::Continue);
    ModelScenario {
        bounds: bounds(1, 1, 0, 0),
        expected_events: &["held: task", "completed", "held: failures"],
        ..ModelScenario::new("two tasks and a join", of(vec![tasks, step("b", &["a"])]))
    }
}

/// The first of two tasks is enough; a stop comes between any two ends.
pub fn family_stopped() -> ModelScenario {
    let tasks = tasks("a", 2, Join::Any, OnChildFailure::StopSiblings);
    ModelScenario {
        bounds: bounds(1, 0, 0, 1),
        room: 1,
        expected_events: &["held: task", "completed", "cancelled", "a stale commit is refused"],
        ..ModelScenario::new("the first of two tasks, stopped", of(vec![tasks]))
    }
}

/// A step that people must approve: they answer, change its input or say nothing, while workers
/// die and a stop comes.
pub fn approval() -> ModelScenario {
    let expires = Some(Span::from_secs(60));
    let ask = AskPlan { expires, on_expiry: OnExpiry::Skip, ..AskPlan::default() };
    let asking = StepPlan { approval: Some(Box::new(ask)), ..step("a", &[]) };
    ModelScenario {
        bounds: bounds(1, 0, 2, 1),
        expected_events: &["held: approval", "completed", "cancelled", "a skipped step"],
        ..ModelScenario::new("approval", of(vec![asking]))
    }
}

/// A step that waits for a signal: it comes before, at or after the wait, or twice, while workers
/// die, the time runs out and a stop comes.
pub fn signal() -> ModelScenario {
    let expires = Some(Span::from_secs(60));
    let plan =
        AskPlan { expires, on_expiry: OnExpiry::Skip, is_signal: true, ..AskPlan::default() };
    let waiting = StepPlan {
        uses: Uses::Signal(Box::new(plan)),
        with: json!({ "name": "go" }),
        ..step("b", &["a"])
    };
    ModelScenario {
        bounds: bounds(1, 0, 2, 1),
        expected_events: &["held: signal", "a signal kept", "completed", "cancelled"],
        ..ModelScenario::new("signal", of(vec![step("a", &[]), waiting]))
    }
}

/// All of them.
pub fn all() -> Vec<ModelScenario> {
    vec![
        one_step(),
        chain(),
        chain_without_room(),
        join(),
        parallel_stopped(),
        retry(),
        rewound(),
        rewound_stopped(),
        rewound_family(),
        total_time(),
        fail(),
        go_on(),
        pause(),
        redo_once(),
        redo_overlapping(),
        timer(),
        renewed(),
        finally(),
        deadline_pauses(),
        leased(),
        deadline_fails(),
        deadline_stops(),
        verification(),
        attempt_stopped(),
        irreversible(),
        irreversible_attempt_stopped(),
        irreversible_stopped(),
        checkable(),
        idempotent(),
        changed(),
        drained(),
        undone(),
        undo_failed(),
        undo_uncertain(),
        paused(),
        family(),
        family_stopped(),
        approval(),
        signal(),
    ]
}
