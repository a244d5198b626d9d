//! Redis outages under load. Each process reports the cause, logs it once and recovers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::Partition;
use standfast_engine::ports::Store;
use standfast_protocol::tasks::{StopMode, StopRequest, SubmitRequest};
use standfast_sdk::Client;
use standfast_stores::redis::{RedisOptions, RedisStore};
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{length, wait};
use tokio::task::JoinHandle;

use crate::start_log::{logged_script, once_each};

/// What a process says when an outage is over.
const OVER: &str = "the store has recovered";

/// Gives a plan of a step, a timer and another step.
fn plan(own: &ServiceInstallation) -> Value {
    let timer = json!({ "id": "wait", "uses": "timer", "needs": ["one"],
                        "with": { "for": "100ms" } });
    json!({ "kind": "load", "steps": [
        logged_script(own, "one", &[], "true"), timer, logged_script(own, "two", &["wait"], "true"),
    ]})
}

/// Submits tasks as fast as the installation takes them, within reason, until told to end.
struct BackgroundLoad {
    end: Arc<AtomicBool>,
    submitting: JoinHandle<Vec<String>>,
}

impl BackgroundLoad {
    fn start(client: Client, plan: Value) -> Self {
        let end = Arc::new(AtomicBool::new(false));
        let ended = end.clone();
        let submitting = tokio::spawn(async move {
            let mut tasks = Vec::new();
            while !ended.load(Ordering::Relaxed) {
                let request = SubmitRequest { plan: plan.clone(), plan_dir: None };
                let key = format!("load-{}", tasks.len());
                // Patience may be over amid an outage; the same key is the same task.
                if let Ok(submitted) = client.submit_keyed(&request, &key).await {
                    tasks.push(submitted.id);
                }
                wait::elapse(Duration::from_millis(400)).await;
            }
            tasks
        });
        Self { end, submitting }
    }

    async fn end(self) -> Vec<String> {
        self.end.store(true, Ordering::Relaxed);
        self.submitting.await.unwrap()
    }
}

/// The installation and its processes.
struct OutageHarness {
    own: ServiceInstallation,
    processes: Vec<ManagedProcess>,
    outages: usize,
    probes: Vec<String>,
}

impl OutageHarness {
    async fn start() -> Self {
        let own = ServiceInstallation::start_synced(&amqp_url(), "3s").await;
        let processes = vec![
            ManagedProcess::start(&own, "api", &["api"], &[]),
            ManagedProcess::start(&own, "scheduler", &["scheduler"], &[]),
            ManagedProcess::start(&own, "worker", &["worker"], &[]),
        ];
        Self { own, processes, outages: 0, probes: Vec::new() }
    }

    async fn set(&self, name: &str, value: &str) {
        self.own.redis.command(&["CONFIG", "SET", name, value]).await;
    }

    async fn wait_until_unready(&self, cause: &str) {
        for process in &self.processes {
            process.wait_until_unready(cause).await;
        }
    }

    /// Runs a task and waits until every process is ready.
    async fn wait_until_recovered(&mut self) {
        let task = self.own.client().submit(plan(&self.own)).await.unwrap().id;
        self.own.wait_for_end(&task).await;
        self.probes.push(task);
        for process in &self.processes {
            process.wait_until_ready().await;
        }
    }

    /// Checks that each process has said an outage once, and its end once, and counts it once.
    async fn assert_logged_once(&mut self, text: &str, times: usize) {
        self.outages += 1;
        for process in &self.processes {
            wait::until(&format!("{} to say that it is over", process.name), async || {
                (process.count_log_lines(OVER) >= self.outages).then_some(())
            })
            .await;
            let log = || self.own.log(&process.name);
            assert_eq!(process.count_log_lines(text), times, "{text}\n{}", log());
            assert_eq!(process.count_log_lines(OVER), self.outages, "{}", log());
            let counted = process.metric("standfast_store_outages_total").await;
            assert_eq!(counted, self.outages as f64, "{}", process.name);
            assert_eq!(process.metric("standfast_store_up").await, 1.0);
        }
    }

    /// Counts the entries of an index over all partitions.
    async fn count(&self, index: &str) -> u64 {
        let prefix = self.own.namespace.prefix.clone();
        let options = RedisOptions { prefix, ..RedisOptions::new(self.own.redis.url()) };
        let store = RedisStore::connect(&options).await.unwrap();
        let homes: Vec<(IndexScope, String)> =
            Partition::all().map(|part| (IndexScope::Partition(part), index.to_owned())).collect();
        store.count_entries(&homes).await.unwrap().into_iter().sum()
    }
}

