//! Plan validation and idempotency keys, over HTTP, AMQP and the CLI.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::tasks::{SubmitRequest, TaskQuery};
use standfast_tests::binary::TestRng;
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{binary, wait};

pub fn small() -> Value {
    json!({ "kind": "small", "steps": [
        { "id": "only", "uses": "exec", "with": { "command": ["true"] } },
    ]})
}

/// Publishes a body with the key `submit`; gives the reply if one was asked for.
pub async fn publish(
    own: &ServiceInstallation,
    id: &str,
    body: &[u8],
    reply: bool,
) -> Option<Value> {
    use futures::StreamExt;
    own.wait_for_intake().await;
    let properties = lapin::ConnectionProperties::default();
    let connection = lapin::Connection::connect(&amqp_url(), properties).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let exclusive = lapin::options::QueueDeclareOptions { exclusive: true, ..Default::default() };
    let queue = channel.queue_declare("".into(), exclusive, Default::default()).await.unwrap();
    let options = lapin::options::BasicConsumeOptions { no_ack: true, ..Default::default() };
    let name = queue.name().clone();
    let mut replies =
        channel.basic_consume(name.clone(), "".into(), options, Default::default()).await.unwrap();
    let properties = lapin::BasicProperties::default()
        .with_message_id(id.into())
        .with_user_id("guest".into())
        .with_delivery_mode(2)
        .with_reply_to(name);
    let prefix = own.namespace.prefix.as_str().into();
    let sent = channel.basic_publish(prefix, "submit".into(), Default::default(), body, properties);
    sent.await.unwrap().await.unwrap();
    if !reply {
        return None;
    }
    let delivery = tokio::time::timeout(wait::WAIT_MAX, replies.next()).await;
    let delivery = delivery.expect("a reply within patience").unwrap().unwrap();
    Some(serde_json::from_slice(&delivery.data).unwrap())
}

/// A plan with six faults of six kinds, and the places they must be found at.
fn six_faults() -> (Value, BTreeSet<&'static str>) {
    let run = json!({ "command": ["true"] });
    let plan = json!({ "kind": "faulty", "steps": [
        { "id": "a", "uses": "nobody", "with": {} },
        { "id": "b", "uses": "exec", "with": run, "needs": ["missing"] },
        { "id": "c", "uses": "exec", "with": run, "if": "1 +" },
        { "id": "d", "uses": "exec", "with": run, "retry": { "max_attempts": 0 } },
        { "id": "e", "uses": "exec", "with": run, "timeout": { "attempt": "soon" } },
        { "id": "f", "uses": "exec", "with": run, "colour": "red" },
    ]});
    let places = [
        "/steps/0/uses",
        "/steps/1/needs/0",
        "/steps/2/if",
        "/steps/3/retry/max_attempts",
        "/steps/4/timeout/attempt",
        "/steps/5/colour",
    ];
    (plan, places.into())
}

fn pointers(problem: &Value) -> BTreeSet<&str> {
    let errors = problem["errors"].as_array().unwrap_or_else(|| panic!("{problem}"));
    assert_eq!(errors.len(), 6, "{problem}");
    errors.iter().map(|error| error["pointer"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn validation_errors_are_identical_over_http_amqp_and_the_cli() {
    let own = ServiceInstallation::start("30s").await;
    let _api = own.start_api().await;
    let _scheduler = own.start_process(&["scheduler"]);
    let (plan, places) = six_faults();

    let request = standfast_tests::http_client().post(format!("{}/v1/tasks", own.url()));
    let answer = request.bearer_auth(&own.token).json(&plan).send().await.unwrap();
    assert_eq!(answer.status().as_u16(), 422);
    let over_http: Value = answer.json().await.unwrap();
    assert_eq!(pointers(&over_http), places);

    let reply = publish(&own, "six", plan.to_string().as_bytes(), true).await.unwrap();
    assert_eq!(reply["problem"]["errors"], over_http["errors"]);

    std::fs::write(own.path().join("six.json"), plan.to_string()).unwrap();
    let url = own.url();
    for arguments in [&["plan", "check", "six.json"][..], &["submit", "six.json", "--url", &url]] {
        let text = own.run(arguments, 1);
        for error in over_http["errors"].as_array().unwrap() {
            let (pointer, message) = (error["pointer"].as_str(), error["message"].as_str());
            let mut line = format!("{}: {}", pointer.unwrap(), message.unwrap());
            if arguments[0] == "plan" && line.contains("unknown handler") {
                // Offline, the remedy is another one.
                line.truncate(line.find("`: ").unwrap());
            }
            assert!(text.contains(&line), "{arguments:?} does not say `{line}`:\n{text}");
        }
    }
}

#[test]
fn a_plan_may_come_from_standard_input() {
    let place = tempfile::tempdir().unwrap();
    let (plan, places) = six_faults();
    for (plan, code) in [(small(), 0), (plan, 1)] {
        let file = place.path().join("plan.json");
        std::fs::write(&file, plan.to_string()).unwrap();
        let mut command = binary::command(place.path());
        command.args(["plan", "check", "-"]).stdin(std::fs::File::open(&file).unwrap());
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{text}");
        let told = places.iter().filter(|pointer| text.contains(**pointer)).count();
        assert_eq!(told, if code == 0 { 0 } else { places.len() }, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keyed_submissions_lead_to_one_task_each_though_the_api_is_killed() {
    let mut draw = TestRng::new();
    let own = ServiceInstallation::start("3s").await;
    let mut api = own.start_api().await;
    let _processes = [own.start_process(&["scheduler"]), own.start_process(&["worker"])];
    let request = SubmitRequest { plan: small(), plan_dir: None };
    let keys: Vec<String> = (0..20).map(|n| format!("order-{n}")).collect();
    let hasty = own.client().retry_timeout(Duration::ZERO);
    let mut known: Vec<Option<String>> = Vec::new();
    for (n, key) in keys.iter().enumerate() {
        let (client, request, key) = (hasty.clone(), request.clone(), key.clone());
        let sending = tokio::spawn(async move { client.submit_keyed(&request, &key).await });
        if n % 5 == 4 {
            let moment = Duration::from_micros(draw.below(8_000));
            tokio::time::sleep(moment).await; // the moment of the kill, not a condition
            api.kill();
            known.push(sending.await.unwrap().ok().map(|submitted| submitted.id));
            api = own.start_api().await;
        } else {
            known.push(Some(sending.await.unwrap().unwrap().id));
        }
    }
    let mut tasks = Vec::new();
    for (key, before) in keys.iter().zip(known) {
        let submitted = own.client().submit_keyed(&request, key).await.unwrap();
        if let Some(before) = before {
            assert_eq!(submitted.id, before, "{key} led to a second task");
        }
        tasks.push(submitted.id);
    }
    own.wait_all_completed(&tasks).await;
    let query = TaskQuery { limit: Some(200), ..TaskQuery::default() };
    let mut listed = BTreeSet::new();
    let mut page = own.client().list(&query).await.unwrap();
    loop {
        listed.extend(page.tasks.into_iter().map(|task| task.id));
        let Some(cursor) = page.next_cursor else { break };
        let query = TaskQuery { cursor: Some(cursor), ..query.clone() };
        page = own.client().list(&query).await.unwrap();
    }
    assert_eq!(listed, tasks.into_iter().collect::<BTreeSet<_>>());
    drop(api);
}
