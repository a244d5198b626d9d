//! Outcomes of workers outside: values that some encoding on the way would change, and sizes and
//! waits at their limits.

use serde_json::{Value, json};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::state::outcome::MESSAGE_BYTES_MAX;
use standfast_domain::state::record::{Key, Payload, Record};
use standfast_domain::time::Time;

use super::{JSON, TestApi, chain, request};

fn complete_path(claim: &Value) -> String {
    let (task, step) = (claim["task"].as_str().unwrap(), claim["step"].as_str().unwrap());
    format!("/v1/claims/{task}/{step}/complete")
}

/// Writes the end of an attempt around an outcome that is sent as it is written.
fn body(claim: &Value, outcome: &str) -> String {
    let (attempt, epoch) = (&claim["attempt"], &claim["epoch"]);
    format!(r#"{{"worker":"w","attempt":{attempt},"epoch":{epoch},"outcome":{outcome}}}"#)
}

#[tokio::test]
async fn values_pass_through_templates_and_outputs_as_they_are() {
    let world = TestApi::open().await;
    for text in [
        "[]",
        r#"{"a":[]}"#,
        "9007199254740993",
        "18446744073709551615",
        "1.0",
        "1e308",
        r#""\u0000""#,
        r#""${{ input.v }}""#,
    ] {
        let value: Value = serde_json::from_str(text).unwrap();
        let mut plan = chain(&["a", "b"]);
        plan["input"] = json!({"v": value});
        plan["steps"][0]["with"] = json!({"in": "${{ input.v }}"});
        plan["steps"][1]["with"] = json!({"in": "${{ steps.a.output }}"});
        let task = world.submit(&plan).await;
        for step in ["a", "b"] {
            let claim = world.claim().await;
            assert_eq!(claim["input"]["in"].to_string(), value.to_string(), "{text} into {step}");
            let outcome = body(&claim, &format!(r#"{{"status":"succeeded","output":{text}}}"#));
            let done = world.send(request("POST", &complete_path(&claim), &[JSON], outcome)).await;
            assert_eq!(done.status, 200, "{text}: {}", done.json());
        }
        let report = world.get(&format!("/v1/tasks/{task}/verify")).await.json();
        assert_eq!(report["ok"], true, "{text}: {report}");
    }
}

#[tokio::test]
async fn an_outcome_that_json_cannot_carry_is_refused_and_the_attempt_goes_on() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let claim = world.claim().await;
    let events = format!("/v1/tasks/{task}/events");
    let before = world.get(&events).await.json();
    for value in ["NaN", "-Infinity", "1e400", "18446744073709551616", r#""\ud800""#] {
        let outcome = format!(r#"{{"status":"succeeded","output":[{value}]}}"#);
        let outcome = body(&claim, &outcome);
        let refused = world.send(request("POST", &complete_path(&claim), &[JSON], outcome)).await;
        assert_eq!(refused.status, 400, "{value}: {}", refused.json());
        assert_eq!(refused.problem(), "invalid_json", "{value}");
    }
    assert_eq!(world.get(&events).await.json(), before);
    assert_eq!(world.complete(&claim, json!({"status": "succeeded"})).await.status, 200);
}

#[tokio::test]
async fn an_output_beyond_the_inline_limit_goes_to_the_blobs() {
    let world = TestApi::open().await;
    for (bytes, inline) in [(OUTPUT_INLINE_BYTES_MAX, true), (OUTPUT_INLINE_BYTES_MAX + 1, false)] {
        let task = world.submit(&chain(&["a"])).await;
        let claim = world.claim().await;
        let output = json!("x".repeat(bytes - 2)); // without its quotes
        let done = world.complete(&claim, json!({"status": "succeeded", "output": output})).await;
        assert_eq!(done.status, 200, "{bytes}: {}", done.json());
        let step = world.get(&format!("/v1/tasks/{task}/steps/a")).await.json();
        assert_eq!((&step["state"], &step["output"]), (&json!("succeeded"), &output));
        let (task, key) =
            (TaskId::parse(&task).unwrap(), Key::Output(StepId::new("a").unwrap(), 1));
        let stored = world.api.engine().read(&task, std::slice::from_ref(&key)).await.unwrap();
        let stored = stored.get(&key).cloned().flatten();
        let is_inline = matches!(stored, Some(Record::Payload(Payload::Inline(_))));
        assert_eq!(is_inline, inline, "{bytes} bytes: {stored:?}");
    }
}

#[tokio::test]
async fn a_long_message_is_cut_and_not_lost() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let claim = world.claim().await;
    let message = format!("begin {}", "é".repeat(MESSAGE_BYTES_MAX));
    let outcome = json!({"status": "failed", "class": "permanent", "message": message});
    assert_eq!(world.complete(&claim, outcome).await.status, 200);
    let step = world.get(&format!("/v1/tasks/{task}/steps/a")).await.json();
    let kept = step["failure"]["message"].as_str().unwrap();
    assert!(kept.starts_with("begin é") && kept.len() <= MESSAGE_BYTES_MAX, "{kept}");
}

#[tokio::test]
async fn a_wait_that_a_worker_asks_for_never_overflows_to_now() {
    const DAY: i64 = 86_400_000;
    let at = |text: &Value| Time::parse_rfc3339(text.as_str().unwrap()).unwrap().0;
    let world = TestApi::open().await;
    for wait in [u64::MAX, i64::MAX as u64, 315_576_000_000] {
        let mut plan = chain(&["a"]);
        plan["steps"][0]["retry"] = json!({"max_attempts": 3, "backoff": "0s"});
        let task = world.submit(&plan).await;
        let claim = world.claim().await;
        let outcome = json!({
            "status": "failed", "class": "retryable", "message": "no", "retry_after_ms": wait,
        });
        assert_eq!(world.complete(&claim, outcome).await.status, 200);
        let step = world.get(&format!("/v1/tasks/{task}/steps/a")).await.json();
        assert_eq!(step["state"], "retrying", "{wait}: {step}");
        let after = at(&step["retry_at"]) - at(&step["since"]);
        assert!((DAY..=3_660 * DAY).contains(&after), "{wait}: {step}");
    }
}

#[tokio::test]
async fn a_step_shows_what_it_runs_with_once_it_is_ready() {
    let world = TestApi::open().await;
    let mut plan = chain(&["a", "b"]);
    plan["input"] = json!({"name": "ana"});
    plan["steps"][0]["with"] = json!({"text": "for ${{ input.name }}"});
    plan["steps"][1]["with"] = json!({"count": 1});
    let task = world.submit(&plan).await;
    let step = async |step| world.get(&format!("/v1/tasks/{task}/steps/{step}")).await.json();
    assert_eq!(step("a").await["input"], json!({"text": "for ana"}));
    assert_eq!(step("b").await["input"], json!(null));
    let claim = world.claim().await;
    world.complete(&claim, json!({"status": "succeeded"})).await;
    assert_eq!(step("b").await["input"], json!({"count": 1}));
}
