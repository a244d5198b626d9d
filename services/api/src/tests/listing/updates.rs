//! The stream of task updates.

use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::state::record::StopMode;
use standfast_engine::installation::tokens::Role;
use standfast_engine::ports::{Broker, MessageSource, Topic};
use standfast_engine::runtime::update_notices;
use standfast_protocol::paths::UPDATES;
use tokio::time::{sleep, timeout};

use crate::tests::history::SseTestReader;
use crate::tests::{JSON, TestApi, chain, request};

/// Opens a stream, and waits until a process has confirmed that it sends notices.
async fn watch(world: &TestApi, headers: &[(&str, &str)]) -> SseTestReader {
    let mut reader = SseTestReader::open(world, UPDATES, headers).await;
    for _ in 0..2 {
        assert_eq!(reader.next().await.unwrap().1, "resync");
    }
    reader
}

async fn next_tasks(reader: &mut SseTestReader) -> Value {
    loop {
        let (_, kind, data) = reader.next_with_data().await.unwrap();
        if kind == "tasks" {
            return serde_json::from_str::<Value>(&data).unwrap()["tasks"].take();
        }
    }
}

/// Skips ahead in virtual time, so that no pending `resync` absorbs the next change.
async fn settle() {
    tokio::time::pause();
    sleep(Duration::from_secs(1)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_change_by_another_process_is_reported() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let other = world.second_engine();
    update_notices::start(&other);
    let mut reader = watch(&world, &[]).await;
    settle().await;
    let stop = Command::Stop { reason: None, mode: StopMode::Halt };
    let id = TaskId::parse(&task).unwrap();
    other.execute(&id, stop, Principal::local(), Vec::new()).await.unwrap();
    assert_eq!(next_tasks(&mut reader).await, json!([{ "id": task }]));
    world.shutdown.cancel();
    while reader.next().await.is_some() {}
}

#[tokio::test]
async fn a_caller_learns_only_of_its_tasks_and_only_while_its_token_is_valid() {
    let world = TestApi::open().await;
    update_notices::start(world.api.engine());
    let admin = format!("Bearer {}", world.token(Role::Admin, "user:root").await);
    let principal = Principal::new("user:ana").unwrap();
    let token = world.api.tokens().create(Role::Participant, &principal, "test").await.unwrap();
    let ana = format!("Bearer {}", token.secret);
    let submit = async |owner: &str| {
        let steps = json!([{ "id": "a", "uses": "echo", "approval": true }]);
        let plan = json!({ "kind": "k", "owner": owner, "steps": steps }).to_string();
        let headers = [JSON, ("authorization", admin.as_str())];
        world.send(request("POST", "/v1/tasks", &headers, plan)).await.json()["id"].take()
    };
    let mut reader = watch(&world, &[("authorization", &ana)]).await;
    settle().await;
    submit("user:ben").await;
    let own = submit("user:ana").await;
    assert_eq!(next_tasks(&mut reader).await, json!([{ "id": own, "has_holds": true }]));
    assert!(world.api.tokens().revoke(&token.id).await.unwrap());
    submit("user:ana").await;
    assert_eq!(reader.next().await, None);
}

#[tokio::test]
async fn nothing_is_broadcast_before_or_after_a_stream() {
    let world = TestApi::open().await;
    update_notices::start(world.api.engine());
    let broadcasts_of_a_change = async || {
        let source = MessageSource::Control { topic: Topic::Updates, listener: "test".to_owned() };
        let mut notices = world.broker.subscribe(source, 10).await.unwrap();
        world.submit(&chain(&["a"])).await;
        tokio::time::pause();
        let received = timeout(Duration::from_secs(20), notices.next()).await.is_ok();
        tokio::time::resume();
        received
    };
    assert!(!broadcasts_of_a_change().await);
    let reader = watch(&world, &[]).await;
    assert!(broadcasts_of_a_change().await);
    drop(reader);
    tokio::time::pause();
    sleep(Duration::from_secs(16)).await;
    tokio::time::resume();
    assert!(!broadcasts_of_a_change().await);
}
