//! Tasks that are forked over HTTP: what they take over, and what they never send again.

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_engine::queries::verify::verify;

use super::scenario::{Scenario, step, with};
use super::{JSON, TestApi, claim_path, holder, request};

/// Finds a price, reports it, and mails the report.
fn offer() -> Value {
    json!({ "kind": "offer", "input": { "region": "us", "name": "ana" }, "steps": [
        { "id": "find", "uses": "echo", "with": { "region": "${{ input.region }}" },
          "checkpoint": "found" },
        { "id": "mail", "uses": "echo", "needs": ["find"],
          "with": { "price": "${{ steps.find.output.price }}" },
          "effect": { "class": "idempotent" } },
        { "id": "tell", "uses": "echo", "needs": ["mail"],
          "with": { "to": "${{ input.name }}", "price": "${{ steps.find.output.price }}" } },
    ]})
}

/// Runs the next step, which must be this one, and gives its claim.
async fn run(world: &TestApi, task: &str, step: &str, output: Value) -> Value {
    let claim = world.claim().await;
    assert_eq!((&claim["task"], &claim["step"]), (&json!(task), &json!(step)), "{claim}");
    let done = world.complete(&claim, json!({ "status": "succeeded", "output": output })).await;
    assert_eq!(done.status, 200, "{}", done.json());
    claim
}

async fn offered(world: &TestApi) -> String {
    let task = world.submit(&offer()).await;
    run(world, &task, "find", json!({ "price": 10 })).await;
    run(world, &task, "mail", json!("sent")).await;
    run(world, &task, "tell", json!("told")).await;
    task
}

async fn fork(world: &TestApi, task: &str, body: Value) -> String {
    let done = world.post(&format!("/v1/tasks/{task}/forks"), &body).await;
    assert_eq!(done.status, 201, "{}", done.json());
    done.json()["id"].as_str().expect("an id").to_owned()
}

async fn assert_sound(world: &TestApi, task: &str) {
    let id = TaskId::parse(task).unwrap();
    assert_eq!(verify(world.api.engine(), &id).await.unwrap().faults, []);
}

#[tokio::test]
async fn a_fork_goes_on_from_a_checkpoint_and_sends_nothing_twice() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let wanted = json!({ "from": "found", "input": { "name": "ben" } });
    let plan = world.post(&format!("/v1/tasks/{task}/forks/plan"), &wanted).await.json();
    let expected = json!({
        "checkpoint": 4, "kept": ["find"], "steps": ["mail", "tell"],
        "effects": [{ "step": "mail", "name": "main" }],
    });
    assert_eq!(plan, expected);

    let new = fork(&world, &task, wanted).await;
    let mail = run(&world, &new, "mail", json!("sent")).await;
    assert_eq!(mail["effect"]["kept"], "sent", "{mail}");
    let tell = run(&world, &new, "tell", json!("told")).await;
    assert_eq!(tell["input"], json!({ "to": "ben", "price": 10 }));
    let seen = world.get(&format!("/v1/tasks/{new}")).await.json();
    assert_eq!((&seen["state"], &seen["attempts"]), (&json!("completed"), &json!(2)), "{seen}");
    assert_eq!(seen["forked_from"], json!({ "id": task, "checkpoint": 4, "step": "find" }));
    for task in [&task, &new] {
        assert_sound(&world, task).await;
    }
}

/// Runs the next step, which leaves a file with this content.
async fn write(world: &TestApi, content: &str) {
    let claim = world.claim().await;
    let path = claim_path(&claim, &format!("artifacts/notes.md?{}", holder(&claim)));
    let body = content.to_owned();
    let kept = world.send(request("PUT", &path, &[("content-type", "text/plain")], body)).await;
    assert_eq!(kept.status, 200, "{}", kept.json());
    let outcome = json!({ "status": "succeeded", "output": content, "artifacts": ["notes.md"] });
    assert_eq!(world.complete(&claim, outcome).await.status, 200);
}

#[tokio::test]
async fn an_old_course_is_taken_up_again_and_outlives_the_task_that_left_it() {
    let world = TestApi::open().await;
    let steps = json!([{ "id": "write", "uses": "echo" }, { "id": "read", "uses": "echo",
        "needs": ["write"], "with": { "text": "${{ steps.write.output }}" } }]);
    let task = world.submit(&json!({ "kind": "notes", "steps": steps })).await;
    write(&world, "first").await;
    let checkpoints = world.get(&format!("/v1/tasks/{task}/checkpoints")).await.json();
    let first = checkpoints["checkpoints"][0]["sequence"].to_string();
    let path = format!("/v1/tasks/{task}/rewind");
    let digest = world.get(&format!("{path}?to=write")).await.json()["digest"].clone();
    assert_eq!(world.post(&path, &json!({ "to": "write", "digest": digest })).await.status, 200);
    write(&world, "second").await;

    let new = fork(&world, &task, json!({ "from": first })).await;
    let id = TaskId::parse(&task).unwrap();
    world.api.blobs().remove_task(&id).await.unwrap();
    let file = world.get(&format!("/v1/tasks/{new}/artifacts/write/notes.md")).await;
    assert_eq!((file.status.as_u16(), &file.body[..]), (200, &b"first"[..]));
    run(&world, &task, "read", json!(null)).await;
    assert_eq!(run(&world, &new, "read", json!(null)).await["input"], json!({ "text": "first" }));
    assert_sound(&world, &new).await;
}

