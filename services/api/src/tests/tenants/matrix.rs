//! Tries every route in `rights.txt` with each kind of token that must not reach a tenant's data.

use futures::StreamExt;
use serde_json::{Value, json};
use standfast_domain::ids::{Principal, TaskId};
use standfast_engine::installation::tokens::Role;

use super::{Client, approval, conversation_options};
use crate::tests::rights::{RouteRights, rows};
use crate::tests::scenario::{Scenario, with};

const OWNER: &str = "service:shop/acme";

/// Returns the ID of the task that [`add_data`] creates.
fn target() -> TaskId {
    TaskId::keyed(&Principal::from_owner_input(OWNER).unwrap(), "k")
}

/// Creates a waiting task, a conversation, a kept signal and a budget. The task names the back end
/// and its group, so that only the tenant protects it.
async fn add_data(acme: &Client) -> Scenario {
    let wait = json!({ "id": "paid", "uses": "signal", "with": { "name": "paid", "key": "k" } });
    let steps = json!([approval(json!({ "by": "group:managers" }))[0], wait]);
    let options =
        json!({ "idempotency_key": "k", "operators": ["service:shop", "group:managers"] });
    let message = json!({ "message": "private", "options": conversation_options() });
    acme.ok("POST", "/v1/conversations/other/messages?key=k", message).await;
    acme.ok("POST", "/v1/signals", json!({ "name": "other", "key": "k", "keep": "1h" })).await;
    acme.ok("PUT", "/v1/tenants/acme/budget", json!({ "limits": { "usd": 9 }, "per": "day" }))
        .await;
    let task = acme.submit(steps, options).await;
    assert_eq!(task.id(), target());
    task
}

/// Returns requests to a route that aim at that data.
fn requests(row: &RouteRights) -> Vec<(String, Value)> {
    let name = if row.path.starts_with("/v1/tenants") { "acme" } else { "other" };
    let path = row.path.replace("{id}", target().as_str()).replace("{task}", target().as_str());
    let path = path.replace("{step}", "refund").replace("{name}", name).replace("{attempt}", "1");
    let filter = json!({ "filter": { "kind": "test" } });
    let signal = json!({ "name": "paid", "key": "k" });
    let of_conversation = json!({ "conversation": "other", "key": "k", "owner": OWNER });
    let bodies = match row.path {
        "/v1/results" => vec![json!({ "tasks": [target()] })],
        "/v1/signals" => vec![signal.clone(), with(signal, json!({ "keep": "1h", "to": OWNER }))],
        "/v1/scoped-tokens" => vec![json!({ "task": target() }), of_conversation],
        "/v1/stops" | "/v1/purges" | "/v1/rewinds" => vec![with(filter, json!({ "expected": 9 }))],
        "/v1/scope/stop" | "/v1/conversations/{name}/stop" => vec![json!({ "turn": 1 })],
        it if it.ends_with("/count") => vec![filter],
        _ => vec![json!({})],
    };
    let queries = match row.path {
        it if it.starts_with("/v1/conversations/") => {
            vec!["?key=k".into(), format!("?key=k&owner={OWNER}")]
        }
        "/v1/tasks" | "/v1/tasks/counts" | "/v1/report" => {
            vec![String::new(), format!("?owner={OWNER}"), "?waiting=approval".into()]
        }
        _ => vec![String::new()],
    };
    let each = |body: Value| {
        Vec::from_iter(queries.iter().map(|it| (format!("{path}{it}"), body.clone())))
    };
    bodies.into_iter().flat_map(each).collect()
}

/// Returns the status and the first frame of each response of a route, without the time.
async fn responses(client: &Client, row: &RouteRights) -> Vec<(u16, Value)> {
    let mut all = Vec::new();
    for (path, body) in requests(row) {
        let response = client.staff.world.stream(client.request(row.method, &path, &body)).await;
        let status = response.status().as_u16();
        let frame = response.into_body().into_data_stream().next().await;
        let text = String::from_utf8(frame.map(Result::unwrap).unwrap_or_default().into()).unwrap();
        let mut body = serde_json::from_str(&text).unwrap_or(Value::from(text));
        body.as_object_mut().map(|fields| fields.remove("now"));
        all.push((status, body));
    }
    all
}

