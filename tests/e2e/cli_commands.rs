//! `status`, `cancel`, `retry` and `completions`, and input as users type it.

use serde_json::{Value, json};
use standfast_tests::binary;
use standfast_tests::mock_http::{MockHttpResponse, MockHttpServer};
use standfast_tests::processes::output_text;

/// A working directory with its own data directory. Steps only run during `standfast run`.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(name), contents).unwrap();
    }

    /// Runs a command, checks its exit code, and returns its standard output and error.
    #[track_caller]
    fn cli(&self, line: &str, code: i32) -> (String, String) {
        let output = binary::run(self.0.path(), &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(code), "{line}\n{}", output_text(&output));
        [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap()).into()
    }

    #[track_caller]
    fn json(&self, line: &str, code: i32) -> Value {
        serde_json::from_str(&self.cli(&format!("{line} --json"), code).0).unwrap()
    }

    /// Runs a plan and returns the task ID.
    #[track_caller]
    fn run(&self, steps: &[Value], code: i32) -> String {
        self.write("plan.json", json!({ "kind": "test", "steps": steps }).to_string());
        let task = self.json("run plan.json --allow-private-addresses", code);
        task["id"].as_str().unwrap().to_owned()
    }

    #[track_caller]
    fn resume(&self, task: &str, code: i32) {
        self.cli(&format!("run --resume {task} --allow-private-addresses"), code);
    }

    /// Returns a step that counts its runs, and fails until a file named `fixed` exists.
    fn step(&self, id: &str, fields: Value) -> Value {
        let script = r#"cd "$1"; echo >> "$0.runs"; test "$0" = ok -o -e fixed"#;
        let command = json!(["sh", "-c", script, id, self.0.path()]);
        let mut step = fields;
        (step["id"], step["uses"]) = (json!(id), json!("exec"));
        (step["with"], step["retry"]) =
            (json!({ "command": command }), json!({ "max_attempts": 1 }));
        step
    }

    fn runs(&self, step: &str) -> usize {
        std::fs::read(self.0.path().join(format!("{step}.runs"))).unwrap().len()
    }
}

fn payment(server: &MockHttpServer) -> Value {
    let with = json!({ "url": server.url, "method": "POST" });
    json!({ "id": "pay", "uses": "http", "with": with, "effect": { "class": "irreversible" } })
}

