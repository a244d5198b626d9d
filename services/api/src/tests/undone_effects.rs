//! Effects that a stop has undone: found by the numbers of their confirmations.

use serde_json::{Value, json};
use standfast_domain::commit::Scope;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::record::{EffectStatus, Key, Record};
use standfast_engine::queries::verify::verify;

use super::{TestApi, chain};

/// More than a page reads besides its effects.
const EFFECTS: usize = 60;

/// Gives a task whose effects are all confirmed, and one more step that runs.
async fn confirmed(world: &TestApi) -> (String, Value) {
    let names: Vec<String> = (0..=EFFECTS).map(|n| format!("s{n}")).collect();
    let mut plan = chain(&names.iter().map(String::as_str).collect::<Vec<_>>());
    for step in plan["steps"].as_array_mut().unwrap().iter_mut().take(EFFECTS) {
        step["effect"] = json!({"class": "idempotent"});
        step["undo"] = json!({"uses": "echo", "with": {}});
    }
    let task = world.submit(&plan).await;
    for _ in 0..EFFECTS {
        let claim = world.claim().await;
        let done = world.complete(&claim, json!({"status": "succeeded", "output": {}})).await;
        assert_eq!(done.status, 200, "{}", done.json());
    }
    let last = world.claim().await;
    (task, last)
}

/// Stops a task and carries out every undo.
async fn undo(world: &TestApi, task: &str, running: &Value) {
    world.post(&format!("/v1/tasks/{task}/stop"), &json!({"mode": "undo"})).await;
    world
        .complete(running, json!({"status": "failed", "class": "cancelled", "message": "m"}))
        .await;
    let body = json!({"worker": "w", "queue": "default", "handlers": ["echo"], "wait_ms": 10_000});
    for _ in 0..EFFECTS {
        let claim = world.post("/v1/claims", &body).await; // each is added behind the one before
        let done = json!({"status": "succeeded", "output": {}});
        assert_eq!(world.complete(&claim.json(), done).await.status, 200);
    }
}

/// Takes the number of its confirmation out of a stored effect, as it was stored before it had one.
async fn forget_number(world: &TestApi, task: &TaskId, step: &str) {
    let engine = world.api.engine();
    let key = Key::Effects(StepId::new(step).unwrap());
    let found = engine.read(task, std::slice::from_ref(&key)).await.unwrap().remove(&key);
    let Some(Some(Record::Effects(mut effects))) = found else { panic!("{step} has no effects") };
    for effect in effects.values_mut() {
        let EffectStatus::Confirmed { confirmation, .. } = &mut effect.status else { continue };
        assert!(confirmation.take().is_some(), "it was numbered");
    }
    let commit = engine.new_commit(Scope::Task(task.clone()));
    let commit = commit.put(key.field(), Record::Effects(effects).encode());
    assert!(engine.commit_raw(commit).await.unwrap());
}

#[tokio::test]
async fn a_page_reads_the_undos_of_its_own_effects_alone() {
    let world = TestApi::open().await;
    let (task, running) = confirmed(&world).await;
    let first = format!("/v1/tasks/{task}/effects?limit=1");
    let read = async || {
        world.api.engine().finish_follow_ups(std::time::Duration::from_secs(60)).await;
        let before = world.store.records();
        let page = world.get(&first).await.json();
        (page["effects"][0]["undone_at"].is_string(), world.store.records() - before)
    };
    let (undone, before) = read().await;
    assert!(!undone);
    undo(&world, &task, &running).await;
    let (undone, after) = read().await;
    assert!(undone);
    // It looks at some of the runs too, since they are steps. All of them would be twice as many.
    assert!(after < before + 2 * EFFECTS, "{before} records before the stop, {after} after it");
}

#[tokio::test]
async fn effects_that_were_stored_without_a_number_are_read_rightly() {
    let world = TestApi::open().await;
    let (id, running) = confirmed(&world).await;
    undo(&world, &id, &running).await;
    let task = TaskId::parse(&id).unwrap();
    forget_number(&world, &task, "s0").await;
    let page = world.get(&format!("/v1/tasks/{id}/effects?limit=200")).await.json();
    let effects = page["effects"].as_array().unwrap();
    assert_eq!(effects.len(), EFFECTS);
    assert!(effects.iter().all(|effect| effect["undone_at"].is_string()), "{page}");
    assert_eq!(verify(world.api.engine(), &task).await.unwrap().faults, []);
}
