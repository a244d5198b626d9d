//! Rate limits, fairness, start times and queue depth on Redis and RabbitMQ.

use std::collections::BTreeSet;

use lapin::BasicProperties;
use lapin::types::{AMQPValue, FieldTable};
use serde_json::{Value, json};
use standfast_protocol::tasks::{TaskQuery, TaskState};
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::{http_client, length, wait};

const SERVICES: [&[&str]; 2] = [&["api"], &["scheduler"]];

fn run(cluster: &ProcessCluster, arguments: &[&str]) -> String {
    let url = cluster.installation.url();
    cluster.installation.run(&[arguments, &["--url", &url]].concat(), 0)
}

/// Submits copies of a plan in batches.
async fn submit_many(cluster: &ProcessCluster, plan: &Value, count: usize) {
    let (url, token) = (cluster.installation.url(), &cluster.installation.token);
    for batch in vec![json!({ "plan": plan }); count].chunks(1_000) {
        let request = http_client().post(format!("{url}/v1/tasks/batch")).bearer_auth(token);
        let response = request.json(&json!({ "tasks": batch })).send().await.unwrap();
        let body = response.text().await.unwrap();
        assert_eq!(body.matches("\"submitted\"").count(), batch.len(), "{body:.500}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_workers_share_one_rate() {
    let processes = [&SERVICES[..], &[&["worker"], &["worker"]]].concat();
    let cluster = ProcessCluster::start_on_shared_broker("30s", &processes).await;
    let mut plan = cluster.chain_plan(1, "0");
    plan["steps"][0]["rate"] = json!({ "key": "model", "limit": 10, "per": "1h" });
    let tasks = cluster.submit_all("task", &plan, 30).await;
    let client = cluster.installation.client();
    wait::until("20 steps to wait", async || {
        let waiting = client.limits().await.ok()?.limits.first()?.waiting;
        (waiting == 20 && cluster.installation.start_counts().len() == 10).then_some(())
    })
    .await;
    let listed = run(&cluster, &["limit", "list"]);
    assert!(listed.contains("10 per 1h"), "{listed}");
    run(&cluster, &["limit", "set", "model", "--limit", "10", "--per", "500ms"]);
    cluster.assert_completed_once(&tasks, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_of_one_tenant_does_not_delay_another() {
    let mut cluster = ProcessCluster::start_on_shared_broker("30s", &SERVICES).await;
    let mut plan = cluster.chain_plan(1, "0");
    plan["fairness"] = json!("${{ input.tenant }}");
    plan["input"] = json!({ "tenant": "large" });
    submit_many(&cluster, &plan, length::default_or_long(1_000, 100_000)).await;
    cluster.add_process(&["worker"]);
    let started = || std::fs::read_to_string(cluster.installation.start_log_path()).ok();
    wait::until("the backlog to start", async || started()).await;

    plan["input"] = json!({ "tenant": "small" });
    run(&cluster, &["queue", "pause", "default"]);
    let small = cluster.submit_all("small", &plan, 10).await;
    let before = started().unwrap().lines().count();
    run(&cluster, &["queue", "resume", "default"]);
    cluster.installation.wait_all_completed(&small).await;
    let ledger = started().unwrap();
    let is_small = |line: &&str| small.iter().any(|task| line.starts_with(task));
    let last = Vec::from_iter(ledger.lines()).iter().rposition(is_small).unwrap();
    assert!(last.saturating_sub(before) < 300, "{last} started first, {before} of them earlier");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_task_starts_on_time_and_an_expired_one_never() {
    let mut cluster = ProcessCluster::start_on_shared_broker("30s", &SERVICES).await;
    let mut plan = cluster.chain_plan(1, "0");
    plan["start"] = json!({ "expires": "200ms" });
    let expired = cluster.submit("expired", &plan).await;
    assert_eq!(cluster.installation.wait_for_end(&expired).await.state, TaskState::Cancelled);
    plan["start"] = json!("1h");
    let later = cluster.submit("later", &plan).await;
    plan["start"] = json!("300ms");
    let soon = cluster.submit("soon", &plan).await;
    cluster.add_process(&["worker"]);
    cluster.assert_completed_once(&[soon], 1).await;
    assert_eq!(cluster.installation.start_counts().len(), 1);
    assert!(run(&cluster, &["explain", &later]).contains("starts at"));
}

#[tokio::test(flavor = "multi_thread")]
async fn amqp_submissions_wait_for_room_in_a_full_queue() {
    let mut cluster = ProcessCluster::start_on_shared_broker("30s", &SERVICES).await;
    let (installation, plan) = (&cluster.installation, cluster.chain_plan(1, "0"));
    run(&cluster, &["queue", "set", "default", "--max-depth", "2"]);
    installation.wait_for_intake().await;
    let (prefix, client) = (&installation.namespace.prefix, installation.client());
    let (_connection, channel) = cluster.channel().await;
    let deferred = format!("{prefix}.deferred");
    wait::until("the scheduler to know the maximum", async || {
        let passive = lapin::options::QueueDeclareOptions { passive: true, ..Default::default() };
        let (_connection, channel) = cluster.channel().await;
        channel.queue_declare(deferred.as_str().into(), passive, Default::default()).await.ok()
    })
    .await;
    for number in 0..8 {
        let properties = BasicProperties::default().with_message_id(format!("m{number}").into());
        let mut headers = FieldTable::default();
        let token = AMQPValue::LongString(installation.token.as_str().into());
        headers.insert("standfast-token".into(), token);
        let properties = properties.with_headers(headers);
        let (exchange, body) = (prefix.as_str().into(), plan.to_string());
        let options = Default::default();
        let sent =
            channel.basic_publish(exchange, "submit".into(), options, body.as_bytes(), properties);
        sent.await.unwrap();
    }
    let tasks = async |count: usize| {
        let listed = client.list(&TaskQuery::default()).await.ok()?.tasks;
        let ids = BTreeSet::from_iter(listed.into_iter().map(|task| task.id));
        (ids.len() == count).then_some(ids)
    };
    wait::until("the queue to be full", async || tasks(2).await).await;
    cluster.add_process(&["worker"]);
    let all = wait::until("all submissions", async || tasks(8).await).await;
    cluster.assert_completed_once(&Vec::from_iter(all), 1).await;
}
