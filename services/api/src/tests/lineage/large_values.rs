//! An input, signal or message may be as large as a step's result.

use serde_json::{Value, json};
use standfast_domain::json::VALUE_BYTES_MAX;
use standfast_domain::state::view::View;

use super::{Function, Scenario, call, with};
use crate::tests::scenario::step;

const MESSAGES: &str = "/v1/conversations/other/messages?key=k";

/// Returns a value that is too large for a task's own records.
fn large(letter: &str) -> Value {
    json!(letter.repeat(300_000))
}

async fn idle_installation() -> Scenario {
    let scenario = Scenario::start(json!([step("a", &[])])).await;
    scenario.run("a", json!({})).await;
    scenario
}

async fn send_message(scenario: &Scenario, message: Value) {
    let options = json!({ "conversation": { "busy": "steer" }, "wait_for_handlers": true });
    scenario.ok("own", MESSAGES, json!({ "message": message, "options": options })).await;
}

async fn listed(scenario: &Scenario, query: &str) -> Vec<Value> {
    let mut page = scenario.get(&format!("{MESSAGES}{query}")).await;
    serde_json::from_value(page["messages"].take()).unwrap()
}

impl Function {
    async fn last_output(&self) -> Value {
        let path = format!("steps/main/journal?from={}", self.seen - 1);
        self.task.get(&path).await["entries"][0]["output"].take()
    }
}

#[tokio::test]
async fn a_function_receives_a_large_input_also_in_a_fork() {
    let input = json!({ "text": large("a") });
    let function = Function::start(json!({ "input": input })).await;
    assert!(function.claim["input"] == input && function.task.get("input").await == input);
    let meta_bytes = |view: &View| Ok(json!(view.meta()?).to_string().len());
    let engine = function.task.world.api.engine();
    assert!(engine.query(&function.task.id(), meta_bytes).await.unwrap() < 1_000);
    function.finish().await;
    let changed = json!({ "text": large("b") });
    let fork = function.task.fork(json!({ "from": "0", "input": changed })).await;
    let fork = Function::claim(&fork).await;
    assert!(fork.claim["input"] == changed);
    fork.finish().await;
}

#[tokio::test]
async fn templates_read_a_large_input_before_and_after_its_correction() {
    let steps = json!([{ "id": "a", "uses": "echo", "with": { "text": "${{ input.text }}" } }]);
    let task =
        Scenario::start_with(steps, json!({ "input": { "text": large("a"), "n": 1 } })).await;
    assert!(task.run("a", json!({})).await["input"]["text"] == large("a"));
    task.rewind(json!({ "input": { "text": large("b") } })).await;
    assert!(task.run("a", json!({})).await["input"]["text"] == large("b"));
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_large_signal_waits_for_the_next_generation() {
    let mut function = Function::begin().await;
    function.task.ok("own", "signals", json!({ "name": "go", "payload": large("a") })).await;
    let mut next = function.continue_as_new(json!({})).await;
    next.wait_for("go", "go").await;
    assert!(next.last_output().await == large("a"));
    next.finish().await;
}

#[tokio::test]
async fn a_kept_signal_starts_its_task_with_a_large_input_and_payload() {
    let scenario = idle_installation().await;
    let input = json!({ "text": large("a") });
    let start = json!({ "function": "other", "wait_for_handlers": true, "input": input });
    let signal = json!({ "name": "go", "key": "k", "payload": large("b"), "start": start });
    scenario.ok("own", "/v1/signals", signal).await;
    let mut function = Function::claim(&scenario).await;
    assert!(function.claim["input"] == input);
    function.wait_for("go", "go").await;
    assert!(function.last_output().await == large("b"));
    function.finish().await;
}

#[tokio::test]
async fn large_messages_start_and_steer_a_turn_and_follow_its_correction() {
    let scenario = idle_installation().await;
    send_message(&scenario, large("a")).await;
    let mut turn = Function::next_turn(&scenario).await;
    assert!(turn.claim["input"]["message"] == large("a"));
    send_message(&scenario, large("b")).await;
    let messages = with(call("messages", 1, Value::Null), json!({ "kind": "messages" }));
    turn.task.make(&turn.claim, messages).await;
    turn.seen += 1;
    assert!(turn.last_output().await[0]["message"] == large("b"));
    turn.finish().await;
    for corrected in [large("c"), json!("small")] {
        turn.task.rewind(json!({ "input": { "message": corrected } })).await;
        turn.task.idle().await;
        let messages = listed(&scenario, "").await;
        assert!(messages[0]["payload"] == corrected && messages[1]["payload"] == large("b"));
    }
}

#[tokio::test]
async fn a_page_of_large_messages_ends_early() {
    let scenario = idle_installation().await;
    for length in [1, VALUE_BYTES_MAX - 2, 1] {
        send_message(&scenario, json!("x".repeat(length))).await;
    }
    for (query, expected) in [("&from=1", [1, 2]), ("", [2, 3])] {
        let numbers = listed(&scenario, query).await.into_iter().map(|it| it["number"].clone());
        assert_eq!(Vec::from_iter(numbers), expected, "{query}");
    }
}

#[tokio::test]
async fn a_large_receipt_outlives_the_task_from_which_it_was_taken() {
    let mut source = Function::begin().await;
    let mut fork = Function::claim(&source.task.fork(json!({})).await).await;
    let intend = async |task: &Scenario| {
        let claim = task.claim("pay").await;
        let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
        (task.report(&claim, "effects/pay", intent).await, claim)
    };
    source.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    let (_, claim) = intend(&source.task).await;
    source.task.report(&claim, "effects/pay/receipt", json!({ "receipt": large("r") })).await;
    source.task.complete(&claim, json!({})).await;
    source.finish().await;

    fork.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    let (told, claim) = intend(&fork.task).await;
    assert!(told["do"] == "kept" && told["receipt"] == large("r"));
    fork.task.complete(&claim, json!({})).await;
    fork.finish().await;

    source.task.idle().await;
    assert_eq!(source.task.send("own", "DELETE", "", Value::Null).await.status, 200);
    let mut fork = fork.restart().await;
    fork.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    let (told, _) = intend(&fork.task).await;
    assert!(told["do"] == "kept" && told["receipt"] == large("r"));
}
