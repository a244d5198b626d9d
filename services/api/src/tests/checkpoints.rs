//! The points that a task has passed, and what has settled after one.

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_engine::queries::checkpoints::find_checkpoint;
use standfast_engine::queries::records::find_task;

use super::{TestApi, chain};

/// Runs the next step to its end; its handler may name a checkpoint.
async fn succeed(world: &TestApi, checkpoint: Option<&str>) {
    let claim = world.claim().await;
    let outcome = json!({ "status": "succeeded", "output": 1, "checkpoint": checkpoint });
    let done = world.complete(&claim, outcome).await;
    assert_eq!(done.status, 200, "{}", done.json());
}

/// Reads all checkpoints in pages of a size.
async fn all(world: &TestApi, task: &str, limit: u32) -> Vec<Value> {
    let (mut found, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/tasks/{task}/checkpoints?limit={limit}{cursor}");
        let answer = world.get(&path).await;
        assert_eq!(answer.status, 200, "{}", answer.json());
        let page = answer.json();
        let own = page["checkpoints"].as_array().unwrap();
        assert!(own.len() <= limit as usize);
        found.extend(own.iter().cloned());
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return found,
        }
    }
}

/// Writes checkpoints in short: step, state, round, name, effects, and what came next.
fn summary(checkpoints: &[Value]) -> Vec<String> {
    let line = |checkpoint: &Value| {
        let word = |field: &str| checkpoint[field].as_str().unwrap_or("-").to_owned();
        let next = checkpoint["next"].as_array().unwrap().iter().map(|event| {
            let step = event["step"].as_str().map(|step| format!(" {step}")).unwrap_or_default();
            format!("{}{step}", event["type"].as_str().unwrap())
        });
        let counts = [&checkpoint["round"], &checkpoint["effects_landed"]];
        format!(
            "{} {} {} {} {} > {}",
            word("step"),
            word("state"),
            counts[0],
            word("name"),
            counts[1],
            next.collect::<Vec<_>>().join(", ")
        )
    };
    checkpoints.iter().map(line).collect()
}

async fn after(world: &TestApi, task: &str, checkpoint: &str) -> Result<Vec<String>, String> {
    let id = TaskId::parse(task).unwrap();
    let engine = world.api.engine();
    let base = find_task(engine, &id).await.unwrap().unwrap();
    let found = find_checkpoint(engine, &base, checkpoint, false).await;
    match found {
        Ok(found) => Ok(found.settled_since.iter().map(ToString::to_string).collect()),
        Err(error) => Err(error.to_string()),
    }
}

#[tokio::test]
async fn every_settled_step_makes_a_checkpoint_and_rounds_and_effects_are_counted() {
    let world = TestApi::open().await;
    let mut plan = chain(&["draft", "pay", "last"]);
    plan["steps"][0]["checkpoint"] = json!("drafted");
    plan["steps"][1]["effect"] = json!({ "class": "idempotent" });
    plan["steps"][2]["on_failure"] = json!("fail");
    plan["finally"] = json!([{ "id": "clean", "uses": "echo" }]);
    let task = world.submit(&plan).await;
    assert_eq!(all(&world, &task, 50).await, Vec::<Value>::new());
    succeed(&world, None).await;
    succeed(&world, Some("paid")).await;
    let claim = world.claim().await;
    let outcome = json!({ "status": "failed", "class": "permanent", "message": "no" });
    world.complete(&claim, outcome).await;
    succeed(&world, None).await; // `clean` makes none
    let path = format!("/v1/tasks/{task}/rewind");
    let digest = world.get(&path).await.json()["digest"].clone();
    assert_eq!(world.post(&path, &json!({ "digest": digest })).await.status, 200);
    succeed(&world, Some("drafted")).await;

    let found = all(&world, &task, 50).await;
    insta::assert_snapshot!(summary(&found).join("\n"));
    for limit in [1, 2, 3] {
        assert_eq!(all(&world, &task, limit).await, found, "in pages of {limit}");
    }
    let events = world.get(&format!("/v1/tasks/{task}/events?limit=200")).await.json();
    for checkpoint in &found {
        let number = checkpoint["sequence"].as_u64().unwrap() as usize;
        let event = &events["events"][number - 1];
        assert_eq!((&event["step"], &event["at"]), (&checkpoint["step"], &checkpoint["at"]));
    }

    let first = found[0]["sequence"].to_string();
    assert_eq!(after(&world, &task, &first).await.unwrap(), ["last", "pay"]);
    assert_eq!(after(&world, &task, "paid").await.unwrap(), ["last"]);
    assert!(after(&world, &task, "drafted").await.unwrap().is_empty(), "the last of that name");
    for unknown in ["nothing", "0", "1", "999999", ""] {
        let why = after(&world, &task, unknown).await.unwrap_err();
        assert!(why.contains(&format!("checkpoint `{unknown}`")), "{why}");
    }
}

#[tokio::test]
async fn skipped_steps_timers_and_answers_make_checkpoints_too() {
    let world = TestApi::open().await;
    let task = world
        .submit(&json!({ "kind": "test", "steps": [
            { "id": "left-out", "uses": "echo", "if": "1 == 2" },
            { "id": "rest", "uses": "timer", "with": { "for": "1h" }, "checkpoint": "rested" },
            { "id": "ask", "uses": "input", "needs": ["rest"], "checkpoint": "told",
              "with": { "says": "How many?", "schema": { "type": "integer" } } },
        ]}))
        .await;
    let answer = json!({ "answer": "skip" });
    let done = world.post(&format!("/v1/tasks/{task}/steps/rest/answers"), &answer).await;
    assert_eq!(done.status, 200, "{}", done.json());
    let answer = json!({ "answer": "respond", "input": 3 });
    let done = world.post(&format!("/v1/tasks/{task}/steps/ask/answers"), &answer).await;
    assert_eq!(done.status, 200, "{}", done.json());
    insta::assert_snapshot!(summary(&all(&world, &task, 1).await).join("\n"));
    assert_eq!(after(&world, &task, "rested").await.unwrap(), ["ask"]);
}

#[tokio::test]
async fn a_page_costs_no_more_than_its_events_and_cursors_belong_to_their_task() {
    let world = TestApi::open().await;
    let mut wide = chain(&[]);
    let steps = (0..700).map(|n| json!({ "id": format!("s{n}"), "uses": "echo", "if": "1 == 2" }));
    wide["steps"] = steps.collect();
    let task = world.submit(&wide).await;
    while world.get(&format!("/v1/tasks/{task}")).await.json()["state"] != "completed" {}
    let found = all(&world, &task, 200).await;
    assert_eq!(found.len(), 700);
    let page = world.get(&format!("/v1/tasks/{task}/checkpoints?limit=10")).await.json();
    let cursor = page["next_cursor"].as_str().unwrap();
    let other = world.submit(&chain(&["a"])).await;
    for path in [
        format!("/v1/tasks/{other}/checkpoints?cursor={cursor}"),
        format!("/v1/tasks/{task}/checkpoints?cursor=x"),
    ] {
        assert_eq!(world.get(&path).await.problem(), "bad_cursor", "{path}");
    }
    let path = format!("/v1/tasks/{task}/checkpoints?limit=0");
    assert_eq!(world.get(&path).await.status, 422);
}
