//! A Redis that fills up: new tasks are rejected first, and existing ones can always be cancelled.

use serde_json::{Value, json};
use standfast_protocol::tasks::TaskState;
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

use super::shop::Shop;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_redis_rejects_new_tasks_and_still_ends_existing_ones() {
    let installation = ServiceInstallation::start_synced(&amqp_url(), "30s").await;
    let shop = Shop::open(&installation).await;
    let (finishing, stuck) = (shop.start("delivery", "a").await, shop.start("delivery", "b").await);
    installation.redis.command(&["SETRANGE", "ballast", "88000000", "x"]).await;
    installation.redis.command(&["CONFIG", "SET", "maxmemory", "100mb"]).await;

    let mut number = 0;
    let rejection = wait::until("a rejection", async || {
        number += 1;
        let start = shop.client.start_function::<Value>("delivery", json!({ "order": "c" }));
        start.idempotency_key(format!("c-{number}")).await.err()
    });
    let rejection = rejection.await.to_string();
    assert!(rejection.contains("reserved for existing tasks"), "{rejection}");
    assert_eq!(shop.start("delivery", "a").await, finishing, "a duplicate is still answered");
    shop.client.task::<Value>(&finishing).signal("go", ()).await.unwrap();
    assert!(shop.completes(&finishing).await);
    assert!(installation.run(&["doctor"], 1).contains("new tasks are rejected"));

    let metrics = format!("{}/metrics", installation.url());
    wait::until("the memory gauge", async || {
        let request = standfast_tests::http_client().get(&metrics).bearer_auth(&installation.token);
        let page = request.send().await.ok()?.text().await.ok()?;
        page.contains("standfast_store_memory_ratio 0.").then_some(())
    })
    .await;

    installation.redis.command(&["CONFIG", "SET", "maxmemory", "50mb"]).await;
    wait::until("an explanation", async || {
        let why = shop.client.explain(&stuck).await.ok()?.why;
        why.text.first()?.contains("at its memory limit").then_some(())
    })
    .await;
    let (is_cancelled, output) = shop.command(&["cancel", &stuck, "--yes"]).await;
    assert!(is_cancelled, "{output}");
    assert_eq!(installation.wait_for_end(&stuck).await.state, TaskState::Cancelled);
    assert!(installation.run(&["doctor"], 1).contains("can only be cancelled or purged"));

    installation.redis.command(&["DEL", "ballast"]).await;
    assert!(shop.completes(&shop.start("purchase", "d").await).await);
}
