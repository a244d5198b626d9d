//! The formats from 13 on, whose samples are data directories.

use std::path::Path;

use serde_json::{Value, json};
use standfast_tests::binary::{self, ChildProcess};
use standfast_tests::processes::{output_text, python_with_pika};
use standfast_tests::wait;

use super::{copy_folder, runner, sample};

#[test]
fn tasks_continue_from_a_data_directory_in_format_13() {
    let run = runner("format-13/embedded");
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let [cancelled, waiting] = ["cancelled", "waiting"].map(|state| {
        let task = page["tasks"].as_array().unwrap().iter().find(|task| task["state"] == state);
        let id = task.unwrap()["id"].as_str().unwrap();
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
        assert!(run(&["steps", id, "--json"]).contains("sold_out"), "the data of an error");
        id
    });
    assert!(run(&["cancel", cancelled, "--report"]).contains("release-1: succeeded"));
    assert!(run(&["cancel", waiting, "--preview"]).contains("may call release"));
    run(&["signal", "go", "--task", waiting]);
    run(&["take", &format!("{waiting}/main")]);
    run(&["settle", &format!("{waiting}/main"), "--output", "13"]);
    assert_eq!(run(&["result", waiting]).trim(), "13");
    assert!(run(&["verify", waiting]).contains("the hash chain is intact"));
}

