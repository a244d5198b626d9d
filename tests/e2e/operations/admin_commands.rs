//! The commands `verify`, `doctor`, `token` and `dead`.

use serde_json::{Value, json};
use standfast_protocol::tasks::TaskQuery;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::processes::{ServiceInstallation, output_text};
use standfast_tests::{binary, wait};

use crate::tasks::submissions::{publish, small};

#[tokio::test(flavor = "multi_thread")]
async fn verify_names_the_event_whose_byte_was_changed() {
    let own = ServiceInstallation::start("30s").await;
    let _api = own.start_api().await;
    let _processes = [own.start_process(&["scheduler"]), own.start_process(&["worker"])];
    let task = own.client().submit(small()).await.unwrap().id;
    own.wait_all_completed(std::slice::from_ref(&task)).await;
    let url = own.url();
    own.run(&["verify", &task, "--url", &url], 0);

    let partition = &task[1..3];
    let key = format!("{{{}:p{partition}}}:e:{task}", own.namespace.prefix);
    let event = own.redis.command(&["LINDEX", &key, "1"]).await;
    let letter = event.find("\"at\":").unwrap() + 6;
    let mut damaged = event.clone().into_bytes();
    damaged[letter] = if damaged[letter] == b'1' { b'2' } else { b'1' };
    let damaged = String::from_utf8(damaged).unwrap();
    own.redis.command(&["LSET", &key, "1", &damaged]).await;
    let text = own.run(&["verify", &task, "--url", &url], 1);
    assert!(text.contains("event 2"), "{text}\n{event}\n{damaged}");
    own.redis.command(&["LSET", &key, "1", &event]).await;
    own.run(&["verify", &task, "--url", &url], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_requires_a_durable_redis() {
    let directory = tempfile::tempdir().unwrap();
    let careless = PrivateRedis::start(&["--appendonly", "no"]).await;
    let careful = PrivateRedis::start(&[
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--maxmemory-policy",
        "noeviction",
    ])
    .await;
    for (redis, code) in [(&careless, 1), (&careful, 0)] {
        let url = redis.url();
        let output = binary::run(directory.path(), &["doctor", "--redis", &url]);
        assert_eq!(output.status.code(), Some(code), "{}", output_text(&output));
        assert_eq!(
            output_text(&output).contains("appendonly"),
            code == 1,
            "{}",
            output_text(&output)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_made_listed_and_revoked() {
    let own = ServiceInstallation::start("30s").await;
    let secret = own.make_token("publisher", "user:ana");
    let text = own.run(&["token", "list"], 0);
    assert!(text.contains("user:ana") && text.contains("user:operator"), "{text}");
    assert!(!text.contains(&secret), "a secret is shown once only");
    let _api = own.start_api().await;
    let status = async || {
        let url = format!("{}/v1/tasks", own.url());
        let request = standfast_tests::http_client().get(url).bearer_auth(&secret);
        request.send().await.unwrap().status().as_u16()
    };
    assert_eq!(status().await, 200);
    let listed = serde_json::from_str::<Value>(&own.run(&["token", "list", "--json"], 0)).unwrap();
    let tokens = listed["tokens"].as_array().unwrap();
    let ana = tokens.iter().find(|token| token["principal"] == "user:ana").unwrap();
    own.run(&["token", "revoke", ana["id"].as_str().unwrap()], 0);
    wait::until("the revoked token to be refused", async || (status().await == 401).then_some(()))
        .await;
    own.run(&["token", "revoke", ana["id"].as_str().unwrap()], 1);
}

fn dead(own: &ServiceInstallation) -> Vec<Value> {
    let listed = own.command(&["dead", "list", "--json"]).output().unwrap();
    assert!(listed.status.success(), "{}", output_text(&listed));
    let page: Value = serde_json::from_slice(&listed.stdout).unwrap();
    page["messages"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_message_is_listed_sent_again_and_dropped() {
    let own = ServiceInstallation::start("30s").await;
    let _api = own.start_api().await;
    let _scheduler = own.start_process(&["scheduler"]);
    // Until a handler `shout` is announced this plan is a fault; afterwards it is none.
    let plan = json!({ "kind": "later", "steps": [
        { "id": "only", "uses": "shout", "with": { "text": "x" } },
    ]});
    publish(&own, "bad-1", plan.to_string().as_bytes(), true).await;
    publish(&own, "bad-2", b"{ not json", true).await;
    wait::until("both messages to be rejected", async || (dead(&own).len() == 2).then_some(()))
        .await;
    let text = own.run(&["dead", "list"], 0);
    assert!(text.contains("bad-1") && text.contains("bad-2"), "{text}");
    let queue = format!("{}.rejected", own.namespace.prefix);
    wait::until("doctor to count both", async || {
        let report: Value = serde_json::from_str(&own.run(&["doctor", "--json"], 0)).unwrap();
        let mut checks = report["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["name"] == "rejected messages").unwrap();
        let found = format!("2 messages in {queue}");
        (check["severity"] == "warning" && check["found"] == found).then_some(())
    })
    .await;

    let announced = json!({ "worker": "w-1", "queues": ["default"],
                            "handlers": [{ "name": "shout" }] });
    let worker = own.make_token("worker", "worker:w1");
    let request = standfast_tests::http_client().post(format!("{}/v1/workers", own.url()));
    let request = request.bearer_auth(worker).header("standfast-protocol", 1);
    let answer = request.json(&announced).send().await.unwrap();
    assert!(answer.status().is_success(), "{}", answer.text().await.unwrap());
    own.run(&["dead", "requeue", "bad-1"], 0);
    let client = own.client();
    wait::until("the requeued message to become a task", async || {
        client.list(&TaskQuery::default()).await.unwrap().tasks.pop()
    })
    .await;
    assert_eq!(dead(&own).len(), 1);
    own.run(&["dead", "drop", "bad-1"], 1);
    own.run(&["dead", "drop", "bad-2"], 0);
    assert!(dead(&own).is_empty());
}
