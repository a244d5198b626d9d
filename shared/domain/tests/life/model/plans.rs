//! Plan builders, and strategies that generate random plans.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::json;
use standfast_domain::amounts::{ATTEMPTS, FAILURES, IDLE_STEPS, ONE, REPEATS, USD};
use standfast_domain::ids::{HandlerName, Meter, Principal, Queue, StepId, TaskKind};
use standfast_domain::plan::{
    ApprovalRequestPlan, ChildrenPlan, Deadline, DeadlineAction, EffectPlan, Join, LiteralInput,
    OnChildFailure, OnExpiry, OnFailure, OnStop, Plan, Retry, StepPlan, TimeSpec, Timeouts,
    UndoPlan, Uses, graph,
};
use standfast_domain::rules::{AddedStepInfo, Submission};
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::state::lease::{Lease, Limit};
use standfast_domain::state::record::{EffectClass, ResultQueue};
use standfast_domain::time::Span;

pub fn id(text: &str) -> StepId {
    StepId::new(text).expect("a valid step ID")
}

/// A plain `exec` step with one attempt.
pub fn step(name: &str, needs: &[&str]) -> StepPlan {
    let uses = Uses::Handler(HandlerName::new("exec").expect("a name"));
    StepPlan {
        needs: needs.iter().map(|need| id(need)).collect(),
        with: json!({}),
        retry: Retry { max_attempts: 1, ..Retry::default() },
        ..StepPlan::new(id(name), uses, Queue::new("default").expect("a name"))
    }
}

/// Adds a declared effect to a step.
pub fn effect(class: EffectClass, plan: StepPlan) -> StepPlan {
    let effect = EffectPlan::new(class);
    StepPlan { effect: Some(effect), ..plan }
}

/// Adds an undo to a step.
pub fn undo(plan: StepPlan) -> StepPlan {
    let undo = UndoPlan {
        uses: HandlerName::new("exec").expect("a name"),
        queue: None,
        with: json!({}),
        timeout: Timeouts::default(),
        retry: Retry { max_attempts: 1, ..Retry::default() },
        effect: None,
    };
    StepPlan { undo: Some(undo), ..plan }
}

/// A step that starts `count` child tasks.
pub fn tasks(name: &str, count: usize, join: Join, policy: OnChildFailure) -> StepPlan {
    tasks_with(name, count, join, policy, OnStop::Stop)
}

/// Like `tasks`, with an `on_stop` policy.
pub fn tasks_with(
    name: &str,
    count: usize,
    join: Join,
    policy: OnChildFailure,
    on_stop: OnStop,
) -> StepPlan {
    let children = ChildrenPlan {
        plan: plan(vec![step("work", &[])], Vec::new()),
        join,
        on_child_failure: policy,
        on_stop,
        templated: BTreeSet::new(),
        named_in_if: BTreeMap::new(),
    };
    let with = json!({ "each": vec![0; count] });
    StepPlan { uses: Uses::Task(Box::new(children)), with, ..step(name, &[]) }
}

/// A step that redoes an earlier one when it fails.
pub fn redo(name: &str, needs: &[&str], from: &str, max: u32) -> StepPlan {
    let on_failure = Some(OnFailure::Redo { step: id(from), max });
    StepPlan { on_failure, ..step(name, needs) }
}

pub fn plan(steps: Vec<StepPlan>, finally: Vec<StepPlan>) -> Plan {
    Plan {
        kind: TaskKind::new("test").expect("a name"),
        goal: String::new(),
        input: json!({}),
        owner: None,
        viewers: Vec::new(),
        operators: Vec::new(),
        labels: BTreeMap::new(),
        approvers: Vec::new(),
        idempotency_key: None,
        artifacts: Vec::new(),
        deadline: None,
        retention: None,
        complete_when: None,
        output: None,
        wait_for_handlers: false,
        flow: Default::default(),
        lease: Default::default(),
        approve: BTreeSet::new(),
        steps,
        finally,
    }
}

