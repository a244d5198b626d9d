//! Schedules and event triggers, and whose permissions they use.

use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::{Role, TokenGrant};

use super::scenario::with;
use super::{JSON, TestApi, TestResponse, chain, request};

const NIGHTLY: &str = "/v1/schedules/nightly";

fn nightly() -> Value {
    json!({ "cron": "0 3 * * *", "timezone": "Europe/Berlin", "plan": chain(&["a"]),
        "input": { "day": "${{ schedule.time }}" } })
}

impl TestApi {
    async fn put(&self, path: &str, body: &Value) -> TestResponse {
        self.send(request("PUT", path, &[JSON], body.to_string())).await
    }

    async fn send_as(&self, token: &str, method: &str, path: &str, body: Value) -> Value {
        let bearer = format!("Bearer {token}");
        let headers = [JSON, ("authorization", bearer.as_str())];
        self.send(request(method, path, &headers, body.to_string())).await.json()
    }

    async fn input_of(&self, task: &Value) -> Value {
        self.get(&format!("/v1/tasks/{}/input", task.as_str().unwrap())).await.json()
    }
}

#[tokio::test]
async fn a_preview_shows_five_runs_and_saves_nothing() {
    let api = TestApi::open().await;
    let preview = api.post(&format!("{NIGHTLY}/preview"), &nightly()).await.json();
    let runs = preview["next_runs"].as_array().unwrap();
    assert_eq!(runs.len(), 5);
    assert!(runs.iter().all(|time| time.as_str().unwrap().contains("T03:00:00+0")), "{preview}");
    assert_eq!(api.get(NIGHTLY).await.status, 404);
}

#[tokio::test]
async fn a_manual_run_obeys_the_overlap_policy() {
    let api = TestApi::open().await;
    assert_eq!(api.put(NIGHTLY, &nightly()).await.status, 200);
    let trigger = async || api.post(&format!("{NIGHTLY}/trigger"), &json!({})).await.json();
    let (first, second) = (trigger().await, trigger().await);
    assert_eq!([&first["outcome"], &second["outcome"]], ["started", "skipped"]);
    assert_eq!(second["task"], first["task"]);
    api.put(NIGHTLY, &with(nightly(), json!({ "overlap": "allow" }))).await;
    assert_eq!(trigger().await["outcome"], "started");
}

#[tokio::test]
async fn a_backfill_starts_each_past_run_once() {
    let api = TestApi::open().await;
    api.put(NIGHTLY, &nightly()).await;
    let range = json!({ "from": "2025-03-29T00:00:00Z", "to": "2025-04-01T00:00:00Z" });
    let backfill = async || api.post(&format!("{NIGHTLY}/backfill"), &range).await.json();
    let runs = backfill().await;
    assert_eq!(runs["runs"].as_array().unwrap().len(), 3, "{runs}");
    assert_eq!(backfill().await, runs);
    let input = api.input_of(&runs["runs"][1]["task"]).await.to_string();
    assert!(input.contains(r#""day":"2025-03-30T03:00:00+02:00""#), "{input}");
    let listed = api.get("/v1/tasks?label=schedule%3Dnightly").await.json();
    assert_eq!(listed["tasks"].as_array().unwrap().len(), 3, "{listed}");
}

#[tokio::test]
async fn a_schedule_belongs_to_its_creator_and_stops_with_the_token() {
    let api = TestApi::open().await;
    let admin = api.token(Role::Admin, "user:admin").await;
    let other = api.token(Role::Publisher, "user:ben").await;
    let grant = TokenGrant::new(Principal::new("user:ana").unwrap(), Role::Publisher);
    let own = api.api.tokens().issue(grant).await.unwrap();
    let saved = api.send_as(&own.secret, "PUT", NIGHTLY, nightly()).await;
    assert_eq!(saved["created_by"], "user:ana");
    let listed = api.send_as(&other, "GET", "/v1/schedules", Value::Null).await;
    assert_eq!(listed["schedules"], json!([]));
    assert_eq!(api.send_as(&other, "PUT", NIGHTLY, nightly()).await["status"], 409);
    assert_eq!(api.send_as(&other, "DELETE", NIGHTLY, Value::Null).await["deleted"], false);

    let trigger = format!("{NIGHTLY}/trigger");
    let run = api.send_as(&admin, "POST", &trigger, json!({})).await;
    let path = format!("/v1/tasks/{}", run["task"].as_str().unwrap());
    assert_eq!(api.send_as(&admin, "GET", &path, Value::Null).await["owner"], "user:ana");
    api.api.tokens().revoke(&own.id).await.unwrap();
    let run = api.send_as(&admin, "POST", &trigger, json!({})).await;
    assert!(run["error"].as_str().unwrap().contains("no longer valid"), "{run}");
}

#[tokio::test]
async fn a_trigger_filters_and_deduplicates_and_never_evaluates_a_message() {
    let api = TestApi::open().await;
    let trigger = json!({ "exchange": "shop", "routing_key": "order.*", "plan": chain(&["a"]),
        "if": "event.body.total > 10", "key": "${{ event.body.order }}" });
    assert_eq!(api.put("/v1/triggers/orders", &trigger).await.status, 200);
    let send =
        async |body| api.post("/v1/triggers/orders/events", &json!({ "body": body })).await.json();
    let first = send(json!({ "order": 1, "total": 20, "note": "${{ secrets.KEY }}" })).await;
    assert_eq!(first["created"], true, "{first}");
    assert!(api.input_of(&first["task"]).await.to_string().contains("${{ secrets.KEY }}"));
    let duplicate = send(json!({ "order": 1, "total": 30 })).await;
    assert_eq!(duplicate, json!({ "task": first["task"], "created": false }));
    assert_eq!(send(json!({ "order": 2, "total": 5 })).await, json!({ "created": false }));
    assert_eq!(send(json!({ "order": 3 })).await["errors"][0]["pointer"], "/if");
}
