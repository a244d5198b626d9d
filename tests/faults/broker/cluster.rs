//! Processes fail over between the nodes of a RabbitMQ cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lapin::options::BasicPublishOptions;
use lapin::{BasicProperties, Connection, ConnectionProperties};
use serde_json::{Value, json};
use standfast_protocol::tasks::{StopMode, StopRequest, TaskState};
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::namespace::amqp_url;
use standfast_tests::private_rabbit::PrivateRabbit;
use standfast_tests::processes::{ServiceInstallation, output_text};
use standfast_tests::wait;

const STEPS: usize = 4;
/// Tasks that are submitted before a fault, and again after it.
const TASKS: usize = 30;

#[tokio::test(flavor = "multi_thread")]
async fn losing_one_of_three_nodes_repeats_no_effect_and_starts_no_step_after_a_stop() {
    let nodes = PrivateRabbit::start_cluster(3).await;
    let urls: Vec<String> = nodes.iter().map(PrivateRabbit::url).collect();
    let own = ServiceInstallation::start_synced(&urls.join(","), "30s").await;
    let repeated = ["worker", "--amqp", &urls[0], "--amqp", &urls[1], "--amqp", &urls[2]];
    let commands: [&[&str]; 4] = [&["api"], &["scheduler"], &["worker"], &repeated];
    let mut processes = Vec::new();
    for (number, words) in commands.into_iter().enumerate() {
        processes.push(ManagedProcess::start(&own, &format!("process-{number}"), words, &[]));
        processes[number].wait_until_ready().await;
    }
    assert_members_on_all_nodes(&nodes[0]).await;
    assert_eq!(doctor(&own).matches("is in the cluster").count(), 3);
    let separate = format!("{},{}", urls[0], amqp_url());
    assert!(own.run(&["worker", "--amqp", &separate], 1).contains("not in the same cluster"));

    // All processes use the first node, so it also leads every queue.
    run_load(&own, || nodes[0].signal("-9")).await;
    let report = doctor(&own);
    assert_eq!(report.matches("is in the cluster").count(), 2, "{report}");
    assert!(report.contains("refused"), "{report}");
    processes[2].child.kill();
    processes[2].restart(&own);
    for process in &processes {
        process.wait_until_ready().await;
    }
    a_message_is_submitted(&own, &urls[2]).await;
}

fn doctor(own: &ServiceInstallation) -> String {
    output_text(&own.command(&["doctor"]).output().unwrap())
}

async fn assert_members_on_all_nodes(node: &PrivateRabbit) {
    let queues = node.rabbitmqctl(&["list_queues", "type", "name", "members"]).await;
    let quorum: Vec<&str> = queues.lines().filter(|line| line.contains("quorum")).collect();
    assert!(quorum.iter().any(|queue| queue.contains(".steps.default")), "{queues}");
    assert!(quorum.iter().all(|queue| queue.matches("@localhost").count() == 3), "{queues}");
}

/// Returns a chain of irreversible payments that append to the ledger.
fn payments(own: &ServiceInstallation) -> Value {
    let step = |number: usize| {
        let script = "echo $STANDFAST_TASK/$STANDFAST_STEP >> $LEDGER; sleep 0.3";
        json!({ "id": format!("pay{number}"), "uses": "exec", "effect": "irreversible",
                "needs": Vec::from_iter(number.checked_sub(1).map(|it| format!("pay{it}"))),
                "with": { "command": ["sh", "-c", script],
                          "env": { "LEDGER": own.start_log_path() } } })
    };
    json!({ "kind": "payments", "steps": (0..STEPS).map(step).collect::<Vec<_>>() })
}

/// Submits tasks before, during and after a fault, and stops every third one while it runs.
async fn run_load(own: &ServiceInstallation, fault: impl FnOnce()) {
    let (client, is_halfway) = (own.client(), AtomicBool::new(false));
    let paid = |task: &str| {
        let ledger = own.start_counts().into_keys();
        Vec::from_iter(ledger.filter_map(|line| Some(line.strip_prefix(task)?[1..].to_owned())))
    };
    let run_task = async |number: usize| {
        wait::elapse(Duration::from_millis(200) * number as u32).await;
        let task = client.submit(payments(own)).await.unwrap().id;
        is_halfway.fetch_or(number == TASKS, Ordering::Relaxed);
        if !number.is_multiple_of(3) {
            return (task, None);
        }
        wait::until("a payment", async || paid(&task).pop()).await;
        let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
        let stopped = client.stop(&task, &request).await;
        // One step may hold a claim and not have reached the ledger yet.
        let allowed = stopped.ok().map(|_| paid(&task).len() + 1);
        (task, allowed)
    };
    let inject = async {
        wait::until("load", async || is_halfway.load(Ordering::Relaxed).then_some(())).await;
        fault();
    };
    let tasks = futures::future::join_all((0..2 * TASKS).map(run_task));
    let (tasks, ()) = tokio::join!(tasks, inject);

    let mut ends = BTreeMap::new();
    for (task, allowed) in tasks {
        let state = own.wait_for_end(&task).await.state;
        *ends.entry(format!("{state:?}")).or_insert(0) += 1;
        assert!(client.verify(&task).await.unwrap().ok, "{task}");
        let Some(allowed) = allowed.filter(|_| state == TaskState::Cancelled) else {
            assert_eq!((state, paid(&task).len()), (TaskState::Completed, STEPS), "{task}");
            assert!(allowed.is_none_or(|allowed| allowed > STEPS), "{task} ignored its stop");
            continue;
        };
        assert!(paid(&task).len() <= allowed, "{task} paid after its stop: {:?}", paid(&task));
        let events = own.events(&task).await;
        let mut later = events.iter().skip_while(|event| event.kind != "stop_requested").peekable();
        assert!(later.peek().is_some() && later.all(|event| event.kind != "effect_intended"));
    }
    assert!(ends.contains_key("Cancelled"));
    assert_eq!(own.start_counts().into_iter().find(|(_, times)| *times > 1), None, "paid twice");
}

/// Only the broker can deliver this, so it proves that a scheduler consumes from another node.
async fn a_message_is_submitted(own: &ServiceInstallation, url: &str) {
    own.run(
        &[
            "token",
            "create",
            "--role",
            "publisher",
            "--principal",
            "service:shop",
            "--amqp-user",
            "guest",
        ],
        0,
    );
    let before = own.start_counts().len();
    let connection = Connection::connect(url, ConnectionProperties::default()).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let (exchange, body) = (own.namespace.prefix.as_str().into(), payments(own).to_string());
    let properties =
        BasicProperties::default().with_message_id("late".into()).with_user_id("guest".into());
    let options = BasicPublishOptions::default();
    channel
        .basic_publish(exchange, "submit".into(), options, body.as_bytes(), properties)
        .await
        .unwrap();
    wait::until("its payments", async || {
        (own.start_counts().len() == before + STEPS).then_some(())
    })
    .await;
}
