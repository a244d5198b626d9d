//! Nothing is acknowledged on a Redis that could lose it, unless the operator accepts that.

use serde_json::{Value, json};
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::namespace::amqp_url;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{binary, http_client, wait};

use crate::tasks::submissions::small;

const ACCEPT: &str = "--accept-relaxed-durability";

async fn on_stock_redis() -> ServiceInstallation {
    ServiceInstallation::start_with_servers(PrivateRedis::start(&[]).await, &amqp_url(), "30s")
        .await
}

async fn configure(own: &ServiceInstallation, name: &str, value: &str) {
    own.redis.command(&["CONFIG", "SET", name, value]).await;
}

/// Submits a task once, and returns the status and the body of the response.
async fn submit(own: &ServiceInstallation) -> (u16, String) {
    let request = http_client().post(format!("{}/v1/tasks", own.url())).bearer_auth(&own.token);
    let response = request.json(&small()).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

async fn assert_refused(mut process: ManagedProcess, fix: &str) {
    let code = process.wait_for_exit().await;
    let log = process.log();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains(fix) && log.contains(ACCEPT), "{fix}: {log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_service_import_or_restore_starts_on_a_stock_redis() {
    let own = on_stock_redis().await;
    let fix = "CONFIG SET appendonly yes";
    for kind in ["api", "scheduler", "worker"] {
        assert_refused(ManagedProcess::start(&own, kind, &[kind], &[]), fix).await;
    }
    std::fs::write(own.path().join("plan.json"), small().to_string()).unwrap();
    for command in [["run", "plan.json"], ["backup", "backup"]] {
        assert!(binary::run(own.path(), &command).status.success());
    }
    own.redis.command(&["FLUSHALL"]).await;
    for command in [["import", ".standfast"], ["restore", "backup"]] {
        assert!(own.run(&command, 1).contains(fix));
    }
    own.run(&["import", ".standfast", ACCEPT], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_lose_work_is_refused_with_its_fix() {
    let own = ServiceInstallation::start_synced(&amqp_url(), "30s").await;
    for (name, unsafe_value, safe_value) in [
        ("appendfsync", "everysec", "always"),
        ("no-appendfsync-on-rewrite", "yes", "no"),
        ("maxmemory-policy", "allkeys-lru", "noeviction"),
    ] {
        configure(&own, name, unsafe_value).await;
        // A managed service without a replica has nothing to promote.
        let api = ManagedProcess::start(&own, name, &["api", "--redis-managed"], &[]);
        assert_refused(api, &format!("CONFIG SET {name} {safe_value}")).await;
        configure(&own, name, safe_value).await;
    }
    assert!(own.run(&["api", "--redis-unconfirmed-submissions"], 64).contains(ACCEPT));

    let port = own.redis.port.to_string();
    let _replica = PrivateRedis::start(&["--replicaof", "127.0.0.1", &port]).await;
    wait::until("the replica to connect", async || {
        let info = own.redis.command(&["INFO", "replication"]).await;
        info.contains("connected_slaves:1").then_some(())
    })
    .await;
    assert_refused(ManagedProcess::start(&own, "api", &["api"], &[]), "--redis-replicas 1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_starts_late_is_checked_too() {
    let mut own = on_stock_redis().await;
    own.redis.kill();
    let api = ManagedProcess::start(&own, "api", &["api"], &[]);
    wait::until("the API to wait for Redis", async || {
        (api.count_log_lines("Redis is unavailable; retrying") > 0).then_some(())
    })
    .await;
    own.redis.start_again().await;
    assert_refused(api, "CONFIG SET appendonly yes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_becomes_unsafe_acknowledges_nothing_until_it_is_fixed() {
    let redis = PrivateRedis::start(&["--appendonly", "yes"]).await;
    let mut own = ServiceInstallation::start_with_servers(redis, &amqp_url(), "30s").await;
    configure(&own, "appendfsync", "always").await;
    let _api = own.start_api().await;
    let task = own.client().submit(small()).await.unwrap().id;

    own.redis.restart().await; // with `appendfsync everysec` again
    wait::until("the refusal", async || {
        let (status, body) = submit(&own).await;
        assert_eq!(status, 503, "{body}");
        body.contains("CONFIG SET appendfsync always").then_some(())
    })
    .await;
    own.client().get(&task).await.expect("reads still work");
    configure(&own, "appendfsync", "always").await;
    assert_eq!(submit(&own).await.0, 201);

    configure(&own, "appendonly", "no").await;
    wait::until("the changed setting to be noticed", async || {
        let (status, body) = submit(&own).await;
        (status == 503 && body.contains("CONFIG SET appendonly yes")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_risks_are_reported_and_stop_nothing() {
    let own = on_stock_redis().await;
    let api = ManagedProcess::start(&own, "api", &["api", ACCEPT], &[]);
    let variables = [("STANDFAST_ACCEPT_RELAXED_DURABILITY", "true")];
    let _worker = ManagedProcess::start(&own, "worker", &["worker"], &variables);
    api.wait_until_ready().await;
    let plan = json!({ "kind": "small", "steps": [
        { "id": "once", "uses": "exec", "with": { "command": ["true"] },
          "effect": { "class": "irreversible" } },
    ]});
    own.wait_all_completed(&[own.client().submit(plan).await.unwrap().id]).await;
    let ready = http_client().get(format!("{}/readyz", own.url())).send().await.unwrap();
    assert_eq!(ready.json::<Value>().await.unwrap()["durability"], "relaxed");
    assert!(own.run(&["doctor", ACCEPT], 0).contains("warning  durability: relaxed"));
    assert!(own.run(&["doctor"], 1).contains("error    durability: relaxed"));
}