/// A submission of `plan` with no templated steps.
pub fn submission(plan: Plan) -> Submission {
    Submission {
        plan,
        sha256: "0".repeat(64),
        plan_dir: None,
        submitted_by: Principal::local(),
        idempotency_key: None,
        ceiling: Ceiling::default(),
        parent: None,
        retention: Span::from_secs(60),
        templated: BTreeSet::new(),
        named_in_if: BTreeMap::new(),
        traceparent: None,
        inherited: None,
        outgoing: BTreeMap::new(),
        result_to: None,
        prewritten: false,
    }
}

/// The random values from which one step is generated.
#[derive(Clone, Debug)]
pub struct StepSeed {
    pub needs: u16,
    pub kind: u8,
    pub on_failure: u8,
    pub from: u8,
    pub attempts: u8,
    pub named: u16,
    pub effect: u8,
}

pub fn draw() -> impl Strategy<Value = StepSeed> {
    let needs = (any::<u16>(), any::<u16>());
    (needs, any::<u8>(), 0..10u8, any::<u8>(), any::<u8>(), any::<u16>(), any::<u8>()).prop_map(
        |((a, b), kind, on_failure, from, attempts, named, effect)| StepSeed {
            needs: a & b,
            kind,
            on_failure,
            from,
            attempts,
            named,
            effect,
        },
    )
}

fn on_failure(draw: &StepSeed, upstream: &BTreeSet<StepId>) -> Option<OnFailure> {
    let from = upstream.iter().nth(usize::from(draw.from) % upstream.len().max(1));
    match (draw.on_failure, from) {
        (0, _) => Some(OnFailure::Fail),
        (1 | 2, _) => Some(OnFailure::Continue),
        (3, _) => Some(OnFailure::Pause),
        (4..=8, Some(from)) => {
            Some(OnFailure::Redo { step: from.clone(), max: 1 + u32::from(draw.attempts % 2) })
        }
        _ => None,
    }
}

/// Generates steps from seeds. Also returns which are templated and what their `if`s reference.
pub fn steps(draws: &[StepSeed], prefix: &str) -> (Vec<StepPlan>, Vec<AddedStepInfo>) {
    let mut steps: Vec<StepPlan> = Vec::new();
    let mut additions = Vec::new();
    for (n, draw) in draws.iter().enumerate() {
        let name = format!("{prefix}{n}");
        let mut new = step(&name, &[]);
        let needed = steps.iter().enumerate().filter(|(i, _)| draw.needs >> (i % 16) & 1 == 1);
        new.needs = needed.map(|(_, need)| need.id.clone()).collect();
        if draw.kind % 8 == 0 {
            new.uses = Uses::Timer;
        }
        if draw.effect % 2 == 1 && new.uses != Uses::Timer {
            let class = EffectClass::ALL[usize::from(draw.effect / 2) % EffectClass::ALL.len()];
            new = effect(class, new);
            if class != EffectClass::None && draw.named % 3 > 0 && prefix != "f" {
                new = undo(new);
                let of = new.undo.as_mut().expect("the step has an undo");
                of.effect = new.effect.clone().filter(|_| draw.named % 3 == 1);
                of.retry.max_attempts = 1 + u32::from(draw.attempts % 3);
            }
        }
        new.retry.max_attempts = 1 + u32::from(draw.attempts % 3);
        new.retry.backoff = Span::from_secs(u64::from(draw.attempts / 4 % 3));
        if draw.from > 200 && prefix != "f" {
            let expires = (draw.named % 2 == 0).then(|| Span::from_secs(30));
            let on_expiry = if draw.named % 4 == 0 { OnExpiry::Skip } else { OnExpiry::Fail };
            let quorum = 1 + u32::from(draw.named % 3 == 0);
            let request = Box::new(ApprovalRequestPlan {
                quorum,
                expires,
                on_expiry,
                ..ApprovalRequestPlan::default()
            });
            match &new.uses {
                Uses::Handler(_) => new.approval = Some(request),
                _ => new.uses = Uses::Approval(request),
            }
        }
        if new.uses == Uses::Timer && draw.from > 100 {
            new.uses = Uses::Signal(Box::new(ApprovalRequestPlan {
                is_signal: true,
                ..ApprovalRequestPlan::default()
            }));
        }
        if draw.kind % 5 == 2 && matches!(new.uses, Uses::Handler(_)) {
            (new.with, new.literal) = (json!(null), LiteralInput::All);
        }
        if draw.attempts > 200 {
            new.timeout.total = Some(Span::from_secs(20));
        }
        if draw.kind > 200 {
            new.timeout.queue = Some(Span::from_secs(10));
        }
        if draw.named > 50_000 {
            new.timeout.heartbeat = Some(Span::from_secs(5));
        }
        steps.push(new);
        let upstream = graph::upstream(&steps, &id(&name));
        steps[n].on_failure = on_failure(draw, &upstream);
        let named = steps[n].needs.iter().enumerate();
        let named = named.filter(|(i, _)| draw.named >> (i % 16) & 1 == 1);
        let named_in_if: BTreeSet<StepId> = named.map(|(_, need)| need.clone()).collect();
        let templated = draw.kind % 3 == 1 || !named_in_if.is_empty();
        additions.push(AddedStepInfo { templated, named_in_if });
    }
    (steps, additions)
}

