//! Redis restarts with data that is older than the queues and the services' caches.

use serde_json::{Value, json};
use standfast_sdk::Error;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

use crate::start_log::{failures, logged_script, started, starts, wait_for};

fn one_step(own: &ServiceInstallation, queue: &str, then: &str) -> Value {
    let mut step = logged_script(own, "only", &[], then);
    step["queue"] = json!(queue);
    json!({ "kind": "older", "steps": [step] })
}

#[tokio::test(flavor = "multi_thread")]
async fn services_continue_from_older_data_and_discard_messages_of_lost_tasks() {
    let mut own = ServiceInstallation::start("2s").await;
    let client = own.client();
    let _api = own.start_api().await;
    let scheduler = ManagedProcess::start(&own, "scheduler", &["scheduler"], &[]);
    let worker = ManagedProcess::start(&own, "worker", &["worker"], &[]);
    let gate = own.path().join("gate");
    let kept = client.submit(one_step(&own, "default", "true")).await.unwrap().id;
    own.wait_for_end(&kept).await;
    let running = client.submit(one_step(&own, "default", &wait_for(&gate))).await.unwrap().id;
    started(&own, 2).await;
    let copy = own.path().join("copy");
    own.redis.copy_files(&copy);

    // What follows is forgotten: an end, a task, a queue, and a message that stays behind.
    std::fs::write(&gate, "").unwrap();
    own.wait_for_end(&running).await;
    let lost = client.submit(one_step(&own, "default", "true")).await.unwrap().id;
    own.wait_for_end(&lost).await;
    let waiting = client.submit(one_step(&own, "research", "true")).await.unwrap().id;
    own.redis.kill();
    own.redis.restore_files(&copy);
    own.redis.start_again().await;

    // The task that had ended runs again: nobody knows that it had.
    own.wait_all_completed(&[kept.clone(), running.clone()]).await;
    let again = failures(&own, &running).await;
    assert_eq!(again.len(), 1, "{again:?}");
    assert_eq!(again[0]["class"], "lost");
    for task in [&lost, &waiting] {
        let gone = client.get(task).await;
        assert!(matches!(&gone, Err(Error::Problem(_))), "{gone:?}");
    }
    // A queue that the api had noted is noted anew: the sweep finds what it wakes for.
    let new = client.submit(one_step(&own, "research", "true")).await.unwrap().id;
    own.purge("research").await;
    let research = ManagedProcess::start(&own, "research", &["worker", "--queue", "research"], &[]);
    own.wait_all_completed(std::slice::from_ref(&new)).await;
    let of = |task: &str| starts(&own).iter().filter(|start| start.task == task).count();
    assert_eq!([of(&kept), of(&running), of(&lost), of(&waiting), of(&new)], [1, 2, 1, 0, 1]);
    for process in [&scheduler, &worker, &research] {
        process.wait_until_ready().await;
        assert_eq!(process.count_log_lines("ERROR"), 0, "{}", own.log(&process.name));
    }
    // Messages of what is not there any more are ended, not kept and not sent round.
    wait::until("the queues to be empty", async || {
        let properties = lapin::ConnectionProperties::default();
        let connection = lapin::Connection::connect(&own.amqp, properties).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        let mut left = 0;
        for queue in ["default", "research"] {
            let name = format!("{}.steps.{queue}", own.namespace.prefix);
            let passive =
                lapin::options::QueueDeclareOptions { passive: true, ..Default::default() };
            let name = name.as_str().into();
            let found = channel.queue_declare(name, passive, Default::default()).await.unwrap();
            left += found.message_count();
        }
        (left == 0).then_some(())
    })
    .await;
}