#[test]
fn a_chain_continues_from_a_data_directory_in_format_14() {
    let run = runner("format-14/embedded");
    let page: Value =
        serde_json::from_str(&run(&["list", "--state", "blocked", "--json"])).unwrap();
    let lineage = &page["tasks"][0]["lineage"];
    let [first, latest] = ["first", "latest"].map(|field| lineage[field].as_str().unwrap());
    assert_eq!(lineage["generation"], 2);
    let explanation = run(&["explain", latest]);
    assert!(explanation.contains(r#"{"cents":20}"#), "the request of a replaced generation");
    run(&["answer", &format!("{latest}/pay-1"), "keep"]);
    assert!(run(&["steps", latest, "--json"]).contains("succeeded"));
    run(&["pause", first]);
    assert!(run(&["status", latest]).contains("paused"));
    for task in [first, latest] {
        assert!(run(&["verify", task]).contains("the hash chain is intact"));
    }
}

#[test]
fn blocked_tasks_continue_from_a_data_directory_in_format_15() {
    let run = runner("format-15/embedded");
    let [function, manual] = ["support", "manual"].map(|kind| {
        let page: Value = serde_json::from_str(&run(&["list", "--kind", kind, "--json"])).unwrap();
        assert_eq!(page["tasks"][0]["state"], "blocked");
        page["tasks"][0]["id"].as_str().unwrap().to_owned()
    });
    assert!(run(&["explain", &function]).contains("called by build `v2`"));
    run(&["rewind", &format!("{function}/refund-1"), "--yes"]);
    assert!(!run(&["list", "--state", "blocked"]).contains(&function));
    run(&["answer", &format!("{manual}/pay"), "keep"]);
    assert!(run(&["result", &manual]).contains("wire"));
    for task in [function, manual] {
        assert!(run(&["verify", &task]).contains("the hash chain is intact"));
    }
}

#[test]
fn mailboxes_continue_from_a_data_directory_in_format_16() {
    let run = runner("format-16/embedded");
    let read = |arguments: &[&str]| serde_json::from_str::<Value>(&run(arguments)).unwrap();
    assert_eq!(read(&["conversation", "state", "chat", "k"]), json!(["a".repeat(300), "second"]));
    let shown = read(&["conversation", "show", "chat", "k", "--json"]);
    assert_eq!(shown["messages"][3]["status"], "waiting");
    let turns = [0, 1, 2].map(|number| shown["messages"][number]["task"].as_str().unwrap());
    assert!(run(&["lease", "show", turns[2]]).contains("standfast conversation show chat"));
    run(&["approve", turns[2], "--yes"]);
    for turn in turns {
        assert!(run(&["verify", turn]).contains("the hash chain is intact"));
    }
    assert!(run(&["trigger", "list"]).contains("/v1/hooks/paid"));
    let order = sample("format-16/plans/order.yaml");
    assert!(run(&["run", order.to_str().unwrap(), "--wait-for-people"]).contains("800"));
    assert_eq!(read(&["signals", "--json"]), json!([]));
}

#[test]
fn a_tenants_task_continues_from_a_data_directory_in_format_17() {
    let run = runner("format-17/embedded");
    let listed = run(&["list", "--tenant", "acme", "--label", "stage=paid", "--json"]);
    let page: Value = serde_json::from_str(&listed).unwrap();
    let task = page["tasks"][0]["id"].as_str().unwrap();
    assert!(!run(&["list", "--tenant", "globex"]).contains(task));
    assert!(run(&["tenant", "budget", "acme"]).contains("of 50"));
    assert!(run(&["events", task]).contains("user:u-17 via"));
    assert!(!run(&["explain", task]).contains("4242-4242"));
    assert!(run(&["explain", task, "--reveal"]).contains("4242-4242"));
    run(&["rewind", &format!("{task}/charge-1"), "--yes"]);
    assert!(!run(&["list", "--label", "stage=paid"]).contains(task));
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
}

#[test]
fn a_recovery_continues_from_a_data_directory_in_format_18() {
    let (run, task) = (runner("format-18/embedded"), "t1a-6kbxhhsm8gvd9");
    assert!(run(&["list", "--waiting", "store"]).contains(task));
    assert!(run(&["recovery"]).contains("Sent: 1 effect"));
    run(&["recovery", "finish", "--yes"]);
    // The step prints the time, so this is the logged receipt.
    assert!(run(&["run", "--resume", task]).contains("1798509406"));
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
}

#[test]
fn a_compressed_function_is_read_and_rewound_from_a_data_directory_in_format_19() {
    let run = runner("format-19/embedded");
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let task = page["tasks"][0]["id"].as_str().unwrap();
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
    assert!(run(&["result", task]).contains("naïve – 名前"));
    run(&["rewind", &format!("{task}/main"), "--yes"]);
    assert!(!run(&["list", "--state", "completed"]).contains(task));
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
}

#[tokio::test]
async fn a_failed_calls_key_is_reused_from_a_data_directory_in_format_20() {
    assert_key_is_reused("format-20").await;
}

#[tokio::test]
async fn a_key_that_a_child_task_has_returned_is_reused_from_a_data_directory_in_format_21() {
    assert_key_is_reused("format-21").await;
}

#[tokio::test]
async fn a_failed_child_tasks_receipt_is_taken_in_a_data_directory_in_format_22() {
    assert_eq!(result_of_job("format-22", Some("again")).await, json!(true));
}

#[tokio::test]
async fn an_unsaved_turns_receipt_is_taken_in_a_data_directory_in_format_23() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, "format-23").await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let find = |state: &str| {
        let page = binary::run_json(directory, &["list", "--state", state], &[0]);
        page["tasks"][0]["id"].as_str().map(str::to_owned)
    };
    assert!(run(&["verify", &find("cancelled").unwrap()]).contains("the hash chain is intact"));
    run(&["conversation", "send", "chat", "k", "--payload", "5", "--no-wait"]);
    let turn = wait::until("the result", async || find("completed")).await;
    assert_eq!(result_of(directory, &turn), "paid by the old build");
}

#[tokio::test]
async fn a_repeated_detached_task_pays_once_in_a_data_directory_in_format_24() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, "format-24").await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let page = binary::run_json(directory, &["list", "--kind", "settle"], &[0]);
    let [second, first] = [0, 1].map(|it| page["tasks"][it]["id"].as_str().unwrap());
    for task in [second, first] {
        assert!(run(&["verify", task]).contains("the hash chain is intact"));
        run(&["signal", "go", "--task", task]);
    }
    let payments = [second, first].map(|task| {
        assert_eq!(result_of(directory, task), "paid by the new build");
        run(&["events", task]).matches("effect_intended").count()
    });
    assert_eq!(payments.iter().sum::<usize>(), 1);
}