/// Turns some steps into `task` steps. Removes all redos, which cannot repeat child tasks.
fn run_tasks(steps: &mut [StepPlan], draws: &[StepSeed]) {
    for (step, draw) in steps.iter_mut().zip(draws) {
        if matches!(step.on_failure, Some(OnFailure::Redo { .. })) {
            step.on_failure = None;
        }
        if draw.kind % 3 > 0 {
            continue;
        }
        let count = usize::from(draw.from % 4);
        let join = match draw.effect % 5 {
            0 | 1 => Join::All,
            2 => Join::Any,
            3 => Join::Quorum(u32::from(draw.effect % 3)),
            _ => Join::Settled,
        };
        let policies =
            [OnChildFailure::Fail, OnChildFailure::Continue, OnChildFailure::StopSiblings];
        let new = tasks(step.id.as_str(), count, join, policies[usize::from(draw.attempts % 3)]);
        let (needs, on_failure) = (std::mem::take(&mut step.needs), step.on_failure.take());
        *step = StepPlan { needs, on_failure, ..new };
    }
}

/// Builds a lease with small limits.
fn lease(limits: &[(&str, u64)], span: Option<Span>) -> Lease {
    let limit =
        |(name, limit): &(&str, u64)| (Meter::new(name).expect("a name"), Limit::of(limit * ONE));
    Lease { span, limits: limits.iter().map(limit).collect(), ..Lease::default() }
}

/// Generates submissions of up to 12 main steps. A quarter of them may start child tasks.
pub fn submissions() -> impl Strategy<Value = Submission> {
    let main = prop::collection::vec(draw(), 1..=12);
    let finally = prop::collection::vec(draw(), 0..=2);
    (main, finally, 0..8u8, 0..4u8).prop_map(|(main, finally, deadline, family)| {
        let (mut steps, of_steps) = self::steps(&main, "s");
        if family == 0 {
            run_tasks(&mut steps, &main);
        }
        let (mut last, of_last) = self::steps(&finally, "f");
        for step in &mut last {
            step.on_failure = None;
        }
        let then = match deadline {
            0 => Some(DeadlineAction::Pause),
            1 => Some(DeadlineAction::Fail),
            2 => Some(DeadlineAction::Stop),
            _ => None,
        };
        let when = TimeSpec::In(Span::from_secs(40));
        let mut submission = submission(plan(steps, last));
        submission.plan.output = (main[0].named % 4 == 0).then(|| json!("of the plan"));
        submission.result_to = Some(ResultQueue { queue: "q".to_owned(), correlation_id: None });
        submission.plan.deadline = then.map(|then| Deadline { when, then });
        submission.plan.lease = match deadline {
            3 => lease(&[(ATTEMPTS, 3), (FAILURES, 1)], None),
            4 => lease(&[(USD, 2), (REPEATS, 2), (IDLE_STEPS, 4)], Some(Span::from_secs(40))),
            _ => Lease::default(),
        };
        let all = submission.plan.steps.iter().chain(&submission.plan.finally);
        let ids: Vec<StepId> = all.map(|step| step.id.clone()).collect();
        for (id, addition) in ids.into_iter().zip(of_steps.into_iter().chain(of_last)) {
            if addition.templated {
                submission.templated.insert(id.clone());
            }
            submission.named_in_if.insert(id, addition.named_in_if);
        }
        submission
    })
}
