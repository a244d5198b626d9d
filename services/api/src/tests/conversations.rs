//! Races between a turn and the commands of its conversation.

use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, RewindRequest, RewindTarget};
use standfast_domain::state::view::View;
use standfast_engine::EngineError;

use super::functions::call;
use super::scenario::{Scenario, step, with};

async fn send(scenario: &Scenario) {
    let options = json!({ "conversation": { "busy": "steer" }, "wait_for_handlers": true });
    let body = json!({ "message": 1, "options": options });
    scenario.ok("own", "/v1/conversations/other/messages?key=k", body).await;
}

/// Makes a call that reads or changes the conversation.
async fn record(turn: &Scenario, main: &Value, kind: &str, seen: usize, args: Value) {
    let call = with(call(kind, seen, args), json!({ "kind": kind }));
    let request = json!({ "from": seen, "runtime": 2, "cleanup": [], "calls": [call] });
    turn.report(main, "sync", request).await;
}

async fn finish(turn: &Scenario, main: &Value, seen: usize) {
    record(turn, main, "save", seen, json!({ "value": [] })).await;
    turn.complete(main, json!({})).await;
}

/// Sends a message, and runs its turn up to the return of its function.
async fn begin_turn(scenario: &Scenario) -> (Scenario, Value) {
    send(scenario).await;
    let main = scenario.claim("main").await;
    for (seen, kind) in ["state", "value"].into_iter().enumerate() {
        record(scenario, &main, kind, seen, Value::Null).await;
    }
    (scenario.of(&main["task"]), main)
}

#[tokio::test]
async fn a_rewind_that_commits_after_the_close_runs_nothing_beside_the_next_turn() {
    let scenario = Scenario::start(json!([step("a", &[])])).await;
    scenario.run("a", json!({})).await;
    let (old, main) = begin_turn(&scenario).await;
    finish(&old, &main, 2).await;
    old.assert_state("completed").await;
    scenario.ok("own", "/v1/conversations/other/close?key=k", json!({})).await;
    let (new, main) = begin_turn(&scenario).await;

    // The use case has checked the conversation before the close, and only now sends its command.
    let rewind = async |digest| {
        let to = RewindTarget::Step(StepId::new("value").unwrap());
        let command = Command::Rewind(Box::new(RewindRequest { to, digest, ..Default::default() }));
        old.world.api.engine().execute(&old.id(), command, Principal::system(), Vec::new()).await
    };
    let Err(EngineError::Refused(CommandRejection::RewindNotConfirmed(preview))) =
        rewind(None).await
    else {
        panic!("expected a preview")
    };
    rewind(Some(preview.digest)).await.unwrap();

    assert!(scenario.claims_nothing().await);
    old.assert_state("cancelled").await;
    finish(&new, &main, 2).await;
    new.assert_state("completed").await;
}

#[tokio::test]
async fn a_mailbox_is_reloaded_if_its_turn_has_read_a_newer_message() {
    let scenario = Scenario::start(json!([step("a", &[])])).await;
    scenario.run("a", json!({})).await;
    let (turn, main) = begin_turn(&scenario).await;
    let (other, id, by) = (turn.world.second_api().await, turn.id(), Principal::system());
    let read = |view: &View| Ok(view.header()?.turn().unwrap().mailbox.clone());
    let mailbox = other.api.engine().query(&id, read).await.unwrap();
    turn.idle().await;

    // The other process has loaded the mailbox, and is about to read the turn.
    let pause = turn.world.store.pause_before_read("header".to_owned());
    let (stopped, ()) = tokio::join!(other.api.engine().stop_turn(&mailbox, 1, &by), async {
        pause.wait().await;
        send(&scenario).await;
        record(&turn, &main, "messages", 2, Value::Null).await;
        finish(&turn, &main, 3).await;
        pause.wait().await;
    });
    assert!(!stopped.unwrap());
    turn.assert_state("completed").await;
    let path = "/v1/conversations/other/messages?key=k";
    let messages = scenario.send("own", "GET", path, Value::Null).await.json();
    assert_eq!(messages["messages"][1]["status"], "steered");
}
