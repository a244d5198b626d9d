//! The SDK recovers when the broker cancels a consumer but keeps its channel open, as RabbitMQ 4.3
//! does after a consumer timeout.

use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::steps::StepState;
use standfast_protocol::tasks::SubmitRequest;
use standfast_sdk::{AmqpPublisher, Context, Worker};
use standfast_tests::cluster::{ManagedProcess, ProcessCluster};
use standfast_tests::wait;
use tokio::sync::{oneshot, watch};

/// The SDK's worker knows no other prefix; the node is the test's own.
const PREFIX: (&str, &str) = ("STANDFAST_AMQP_PREFIX", "standfast");
const QUEUE: &str = "standfast.steps.outside";
/// How long a publisher waits for a reply that may be lost.
const REPLY: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_recovers_after_the_broker_cancels_its_consumers() {
    let mut fleet = ProcessCluster::start(&[], "30s", &[]).await;
    for word in ["api", "scheduler"] {
        let member = ManagedProcess::start(&fleet.installation, word, &[word], &[PREFIX]);
        member.wait_until_ready().await;
        fleet.processes.push(member);
    }
    let (release, released) = watch::channel(false);
    let (end, ended) = oneshot::channel::<()>();
    let token = fleet.installation.make_token("worker", "worker:outside");
    let worker =
        Worker::connect(&fleet.installation.url(), token).unwrap().amqp(&fleet.rabbit().url());
    let worker =
        worker.queue("outside").concurrency(2).handler("h", move |_: Context, i: Value| {
            let mut released = released.clone();
            async move {
                if i["long"] == true {
                    let _ = released.wait_for(|released| *released).await;
                }
                Ok(i)
            }
        });
    let worker = tokio::spawn(worker.run_until(async { drop(ended.await) }));
    let publisher = AmqpPublisher::new(&fleet.rabbit().url()).unwrap().reply_timeout(REPLY);

    let long = submitted(&publisher, true).await;
    wait::until("the long step to run", async || {
        let step = fleet.installation.client().step(&long, "s").await.ok()?;
        (step.state == StepState::Running).then_some(())
    })
    .await;
    let connection = connection(&fleet).await;
    let replies = fleet.rabbit().rabbitmqctl(&["list_queues", "name"]).await;
    let replies = replies.lines().find(|name| name.starts_with("amq.gen")).unwrap();
    for queue in [QUEUE, replies] {
        fleet.rabbit().cancel_consumers(queue).await;
    }

    let short = submitted(&publisher, false).await;
    fleet.installation.wait_all_completed(&[short]).await;
    release.send_replace(true);
    fleet.installation.wait_all_completed(&[long]).await;
    wait::until("both messages to be acked", async || {
        let queues = fleet.rabbit().rabbitmqctl(&["list_queues", "name", "messages"]).await;
        queues.lines().any(|line| line == format!("{QUEUE}\t0")).then_some(())
    })
    .await;
    assert_eq!(self::connection(&fleet).await, connection, "the worker has kept its connection");
    drop(end);
    worker.await.unwrap().unwrap();
}

/// Publishes a plan under one key until its reply comes.
async fn submitted(publisher: &AmqpPublisher, long: bool) -> String {
    let step = json!({ "id": "s", "uses": "h", "queue": "outside", "with": { "long": long } });
    let plan = json!({ "kind": "outside", "steps": [step] });
    let request = SubmitRequest { plan, plan_dir: None };
    wait::until("the reply to a submission", async || {
        publisher.submit_keyed(&request, &format!("long-{long}")).await.ok().map(|task| task.id)
    })
    .await
}

/// Gives the broker's id of the worker's connection.
async fn connection(fleet: &ProcessCluster) -> String {
    let all = fleet.rabbit().rabbitmqctl(&["list_connections", "pid", "client_properties"]).await;
    all.lines().find(|line| line.contains("standfast-sdk worker")).unwrap().to_owned()
}
