//! Sentinel failovers and cluster resharding under load.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use standfast_protocol::tasks::TaskState;
use standfast_tests::private_redis::SYSTEM_REDIS;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::redis_topologies::{RedisCluster, SentinelGroup};
use standfast_tests::{length, tools, wait};

use super::shop::Shop;

async fn installation(url: String, replicas: u32) -> ServiceInstallation {
    let mut installation = ServiceInstallation::start("6s").await;
    installation.use_redis(url, replicas);
    installation.token = installation.make_token("admin", "user:operator");
    installation
}

#[tokio::test(flavor = "multi_thread")]
async fn failovers_repeat_no_payment_and_lose_no_cancellation_or_approval() {
    let program = match length::is_long() {
        true => tools::program("redis-server>=8", "redis-server"),
        false => PathBuf::from(SYSTEM_REDIS),
    };
    let mut group = SentinelGroup::start(&program).await;
    let installation = installation(group.url(), 1).await;
    let shop = Shop::open(&installation).await;
    let orders = shop.take_orders();
    let (mut cancelled, mut approved) = (Vec::new(), Vec::new());
    for round in 0..length::default_or_long(1, 20) {
        shop.wait_for_payments().await;
        let delivery = shop.start("delivery", &format!("delivery-{round}")).await;
        let unconfirmed = shop.start("delivery", &format!("unconfirmed-{round}")).await;
        let review = shop.start("reviewed", &format!("review-{round}")).await;
        let (is_approved, output) = shop.command(&["approve", &review, "--wait", "--yes"]).await;
        assert!(is_approved, "{output}");
        wait::until_ok("a cancellation", async || {
            shop.client.task::<Value>(&delivery).cancel().await
        })
        .await;
        cancelled.push(delivery);
        approved.push(review);
        if round % 2 == 0 {
            group.cut_replication().await;
            assert_nothing_is_acknowledged(&shop, &installation, &unconfirmed, round).await;
            let (_, repeated) =
                shop.command(&["approve", &approved[round as usize], "--yes"]).await;
            assert!(repeated.contains("failed to replicate"), "{repeated}");
        }
        group.fail_over().await;
    }
    shop.wait_for_payments().await;
    for task in &cancelled {
        let _ = shop.client.task::<Value>(task).signal("go", ()).await; // rejected if cancelled
        assert_eq!(installation.wait_for_end(task).await.state, TaskState::Cancelled);
    }
    for task in &approved {
        shop.completes(task).await;
    }
    let (orders, uncertain) = shop.close(orders).await;
    assert!(!installation.start_counts().keys().any(|entry| entry.starts_with("shipped")));
    println!("{orders} orders, of which {uncertain} lost a receipt and wait for an operator");
}

/// Without the replica, no payment is sent and no cancellation succeeds.
async fn assert_nothing_is_acknowledged(
    shop: &Shop<'_>,
    installation: &ServiceInstallation,
    delivery: &str,
    round: u32,
) {
    let order = format!("unreplicated-{round}");
    let submitted =
        shop.client.start_function::<Value>("purchase", json!({ "order": order })).await;
    assert!(submitted.is_err_and(|error| error.to_string().contains("0 of 1 replicas")));
    let handle = shop.client.task::<Value>(delivery);
    let explained = wait::until("an explanation", async || {
        shop.client.explain(delivery).await.ok()?.why.unreplicated
    });
    let (reason, cancelled) = tokio::join!(explained, handle.cancel());
    assert!(reason.contains("0 of 1 replicas"), "{reason}");
    assert!(cancelled.unwrap_err().to_string().contains("0 of 1 replicas"));
    assert!(!installation.start_counts().keys().any(|entry| entry.contains(&order)));
}

#[tokio::test(flavor = "multi_thread")]
async fn resharding_under_load_loses_nothing() {
    let cluster = RedisCluster::start(Path::new(SYSTEM_REDIS)).await;
    let installation = installation(cluster.url(), 0).await;
    let shop = Shop::open(&installation).await;
    let orders = shop.take_orders();
    for (from, to) in [(0, 1), (2, 0), (1, 2)] {
        shop.wait_for_payments().await;
        cluster.reshard(from, to, 1_500).await;
    }
    let (orders, uncertain) = shop.close(orders).await;
    assert_eq!(uncertain, 0, "of {orders} orders");
}
