//! Plans with child tasks, and the invariants that apply to them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use standfast_domain::commit::Scope;
use standfast_domain::ids::TaskId;
use standfast_domain::state::event::Change;
use standfast_domain::state::invariants::Records;
use standfast_domain::state::record::{Header, Key, Record, StepGroup};
use standfast_engine::Engine;
use standfast_engine::queries::verify::verify;

use crate::handlers::{SCRIPTED_HANDLER, ScriptedAction, ScriptedOutcome};
use crate::plans::{effects, generate_actions};
use crate::random::SimulationRng;
use crate::records;
use crate::state::{Simulation, SimulationSnapshot};

/// A plan whose first step runs tasks, of one level or two, and whose second needs them.
pub fn family_plan(random: &mut SimulationRng) -> Value {
    let mut work = json!({ "id": "work", "uses": SCRIPTED_HANDLER, "timeout": { "attempt": "20s" },
                           "with": { "acts": acts(random) },
                           "retry": { "max_attempts": random.between(1, 3), "backoff": "200ms" } });
    effects(random, &mut work);
    if work["retry"]["max_attempts"] == 2 {
        work["on_failure"] = json!("pause"); // blocks the ancestors without failing them
    }
    let mut steps = vec![work];
    for _ in 0..random.between(1, 2) {
        steps = vec![tasks(random, &json!(steps))];
    }
    if random.chance(400) {
        steps[0]["on_failure"] = json!(*random.pick(&["fail", "continue", "pause"]));
    }
    let acts = [ScriptedAction { kind: ScriptedOutcome::Succeeds, ms: random.between(0, 500) }];
    steps.push(json!({ "id": "after", "uses": SCRIPTED_HANDLER, "needs": ["tasks"],
                       "with": { "acts": acts } }));
    json!({ "kind": "test", "steps": steps, "retention": "30d" })
}

/// What the tasks do: many fail, each time anew.
fn acts(random: &mut SimulationRng) -> Vec<ScriptedAction> {
    if random.chance(600) {
        return generate_actions(random);
    }
    vec![ScriptedAction { kind: ScriptedOutcome::FailsPermanent, ms: random.between(0, 500) }]
}

fn tasks(random: &mut SimulationRng, steps: &Value) -> Value {
    let count = random.between(0, 4);
    let mut step = json!({ "id": "tasks", "uses": "task", "with": {
        "each": vec![0; usize::try_from(count).unwrap()],
        "plan": { "kind": "part", "steps": steps },
    } });
    if random.chance(300) {
        let acts = [ScriptedAction { kind: ScriptedOutcome::Succeeds, ms: random.between(0, 500) }];
        let tidy = json!({ "id": "tidy", "uses": SCRIPTED_HANDLER, "with": { "acts": acts } });
        step["with"]["plan"]["finally"] = json!([tidy]);
    }
    match random.below(6) {
        0 => step["join"] = json!("any"),
        1 => step["join"] = json!("settled"),
        3 => {
            step["join"] = json!("none");
            step["with"]["plan"]["retention"] = json!("30d");
            return step;
        }
        2 if count > 1 => step["join"] = json!({ "quorum": count - 1 }),
        _ => {}
    }
    if random.chance(500) {
        step["on_child_failure"] = json!(*random.pick(&["fail", "continue", "stop_siblings"]));
    }
    if random.chance(400) {
        step["on_stop"] = json!(*random.pick(&["wait", "detach"]));
    }
    step
}

/// Lists the tasks that no client has submitted and that need a person.
pub fn blocked_tasks(world: &Simulation) -> Vec<TaskId> {
    let contents = world.store.contents();
    let submitted: BTreeSet<TaskId> =
        world.client_views.lock().unwrap().values().map(|(task, _)| task.clone()).collect();
    let header = |task: &TaskId| {
        let stored = contents.records.get(&Scope::Task(task.clone()))?.get("header")?;
        match Record::decode(&Key::Header, &stored.bytes) {
            Ok(Record::Header(header)) => Some(header),
            _ => None,
        }
    };
    let waits = |task: &TaskId| {
        let is_held = |header: Header| header.blocked + header.task_holds > 0;
        !submitted.contains(task) && header(task).is_some_and(is_held)
    };
    let scopes = contents.records.keys().filter_map(|scope| match scope {
        Scope::Task(task) => Some(task.clone()),
        _ => None,
    });
    scopes.filter(waits).collect()
}

/// Checks all tasks that others have run, and adds their records to those of the others.
pub async fn check_children(
    world: &Simulation,
    engine: &Engine,
    snapshot: &SimulationSnapshot,
    all: &mut BTreeMap<TaskId, Records>,
    faults: &mut Vec<String>,
) {
    let scopes = snapshot.contents.records.keys().filter_map(|scope| match scope {
        Scope::Task(task) => Some(task.clone()),
        _ => None,
    });
    let tasks = scopes.filter(|scope| !records::is_ledger(&snapshot.contents, scope));
    let children: Vec<TaskId> = tasks.filter(|task| !all.contains_key(task)).collect();
    for task in children {
        let found = records::records(&snapshot.contents, &task, faults);
        faults.extend(records::invariant_faults(&task, &found));
        let header = records::header(&found);
        if !header.is_some_and(|header| header.state.is_final()) {
            faults.push(format!("{task} has not ended, and its parent has"));
        }
        if header.is_some_and(|header| !header.is_child) {
            world.trace.count("task on its own");
        }
        starts_before_stops_above(&task, &found, snapshot, faults);
        match verify(engine, &task).await {
            Ok(verified) => {
                let found = verified.faults.iter();
                faults.extend(found.map(|fault| format!("verify {task}: {fault}")));
            }
            Err(error) => faults.push(format!("verify {task}: {error}")),
        }
        world.trace.count("task of a task");
        all.insert(task, found);
    }
}

/// Nothing was claimed below a task after its stop was stored, and each attempt started once.
fn starts_before_stops_above(
    task: &TaskId,
    found: &Records,
    snapshot: &SimulationSnapshot,
    faults: &mut Vec<String>,
) {
    let Some(Record::Meta(meta)) = found.get(&Key::Meta) else {
        return faults.push(format!("{task} is not known to anybody"));
    };
    let above = meta.parent.iter().flat_map(|parent| {
        let reaches = |ancestor: &&TaskId| parent.is_stopped_by(ancestor);
        parent.ancestors.iter().filter(reaches)
    });
    let of_above = above.filter_map(|task| snapshot.history.events.get(task)).flatten();
    let stopped = of_above
        .filter(|seen| matches!(seen.event.change, Change::StopRequested { .. }))
        .map(|seen| seen.moment)
        .min()
        .unwrap_or(u64::MAX);
    for ((of, step, attempt), granted) in &snapshot.history.claims {
        let is_main = match found.get(&Key::Definition(step.clone())) {
            Some(Record::Definition(definition)) => definition.step_group() == StepGroup::Main,
            _ => true,
        };
        if of == task && is_main && granted.moment > stopped {
            faults.push(format!("{task}/{step} attempt {attempt} was claimed after a stop above"));
        }
    }
    let mut started = BTreeSet::new();
    for start in snapshot.starts.iter().filter(|start| start.task == task.as_str()) {
        if !started.insert((&start.step, start.attempt)) {
            faults.push(format!("{task}/{} attempt {} started twice", start.step, start.attempt));
        }
    }
}
