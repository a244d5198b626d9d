//! Open tasks move from a data directory to Redis, and on to a cluster.

use std::path::Path;

use serde_json::{Value, json};
use standfast_tests::binary;
use standfast_tests::namespace::amqp_url;
use standfast_tests::private_redis::SYSTEM_REDIS;
use standfast_tests::processes::{ServiceInstallation, output_text};
use standfast_tests::redis_topologies::RedisCluster;

use super::shop::Shop;

#[tokio::test(flavor = "multi_thread")]
async fn open_tasks_survive_a_move_to_redis_and_to_a_cluster() {
    let mut installation = ServiceInstallation::start_synced(&amqp_url(), "6s").await;
    let folder = installation.path().to_owned();
    let plan = json!({ "kind": "moved", "steps": [
        { "id": "large", "uses": "exec", "with": { "command": ["seq", "100000"] } },
        { "id": "gate", "uses": "exec", "needs": ["large"], "approval": {},
          "with": { "command": ["true"] } },
    ]});
    std::fs::write(folder.join("plan.json"), plan.to_string()).unwrap();
    let waiting = binary::run(&folder, &["run", "plan.json", "--data", "local"]);
    assert_eq!(waiting.status.code(), Some(4), "{}", output_text(&waiting));
    let listed = binary::run_json(&folder, &["list", "--data", "local"], &[0]);
    let embedded = listed["tasks"][0]["id"].as_str().unwrap().to_owned();

    assert!(installation.run(&["import", "local"], 1).contains("already contains"));
    installation.redis.command(&["FLUSHALL"]).await;
    assert!(installation.run(&["doctor"], 0).contains("not yet created"));
    assert!(installation.run(&["import", "local", "--blobs", "/dev/null/x"], 1).contains("blob"));
    let token =
        installation.run(&["token", "create", "--role", "admin", "--principal", "user:a"], 1);
    assert!(token.contains("has not finished"), "{token}");
    assert!(installation.run(&["import", "local"], 0).contains("Imported 1 task"));
    installation.token = installation.make_token("admin", "user:operator");
    let shop = Shop::open(&installation).await;
    let function = shop.start("reviewed", "moved").await;
    drop(shop);
    let api = installation.start_api().await;
    assert!(installation.run(&["export", "moved"], 1).contains("the installation is running"));
    drop(api);
    assert!(installation.run(&["export", "."], 1).contains("is not empty"));
    installation.run(&["export", "moved"], 0);
    std::fs::remove_dir_all(folder.join("blobs")).unwrap();
    let cluster = RedisCluster::start(Path::new(SYSTEM_REDIS)).await;
    installation.use_redis(cluster.url(), 0);
    assert!(installation.run(&["import", "moved"], 0).contains("Imported 2 tasks"));
    let shop = Shop::open(&installation).await;
    let _worker = installation.start_process(&["worker"]);
    for task in [&embedded, &function] {
        let (is_approved, output) = shop.command(&["approve", task, "--wait", "--yes"]).await;
        assert!(is_approved, "{output}");
        assert!(shop.completes(task).await);
    }
    let result = shop.client.task::<Value>(&embedded).result(None).await.unwrap();
    assert!(!result.is_null());
    let (_, log) = shop.command(&["logs", &embedded, "large"]).await;
    assert!(log.contains("100000"), "{log}");
}
