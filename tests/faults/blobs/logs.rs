//! The output of `exec` is stored once, and its log still reads the same.

use std::sync::Arc;

use serde_json::json;
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::Scope;
use standfast_domain::ids::TaskId;
use standfast_engine::Engine;
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_stores::redis::{RedisOptions, RedisStore};
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

use super::installation::shell_step;

#[tokio::test(flavor = "multi_thread")]
async fn a_log_refers_to_the_output_that_repeats_it() {
    let cluster = ProcessCluster::start_on_shared_broker("30s", &[&["api"], &["worker"]]).await;
    let (own, client) = (&cluster.installation, cluster.installation.client());
    let lines = |first: u32, last: u32| -> String {
        (first..=last).map(|number| format!("{number}\n")).collect()
    };
    let mut steps = [
        shell_step("text", &[], "seq $STANDFAST_ROUND 5000"),
        shell_step("errors", &[], "seq 5000 >&2"),
        shell_step("json", &[], "echo \"[$(seq -s ', ' 1000)]\""),
        shell_step("long", &[], "seq 30000"),
        shell_step("logged", &[], "seq 5000"),
    ];
    (steps[2]["with"]["output"], steps[4]["with"]["output"]) = (json!("json"), json!("none"));
    let task = cluster.submit("logs", &json!({ "kind": "logs", "steps": steps })).await;
    own.wait_all_completed(std::slice::from_ref(&task)).await;

    let engine = engine_of(own);
    let scope = Scope::Task(TaskId::parse(&task).unwrap());
    for step in ["text", "errors", "json", "long"] {
        wait::until(&format!("a small log record of {step}"), async || {
            let [log] = engine.load_stored(scope.clone(), [format!("log/{step}/1")]).await.ok()?;
            (log?.bytes.len() < 256).then_some(())
        })
        .await;
    }
    let array = format!("[{}]\n", lines(1, 1000).trim_end().replace('\n', ", "));
    for (step, expected) in [
        ("text", lines(1, 5000)),
        ("errors", lines(1, 5000)),
        ("json", array),
        ("long", lines(1, 30_000)),
        ("logged", lines(1, 5000)),
    ] {
        assert!(client.logs(&task, step).await.unwrap() == expected, "{step}");
    }

    own.run(&["rewind", &task, "--to", "text", "--yes", "--url", &own.url()], 0);
    own.wait_all_completed(std::slice::from_ref(&task)).await;
    assert!(client.logs(&task, "text").await.unwrap() == lines(2, 5000));
    let first = own.run(&["logs", &task, "text", "--attempt", "1", "--url", &own.url()], 0);
    assert!(first.contains(&lines(1, 5000)), "the first round keeps its log");
}

fn engine_of(own: &ServiceInstallation) -> Engine {
    let prefix = own.namespace.prefix.clone();
    let store = RedisStore::open(&RedisOptions { prefix, ..RedisOptions::new(own.redis.url()) });
    let broker = Arc::new(InProcessBroker::new());
    let clock = Arc::new(SystemClock::default());
    Engine::start(Arc::new(store.unwrap()), broker, clock, Arc::new(SystemRandom))
}