const AWAY: &str = "the store is unavailable; waiting";
const REFUSES: &str = "the store is rejecting writes";

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_or_frozen_redis_is_reported_once_and_services_recover() {
    let mut scene = OutageHarness::start().await;
    scene.wait_until_recovered().await;
    let load = BackgroundLoad::start(scene.own.client(), plan(&scene.own));

    println!("killed");
    scene.own.redis.kill();
    scene.wait_until_unready("store: ").await;
    scene.own.redis.start_again().await;
    scene.wait_until_recovered().await;
    scene.assert_logged_once(AWAY, 1).await;

    println!("frozen, for longer than calls wait");
    scene.own.redis.signal("STOP");
    scene.wait_until_unready("store: no response within").await;
    for process in &scene.processes {
        wait::until(&format!("{} to say it", process.name), async || {
            (process.count_log_lines(AWAY) == 2).then_some(())
        })
        .await;
    }
    scene.own.redis.signal("CONT");
    scene.wait_until_recovered().await;
    scene.assert_logged_once(AWAY, 2).await;
    consistent(scene, load.end().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_writes_and_eviction_policies_are_reported_once_and_services_recover() {
    let mut scene = OutageHarness::start().await;
    scene.wait_until_recovered().await;
    let load = BackgroundLoad::start(scene.own.client(), plan(&scene.own));

    println!("a replica");
    let silent_primary = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = silent_primary.local_addr().unwrap().port().to_string();
    scene.own.redis.command(&["REPLICAOF", "127.0.0.1", &port]).await;
    scene.wait_until_unready("point the URL at the primary").await;
    scene.wait_until_unready("write: ").await;
    scene.own.redis.command(&["REPLICAOF", "NO", "ONE"]).await;
    scene.wait_until_recovered().await;
    scene.assert_logged_once(REFUSES, 1).await;

    println!("out of memory");
    out_of_memory(&mut scene).await;

    println!("a policy that removes tasks, set at run time");
    scene.set("maxmemory-policy", "allkeys-lru").await;
    scene.wait_until_unready("maxmemory-policy is allkeys-lru").await;
    let text = "durability is relaxed risks=\"maxmemory-policy is allkeys-lru";
    for process in &scene.processes {
        wait::until(&format!("{} to say it", process.name), async || {
            (process.count_log_lines(text) == 1).then_some(())
        })
        .await;
    }
    scene.set("maxmemory-policy", "noeviction").await;
    scene.wait_until_recovered().await;
    scene.assert_logged_once(REFUSES, 3).await;
    for process in &scene.processes {
        assert_eq!(process.count_log_lines(text), 1, "{}", scene.own.log(&process.name));
    }

    println!("hiccups, and scripts flushed");
    for _ in 0..3 {
        scene.own.redis.command(&["SCRIPT", "FLUSH"]).await;
        scene.own.redis.command(&["CLIENT", "PAUSE", "900", "ALL"]).await;
        scene.wait_until_recovered().await;
    }
    for process in &scene.processes {
        assert_eq!(process.count_log_lines(OVER), scene.outages, "a hiccup is no outage");
    }
    consistent(scene, load.end().await).await;
}

/// Redis refuses writes for some seconds: submissions are refused as something to try again,
/// nobody spins, and nothing starts.
async fn out_of_memory(scene: &mut OutageHarness) {
    scene.set("maxmemory", "1").await;
    scene.wait_until_unready("write: ").await;
    scene.wait_until_unready("OOM").await;
    let submitted = standfast_tests::http_client()
        .post(format!("{}/v1/tasks", scene.own.url()))
        .bearer_auth(&scene.own.token)
        .json(&plan(&scene.own))
        .send()
        .await
        .unwrap();
    assert_eq!(submitted.status(), 503);
    let before: Vec<Duration> = scene.processes.iter().map(ManagedProcess::cpu_time).collect();
    let starts = crate::start_log::starts(&scene.own).len();
    let span = Duration::from_secs(3);
    wait::elapse(span).await;
    for (process, before) in scene.processes.iter().zip(before) {
        let used = process.cpu_time() - before;
        assert!(used < span / 2, "{} used {used:?} of {span:?}", process.name);
    }
    assert_eq!(crate::start_log::starts(&scene.own).len(), starts, "attempts started");
    scene.set("maxmemory", "0").await;
    scene.wait_until_recovered().await;
    scene.assert_logged_once(REFUSES, 2).await;
}

/// Everything that was accepted completes, each step once, no entry is left over, and no key has
/// an expiry: eviction policies that go by one have nothing to remove.
async fn consistent(scene: OutageHarness, mut tasks: Vec<String>) {
    tasks.extend(scene.probes.iter().cloned());
    scene.own.wait_all_completed(&tasks).await;
    once_each(&scene.own, 2 * tasks.len());
    for index in ["work", "claims", "expiries", "ready:default"] {
        wait::until(&format!("`{index}` to be empty"), async || {
            (scene.count(index).await == 0).then_some(())
        })
        .await;
    }
    // What is left of each task is its removal.
    assert_eq!(scene.count("tasks").await, tasks.len() as u64);
    assert_eq!(scene.count("timers").await, tasks.len() as u64);
    let keys = scene.own.redis.command(&["INFO", "keyspace"]).await;
    assert!(keys.contains(",expires=0,"), "{keys}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_works_again_after_a_restart() {
    let mut scene = OutageHarness::start().await;
    scene.wait_until_recovered().await;
    let gate = scene.own.path().join("gate");
    let steps = json!([logged_script(&scene.own, "one", &[], &crate::start_log::wait_for(&gate))]);
    let followed = json!({ "kind": "followed", "steps": steps });
    let followed = scene.own.client().submit(followed).await.unwrap().id;
    let mut stream = scene.own.client().events(&followed, None);
    let following = tokio::spawn(async move {
        let mut kinds = Vec::new();
        while let Some(event) = stream.next().await.unwrap() {
            kinds.push(event.kind);
        }
        kinds
    });
    for _ in 0..length::default_or_long(1, 5) {
        scene.own.redis.kill();
        wait::elapse(Duration::from_millis(700)).await;
        scene.own.redis.start_again().await;
        scene.wait_until_recovered().await; // submission, both kinds of steps, a timer
        let mut stopped = plan(&scene.own);
        stopped["steps"][1]["with"]["for"] = json!("1h");
        let client = scene.own.client();
        let stop = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
        let task = client.submit(stopped).await.unwrap().id;
        client.stop(&task, &stop).await.unwrap();
        scene.own.wait_for_end(&task).await;
    }
    std::fs::write(&gate, "").unwrap();
    let kinds = following.await.unwrap();
    assert_eq!(kinds.last().map(String::as_str), Some("task_ended"), "{kinds:?}");
    assert_eq!(kinds.iter().filter(|kind| *kind == "step_succeeded").count(), 1, "{kinds:?}");
}
