//! Tasks that are taken back over HTTP: what is undone, what was wrong, and what reads that.

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_engine::queries::verify::verify;

use super::TestApi;

/// Finds a price in a region, reports it, and mails the report.
fn offer() -> Value {
    json!({ "kind": "offer", "input": { "region": "us", "name": "ana" }, "steps": [
        { "id": "greet", "uses": "echo", "with": { "name": "${{ input.name }}" } },
        { "id": "find", "uses": "echo", "with": { "region": "${{ input.region }}" } },
        { "id": "mail", "uses": "echo", "needs": ["find", "greet"],
          "with": { "price": "${{ steps.find.output.price }}" },
          "effect": { "class": "idempotent" },
          "undo": { "uses": "echo", "with": {
              "was": "${{ steps.find.output.price }}", "in": "${{ input.region }}",
              "receipt": "${{ effect.receipt }}" } } },
    ]})
}

/// Runs the next step, which must be this one, and gives what it was asked to do.
async fn run(world: &TestApi, step: &str, output: Value) -> Value {
    let claim = world.claim().await;
    assert_eq!(claim["step"], step, "{claim}");
    let done = world.complete(&claim, json!({ "status": "succeeded", "output": output })).await;
    assert_eq!(done.status, 200, "{}", done.json());
    claim["input"].clone()
}

/// Asks what a rewind would do, and does that.
async fn rewind(world: &TestApi, task: &str, body: Value) -> Value {
    let path = format!("/v1/tasks/{task}/rewind");
    let plan = world.post(&format!("{path}/plan"), &body).await;
    assert_eq!(plan.status, 200, "{}", plan.json());
    let mut confirmed = body;
    confirmed["digest"] = plan.json()["digest"].clone();
    let done = world.post(&path, &confirmed).await;
    assert_eq!(done.status, 200, "{}", done.json());
    plan.json()
}

async fn offered(world: &TestApi) -> String {
    let task = world.submit(&offer()).await;
    assert_eq!(run(world, "find", json!({ "price": 10 })).await, json!({ "region": "us" }));
    assert_eq!(run(world, "greet", json!("Dear ana")).await, json!({ "name": "ana" }));
    assert_eq!(run(world, "mail", json!("sent")).await, json!({ "price": 10 }));
    // The end is written for a moment longer.
    while world.get(&format!("/v1/tasks/{task}/rewind?to=find")).await.status != 200 {}
    task
}

#[tokio::test]
async fn a_corrected_input_is_read_by_what_runs_again_and_not_by_what_undoes() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let wanted = json!({ "input": { "region": "eu" }, "undo": ["mail"] });
    let plan = rewind(&world, &task, wanted).await;
    assert_eq!((&plan["steps"], &plan["reopens"]), (&json!(["find", "mail"]), &json!(true)));
    assert_eq!(plan["effects"][0]["undone"], true, "{plan}");

    let undo = run(&world, "mail~undo-1", Value::Null).await;
    assert_eq!(undo, json!({ "was": 10, "in": "us", "receipt": "sent" }));
    assert_eq!(run(&world, "find", json!({ "price": 12 })).await, json!({ "region": "eu" }));
    assert_eq!(run(&world, "mail", json!("sent")).await, json!({ "price": 12 }));
    let seen = world.get(&format!("/v1/tasks/{task}")).await.json();
    assert_eq!(seen["state"], "completed", "{seen}");
    let id = TaskId::parse(&task).unwrap();
    assert_eq!(verify(world.api.engine(), &id).await.unwrap().faults, []);
}

#[tokio::test]
async fn a_corrected_output_is_what_the_step_has_given() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let wanted =
        json!({ "output": { "step": "find", "value": { "price": 11 } }, "undo_all": true });
    assert_eq!(rewind(&world, &task, wanted).await["steps"], json!(["mail"]));
    assert_eq!(run(&world, "mail~undo-1", Value::Null).await["was"], 10);
    assert_eq!(run(&world, "mail", json!("sent")).await, json!({ "price": 11 }));
    let step = world.get(&format!("/v1/tasks/{task}/steps/find")).await.json();
    assert_eq!((&step["output"], &step["state"]), (&json!({ "price": 11 }), &json!("succeeded")));
    let id = TaskId::parse(&task).unwrap();
    assert_eq!(verify(world.api.engine(), &id).await.unwrap().faults, []);
}

#[tokio::test]
async fn of_two_people_one_is_refused_with_what_is_now_true() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let path = format!("/v1/tasks/{task}/rewind");
    let mut first = json!({ "to": "greet" });
    first["digest"] = world.post(&format!("{path}/plan"), &first).await.json()["digest"].clone();
    rewind(&world, &task, json!({ "to": "find" })).await;

    let refused = world.post(&path, &first).await;
    assert_eq!((refused.status.as_u16(), refused.problem().as_str()), (409, "plan_moved"));
    let now = &refused.json()["rewind_plan"];
    assert_eq!((&now["steps"], &now["reopens"]), (&json!(["greet", "mail"]), &json!(false)));
    assert_ne!(now["digest"], first["digest"]);
}

#[tokio::test]
async fn a_task_goes_back_to_a_checkpoint() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let page = world.get(&format!("/v1/tasks/{task}/checkpoints")).await.json();
    let found = page["checkpoints"][0]["sequence"].to_string();
    let plan = rewind(&world, &task, json!({ "to": found })).await;
    assert_eq!(plan["steps"], json!(["greet", "mail"]));
}

#[tokio::test]
async fn what_makes_no_sense_is_refused_by_its_field() {
    let world = TestApi::open().await;
    let task = offered(&world).await;
    let path = format!("/v1/tasks/{task}/rewind/plan");
    for (body, pointer) in [
        (json!({ "to": "find", "input": { "region": "eu" } }), "/to"),
        (json!({ "input": { "place": "eu" } }), "/input/place"),
        (json!({ "input": {} }), "/input"),
        (json!({ "undo": ["x y"] }), "/undo/0"),
    ] {
        let refused = world.post(&path, &body).await;
        assert_eq!(refused.status, 422, "{body}: {}", refused.json());
        assert_eq!(refused.json()["errors"][0]["pointer"], pointer, "{body}");
    }
    let unknown = json!({ "output": { "step": "nowhere", "value": 1 } });
    for body in [json!({ "to": "nowhere" }), unknown] {
        assert_eq!(world.post(&path, &body).await.status, 404, "{body}");
    }
    let body = json!({ "to": "find", "undo": ["mail/other"] });
    let refused = world.post(&path, &body).await.json();
    assert!(refused["detail"].as_str().unwrap().contains("`mail/other`"), "{refused}");
    let refused = world.post(&format!("/v1/tasks/{task}/rewind"), &json!({ "to": "find" })).await;
    assert_eq!(refused.json()["errors"][0]["pointer"], "/digest");
}
