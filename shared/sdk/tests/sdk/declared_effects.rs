//! A handler whose step declares an effect runs under an intent.

use serde_json::{Value, json};
use standfast_sdk::{Context, EffectClass, HandlerError};

use crate::support::{ScriptedApi, ScriptedResponse, claim, ok, problem};
use crate::worker::{api, run_until, worker};

fn declared() -> ScriptedResponse {
    let effect = json!({"class": "irreversible", "key": "t/s/main/1"});
    claim(json!({"effect": effect, "attempt_deadline_ms": 900_000}))
}

fn responding(intent: Value) -> ScriptedApi {
    api(declared, move |call| match call.is("/receipt") || call.is("/not-landed") {
        true => Some(ok(json!({"state": "running"}))),
        false if call.is("/reserve") => Some(problem(409, "limit_reached")),
        false => call.path.contains("/effects/").then(|| ok(intent.clone())),
    })
}

fn sending() -> ScriptedApi {
    responding(json!({"do": "send", "key": "k"}))
}

async fn fail(_: Context, _: Value) -> Result<(), HandlerError> {
    Err(HandlerError::retryable("connection reset"))
}

#[tokio::test]
async fn the_outcome_is_the_receipt_and_is_replayed_without_the_handler() {
    let pay = |context: Context, _: Value| async move {
        context.add_step(json!({"id": "mail", "uses": "h"}));
        context.checkpoint("paid");
        context.set_result(7)?;
        Ok(json!({"id": context.effect_key()}))
    };
    let api = sending();
    let first = run_until(&api, worker(&api).handler("h", pay), "/complete", 1).await[0].json();
    assert_eq!(api.calls("/main.handler")[0].json()["request_timeout_ms"], 900_000);
    let receipt = api.calls("/main.handler/receipt")[0].json()["receipt"].take();
    assert_eq!(receipt["id"], "k");

    let api = responding(json!({"do": "kept", "receipt": receipt}));
    let again = run_until(&api, worker(&api).handler("h", fail), "/complete", 1).await[0].json();
    assert_eq!((&again["outcome"], &again["result"]), (&first["outcome"], &json!(7)));
}

#[tokio::test]
async fn a_failure_leaves_the_effect_uncertain_unless_nothing_was_sent() {
    let api = sending();
    run_until(&api, worker(&api).handler("h", fail), "/complete", 1).await;
    let counts = ["/main.handler", "/receipt", "/not-landed"].map(|path| api.calls(path).len());
    assert_eq!(counts, [1, 0, 0]);

    let api = sending();
    let mistyped = |_: Context, cents: u32| async move { Ok(cents) };
    run_until(&api, worker(&api).handler("h", mistyped), "/complete", 1).await;
    assert_eq!(api.calls("/main.handler/not-landed").len(), 1);

    let api = sending();
    let costly = |context: Context, _: Value| async move { Ok(context.reserve_cost(1).await?) };
    run_until(&api, worker(&api).handler("h", costly), "/complete", 1).await;
    assert_eq!(api.calls("/main.handler/not-landed").len(), 1);
}

#[tokio::test]
async fn a_handlers_own_effect_replaces_the_intent() {
    let pay = |context: Context, _: Value| async move {
        context.effect("main", EffectClass::Irreversible, 1, |_, _| async { Ok(7) }).await
    };
    let api = sending();
    let calls = run_until(&api, worker(&api).handler("h", pay), "/complete", 1).await;
    assert_eq!(calls[0].json()["outcome"]["output"], 7);
    let calls = api.calls("");
    let paths: Vec<_> = calls.iter().filter_map(|it| it.path.split("/effects/").nth(1)).collect();
    assert_eq!(paths, ["main.handler", "main.handler/not-landed", "main", "main/receipt"]);
}
