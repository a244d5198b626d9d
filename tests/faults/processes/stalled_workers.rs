//! A frozen worker loses its claims. A busy worker keeps them.

use serde_json::json;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{length, wait};

use crate::start_log::{failures, logged_script, once_each, started, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_worker_that_comes_back_overwrites_nothing() {
    let own = ServiceInstallation::start("2s").await;
    let _api = own.start_api().await;
    let scheduler = ManagedProcess::start(&own, "scheduler", &["scheduler"], &[]);
    let stalled = ManagedProcess::start(&own, "stalled", &["worker"], &[("LANG", "stalled")]);
    let (first, second) = (own.path().join("first"), own.path().join("second"));
    // The first attempt ends while its worker stands still, the second after that.
    let script = format!(
        "if test $STANDFAST_ATTEMPT = 1; then {}; else {}; fi; echo $LANG",
        wait_for(&first),
        wait_for(&second)
    );
    let steps = json!([
        logged_script(&own, "one", &[], &script),
        logged_script(&own, "two", &["one"], "true")
    ]);
    let plan = json!({ "kind": "stall", "steps": steps });
    let task = own.client().submit(plan).await.unwrap().id;
    started(&own, 1).await;

    stalled.signal("STOP");
    let healthy = ManagedProcess::start(&own, "healthy", &["worker"], &[("LANG", "healthy")]);
    let starts = started(&own, 2).await;
    assert_eq!(starts[1].worker, "healthy");
    std::fs::write(&first, "").unwrap(); // its process ends; its worker does not hear of it
    stalled.signal("CONT");
    wait::until("the stalled worker to hear that it lost", async || {
        (stalled.count_log_lines("claim lost") + stalled.count_log_lines("result rejected") > 0)
            .then_some(())
    })
    .await;
    std::fs::write(&second, "").unwrap();
    own.wait_all_completed(std::slice::from_ref(&task)).await;

    let output = own.client().step(&task, "one").await.unwrap().output.unwrap();
    assert_eq!(output["stdout"], "healthy");
    let lost = failures(&own, &task).await;
    assert_eq!(lost.len(), 1, "{lost:?}");
    assert_eq!((&lost[0]["class"], &lost[0]["attempt"]), (&json!("lost"), &json!(1)));
    let events = own.events(&task).await;
    let succeeded: Vec<_> = events.iter().filter(|event| event.kind == "step_succeeded").collect();
    assert_eq!(succeeded.len(), 2, "{events:?}");
    assert_eq!(started(&own, 3).await.len(), 3, "the next step started once");
    drop((scheduler, healthy));
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_of_several_claim_lengths_on_a_busy_machine_start_once() {
    // Enough of them to keep every core of a small machine busy, over six claim lengths or three.
    let (count, seconds) = length::default_or_long((3, 6), (5, 12));
    let own = ServiceInstallation::start("2s").await;
    let _api = own.start_api().await;
    let processes = [
        ManagedProcess::start(&own, "scheduler-1", &["scheduler"], &[]),
        ManagedProcess::start(&own, "scheduler-2", &["scheduler"], &[]),
        ManagedProcess::start(&own, "worker", &["worker", "--concurrency", "5"], &[]),
        ManagedProcess::start(&own, "idle", &["worker", "--concurrency", "5"], &[]),
    ];
    let spin = format!(
        "end=$(($(date +%s) + {seconds})); \
         while test $(date +%s) -lt $end; do for i in 1 2 3 4 5 6 7 8 9; do :; done; done"
    );
    let mut tasks = Vec::new();
    for _ in 0..count {
        let plan = json!({ "kind": "busy", "steps": [logged_script(&own, "spin", &[], &spin)] });
        tasks.push(own.client().submit(plan).await.unwrap().id);
    }
    own.wait_all_completed(&tasks).await;
    once_each(&own, count);
    for task in &tasks {
        assert_eq!(failures(&own, task).await, Vec::<serde_json::Value>::new());
    }
    drop(processes);
}
