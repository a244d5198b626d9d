//! A task that was cancelled while no worker was online never starts, even after restarts.

use standfast_protocol::tasks::{StopMode, StopRequest, TaskState};
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::wait;

/// Takes a fleet of an api, a scheduler and two workers.
pub async fn everything_restarts_over_a_stop(fleet: &mut ProcessCluster) {
    for worker in [2, 3] {
        fleet.processes[worker].child.kill();
    }
    let tasks = fleet.submit_all("queued", &fleet.chain_plan(2, "0"), 10).await;
    let name = fleet.steps_queue("default");
    wait::until("the messages of all first steps to lie in the queue", async || {
        let listed =
            fleet.rabbit().rabbitmqctl(&["list_queues", "-q", "name", "messages_ready"]).await;
        listed.lines().any(|line| line.trim() == format!("{name}\t10")).then_some(())
    })
    .await;
    fleet.processes[1].child.kill();

    let (stopped, left) = tasks.split_at(5);
    let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
    for task in stopped {
        fleet.installation.client().stop(task, &request).await.unwrap();
    }
    fleet.processes[0].child.kill();
    fleet.installation.redis.restart().await;
    fleet.rabbit().signal("-9");
    fleet.rabbit().start_and_wait().await;

    for number in 0..fleet.processes.len() {
        fleet.restart_process(number);
    }
    for number in 0..fleet.processes.len() {
        fleet.wait_until_ready(number).await;
    }
    fleet.assert_completed_once(left, 2).await;
    for task in stopped {
        assert_eq!(fleet.installation.wait_for_end(task).await.state, TaskState::Cancelled);
    }
    wait::until("the queue to hold nothing", async || {
        let listed = fleet.rabbit().rabbitmqctl(&["list_queues", "-q", "name", "messages"]).await;
        listed.lines().any(|line| line.trim() == format!("{name}\t0")).then_some(())
    })
    .await;
    let starts = fleet.installation.start_counts();
    let started = |task: &String| starts.keys().any(|name| name.starts_with(task.as_str()));
    assert!(!stopped.iter().any(started), "only the other five ran: {starts:?}");
}