#[tokio::test]
async fn the_same_key_forks_once_and_both_tasks_name_each_other() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let ask = async |from: &str| {
        let path = format!("/v1/tasks/{task}/forks");
        let body = json!({ "from": from }).to_string();
        world.send(request("POST", &path, &[JSON, ("idempotency-key", "again")], body)).await
    };
    let (first, second) = (ask("tell").await, ask("tell").await);
    assert_eq!((first.status.as_u16(), second.status.as_u16()), (201, 200), "{}", first.json());
    assert_eq!(ask("mail").await.problem(), "key_reused");
    let new = first.json()["id"].clone();
    assert_eq!(second.json()["id"], new);
    let explained = world.get(&format!("/v1/tasks/{task}/explain")).await.json();
    let forks = explained["task"]["forks"].as_array().cloned().unwrap_or_default();
    assert_eq!(forks.iter().map(|fork| &fork["id"]).collect::<Vec<_>>(), [&new], "{explained}");
    let new = new.as_str().expect("an id");
    let explained = world.get(&format!("/v1/tasks/{new}/explain")).await.json();
    assert_eq!(explained["task"]["forked_from"]["id"], task.as_str());
    assert_eq!(explained["stands"]["state"], "completed", "all had settled: {explained}");
}

#[tokio::test]
async fn another_plan_keeps_the_steps_whose_names_it_has() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let steps = json!([{ "id": "find", "uses": "echo" },
        { "id": "check", "uses": "echo", "needs": ["find"],
          "with": { "price": "${{ steps.find.output.price }}" } }]);
    let wanted = json!({ "plan": { "kind": "offer", "steps": steps } });
    let new = fork(&world, &task, wanted).await;
    assert_eq!(run(&world, &new, "check", json!(null)).await["input"], json!({ "price": 10 }));
    let wrong = json!({ "plan": { "kind": "offer", "steps": [] } });
    let refused = world.post(&format!("/v1/tasks/{task}/forks"), &wrong).await;
    assert_eq!(refused.problem(), "invalid_plan", "{}", refused.json());
    let refused = world.post(&format!("/v1/tasks/{task}/forks"), &json!({ "from": "x" })).await;
    assert_eq!(refused.status, 404, "{}", refused.json());
}

#[tokio::test]
async fn what_was_approved_or_needed_no_approval_does_not_count_for_new_values() {
    let world = TestApi::open().await;
    let steps = json!([
        { "id": "ask", "uses": "approval", "if": "input.usd > 100",
          "with": { "says": "Pay?", "input": { "usd": "${{ input.usd }}" } } },
        { "id": "pay", "uses": "echo", "with": { "usd": "${{ input.usd }}" } },
    ]);
    let plan = json!({ "kind": "pay", "input": { "usd": 10 }, "steps": steps });
    let task = world.submit(&plan).await;
    run(&world, &task, "pay", json!("paid")).await;
    let path = format!("/v1/tasks/{task}/forks");
    for changed in [json!({ "input": { "usd": 9000 } }), json!({ "plan": plan })] {
        let refused = world.post(&path, &changed).await;
        assert_eq!(refused.problem(), "not_applicable", "{}", refused.json());
    }
    fork(&world, &task, json!({ "from": "0", "input": { "usd": 9000 } })).await;
    fork(&world, &task, json!({})).await;
}

#[tokio::test]
async fn only_the_source_undoes_an_inherited_effect_and_its_previews_name_the_forks() {
    let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "1h" } });
    let pay = with(step("pay", &[]), json!({ "undo": { "uses": "echo", "with": {} } }));
    let source = Scenario::start(json!([pay, wait])).await;
    source.pay("pay", 10).await;
    let fork = source.fork(json!({})).await;

    for (mode, is_named) in [("undo", true), ("halt", false)] {
        let preview = source.get(&format!("stop-plan?mode={mode}")).await["text"].to_string();
        assert_eq!(preview.contains(&fork.task), is_named, "{preview}");
    }
    for (undo, forks) in [(true, json!([fork.task])), (false, Value::Null)] {
        let request = json!({ "to": "pay", "undo_all": undo });
        assert_eq!(source.ok("own", "rewind/plan", request).await["forks"], forks);
    }

    let preview = fork.get("stop-plan?mode=undo").await["text"].to_string();
    assert!(preview.contains(&format!("only task {}, which sent it", source.task)), "{preview}");
    let landed = &fork.get("explain").await["landed"];
    assert_ne!(landed["effects"][0]["can_be_undone"], true, "{landed}");
    assert!(landed["text"].to_string().contains("only that task can undo it"), "{landed}");
}

#[tokio::test]
async fn the_undo_preview_of_a_fork_names_the_source_that_has_taken_its_receipt() {
    let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "1h" } });
    let pay = with(step("pay", &[]), json!({ "undo": { "uses": "echo", "with": {} } }));
    let source = Scenario::start(json!([pay, wait])).await;
    source.ok("own", "pause", json!({})).await;
    let fork = source.fork(json!({})).await;
    assert_eq!(fork.pay("pay", 10).await["do"], "send");
    let request = json!({ "to": "pay", "undo_all": true });
    assert_eq!(fork.ok("own", "rewind/plan", request.clone()).await["forks"], Value::Null);

    source.ok("own", "resume", json!({})).await;
    assert_eq!(source.pay("pay", 10).await["do"], "kept");
    assert_eq!(fork.ok("own", "rewind/plan", request).await["forks"], json!([source.task]));
    let preview = fork.get("stop-plan?mode=undo").await["text"].to_string();
    assert!(preview.contains(&format!("undone side effects: {}", source.task)), "{preview}");
}
