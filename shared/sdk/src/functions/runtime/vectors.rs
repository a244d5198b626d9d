//! The test vectors that all SDKs share.

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, select_all};
use serde_json::{Value, json};

use super::Exit;
use super::identity::{CallIds, fingerprint, root_prefix};
use super::sharing::Difference;
use crate::functions::{StepOptions, Task, call, patched, scope};
use crate::testing::replay::Recording;

fn cases(section: &str) -> Vec<Value> {
    let file = include_str!("../../../../sdks/vectors/functions.json");
    items(&serde_json::from_str::<Value>(file).unwrap()[section]).cloned().collect()
}

fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().unwrap().iter()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

#[test]
fn ids() {
    for case in cases("ids") {
        let mut ids = CallIds::default();
        for call in items(&case["calls"]) {
            let path: Vec<_> = items(&call["scopes"]).chain([&call["name"]]).map(text).collect();
            let name = format!("{}{}", root_prefix(text(&case["step"])), path.join("."));
            assert_eq!(ids.next(&name), call["id"]);
        }
    }
}

#[test]
fn fingerprints() {
    for case in cases("fingerprints") {
        assert_eq!(fingerprint(text(&case["target"]), &case["args"]), case["fingerprint"]);
    }
}

#[test]
fn shared_arguments() {
    for case in cases("shared") {
        let Difference { sent, shared, .. } = Difference::new(&case["base"], &case["args"]);
        assert_eq!((&sent, &json!(shared)), (&case["sent"], &case["shared"]), "{}", case["name"]);
    }
}

fn interpret(script: &Value) -> BoxFuture<'_, Value> {
    async move {
        if script.is_array() {
            let mut results = Vec::new();
            for operation in items(script) {
                results.push(interpret(operation).await);
            }
            Value::Array(results)
        } else if let Some(branches) = script.get("all") {
            join_all(items(branches).map(interpret)).await.into()
        } else if let Some(branches) = script.get("race") {
            select_all(items(branches).map(interpret)).await.0
        } else if let Some(name) = script.get("scope") {
            scope(text(name), interpret(&script["do"])).await
        } else if let Some(name) = script.get("patched") {
            patched(text(name)).into()
        } else {
            call(text(&script["call"]), &script["args"], StepOptions::new()).await.unwrap()
        }
    }
    .boxed()
}

#[tokio::test]
async fn replay() {
    let task = Task::new("script", |script: Value| async move { Ok(interpret(&script).await) });
    for case in cases("replay") {
        let page = json!({
            "function": "script", "input": case["script"], "length": items(&case["entries"]).len(),
            "entries": case["entries"], "open": case["open"],
        });
        let page = serde_json::from_value(page).unwrap();
        let (exit, _, request) = Recording::replay(&task.definition, "main", &page).await;
        let calls = request.calls.iter().map(|it| json!({ "id": it.step["id"], "seen": it.seen }));
        let actual = match (exit, &request.missing) {
            (Exit::Returned(output), _) => json!({ "output": output.unwrap() }),
            (_, Some(missing)) => json!({ "missing": missing }),
            _ => json!({ "calls": calls.collect::<Value>() }),
        };
        assert_eq!(actual, case["expect"], "{}", case["name"]);
    }
}
