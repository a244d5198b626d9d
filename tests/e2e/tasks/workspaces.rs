//! `exec` steps share a workspace across workers, retries, rewinds and forks.

use serde_json::{Value, json};
use standfast_protocol::forks::ForkRequest;
use standfast_protocol::rewinds::RewindRequest;
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

fn step(id: &str, needs: &[&str], script: &str) -> Value {
    json!({ "id": id, "uses": "exec", "needs": needs, "workspace": true, "checkpoint": id,
            "retry": { "max_attempts": 5, "backoff": "0s" },
            "with": { "command": ["sh", "-c", script] } })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_starts_from_the_last_snapshot_after_a_kill_a_rewind_and_a_fork() {
    let own = ServiceInstallation::start_synced(&amqp_url(), "3s").await;
    let (_api, _scheduler) = (own.start_api().await, own.start_process(&["scheduler"]));
    let mut worker = own.start_process(&["worker"]);
    let started = own.path().join("started");
    let hang_once = format!(
        "echo $STANDFAST_STEP >> notes; if mkdir {} 2>/dev/null; then exec sleep 60; fi; cat notes",
        started.display()
    );
    let steps = [step("one", &[], "echo one > notes"), step("two", &["one"], &hang_once)];
    let client = own.client();
    let task = client.submit(json!({ "kind": "notes", "steps": steps })).await.unwrap().id;
    wait::until("the second step to start", async || started.exists().then_some(())).await;
    worker.kill();
    let _worker = own.start_process(&["worker"]);
    let assert_notes = async |task: &str| {
        own.wait_all_completed(&[task.to_owned()]).await;
        assert_eq!(client.result(task).await.unwrap().output["stdout"], "one\ntwo");
    };
    assert_notes(&task).await;

    let wanted = RewindRequest { to: Some("two".to_owned()), ..RewindRequest::default() };
    wait::until_ok("the rewind", async || {
        let digest = client.rewind_preview(&task, &wanted).await?.digest;
        client.rewind(&task, &RewindRequest { digest, ..wanted.clone() }).await
    })
    .await;
    assert_notes(&task).await;

    let from_one = ForkRequest { from: Some("one".to_owned()), ..ForkRequest::default() };
    assert_notes(&client.fork(&task, &from_one).await.unwrap().id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approver_is_told_that_earlier_changes_are_omitted() {
    let own = ServiceInstallation::start_synced(&amqp_url(), "30s").await;
    let (_api, _worker) = (own.start_api().await, own.start_process(&["worker"]));
    let (client, ids) = (own.client(), ["a", "b", "c", "d", "e", "f"]);
    for count in [5, 6] {
        let mut steps = Vec::from_iter(ids[..count].iter().map(|id| step(id, &[], "date >> log")));
        steps.push(step("push", &ids[..count], "true"));
        steps[count]["approval"] = json!({ "evidence": "workspace" });
        let task = client.submit(json!({ "kind": "log", "steps": steps })).await.unwrap().id;
        let asked = wait::until_ok("the request", async || client.question(&task, "push").await);
        let asked = asked.await;
        assert_eq!((asked.diffs.len(), asked.has_earlier_changes), (5, count > 5));
    }
}
