//! Default listen addresses, tokens in logs, and control characters in terminal output.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use standfast_tests::ports::free_port;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{binary, wait};

/// Moves the cursor, rings, hides and forges lines.
const HOSTILE: &str = "<img src=x>\u{1b}[2J\u{1b}]0;title\u{7}\r\nforged: line\u{9b}31m";

/// Gives the addresses that a process listens on, as the kernel writes them in proc(5).
fn listens_on(pid: u32) -> Vec<String> {
    let links = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let links = links.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let own: BTreeSet<String> = links.map(|link| link.display().to_string()).collect();
    let mut found = Vec::new();
    for table in ["tcp", "tcp6"] {
        let text = std::fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
        for line in text.lines().skip(1) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let (local, state, inode) = (fields[1], fields[3], fields[9]);
            if state == "0A" && own.contains(&format!("socket:[{inode}]")) {
                found.push(local.split_once(':').unwrap().0.to_owned());
            }
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn services_listen_on_loopback_and_log_no_tokens() {
    let own = ServiceInstallation::start("30s").await;
    let debug = |words: &[&str]| {
        let mut command = own.command(words);
        command.env_remove("STANDFAST_LISTEN").env("STANDFAST_LOG", "debug");
        command
    };
    let address = format!("127.0.0.1:{}", own.port);
    let api = debug(&["api", "--listen", &address]);
    let api = binary::ChildProcess::start(api, &own.path().join("api.log"));
    let admin = free_port();
    let mut scheduler = debug(&["scheduler"]);
    scheduler.env("STANDFAST_ADMIN_ADDR", admin.to_string());
    let scheduler = binary::ChildProcess::start(scheduler, &own.path().join("scheduler.log"));
    let client = standfast_tests::http_client();
    for port in [own.port, admin] {
        wait::until("both to answer their operator", async || {
            client.get(format!("http://127.0.0.1:{port}/healthz")).send().await.ok()
        })
        .await;
    }
    // Only Linux lists a process's sockets in `/proc`.
    if cfg!(target_os = "linux") {
        for process in [&api, &scheduler] {
            assert_eq!(listens_on(process.0.id()), ["0100007F"], "127.0.0.1, and nothing else");
        }
    }
    let url = |query: &str| format!("{}/v1/tasks{query}", own.url());
    let by_query = client.post(url(&format!("?token={}", own.token))).json(&json!({}));
    assert_eq!(by_query.send().await.unwrap().status(), 401);
    let right = client.post(url("")).bearer_auth(&own.token).json(&json!({}));
    assert_eq!(right.send().await.unwrap().status(), 422);
    let log = wait::until("the refusals in the log", async || {
        Some(own.log("api"))
            .filter(|log| log.contains("permission denied") && log.contains("request rejected"))
    })
    .await;
    let (start, _) = own.token.split_at(12);
    assert!(!log.contains(start), "the log holds the token");
}

/// Checks what a command wrote, and gives it: it moves no cursor and forges no line.
fn shown(output: &std::process::Output, what: &str) -> String {
    let mut all = String::new();
    for text in [&output.stdout, &output.stderr] {
        let text = String::from_utf8_lossy(text);
        let odd = text.chars().find(|letter| letter.is_control() && !matches!(letter, '\n' | '\t'));
        assert_eq!(odd, None, "{what}: {text:?}");
        assert!(text.lines().all(|line| !line.starts_with("forged")) || what == "logs", "{text}");
        all.push_str(&text);
    }
    all
}

#[test]
fn untrusted_text_cannot_control_the_terminal() {
    let directory = tempfile::tempdir().unwrap();
    let error = json!({"error": {"class": "permanent", "message": HOSTILE}});
    std::fs::write(directory.path().join("error.json"), error.to_string()).unwrap();
    std::fs::write(directory.path().join("text"), HOSTILE).unwrap();
    let step = |id: &str, script: &str| -> Value {
        json!({"id": id, "uses": "exec", "with": {"command": ["sh", "-c", script]},
               "retry": {"max_attempts": 1}})
    };
    let plan = json!({
        "kind": "hostile", "goal": HOSTILE,
        "steps": [
            step("speak", "cat ${{ plan.dir }}/text; cat ${{ plan.dir }}/text >&2"),
            step("fail", "cat ${{ plan.dir }}/error.json > $STANDFAST_OUTCOME"),
        ],
        "complete_when": "steps.speak.output.stdout == \"nothing\"",
    });
    std::fs::write(directory.path().join("plan.json"), plan.to_string()).unwrap();
    shown(&binary::run(directory.path(), &["run", "plan.json"]), "run");
    let list = binary::run_json(directory.path(), &["list"], &[0]);
    let task = list["tasks"][0]["id"].as_str().unwrap().to_owned();
    let mut texts = String::new();
    for words in [
        &["list"][..],
        &["explain", &task],
        &["steps", &task],
        &["events", &task],
        &["logs", &task, "speak"],
        &["answer", &format!("{task}/fail"), HOSTILE],
        &["explain", HOSTILE],
    ] {
        texts.push_str(&shown(&binary::run(directory.path(), words), words[0]));
    }
    assert!(texts.contains("<img"), "the texts are shown: {texts}");
}
