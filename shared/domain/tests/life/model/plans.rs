//! Plan builders.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use standfast_domain::ids::{HandlerName, Principal, Queue, StepId, TaskKind};
use standfast_domain::plan::{
    ChildrenPlan, EffectPlan, Join, OnChildFailure, OnFailure, OnStop, Plan, Retry, StepPlan,
    Timeouts, UndoPlan, Uses,
};
use standfast_domain::rules::Submission;
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::state::record::EffectClass;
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
