//! An external worker is notified of a cancellation that another API process received.

use std::time::{Duration, Instant};

use serde_json::json;
use standfast_protocol::tasks::{StopMode, StopRequest, TaskState};
use standfast_sdk::Client;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::ports::free_port;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

use crate::external_worker::{python_worker, submit};

/// How often an API polls for cancellations, in case a notice was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// What the Python worker's handler does: it says when it starts, and when it was told to end.
const SHOUT: &str = "    place = text_input['text'] + '.' + str(attempt.number)
    open(place + '.started', 'w').close()
    attempt.cancelled.wait()
    open(place + '.told', 'w').close()
    raise Cancelled('told to end')";

#[tokio::test(flavor = "multi_thread")]
async fn an_external_worker_is_notified_of_a_cancellation_through_another_api() {
    // A claim of an hour has its first heartbeat after twenty minutes.
    let own = ServiceInstallation::start("1h").await;
    let _here = own.start_api().await;
    let _scheduler = own.start_process(&["scheduler"]);
    let port = free_port();
    let listen = [("STANDFAST_LISTEN", &*format!("127.0.0.1:{port}"))];
    let there = ManagedProcess::start(&own, "there", &["api"], &listen);
    there.wait_until_ready().await;
    let other = Client::new(&format!("http://127.0.0.1:{port}"), &own.token).unwrap();
    let token = own.make_token("worker", "worker:outside");
    let _worker = python_worker(&own, &token, "outside", SHOUT);
    // Only a notice can arrive before the first poll. On a busy machine a round may be too slow
    // to tell them apart, so repeat until three in a row are conclusive.
    let (mut number, mut in_a_row) = (0, 0);
    wait::until("cancellations that arrive before the first poll", async || {
        number += 1;
        let submitted = Instant::now();
        let place = own.path().join(format!("attempt-{number}"));
        let plan = json!({ "kind": "outside", "steps": [
            { "id": "only", "uses": "shout", "with": { "text": place } },
        ]});
        let task = submit(&own, plan).await;
        let said = |what: &str| place.with_extension(format!("1.{what}"));
        wait::until("the attempt to start", async || said("started").exists().then_some(())).await;
        let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
        other.stop(&task, &request).await.unwrap();
        wait::until("the worker to be notified", async || said("told").exists().then_some(()))
            .await;
        in_a_row = if submitted.elapsed() < POLL_INTERVAL { in_a_row + 1 } else { 0 };
        assert_eq!(own.wait_for_end(&task).await.state, TaskState::Cancelled);
        (in_a_row == 3).then_some(())
    })
    .await;
}
