//! Data written by earlier versions still opens, and its tasks complete.
//!
//! `tests/fixtures/stored/format-N` holds a data directory and Redis files (prefix `format-N`),
//! written by the first version with that format. Never change a sample; add one for each format.

mod data_directories;
mod versions;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use standfast_tests::binary;
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::{ServiceInstallation, output_text};

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/stored").join(name)
}

fn copy_folder(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

/// Checks what was stored, then answers all that waits for a person. `run` runs a command on the
/// installation and gives what it printed, if it ends with 0. Gives the tasks by their kinds.
fn check_and_answer(run: impl Fn(&[&str]) -> String) -> BTreeMap<String, String> {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let tasks = page["tasks"].as_array().unwrap().iter();
    let text = |task: &Value, field: &str| task[field].as_str().unwrap().to_owned();
    let states: BTreeMap<_, _> =
        tasks.clone().map(|task| (text(task, "kind"), text(task, "state"))).collect();
    let expected = [
        ("booking", "cancelled"),
        ("held", "blocked"),
        ("payment", "blocked"),
        ("release", "completed"),
        ("reminder", "blocked"),
    ];
    assert_eq!(states, expected.map(|(kind, state)| (kind.to_owned(), state.to_owned())).into());

    let ids: BTreeMap<_, _> = tasks.map(|task| (text(task, "kind"), text(task, "id"))).collect();
    for id in ids.values() {
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
    }
    assert_eq!(run(&["artifacts", &ids["release"], "notes.md"]), "naïve – 名前");
    assert!(run(&["explain", &ids["booking"]]).contains("undone at"));
    assert!(run(&["explain", &ids["payment"]]).contains("may have been sent"));

    let step = |kind: &str, step: &str| format!("{}/{step}", ids[kind]);
    run(&["answer", &step("payment", "pay"), "happened", "--receipt", "{}"]);
    run(&["answer", &step("held", "fetch"), "skip"]);
    run(&["resume", &ids["reminder"]]);
    run(&["answer", &step("reminder", "wait"), "skip"]);
    ids
}

/// Resumes the task whose timer came due while it was paused; gives it.
fn resume_suspended(run: impl Fn(&[&str]) -> String) -> String {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let id = page["tasks"][0]["id"].as_str().unwrap().to_owned();
    assert!(run(&["verify", &id]).contains("the hash chain is intact"));
    run(&["resume", &id]);
    id
}

/// Ends the timer of the second of two tasks that a step runs; gives their parent.
fn end_wait_of_child(run: impl Fn(&[&str]) -> String) -> String {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let id = page["tasks"][0]["id"].as_str().unwrap().to_owned();
    let page: Value = serde_json::from_str(&run(&["children", &id, "--json"])).unwrap();
    let children = page["children"].as_array().unwrap();
    let states: Vec<&Value> = children.iter().map(|child| &child["state"]).collect();
    assert_eq!(states, ["completed", "waiting"]);
    for task in [&id, children[0]["id"].as_str().unwrap()] {
        assert!(run(&["verify", task]).contains("the hash chain is intact"));
    }
    run(&["answer", &format!("{}/wait", children[1]["id"].as_str().unwrap()), "skip"]);
    id
}

/// Says all that the task waits for, as an admin who is asked too; gives it.
fn answer_people(run: impl Fn(&[&str]) -> String, me: &str) -> String {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let own = page["tasks"].as_array().unwrap().iter().find(|task| task["kind"] == "people");
    let own = own.unwrap();
    assert_eq!(own["goal"], "Everything that people do");
    let id = own["id"].as_str().unwrap().to_owned();
    assert!(run(&["verify", &id]).contains("the hash chain is intact"));
    let step = |name: &str| format!("{id}/{name}");
    for name in ["pay", "ask"] {
        run(&["escalate", &step(name), "--to", me]);
    }
    let inbox: Value = serde_json::from_str(&run(&["inbox", "--json"])).unwrap();
    let questions = inbox["items"].as_array().unwrap().iter().map(|item| &item["question"]);
    let pay = questions.clone().find(|asked| asked["step"] == "pay").unwrap();
    assert_eq!(pay["approved_by"], serde_json::json!(["user:ana"]));
    run(&["answer", &step("pay"), "approve", "--digest", pay["digest"].as_str().unwrap()]);
    run(&["answer", &step("ask"), "respond", "--input", "\"eu\""]);
    run(&["settle", &step("write"), "--output", "{}"]);
    assert!(run(&["webhook", "list"]).contains("https://receiver.example/"));
    id
}

/// Lets a task spend more whose limit is spent, and ends the wait of one whose input was corrected;
/// gives both.
fn renew_lease_and_end_wait(run: impl Fn(&[&str]) -> String) -> [String; 2] {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let [leased, offer] = ["leased", "offer"].map(|kind| {
        let own = page["tasks"].as_array().unwrap().iter().find(|task| task["kind"] == kind);
        let id = own.unwrap()["id"].as_str().unwrap().to_owned();
        assert!(run(&["verify", &id]).contains("the hash chain is intact"));
        id
    });
    assert!(run(&["events", &leased]).contains("the first result was wrong"));
    assert!(run(&["lease", "show", &leased]).contains("$0.40"));
    run(&["lease", "renew", &leased, "--limit", "usd=5"]);
    assert!(run(&["steps", &offer]).contains("mail~undo-1"));
    assert!(run(&["effects", &offer]).contains("price in eu"));
    run(&["answer", &format!("{offer}/wait"), "skip"]);
    [leased, offer]
}

/// Looks at a fork, at the task that it was forked from, and at one whose step has run its tasks a
/// second time; gives them the signal that they wait for.
fn signal_forks_and_families(run: impl Fn(&[&str]) -> String) -> Vec<String> {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let tasks: Vec<&Value> = page["tasks"].as_array().unwrap().iter().collect();
    let ids: Vec<String> =
        tasks.iter().map(|task| task["id"].as_str().unwrap().to_owned()).collect();
    let fork = tasks.iter().find(|task| task["forked_from"].is_object()).unwrap();
    let first = fork["forked_from"]["id"].as_str().unwrap();
    assert!(run(&["explain", first]).contains(fork["id"].as_str().unwrap()));
    assert!(run(&["artifacts", fork["id"].as_str().unwrap()]).contains("notes.md"));
    for id in &ids {
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
    }
    run(&["signal", "go"]);
    ids
}

/// Checks the stored exception of a blocked child task and skips its step, then signals the other
/// tasks. Returns all tasks with the results that they must have.
fn unblock_results(run: impl Fn(&[&str]) -> String) -> Vec<(String, Value)> {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let mut tasks = Vec::new();
    for task in page["tasks"].as_array().unwrap() {
        let id = task["id"].as_str().unwrap();
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
        let result = match task["kind"].as_str().unwrap() {
            "template" => json!({ "text": "naïve ${{ secrets.KEY }}" }),
            "setter" => json!(42),
            _ => {
                let page: Value = serde_json::from_str(&run(&["children", id, "--json"])).unwrap();
                let child = page["children"][0]["id"].as_str().unwrap();
                assert!(run(&["verify", child]).contains("the hash chain is intact"));
                assert!(run(&["steps", child, "--json"]).contains("lookup.py, line 3"));
                run(&["answer", &format!("{child}/raise"), "skip"]);
                let all = json!([{ "task": child, "status": "completed", "output": "done" }]);
                json!({ "total": 1, "completed": 1, "failed": 0, "cancelled": 0, "results": all })
            }
        };
        tasks.push((id.to_owned(), result));
    }
    assert_eq!(tasks.len(), 4, "three plans and a fork");
    run(&["signal", "go"]);
    tasks
}

/// Answers the holds of guarded and rewound steps, and resumes a paused tree. Returns all tasks.
fn unblock_guards(run: impl Fn(&[&str]) -> String) -> Vec<String> {
    let json = |arguments: &[&str]| serde_json::from_str::<Value>(&run(arguments)).unwrap();
    let mut ids = Vec::new();
    for task in json(&["list", "--json"])["tasks"].as_array().unwrap() {
        let id = task["id"].as_str().unwrap();
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
        match task["kind"].as_str().unwrap() {
            "agent" => {
                let held = task["holds"][0]["step"].as_str().unwrap();
                run(&["answer", &format!("{id}/{held}"), "keep"])
            }
            "family" => run(&["resume", id]),
            _ => {
                let inbox = json(&["inbox", "--json"]);
                let item = inbox["items"].as_array().unwrap().iter().find(|it| it["task"] == id);
                let digest = item.unwrap()["question"]["digest"].as_str().unwrap();
                run(&["answer", &format!("{id}/pay"), "approve", "--digest", digest])
            }
        };
        ids.push(id.to_owned());
    }
    assert_eq!(ids.len(), 5, "four plans and a fork");
    run(&["signal", "go"]);
    ids
}

/// Runs a command on a copy of a stored folder and gives what it printed; it must end with 0.
fn runner(name: &str) -> impl Fn(&[&str]) -> String {
    let place = tempfile::tempdir().unwrap();
    let data = place.path().join("data");
    copy_folder(&sample(name), &data);
    move |arguments: &[&str]| {
        let output = binary::command(place.path())
            .args(arguments)
            .arg("--data")
            .arg(&data)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(0), "{arguments:?}\n{}", output_text(&output));
        String::from_utf8(output.stdout).unwrap()
    }
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_1() {
    let run = runner("format-1/embedded");
    let ids = check_and_answer(&run);
    for kind in ["payment", "held", "reminder"] {
        run(&["run", "--resume", &ids[kind]]);
        assert!(run(&["verify", &ids[kind]]).contains("the hash chain is intact"));
    }
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_2() {
    let run = runner("format-2/embedded");
    let id = resume_suspended(&run);
    run(&["run", "--resume", &id]);
    assert!(run(&["verify", &id]).contains("the hash chain is intact"));
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_3() {
    let run = runner("format-3/embedded");
    let id = end_wait_of_child(&run);
    run(&["run", "--resume", &id]);
    assert!(run(&["verify", &id]).contains("the hash chain is intact"));
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_4() {
    let run = runner("format-4/embedded");
    let id = answer_people(&run, "user:local");
    run(&["run", "--resume", &id]);
    assert!(run(&["logs", &id, "last"]).contains("amended"), "the input that a person has given");
    assert!(run(&["verify", &id]).contains("the hash chain is intact"));
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_5() {
    let run = runner("format-5/embedded");
    let [leased, offer] = renew_lease_and_end_wait(&run);
    for id in [&leased, &offer] {
        run(&["run", "--resume", id]);
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
    }
    assert!(run(&["cost", &leased]).contains("$0.80"), "what was spent before counts");
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_6() {
    let run = runner("format-6/embedded");
    let tasks = signal_forks_and_families(&run);
    assert_eq!(tasks.len(), 3);
    for id in &tasks {
        run(&["run", "--resume", id]);
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
    }
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_7() {
    let run = runner("format-7/embedded");
    for (id, _) in unblock_results(&run) {
        run(&["run", "--resume", &id]);
        assert!(run(&["verify", &id]).contains("the hash chain is intact"));
    }
}

/// Starts an installation over a Redis that an earlier version has left, and has `go_on` move its
/// tasks; it returns those that must complete. Returns their results.
async fn check_redis(
    name: &str,
    go_on: impl FnOnce(&dyn Fn(&[&str]) -> String) -> Vec<String>,
) -> Vec<Value> {
    let mut own = ServiceInstallation::start_synced(&amqp_url(), "5s").await;
    own.redis.kill();
    own.redis.restore_files(&sample(name).join("redis/appendonlydir"));
    own.redis.start_again().await;
    copy_folder(&sample(name).join("redis/blobs"), &own.path().join("blobs"));
    own.namespace.prefix = name.to_owned();
    own.token = own.make_token("admin", "user:operator");
    let url = own.url();
    let _api = own.start_api().await;
    let tasks = go_on(&|arguments| {
        let output = own.command(arguments).args(["--url", &url]).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{arguments:?}\n{}", output_text(&output));
        String::from_utf8(output.stdout).unwrap()
    });
    let _scheduler = own.start_process(&["scheduler"]);
    let _worker = own.start_process(&["worker"]);
    own.wait_all_completed(&tasks).await;
    let mut results = Vec::new();
    for task in tasks {
        let request = standfast_tests::http_client().get(format!("{url}/v1/tasks/{task}/result"));
        let body = request.bearer_auth(&own.token).send().await.unwrap().bytes().await.unwrap();
        let result: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(result["status"], "completed", "{result}");
        results.push(result["output"].clone());
    }
    results
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_1() {
    check_redis("format-1", |run| {
        let ids = check_and_answer(run);
        ["payment", "held", "reminder"].map(|kind| ids[kind].clone()).into()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_2() {
    check_redis("format-2", |run| vec![resume_suspended(run)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_3() {
    check_redis("format-3", |run| vec![end_wait_of_child(run)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_4() {
    check_redis("format-4", |run| vec![answer_people(run, "user:operator")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_5() {
    check_redis("format-5", |run| renew_lease_and_end_wait(run).into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_6() {
    check_redis("format-6", |run| signal_forks_and_families(run)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_7() {
    let mut expected = Vec::new();
    let results = check_redis("format-7", |run| {
        let (tasks, results) = unblock_results(run).into_iter().unzip();
        expected = results;
        tasks
    })
    .await;
    assert_eq!(results, expected);
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_8() {
    let run = runner("format-8/embedded");
    for id in unblock_guards(&run) {
        run(&["run", "--resume", &id]);
        assert!(run(&["verify", &id]).contains("the hash chain is intact"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_8() {
    let results = check_redis("format-8", |run| unblock_guards(run)).await;
    for expected in ["9000", "270001"] {
        assert!(results.iter().any(|result| result["stdout"] == expected), "{results:?}");
    }
}

/// Wakes a rewound function and its fork, which wait for a signal, and settles them manually.
fn wake_functions(run: impl Fn(&[&str]) -> String) -> Vec<String> {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let tasks = page["tasks"].as_array().unwrap().iter();
    let ids: Vec<String> = tasks.map(|task| task["id"].as_str().unwrap().to_owned()).collect();
    assert_eq!(ids.len(), 2);
    for id in &ids {
        run(&["signal", "go", "--task", id]);
        let page: Value = serde_json::from_str(&run(&["steps", id, "--json"])).unwrap();
        assert_eq!(page["steps"][0]["state"], "ready", "{page}");
        run(&["rewind", &format!("{id}/count-20"), "--yes"]);
        run(&["take", &format!("{id}/main")]);
        run(&["settle", &format!("{id}/main"), "--output", "9"]);
        assert_eq!(run(&["result", id]).trim(), "9");
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
    }
    ids
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_9() {
    wake_functions(runner("format-9/embedded"));
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_9() {
    assert_eq!(check_redis("format-9", |run| wake_functions(run)).await, [9, 9]);
}

/// Checks the stored limits, schedule, trigger and queue settings, and raises the rate for which
/// two tasks wait. Returns the tasks of that rate.
fn raise_rate(run: impl Fn(&[&str]) -> String) -> Vec<String> {
    assert!(run(&["limit", "list"]).contains("2 at a time"));
    assert!(run(&["schedule", "list"]).contains("0 3 * * * Europe/Berlin"));
    assert!(run(&["trigger", "list"]).contains("order.*"));
    assert!(run(&["queues"]).contains("paused"));
    run(&["trigger", "delete", "orders"]);
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let mut limited = Vec::new();
    for task in page["tasks"].as_array().unwrap() {
        let id = task["id"].as_str().unwrap();
        assert!(run(&["verify", id]).contains("the hash chain is intact"));
        match task["kind"].as_str().unwrap() {
            "limited" => limited.push(id.to_owned()),
            _ => assert!(run(&["explain", id]).contains("unless a step starts by")),
        }
    }
    assert!(run(&["explain", &limited[0]]).contains("is waiting for rate limit `model`"));
    run(&["limit", "set", "model", "--limit", "100", "--per", "1s"]);
    limited
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_10() {
    let run = runner("format-10/embedded");
    for id in raise_rate(&run) {
        run(&["run", "--resume", &id]);
        assert!(run(&["verify", &id]).contains("the hash chain is intact"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_10() {
    assert_eq!(check_redis("format-10", |run| raise_rate(run)).await.len(), 3);
}

/// Checks the stored standing approval and workspace diff of a task whose data is outdated, and
/// accepts that data. Its last step then reads the stored files.
fn accept_stale_data(run: impl Fn(&[&str]) -> String) -> String {
    let page: Value = serde_json::from_str(&run(&["list", "--json"])).unwrap();
    let id = page["tasks"][0]["id"].as_str().unwrap().to_owned();
    assert!(run(&["verify", &id]).contains("the hash chain is intact"));
    assert!(run(&["standing", "list", &id]).contains("exec"));
    assert!(run(&["artifacts", &id, "write/workspace.diff"]).contains("+1999"));
    assert!(run(&["explain", &id]).contains("`prices`"));
    run(&["answer", &id, "keep"]);
    id
}

#[test]
fn tasks_continue_from_a_data_directory_in_format_11() {
    let run = runner("format-11/embedded");
    let id = accept_stale_data(&run);
    run(&["run", "--resume", &id]);
    assert!(run(&["result", &id]).contains("1999"));
    assert!(run(&["verify", &id]).contains("the hash chain is intact"));
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_11() {
    let results = check_redis("format-11", |run| vec![accept_stale_data(run)]).await;
    assert_eq!(results[0]["stdout"], "1999");
}

/// Reads an archived task and its child, and rewinds its last step. A second task was frozen by a
/// scheduler that then crashed. Returns both.
fn rewind_archived(run: &dyn Fn(&[&str]) -> String) -> Vec<String> {
    let json = |arguments: &[&str]| serde_json::from_str::<Value>(&run(arguments)).unwrap();
    let page = json(&["list", "--json"]);
    let tasks = page["tasks"].as_array().unwrap().iter();
    let ids: Vec<String> = tasks.map(|task| task["id"].as_str().unwrap().to_owned()).collect();
    assert_eq!(ids.len(), 2);
    for id in &ids {
        let children = json(&["children", id, "--json"]);
        for task in [id.as_str(), children["children"][0]["id"].as_str().unwrap()] {
            assert!(run(&["verify", task]).contains("the hash chain is intact"));
        }
        assert!(run(&["result", id]).contains("naïve"));
        let step = format!("{id}/report");
        let preview = json(&["rewind", &step, "--preview", "--json"]);
        run(&["rewind", &step, "--digest", preview["digest"].as_str().unwrap()]);
    }
    ids
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_continue_from_redis_in_format_12() {
    for result in check_redis("format-12", rewind_archived).await {
        assert!(result["stdout"].as_str().unwrap().starts_with("naïve"), "{result}");
    }
}
