//! The model-checked scenarios: small plans, each with enough faults to exercise one feature.

use serde_json::json;
use standfast_domain::amounts::USD;
use standfast_domain::ids::Meter;
use standfast_domain::plan::{
    ApprovalRequestPlan, Deadline, DeadlineAction, Join, OnChildFailure, OnExpiry, OnFailure, Plan,
    StepPlan, TimeSpec, Uses,
};
use standfast_domain::rules::Submission;
use standfast_domain::state::lease::{Lease, Limit};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{EffectClass, StopMode};
use standfast_domain::time::Span;

use super::plans::{effect, id, plan, redo, step, submission, tasks, undo};
use super::scenario::ModelScenario;
use super::state::EventBudget;

/// Handlers fail permanently.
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

/// One step, with the largest fault budget.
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

/// Two sequential steps. Follow-up work is done in the commit of each success.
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

/// Like `chain`, with a separate commit for each follow-up.
pub fn chain_without_room() -> ModelScenario {
    ModelScenario {
        room: 1,
        expected_events: &["a pending step", "completed", "cancelled", "a late outcome is refused"],
        ..ModelScenario { name: "chain of two, one follow-up per commit", ..chain() }
    }
}

/// Two parallel steps, and one that needs both.
pub fn join() -> ModelScenario {
    let steps = vec![step("a", &[]), step("b", &[]), step("c", &["a", "b"])];
    ModelScenario {
        bounds: bounds(2, 0, 0, 0),
        expected_events: &["a pending step", "completed", "a late outcome is refused"],
        ..ModelScenario::new("two and a join", of(steps))
    }
}

/// Two parallel steps and a stop.
pub fn parallel_stopped() -> ModelScenario {
    ModelScenario {
        bounds: bounds(0, 0, 0, 1),
        expected_events: &["cancelling", "cancelled", "a second epoch"],
        ..ModelScenario::new("two at a time, stopped", of(vec![step("a", &[]), step("b", &[])]))
    }
}

/// A step with two attempts and a backoff.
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

/// A step with a total timeout.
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

/// A check that redoes its draft when it fails.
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

/// Two checks that redo the same draft concurrently.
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

/// Two rewinds that race with each other and with the task's end.
pub fn rewound() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { rewinds: 2, ..bounds(1, 0, 0, 0) },
        expected_events: &[
            "rewound after its end",
            "a second round",
            "completed",
            "a late outcome is refused",
        ],
        ..ModelScenario::new("rewound", of(vec![step("a", &[]), step("b", &["a"])]))
    }
}

/// A task that is rewound and stopped.
pub fn rewound_stopped() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { rewinds: 1, ..bounds(1, 0, 0, 1) },
        expected_events: &["rewound after its end", "completed", "cancelled"],
        ..ModelScenario { name: "rewound and stopped", ..rewound() }
    }
}

/// A step that is rewound while another step's child task ends.
pub fn rewound_family() -> ModelScenario {
    let steps = vec![tasks("t", 1, Join::All, OnChildFailure::Continue), step("b", &[])];
    ModelScenario {
        bounds: EventBudget { rewinds: 1, ..bounds(1, 0, 0, 0) },
        expected_events: &["a second round", "held: task", "completed"],
        ..ModelScenario::new("rewound beside a child task", of(steps))
    }
}

/// A timer step and its dependent.
pub fn timer() -> ModelScenario {
    let timer = StepPlan { uses: Uses::Timer, ..step("t", &[]) };
    ModelScenario {
        bounds: bounds(1, 0, 1, 1),
        expected_events: &["waiting", "held: timer", "completed", "cancelled"],
        ..ModelScenario::new("timer", of(vec![timer, step("b", &["t"])]))
    }
}

/// A claim that is renewed while a timer advances the clock.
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

/// A `finally` step.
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

/// Two parallel steps with budget for only one. A lost attempt is charged its estimate.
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

/// A completion check that fails.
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

/// An irreversible effect, whose uncertain outcome an operator must resolve.
pub fn irreversible() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 1, 1, 0),
        fails: &[FailureClass::Retryable],
        expected_events: &[
            "held: uncertain_effect",
            "a late receipt ends its hold",
            "an operator allows a resend",
            "completed",
        ],
        ..ModelScenario::new("irreversible effect", effect_of(EffectClass::Irreversible, 2))
    }
}

/// An operator stops an attempt, and its worker may be notified late.
pub fn attempt_stopped() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { attempt_stops: 2, ..bounds(1, 0, 0, 1) },
        expected_events: &["a late outcome is refused", "cancelled", "completed"],
        ..ModelScenario { name: "attempt stopped", ..one_step() }
    }
}

/// An operator stops an attempt that may be sending an effect.
pub fn irreversible_attempt_stopped() -> ModelScenario {
    ModelScenario {
        bounds: EventBudget { attempt_stops: 1, ..bounds(1, 0, 1, 0) },
        expected_events: &["held: uncertain_effect", "a late receipt ends its hold", "completed"],
        ..ModelScenario { name: "irreversible effect, attempt stopped", ..irreversible() }
    }
}

/// An irreversible effect in a task that is stopped.
pub fn irreversible_stopped() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 0, 1, 1),
        expected_events: &[
            "held: uncertain_effect",
            "a late receipt ends its hold",
            "an effect is confirmed late",
            "cancelled",
        ],
        ..ModelScenario { name: "irreversible effect, stopped", ..irreversible() }
    }
}

/// An effect that can be checked in the external system.
pub fn checkable() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 1, 1, 0),
        fails: &[FailureClass::Retryable],
        expected_events: &["held: uncertain_effect", "completed"],
        ..ModelScenario::new("checkable effect", effect_of(EffectClass::Checkable, 2))
    }
}