#[test]
fn retry_unblocks_one_step_or_all_steps_including_child_tasks() {
    let project = Project::new();
    let plan = json!({ "kind": "child", "steps": [project.step("c", json!({}))] });
    let child = json!({ "id": "child", "uses": "task", "with": { "plan": plan } });
    let [ok, a, b] = ["ok", "a", "b"].map(|id| project.step(id, json!({})));
    let task = project.run(&[ok, a, b, child], 4);
    let status = project.cli(&format!("status {task}"), 0).0;
    assert!(status.contains("blocked: failures") && status.contains("1 of 4 done"), "{status}");
    project.write("fixed", "");
    project.cli(&format!("retry {task}/"), 64);
    assert!(project.cli(&format!("retry {task}/ok"), 1).1.contains("standfast rewind"));
    assert_eq!(project.cli(&format!("retry {task}/a"), 0).0, format!("retrying {task}/a\n"));
    assert_eq!(project.json(&format!("retry {task}"), 0)["retried"].as_array().unwrap().len(), 2);
    project.resume(&task, 0);
    assert_eq!(["ok", "a", "b", "c"].map(|step| project.runs(step)), [1, 2, 2, 2]);
    assert!(project.cli(&format!("retry {task}"), 1).1.contains("is completed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_reopens_a_failed_task_without_repeating_its_side_effect() {
    let (project, server) = (Project::new(), MockHttpServer::start(|_, _| Some(200)).await);
    let ship = project.step("ship", json!({ "needs": ["pay"], "on_failure": "fail" }));
    let task = project.run(&[payment(&server), ship], 2);
    assert!(project.cli(&format!("status {task}"), 0).0.contains("  error  "));
    project.write("fixed", "");
    project.cli(&format!("retry {task}"), 0);
    project.resume(&task, 0);
    assert_eq!((server.count_requests("POST"), project.runs("ship")), (1, 2));
}

#[test]
fn retry_reuses_the_completed_child_tasks_of_a_failed_task() {
    let project = Project::new();
    let mut step = project.step("work", json!({ "on_failure": "fail" }));
    step["with"]["command"][3] = json!("${{ each.value }}");
    let with = json!({
        "each": ["ok", "bad"],
        "plan": { "kind": "child", "steps": [step] },
    });
    let parent = json!({
        "id": "all", "uses": "task", "with": with,
        "on_child_failure": "continue", "on_failure": "fail",
    });
    let task = project.run(&[parent], 2);
    project.write("fixed", "");
    project.cli(&format!("retry {task}"), 0);
    project.resume(&task, 0);
    assert_eq!((project.runs("ok"), project.runs("bad")), (1, 2));
}

#[test]
fn retry_asks_before_rerunning_a_step_that_succeeded() {
    let project = Project::new();
    let optional = project.step("optional", json!({ "on_failure": "continue" }));
    let task = project.run(&[optional, project.step("ok", json!({ "needs": ["optional"] }))], 0);
    assert!(project.cli(&format!("retry {task}/optional"), 64).1.contains("--yes"));
    assert_eq!(project.json(&format!("status {task}"), 0)["state"], "completed");
    project.cli(&format!("retry {task}/optional -y"), 0);
    project.resume(&task, 0);
    assert_eq!(project.runs("ok"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_does_not_resend_an_uncertain_side_effect() {
    let server = MockHttpServer::start(|_, _| MockHttpResponse::Close).await;
    let project = Project::new();
    let task = project.run(&[payment(&server)], 4);
    for target in [task.clone(), format!("{task}/pay")] {
        let error = project.cli(&format!("retry {target} --yes"), 1).1;
        assert!(error.contains(&format!("standfast answer {task}/pay happened")), "{error}");
    }
    project.resume(&task, 4);
    assert_eq!(server.count_requests("POST"), 1);
}

#[test]
fn retry_lifts_a_pause_caused_by_the_failure_but_not_an_operators_pause() {
    let project = Project::new();
    let by_plan = project.run(&[project.step("a", json!({ "on_failure": "pause" }))], 4);
    let by_operator = project.run(&[project.step("b", json!({}))], 4);
    project.cli(&format!("pause {by_operator}"), 0);
    project.write("fixed", "");
    assert!(project.cli(&format!("retry {by_operator}"), 0).1.contains("standfast resume"));
    project.cli(&format!("retry {by_plan}"), 0);
    project.resume(&by_plan, 0);
    assert_eq!((project.runs("a"), project.runs("b")), (2, 1));
}

#[test]
fn a_cancelled_task_cannot_be_retried() {
    let project = Project::new();
    let task = project.run(&[project.step("a", json!({}))], 4);
    let cancelled = project.json(&format!("cancel {task} -y --reason obsolete"), 0);
    assert_eq!(project.json(&format!("stop {task}"), 0)["stop"], cancelled["stop"]);
    for target in [task.clone(), format!("{task}/a")] {
        assert!(project.cli(&format!("retry {target} --yes"), 1).1.contains("was cancelled"));
    }
    assert_eq!(project.json(&format!("status {task}"), 0)["result"]["status"], "cancelled");
}

#[test]
fn completions_cover_commands_and_flags() {
    let project = Project::new();
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let script = project.cli(&format!("completions {shell}"), 0).0;
        assert!(script.contains("hand-over") && script.contains("created-after"), "{shell}");
    }
    assert!(project.cli("completions csh", 64).1.contains("bash"));
}

#[test]
fn typed_values_are_kept_or_reported() {
    let project = Project::new();
    let plan = "kind: typed\ninput: {zip: 01234}\noutput: {answer: 42}\nsteps:\n- id: say\n  \
                uses: exec\n  with:\n    command: [echo, 1.10, +49151, 👩\u{200d}💻, '{{ input.zip }}']";
    let utf16 =
        format!("\u{feff}{plan}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    project.write("plan.yaml", utf16);
    for command in ["plan check", "plan check --json", "submit", "submit --batch", "run"] {
        let (stdout, stderr) = project.cli(&format!("{command} plan.yaml"), 0);
        let warnings = if command == "plan check" { stdout } else { stderr };
        for expected in ["warning: /input/zip: `01234` on line 2", "/steps/0/with/command/4: "] {
            assert!(warnings.contains(expected), "{command}: {warnings}");
        }
    }
    project.cli("plan check --strict plan.yaml", 1);
    assert!(project.cli("run plan.yaml --input 张三=1", 64).1.contains("`张三`"));

    assert_eq!(project.json("list --created-before 2020-01-01", 0)["tasks"], json!([]));
    let listed = project.json("list --state completed --created-after 2020-01-01", 0);
    let task = listed["tasks"][0]["id"].as_str().unwrap();
    let log = project.cli(&format!("logs {task}/say --attempt 1"), 0).0;
    assert!(log.contains("1.10 +49151 👩\u{200d}💻"), "{log}");
    for command in ["status", "explain"] {
        let shown = project.cli(&format!("{command} {task}"), 0).0;
        assert!(shown.contains(r#"{"answer":42}"#) && !shown.contains("Pending"), "{shown}");
    }
    assert_eq!(project.json("report", 0)["kinds"][0]["kind"], "typed");
}
