//! Clients on real WebSocket connections.

use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::Role;

use super::scenario::with;
use super::socket::TestSocket;
use super::{TestApi, chain, request};

const PATH: &str = "/v1/connect";

fn submit(plan: &Value) -> Value {
    json!({"type": "submit", "id": 1, "body": {"tasks": [{"plan": plan}]}})
}

fn results(id: u64, task: &Value) -> Value {
    json!({"type": "results", "id": id, "body": {"tasks": [task], "wait_ms": 30_000}})
}

async fn start(client: &mut TestSocket, message: Value) -> Value {
    let mut response = client.call(message).await;
    assert_eq!((&response["id"], &response["status"]), (&json!(1), &json!(200)), "{response}");
    response["body"]["results"][0]["submitted"]["id"].take()
}

async fn succeed(world: &TestApi, output: Value) {
    let outcome = json!({"status": "succeeded", "output": output});
    assert_eq!(world.complete(&world.claim().await, outcome).await.status, 200);
}

#[tokio::test]
async fn a_client_starts_a_task_and_receives_its_result_unless_it_cancels_the_wait() {
    let world = TestApi::open().await;
    let mut client = TestSocket::open(&world, PATH, None).await;
    let task = start(&mut client, submit(&chain(&["a"]))).await;
    let cancel = json!({"type": "cancel", "id": 2});
    client.send(format!("{}\n{cancel}\n{}", results(2, &task), results(3, &task))).await;
    start(&mut client, submit(&chain(&["b"]))).await; // the API has read the earlier frame
    succeed(&world, json!("two\nlines")).await;
    succeed(&world, json!("two\nlines")).await;
    let line = client.receive("line").await;
    assert_eq!((&line["id"], &line["body"]["task"]), (&json!(3), &task));
    assert_eq!(line["body"]["result"]["output"], "two\nlines");
    let end = client.receive("response").await;
    assert_eq!(end, json!({"type": "response", "id": 3, "status": 200, "body": {}}));
    assert_eq!(client.inbox, [] as [Value; 0]);
}

#[tokio::test]
async fn each_message_acts_in_its_own_tenant() {
    let world = TestApi::open().await;
    let mut client = TestSocket::open(&world, PATH, None).await;
    let tenant = |name: &str| json!({"headers": {"Standfast-Tenant": name}});
    let task = start(&mut client, with(submit(&chain(&["a"])), tenant("north"))).await;
    succeed(&world, json!(7)).await;
    client.send(with(results(2, &task), tenant("south"))).await;
    assert_eq!(client.receive("line").await["body"]["problem"]["status"], 404);
    client.send(with(results(3, &task), tenant("north"))).await;
    assert_eq!(client.receive("line").await["body"]["result"]["output"], 7);
}

#[tokio::test]
async fn each_message_needs_the_permissions_that_the_token_has_now() {
    let world = TestApi::open().await;
    let foreign = [("origin", "http://other.example")];
    assert_eq!(world.send(request("GET", PATH, &foreign, "")).await.status, 403);
    let worker = world.token(Role::Worker, "worker:w").await;
    let mut client = TestSocket::open(&world, PATH, Some(&worker)).await;
    assert_eq!(client.call(submit(&chain(&["a"]))).await["status"], 403);

    let principal = Principal::new("service:shop").unwrap();
    let token = world.api.tokens().create(Role::Publisher, &principal, "test").await.unwrap();
    let mut client = TestSocket::open(&world, PATH, Some(&token.secret)).await;
    start(&mut client, submit(&chain(&["a"]))).await;
    world.api.tokens().revoke(&token.id).await.unwrap();
    assert_eq!(client.call(submit(&chain(&["a"]))).await["status"], 401);
}

#[tokio::test]
async fn an_invalid_request_fails_alone_and_an_invalid_message_closes() {
    let world = TestApi::open().await;
    let mut client = TestSocket::open(&world, PATH, None).await;
    let headers = |name: &str, value: &str| json!({"headers": {name: value}});
    for invalid in [
        json!({"type": "submit", "id": 1}),
        json!({"type": "results", "id": 1, "body": {"tasks": 3}}),
        with(submit(&chain(&["a"])), headers("authorization", "Bearer other")),
        with(submit(&chain(&["a"])), headers("standfast-user", "a\nb")),
    ] {
        assert_eq!(client.call(&invalid).await["status"], 422, "{invalid}");
    }
    start(&mut client, submit(&chain(&["a"]))).await;
    client.send(json!({"type": "purge", "id": 1})).await;
    assert_eq!(client.receive("error").await["status"], 422);
}

#[tokio::test]
async fn a_shutdown_ends_open_waits_with_a_response() {
    let world = TestApi::open().await;
    let mut client = TestSocket::open(&world, PATH, None).await;
    let task = start(&mut client, submit(&chain(&["a"]))).await;
    client.send(results(2, &task)).await;
    start(&mut client, submit(&chain(&["b"]))).await; // the API has read the earlier frame
    world.api.shutdown().cancel();
    assert_eq!(client.receive("response").await["id"], 2);
}