/// An effect that may be resent with the same key.
pub fn idempotent() -> ModelScenario {
    ModelScenario {
        bounds: bounds(1, 1, 0, 1),
        fails: &[FailureClass::Retryable],
        expected_events: &["completed", "cancelled", "a late outcome is refused"],
        ..ModelScenario::new("idempotent effect", effect_of(EffectClass::Idempotent, 2))
    }
}

/// A confirmed effect whose step is redone with a different input.
pub fn changed() -> ModelScenario {
    let steps = vec![effect(EffectClass::Irreversible, step("a", &[])), redo("b", &["a"], "a", 1)];
    let mut submission = of(steps);
    submission.templated.insert(id("a"));
    ModelScenario {
        bounds: bounds(0, 2, 2, 0),
        fails: BROKEN,
        expected_events: &["held: effect_changed", "an operator allows a resend", "completed"],
        ..ModelScenario::new("changed effect", submission)
    }
}

/// A step whose undo has no side effect of its own.
fn undoable(class: EffectClass, name: &str) -> StepPlan {
    undo(effect(class, step(name, &[])))
}

/// An effect under a drain, which a stronger stop may replace.
pub fn drained() -> ModelScenario {
    ModelScenario {
        bounds: bounds(0, 0, 0, 2),
        modes: &[StopMode::Drain, StopMode::Undo],
        expected_events: &[
            "cancelled",
            "a step succeeds under a drain",
            "a stop is strengthened",
            "an effect is being undone",
        ],
        ..ModelScenario::new("drained", of(vec![undoable(EffectClass::Irreversible, "a")]))
    }
}

/// Two effects, undone in reverse order of confirmation.
pub fn undone() -> ModelScenario {
    let [a, b] = ["a", "b"].map(|name| undoable(EffectClass::Idempotent, name));
    let steps = [a, StepPlan { needs: vec![id("a")], ..b }];
    ModelScenario {
        bounds: bounds(0, 0, 0, 1),
        modes: &[StopMode::Undo],
        expected_events: &["cancelled", "an effect is being undone", "two effects are undone"],
        ..ModelScenario::new("two undone", of(steps.to_vec()))
    }
}

/// An undo that fails and is held for an operator.
pub fn undo_failed() -> ModelScenario {
    ModelScenario {
        bounds: bounds(0, 1, 1, 1),
        fails: BROKEN,
        modes: &[StopMode::Undo],
        expected_events: &["cancelled", "held: undo_failed", "an undo is settled by hand"],
        ..ModelScenario::new("failed undo", of(vec![undoable(EffectClass::Idempotent, "a")]))
    }
}

/// An undo with its own effect, which may become uncertain.
pub fn undo_uncertain() -> ModelScenario {
    let mut own = undoable(EffectClass::Idempotent, "a");
    own.undo.as_mut().expect("the step has an undo").effect =
        effect(EffectClass::Irreversible, step("a", &[])).effect;
    ModelScenario {
        bounds: bounds(1, 0, 0, 1),
        modes: &[StopMode::Undo],
        expected_events: &["cancelled", "an undo is uncertain"],
        ..ModelScenario::new("uncertain undo", of(vec![own]))
    }
}

/// A step with a total timeout, paused and stopped at every point.
pub fn paused() -> ModelScenario {
    let mut timed = step("a", &[]);
    timed.timeout.total = Some(Span::from_secs(20));
    ModelScenario {
        bounds: EventBudget { pauses: 1, ..bounds(0, 0, 0, 1) },
        expected_events: &["a pause", "a timer is due in a pause", "completed", "cancelled"],
        ..ModelScenario::new("paused", of(vec![timed]))
    }
}

/// A step with two child tasks, and its dependent. Notifications arrive late and twice.
pub fn family() -> ModelScenario {
    let tasks = tasks("a", 2, Join::All, OnChildFailure::Continue);
    ModelScenario {
        bounds: bounds(1, 1, 0, 0),
        expected_events: &["held: task", "completed", "held: failures"],
        ..ModelScenario::new("two tasks and a join", of(vec![tasks, step("b", &["a"])]))
    }
}

/// Two child tasks with `join: any`, and a stop at any point.
pub fn family_stopped() -> ModelScenario {
    let tasks = tasks("a", 2, Join::Any, OnChildFailure::StopSiblings);
    ModelScenario {
        bounds: bounds(1, 0, 0, 1),
        room: 1,
        expected_events: &["held: task", "completed", "cancelled", "a stale commit is refused"],
        ..ModelScenario::new("the first of two tasks, stopped", of(vec![tasks]))
    }
}

/// An approval request that is decided, modified or left to expire, amid crashes and a stop.
pub fn approval() -> ModelScenario {
    let expires = Some(Span::from_secs(60));
    let request = ApprovalRequestPlan {
        expires,
        on_expiry: OnExpiry::Skip,
        ..ApprovalRequestPlan::default()
    };
    let asking = StepPlan { approval: Some(Box::new(request)), ..step("a", &[]) };
    ModelScenario {
        bounds: bounds(1, 0, 2, 1),
        expected_events: &["held: approval", "completed", "cancelled", "a skipped step"],
        ..ModelScenario::new("approval", of(vec![asking]))
    }
}

/// A signal that arrives before, during or after the wait, or twice, amid crashes, an expiry and a
/// stop.
pub fn signal() -> ModelScenario {
    let expires = Some(Span::from_secs(60));
    let plan = ApprovalRequestPlan {
        expires,
        on_expiry: OnExpiry::Skip,
        is_signal: true,
        ..ApprovalRequestPlan::default()
    };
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
