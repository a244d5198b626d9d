//! Archiving, restoring and purging with real processes: crashes, and Redis at its memory limit.

use serde_json::{Value, json};
use standfast_protocol::tasks::SubmitRequest;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{length, wait};

use super::crashing_process::{start_with_crash_point, wait_for_crash};

const ARCHIVER: [&str; 3] = ["scheduler", "--archive-after", "1s"];

/// Submits a task with a child task. Both complete without a worker or a scheduler.
async fn complete(own: &ServiceInstallation, key: &str) -> String {
    let skipped = json!({ "id": "a", "uses": "timer", "with": { "for": "1s" }, "if": "false" });
    let plan = json!({ "kind": "kept", "output": "${{ input.text }}",
        "input": { "text": "naïve".repeat(200) }, "steps": [
        { "id": "run", "uses": "task", "with": { "plan": { "kind": "c", "steps": [skipped] } } },
        { "id": "last", "uses": "timer", "with": { "for": "1s" }, "if": "false", "needs": ["run"] },
    ]});
    let request = SubmitRequest { plan, plan_dir: None };
    let task = own.client().submit_keyed(&request, key).await.unwrap().id;
    own.wait_for_end(&task).await;
    task
}

fn cli(own: &ServiceInstallation, arguments: &[&str], code: i32) -> String {
    own.run(&[arguments, &["--url", &own.url()]].concat(), code)
}

/// Counts the tasks that have records (`r`) or events (`e`) in Redis.
async fn count_keys(own: &ServiceInstallation, kind: &str) -> String {
    let script = format!("return #redis.call('KEYS', '*}}:{kind}:t*')");
    own.redis.command(&["EVAL", &script, "0"]).await
}

async fn wait_for_no_keys(own: &ServiceInstallation, kind: &str) {
    let what = format!("the `{kind}` keys to go");
    wait::until(&what, async || (count_keys(own, kind).await == "0").then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_while_archiving_or_restoring_loses_nothing() {
    let own = ServiceInstallation::start("5s").await;
    let api = own.start_api().await;
    let task = complete(&own, "k").await;
    let read =
        || ["events", "result", "steps", "children"].map(|it| cli(&own, &[it, &task, "--json"], 0));
    let before = read();
    // A killed scheduler keeps its partitions until its membership expires.
    let (daily, all) =
        (["archive.uploaded"], ["archive.frozen", "archive.uploaded", "archive.stored"]);
    for point in length::default_or_long(&daily[..], &all) {
        let mut scheduler = start_with_crash_point(&own, &ARCHIVER, point, 1);
        wait_for_crash(&mut scheduler, point).await;
        assert_eq!(read(), before, "{point}");
        forget_schedulers(&own).await;
    }
    let scheduler = own.start_process(&ARCHIVER);
    wait_for_no_keys(&own, "e").await;
    assert_eq!(read(), before);
    drop((scheduler, api));

    let fork = format!("{}/v1/tasks/{task}/forks", own.url());
    for point in ["restore.before", "restore.stored"] {
        let mut api = start_with_crash_point(&own, &["api"], point, 1);
        wait::until(point, async || {
            let request = standfast_tests::http_client().post(&fork).bearer_auth(&own.token);
            let request = request.header("idempotency-key", "fork");
            let _ = request.header("content-type", "application/json").body("{}").send().await;
            api.0.try_wait().unwrap()
        })
        .await;
        wait_for_crash(&mut api, point).await;
    }
    let _api = own.start_api().await;
    assert_eq!(read(), before);
    own.wait_all_completed(std::slice::from_ref(&task)).await;
    forget_schedulers(&own).await;
    let _scheduler = own.start_process(&ARCHIVER);
    wait_for_no_keys(&own, "e").await;
    assert!(cli(&own, &["verify", &task, "--repair"], 0).contains("the hash chain is intact"));
}

async fn forget_schedulers(own: &ServiceInstallation) {
    let index = format!("{{{}:sys}}:i:schedulers", own.namespace.prefix);
    own.redis.command(&["DEL", &index]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn archiving_and_purging_work_at_the_memory_limit() {
    let own = ServiceInstallation::start("5s").await;
    let _api = own.start_api().await;
    let (first, _) = (complete(&own, "a").await, complete(&own, "b").await);
    let scheduler = own.start_process(&ARCHIVER);
    wait_for_no_keys(&own, "e").await;
    let plan = json!({ "kind": "kept", "steps": [{ "id": "a", "uses": "signal", "with": { "name": "go" } }] });
    let request = SubmitRequest { plan, plan_dir: None };
    let open = own.client().submit_keyed(&request, "open").await.unwrap().id;
    scheduler_signal(&scheduler, "STOP");
    let live = complete(&own, "c").await;
    complete(&own, "d").await;
    own.redis.command(&["CONFIG", "SET", "maxmemory", "1"]).await;

    assert!(cli(&own, &["purge", &first], 64).contains("confirmation required"));
    assert!(cli(&own, &["purge", &open], 64).contains("it has not finished"));
    for task in [&first, &live] {
        assert!(cli(&own, &["purge", task, "--yes"], 0).contains("keys, if any, are free"));
    }
    assert_eq!(count_keys(&own, "r").await, "5");
    scheduler_signal(&scheduler, "CONT");
    wait::until("the archive", async || (count_keys(&own, "e").await == "1").then_some(())).await;
    let preview = cli(&own, &["purge", "--kind", "kept", "--preview", "--json"], 0);
    let preview: Value = serde_json::from_str(&preview).unwrap();
    assert_eq!(preview, json!({ "tasks": 2, "unfinished": 1 }));
    assert!(cli(&own, &["purge", "--ended-by", "2020-01-01", "-y"], 0).contains("0 tasks purged"));
    assert!(cli(&own, &["purge", "--kind", "kept", "--yes"], 0).contains("2 tasks purged"));
    assert_eq!(count_keys(&own, "r").await, "1");
    let blobs = own.path().join("blobs").read_dir().unwrap();
    assert!(
        blobs
            .map(|entry| entry.unwrap().path())
            .all(|path| path.is_file() || path.ends_with("recovery"))
    );
}

fn scheduler_signal(process: &standfast_tests::binary::ChildProcess, name: &str) {
    let pid = process.0.id().to_string();
    assert!(
        std::process::Command::new("kill").args(["-s", name, &pid]).status().unwrap().success()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduler_finishes_a_purge_that_crashed() {
    let own = ServiceInstallation::start("5s").await;
    let api = own.start_api().await;
    let task = complete(&own, "k").await;
    let _scheduler = own.start_process(&ARCHIVER);
    wait_for_no_keys(&own, "e").await;
    drop(api);
    let mut api = start_with_crash_point(&own, &["api"], "purge.stored", 1);
    own.client().purge(&task).await.unwrap_err();
    wait_for_crash(&mut api, "the api").await;
    assert_eq!(count_keys(&own, "r").await, "2");
    // The stored time never goes back, so this skips the wait for the removal timer.
    let later = "local ms = (redis.call('TIME')[1] + 60) * 1000 \
                 return redis.call('SET', KEYS[1], string.format('%.0f', ms))";
    let clock = format!("{{{}:sys}}:clock", own.namespace.prefix);
    own.redis.command(&["EVAL", later, "1", &clock]).await;
    wait_for_no_keys(&own, "r").await;
}
