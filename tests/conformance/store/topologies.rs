//! The store on Sentinel, Redis Cluster and Valkey.

use std::path::Path;
use std::time::Duration;

use standfast_engine::ports::{Replication, Store, StoreError, Timeline};
use standfast_stores::redis::{RedisOptions, RedisStartupError, RedisStore};
use standfast_tests::private_redis::SYSTEM_REDIS;
use standfast_tests::redis_topologies::{RedisCluster, SentinelGroup};
use standfast_tests::{tools, wait};

use super::run_all_cases;
use super::support::{CommitBuilder, applied, commit, task};

fn open(url: &str, replicas: u32) -> RedisStore {
    RedisStore::open(&RedisOptions { replicas: Some(replicas), ..RedisOptions::new(url) }).unwrap()
}

async fn assert_rejected_at_startup(url: &str, replicas: u32, cause: &str) {
    let checked = open(url, replicas).check_startup().await;
    let is_named =
        matches!(&checked, Err(RedisStartupError::Unusable(text)) if text.contains(cause));
    assert!(is_named, "{url}: {checked:?}");
}

/// Appends an event, and returns the timeline on which it can be confirmed.
async fn append(store: &RedisStore, number: u64) -> Timeline {
    let timeline = store.timeline().await.unwrap();
    assert!(applied(store, &commit(&task()).put("header", "h").events(number, &["e"])).await);
    timeline
}

async fn check_sentinel(program: &Path) {
    let mut group = SentinelGroup::start(program).await;
    run_all_cases(&group.url()).await;
    let undeclared = open(&group.url(), 0).health().await.unwrap().durability_risks;
    assert!(undeclared[0].contains("--redis-replicas 1"), "{undeclared:?}");
    assert_rejected_at_startup(&group.url().replace("main", "other"), 1, "monitors main").await;
    assert_rejected_at_startup(&group.sentinel.url(), 1, "is a Sentinel").await;
    let not_sentinel = group.primary.url().replace("redis:", "redis+sentinel:") + "/main";
    assert_rejected_at_startup(&not_sentinel, 1, "use redis://").await;

    let store = open(&group.url(), 1);
    store.check_startup().await.unwrap();
    assert!(store.health().await.unwrap().durability_risks.is_empty());
    assert_eq!(append(&store, 0).await, store.confirm().await.unwrap());
    group.cut_replication().await;
    let lost = append(&store, 1).await;
    let cause = store.confirm().await.unwrap_err();
    assert!(matches!(&cause, StoreError::Unreplicated(it) if it.contains("0 of 1")), "{cause}");
    assert_eq!(store.health().await.unwrap().replicas_missing, 1);

    group.fail_over().await;
    assert_ne!(wait::until_ok("the new primary", async || store.confirm().await).await, lost);
    assert_eq!(store.read_events(&task(), 0, 9).await.unwrap().len(), 1);
    assert_eq!(store.unsafe_promotion().await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_ends_the_calls_that_wait_for_a_frozen_primary() {
    let group = SentinelGroup::start(Path::new(SYSTEM_REDIS)).await;
    let response_timeout = Duration::from_secs(60);
    let options = RedisOptions { response_timeout, ..RedisOptions::new(group.url()) };
    let store = RedisStore::open(&options).unwrap();
    store.read_events(&task(), 0, 9).await.unwrap();
    group.enable_failover().await;

    group.primary.signal("STOP");
    let error = store.read_events(&task(), 0, 9).await.unwrap_err();
    assert!(error.to_string().contains("the connection was replaced"), "{error}");
    store.read_events(&task(), 0, 9).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_completes_after_sentinel_stalls() {
    let mut group = SentinelGroup::start(Path::new(SYSTEM_REDIS)).await;
    let store = open(&group.url(), 1);
    assert_eq!(append(&store, 0).await, store.confirm().await.unwrap());
    group.sentinel.signal("STOP");
    wait::elapse(Duration::from_secs(3)).await;
    group.sentinel.signal("CONT");

    group.fail_over().await;
    let events = wait::until_ok("the new primary", async || store.read_events(&task(), 0, 9).await);
    assert_eq!(events.await.len(), 1);
}

async fn check_cluster(program: &Path) {
    let cluster = RedisCluster::start(program).await;
    run_all_cases(&cluster.url()).await;
    assert_rejected_at_startup(&cluster.nodes[0].url(), 0, "use redis+cluster://").await;

    let store = open(&cluster.url(), 0);
    store.check_startup().await.unwrap();
    assert_eq!(append(&store, 0).await, store.confirm().await.unwrap());
    super::transfer::check_snapshot(&store).await;

    for node in &cluster.nodes {
        node.command(&["CONFIG", "SET", "maxmemory", "1"]).await;
    }
    let mut ending = commit(&task()).put("gate", "closed");
    assert!(matches!(store.commit(&[ending.clone()]).await, Err(StoreError::ReadOnly(_))));
    ending.may_exceed_limit = true;
    assert!(applied(&store, &ending).await);
    store.confirm().await.unwrap();
    assert_eq!(store.memory_used_percent().await, Some(100));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_conforms_and_confirms_only_replicated_writes() {
    check_sentinel(Path::new(SYSTEM_REDIS)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_three_primaries_conforms() {
    check_cluster(Path::new(SYSTEM_REDIS)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_servers_conform_on_valkey() {
    let valkey = tools::program("valkey-server", "valkey-server");
    check_sentinel(&valkey).await;
    check_cluster(&valkey).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_servers_conform_on_redis_8() {
    let redis = tools::program("redis-server>=8", "redis-server");
    check_sentinel(&redis).await;
    check_cluster(&redis).await;
}
