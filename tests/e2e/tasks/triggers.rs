//! Another service's messages start tasks through an event trigger.

use lapin::options::ExchangeDeclareOptions;
use lapin::{BasicProperties, Channel, ExchangeKind};
use serde_json::{Value, json};
use standfast_protocol::tasks::TaskQuery;
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::wait;

async fn publish(channel: &Channel, exchange: &str, key: &str, id: &str, body: &str) {
    let properties = BasicProperties::default().with_message_id(id.into());
    let (exchange, key) = (exchange.into(), key.into());
    let sent =
        channel.basic_publish(exchange, key, Default::default(), body.as_bytes(), properties);
    sent.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_matching_message_starts_one_task_and_invalid_ones_are_kept() {
    let mut cluster = ProcessCluster::start_on_shared_broker("30s", &[&["api"], &["worker"]]).await;
    let (prefix, client) = (&cluster.installation.namespace.prefix, cluster.installation.client());
    let (exchange, rejected) = (format!("{prefix}.shop"), format!("{prefix}.rejected"));
    let trigger: Value = json!({ "exchange": exchange, "routing_key": "order.*",
        "if": "event.body.total > 10", "plan": cluster.chain_plan(1, "0") });
    let missing = client.apply_trigger("orders", &trigger).await.unwrap_err().to_string();
    assert!(missing.contains("does not exist"), "{missing}");
    let (_connection, channel) = cluster.channel().await;
    let options = ExchangeDeclareOptions { auto_delete: true, ..Default::default() };
    let name = exchange.as_str().into();
    channel.exchange_declare(name, ExchangeKind::Topic, options, Default::default()).await.unwrap();
    client.apply_trigger("orders", &trigger).await.unwrap();

    // No scheduler runs yet.
    for (key, id, body) in [
        ("order.paid", "1", r#"{"total": 20}"#),
        ("order.paid", "1", r#"{"total": 20}"#),
        ("order.paid", "2", r#"{"total": 5}"#),
        ("user.created", "3", r#"{"total": 20}"#),
        ("order.paid", "4", "not JSON"),
        ("order.sent", "5", r#"{"total": 30}"#),
    ] {
        publish(&channel, &exchange, key, id, body).await;
    }
    cluster.add_process(&["scheduler"]);
    let tasks = wait::until("two tasks", async || {
        Some(client.list(&TaskQuery::default()).await.ok()?.tasks).filter(|tasks| tasks.len() >= 2)
    });
    let tasks: Vec<String> = tasks.await.into_iter().map(|task| task.id).collect();
    cluster.assert_completed_once(&tasks, 1).await;
    let kept = wait::until("the rejected message", async || {
        channel.basic_get(rejected.as_str().into(), Default::default()).await.unwrap()
    });
    assert_eq!(kept.await.data, b"not JSON");
    assert_eq!(client.list(&TaskQuery::default()).await.unwrap().tasks.len(), 2);
    assert!(client.delete_trigger("orders").await.unwrap());
}
