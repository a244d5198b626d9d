//! Races between the rewind of a turn and the commands of its conversation.

use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, RewindRequest, RewindTarget};
use standfast_engine::EngineError;

use super::functions::call;
use super::scenario::{Scenario, step, with};

/// Sends a message, and runs its turn up to the return of its function.
async fn begin_turn(scenario: &Scenario) -> (Scenario, Value) {
    let body =
        json!({ "message": 1, "options": { "conversation": {}, "wait_for_handlers": true } });
    scenario.ok("own", "/v1/conversations/other/messages?key=k", body).await;
    let main = scenario.claim("main").await;
    for (seen, kind) in ["state", "value"].into_iter().enumerate() {
        let call = with(call(kind, seen, Value::Null), json!({ "kind": kind }));
        let request = json!({ "from": seen, "runtime": 2, "cleanup": [], "calls": [call] });
        scenario.report(&main, "sync", request).await;
    }
    (scenario.of(&main["task"]), main)
}

#[tokio::test]
async fn a_rewind_that_commits_after_the_close_runs_nothing_beside_the_next_turn() {
    let scenario = Scenario::start(json!([step("a", &[])])).await;
    scenario.run("a", json!({})).await;
    let (old, main) = begin_turn(&scenario).await;
    old.complete(&main, json!({})).await;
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
    new.complete(&main, json!({})).await;
    new.assert_state("completed").await;
}