#[tokio::test]
async fn approved_closures_of_format_24_continue_as_named_steps() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, "format-24-closures").await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let page = binary::run_json(directory, &["list"], &[0]);
    let task = page["tasks"][0]["id"].as_str().unwrap();
    // The second closure was approved but has not run, and its approval cannot be carried over.
    let request = run(&["approve", task, "--wait", "--yes"]);
    assert!(request.contains(r#"refund {"cents":20}"#), "{request}");
    let result = result_of(directory, task);
    assert_eq!(result, json!(["10 paid by a closure", "20 paid by a step"]));
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
}

#[tokio::test]
async fn a_task_keeps_its_slot_and_its_approval_in_a_data_directory_in_format_25() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, "format-25").await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let page = binary::run_json(directory, &["list"], &[0]);
    let [second, first] = [0, 1].map(|it| page["tasks"][it]["id"].as_str().unwrap());
    assert!(run(&["explain", second]).contains(&format!("held by {first}/main")));
    run(&["approve", first, "--yes"]);
    for (task, expected) in [
        (first, json!(["100 paid by the old build", "900 paid by the new build"])),
        (second, json!(["5 paid by the new build"])),
    ] {
        assert_eq!(result_of(directory, task), expected);
        assert!(run(&["verify", task]).contains("the hash chain is intact"));
    }
}

#[tokio::test]
async fn an_approved_function_continues_from_a_data_directory_in_format_26() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, "format-26").await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let page = binary::run_json(directory, &["list"], &[0]);
    let task = page["tasks"][0]["id"].as_str().unwrap();
    run(&["approve", task, "--yes"]);
    let result = result_of(directory, task);
    assert_eq!(result, json!(["100 paid by the old build", "900 paid by the new build"]));
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
}

#[tokio::test]
async fn a_function_keeps_its_clock_seed_and_large_values_in_a_data_directory_in_format_27() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, "format-27").await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let page = binary::run_json(directory, &["list"], &[0]);
    let task = page["tasks"][0]["id"].as_str().unwrap();
    run(&["approve", task, "--yes"]);
    let result = result_of(directory, task);
    assert_eq!(result, json!([300_000, 270_000]));
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
}

#[tokio::test]
async fn a_task_that_was_rewound_in_format_24_takes_its_receipts() {
    let expected =
        ["5 paid by the old build", "7 paid by the old build", "5 paid by the new build"];
    assert_eq!(result_of_job("format-24-rewound", None).await, json!(expected));
}

#[tokio::test]
async fn the_ledger_and_once_keys_apply_in_a_data_directory_in_format_28() {
    let expected =
        ["5 paid by the old build", "5 paid by the new build", "A-17 closed by the old build"];
    assert_eq!(result_of_job("format-28", Some("again")).await, json!(expected));
}

/// Lets the task `job` of a sample finish, and verifies it.
async fn result_of_job(format: &str, signal: Option<&str>) -> Value {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, format).await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let page = binary::run_json(directory, &["list", "--kind", "job"], &[0]);
    let task = page["tasks"][0]["id"].as_str().unwrap();
    if let Some(signal) = signal {
        run(&["signal", signal, "--task", task]);
    }
    let result = result_of(directory, task);
    assert!(run(&["verify", task]).contains("the hash chain is intact"));
    result
}

/// Reads only stdout, because the command reports on stderr while a task waits.
fn result_of(directory: &Path, task: &str) -> Value {
    let output = binary::run(directory, &["result", task]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", output_text(&output)))
}

/// Starts a server on a copy of a sample, and the sample's worker.
async fn serve_refunds(directory: &Path, format: &str) -> impl Sized {
    copy_folder(&sample(&format!("{format}/embedded")), &directory.join(".standfast"));
    let server = binary::start_dev(directory, &[]).await;
    let mut worker = python_with_pika();
    let sdk = concat!(env!("CARGO_MANIFEST_DIR"), "/../shared/sdks/python/src");
    worker
        .arg(sample(&format!("{format}/plans/refunds.py")))
        .current_dir(directory)
        .env("PYTHONPATH", sdk);
    (ChildProcess::start(worker, &directory.join("worker.log")), server)
}

async fn assert_key_is_reused(format: &str) {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _processes = serve_refunds(directory, format).await;
    let run = |arguments: &[&str]| output_text(&binary::run(directory, arguments));
    let [waiting, completed] = ["waiting", "completed"].map(|state| {
        let page = binary::run_json(directory, &["list", "--state", state], &[0]);
        page["tasks"][0]["id"].as_str().unwrap().to_owned()
    });
    run(&["signal", "again", "--task", &waiting]);
    for task in [waiting, completed] {
        assert!(run(&["result", &task]).contains(&format!("{task}/refund-1/main/1")));
        assert!(run(&["verify", &task]).contains("the hash chain is intact"));
    }
}