/// Returns everything that a request could have changed.
async fn state(acme: &Client, task: &Scenario) -> Value {
    task.idle().await;
    let conversation = acme.get("/v1/conversations/other/messages?key=k").await;
    json!([task.get("events").await, conversation, acme.get("/v1/tenants/acme/budget").await])
}

fn all_capabilities() -> Value {
    json!({ "can": ["read", "stream", "send", "stop", "modify"] })
}

#[tokio::test]
async fn another_tenant_cannot_tell_whether_the_data_exists() {
    let shop = Client::back_end().await;
    let own = with(json!({ "conversation": "other", "key": "k" }), all_capabilities());
    let callers = [
        shop.tenant("globex"),
        shop.tenant("globex").user("u-1", "managers"),
        shop.with_roles(&[Role::Admin]).await.tenant("globex"),
        shop.tenant("globex").browser(own).await,
    ];
    let (rows, mut before) = (rows(), Vec::new());
    let cases = || rows.iter().flat_map(|row| callers.iter().map(move |caller| (row, caller)));
    for (row, caller) in cases() {
        before.push(responses(caller, row).await);
    }
    let task = add_data(&shop.tenant("acme")).await;
    let unchanged = state(&shop.tenant("acme"), &task).await;
    for ((row, caller), before) in cases().zip(before) {
        assert_eq!(responses(caller, row).await, before, "{} {}", row.method, row.path);
    }
    assert_eq!(state(&shop.tenant("acme"), &task).await, unchanged);
    for row in &rows {
        let found = match responses(&callers[2], row).await[0].0 {
            status @ (401 | 403) => status.to_string(),
            404 if row.path.contains("{id}") => "404".to_owned(),
            _ => "ok".to_owned(),
        };
        assert_eq!(found, row.column("ten").replace('*', "ok"), "{} {}", row.method, row.path);
    }
}

#[tokio::test]
async fn a_scoped_token_opens_only_its_routes_and_only_while_it_is_intact() {
    let shop = Client::back_end().await;
    let acme = shop.tenant("acme").user("u-1", "managers");
    let task = add_data(&acme).await;
    let unchanged = state(&acme, &task).await;
    let request = with(json!({ "task": task.task }), all_capabilities());
    let valid = acme.token(request.clone()).await;
    let weak = acme.token(json!({ "task": task.task, "can": [] })).await;
    let (content, signature) = (valid.split_once('.').unwrap().0, weak.split_once('.').unwrap().1);
    let issuer = shop.with_roles(&[Role::Admin]).await;
    let revoked = issuer.token(request).await;
    let tokens = shop.staff.world.api.tokens();
    assert!(tokens.revoke(&tokens.list().await.unwrap().pop().unwrap().id).await.unwrap());
    let mut expired: Value = tokens.open("sfs_", &valid).await.unwrap().unwrap();
    expired["expires_at"] = json!(1);
    let invalid = [
        tokens.sign("sfs_", &expired).await.unwrap(),
        format!("{content}.{signature}"),
        format!("{content}."),
        valid.replacen("sfs_", "sfc_", 1),
        revoked,
    ];
    for row in rows().iter().filter(|row| row.column("ten") != "*") {
        let own = if row.column("ten") == "401" { (&weak, 403) } else { (&valid, 401) };
        for (token, expected) in invalid.iter().map(|token| (token, 401)).chain([own]) {
            for (status, body) in responses(&shop.bearer(token), row).await {
                assert_eq!(status, expected, "{} {}: {body}", row.method, row.path);
            }
        }
    }
    assert_eq!(shop.status(&format!("/v1/callbacks/{valid}"), json!({})).await, 404);
    assert_eq!(state(&acme, &task).await, unchanged);
    assert_eq!(shop.bearer(&valid).get("/v1/scope").await["status"]["state"], "waiting");
}

#[tokio::test]
async fn a_back_end_that_omits_the_tenant_sees_nothing_of_it() {
    let shop = Client::back_end().await;
    let task = add_data(&shop.tenant("acme")).await;
    for row in rows().iter().filter(|row| row.method == "GET") {
        for (status, body) in responses(&shop, row).await {
            let text = body.to_string();
            let leaks = text.contains("private") || text.contains(&task.task);
            assert!(status >= 400 || !leaks, "{}: {text}", row.path);
        }
    }
}
