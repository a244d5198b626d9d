//! A quorum queue loses its server process. Its tasks report why they wait, then continue without
//! repeating a step.

use standfast_protocol::steps::WaitingFor;
use standfast_tests::wait;

use standfast_tests::cluster::ProcessCluster;

/// What a process logs once for each time that it declares a queue anew.
const DONE: &str = "recreated a queue";

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_after_their_queue_loses_its_server() {
    let worker: &[&str] = &["worker", "--concurrency", "4"];
    let fleet =
        ProcessCluster::start(&[], "30s", &[&["api"], &["scheduler"], worker, worker]).await;
    let queue = fleet.steps_queue("default");
    let before = fleet.submit_all("before", &fleet.chain_plan(3, "1"), 4).await;
    fleet.wait_for_start(&before[0], "s0").await;
    fleet.rabbit().drop_queue_servers(&[&queue]).await;
    let task = fleet.submit("during", &fleet.chain_plan(2, "0")).await;
    let explained = wait::until("the task to say that nobody takes from its queue", async || {
        let explain = fleet.installation.client().explain(&task).await.ok()?;
        let waiting = explain.why.waiting.first()?.waiting_for;
        (waiting == Some(WaitingFor::Unsubscribed)).then_some(explain.why.text.join("\n"))
    })
    .await;
    assert!(explained.contains("no worker is consuming queue `default`"), "{explained}");
    let reason = fleet.wait_until_unready(2, "INTERNAL_ERROR").await;
    assert!(reason.contains(&queue), "{reason}");
    fleet.assert_completed_once(&[task], 2).await;
    fleet.assert_completed_once(&before, 3).await;
    for number in 0..fleet.processes.len() {
        fleet.wait_until_ready(number).await;
    }
    let renewals = fleet.metric("standfast_rabbitmq_renewals_total").await;
    let said: usize = fleet.processes.iter().map(|member| member.count_log_lines(DONE)).sum();
    assert!((1..=2).contains(&said), "by whoever noticed, once each: {said}");
    assert_eq!(renewals, said as f64);
}
