//! Tests `exec` with real processes: `sh` and the standard utilities.

#[cfg(target_os = "linux")]
mod daemons;
mod formats;
mod process_group;
mod progress;

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, test_kill_process};
use serde_json::json;
use standfast_domain::amounts::{Amounts, USD};
use tempfile::TempDir;
use tokio::time::Instant;

use super::super::testing::{assert_documented, failed, job, succeeded};
use super::super::{HandlerFailureClass, HandlerSuccess};
use super::*;

fn exec() -> ExecHandler {
    let grace = Duration::from_millis(300);
    ExecHandler::new(ExecSettings { grace, ..ExecSettings::new("tests") })
}

fn directory() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Runs a shell script in a fresh directory.
async fn script(text: &str) -> HandlerReport {
    with(json!({ "command": ["sh", "-c", text] })).await
}

async fn with(input: Value) -> HandlerReport {
    let directory = directory();
    exec().run(job(directory.path(), input)).await
}

async fn output(input: Value) -> Value {
    succeeded(with(input).await).output
}

/// Runs a script that writes an outcome file.
async fn outcome(text: &str, then: &str) -> HandlerReport {
    let write = format!("cat > \"$STANDFAST_OUTCOME\"; {then}");
    with(json!({ "command": ["sh", "-c", write], "stdin": text })).await
}

/// Returns whether a process exists and is not a zombie.
#[cfg(target_os = "linux")]
fn is_running(pid: i32) -> bool {
    procfs::find_process(pid).is_some_and(|process| !process.ended)
}

#[cfg(not(target_os = "linux"))]
fn is_running(pid: i32) -> bool {
    let mut ps = std::process::Command::new("ps");
    let state = ps.args(["-o", "stat=", "-p", &pid.to_string()]).output().unwrap().stdout;
    state.trim_ascii().first().is_some_and(|state| *state != b'Z')
}

/// Waits for a PID file, which the script must create atomically by renaming it.
async fn pid_in(path: PathBuf) -> i32 {
    loop {
        if let Ok(text) = std::fs::read_to_string(&path) {
            return text.trim().parse().unwrap();
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let until = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < until, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until a process has been reaped.
async fn wait_until_gone(pid: i32) {
    let is_gone = || test_kill_process(Pid::from_raw(pid).unwrap()).is_err();
    wait_until(&format!("process {pid} to be reaped"), is_gone).await;
}

#[tokio::test]
async fn the_output_has_the_exit_code_and_both_streams() {
    let output = output(json!({ "command": ["sh", "-c", "echo out; echo; echo err >&2"] })).await;
    assert_eq!(output, json!({ "exit_code": 0, "stdout": "out", "stderr": "err" }));
}

#[tokio::test]
async fn stdin_is_a_string_or_compact_json_or_empty() {
    let cases = [
        (json!({ "command": ["cat"], "stdin": "a\nb" }), "a\nb"),
        (json!({ "command": ["cat"], "stdin": { "a": [1, "x"] } }), r#"{"a":[1,"x"]}"#),
        (json!({ "command": ["cat"] }), ""),
    ];
    for (input, expected) in cases {
        assert_eq!(output(input).await["stdout"], expected);
    }
}

#[tokio::test]
async fn a_program_may_ignore_its_stdin() {
    let big = "x".repeat(1 << 20);
    succeeded(with(json!({ "command": ["true"], "stdin": big })).await);
}

#[tokio::test]
async fn the_environment_is_small_and_names_the_attempt() {
    let directory = directory();
    let input = json!({ "command": ["env"], "env": { "EXTRA": "1", "LANG": "de" } });
    let output = succeeded(exec().run(job(directory.path(), input)).await).output;
    let text = output["stdout"].as_str().unwrap();
    let mut names: Vec<&str> = text.lines().filter_map(|l| Some(l.split_once('=')?.0)).collect();
    names.sort_unstable();
    let expected = [
        "EXTRA",
        "HOME",
        "LANG",
        "PATH",
        "STANDFAST_ATTEMPT",
        #[cfg(target_os = "linux")]
        "STANDFAST_ATTEMPT_ID",
        "STANDFAST_HOME_ID",
        "STANDFAST_INPUTS",
        "STANDFAST_OUTCOME",
        "STANDFAST_PROGRESS",
        "STANDFAST_ROUND",
        "STANDFAST_STEP",
        "STANDFAST_TASK",
        #[cfg(target_os = "linux")]
        "STANDFAST_WORKER_PROCESS",
        "TMPDIR",
    ];
    assert_eq!(names, expected);
    let inputs = directory.path().join("inputs");
    for line in [
        "STANDFAST_STEP=draft",
        "STANDFAST_ATTEMPT=3",
        "LANG=de",
        "EXTRA=1",
        &format!("STANDFAST_INPUTS={}", inputs.display()),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
    }
}

#[tokio::test]
async fn it_runs_in_the_attempts_directory_and_finds_programs_there() {
    let directory = directory();
    std::fs::create_dir(directory.path().join("bin")).unwrap();
    std::os::unix::fs::symlink("/bin/pwd", directory.path().join("bin/where")).unwrap();
    let input = json!({ "command": ["bin/where"] });
    let output = succeeded(exec().run(job(directory.path(), input)).await).output;
    let expected = directory.path().canonicalize().unwrap();
    assert_eq!(output["stdout"], expected.to_str().unwrap());
}

#[tokio::test]
async fn temporary_files_go_into_the_attempt() {
    let directory = directory();
    let input = json!({ "command": ["sh", "-c", "echo x > \"$TMPDIR/f\"; echo \"$TMPDIR\""] });
    let output = succeeded(exec().run(job(directory.path(), input)).await).output;
    assert!(Path::new(output["stdout"].as_str().unwrap()).starts_with(directory.path()));
}

#[tokio::test]
async fn output_selects_the_stdout_format() {
    let run =
        |form: &str, text: &str| with(json!({ "command": ["printf", "%s", text], "output": form }));
    assert_eq!(succeeded(run("json", "{\"a\":1}").await).output["stdout"], json!({ "a": 1 }));
    assert_eq!(succeeded(run("none", "x").await).output, json!({ "exit_code": 0 }));
    failed(
        run("json", "{\"a\":1,\"a\":2}").await,
        HandlerFailureClass::Permanent,
        "duplicate key `a`",
    );
    failed(run("json", "").await, HandlerFailureClass::Permanent, "not valid JSON");
}

#[tokio::test]
async fn other_exit_codes_can_be_expected() {
    let run = |code: &str| with(json!({ "command": ["sh", "-c", code], "expect_exit": [1, 3] }));
    assert_eq!(succeeded(run("exit 3").await).output["exit_code"], 3);
    failed(run("exit 0").await, HandlerFailureClass::Retryable, "exit code 0");
}

#[tokio::test]
async fn an_unexpected_exit_is_retryable_and_names_command_code_and_last_line() {
    let report = script("echo part; echo first >&2; echo 'no such host' >&2; echo >&2; exit 7");
    let failure = failed(
        report.await,
        HandlerFailureClass::Retryable,
        "ended with exit code 7: no such host",
    );
    assert!(failure.message.starts_with("exec: `sh -c echo part;"), "{}", failure.message);
    let output = failure.output.unwrap();
    assert_eq!((&output["exit_code"], &output["stdout"]), (&json!(7), &json!("part")));
}

#[tokio::test]
async fn long_last_lines_are_truncated() {
    let report = script("head -c 100000 /dev/zero | tr '\\0' x >&2; exit 1").await;
    let failure = failed(report, HandlerFailureClass::Retryable, "exit code 1");
    assert!(failure.message.len() < 2 * 1024 + 200);
    let kept = failure.output.unwrap()["stderr"].as_str().unwrap().len();
    assert_eq!(kept, super::super::FAILURE_TEXT_BYTES_MAX);
}

#[tokio::test]
async fn a_signal_is_retryable() {
    failed(script("kill -9 $$").await, HandlerFailureClass::Retryable, "was killed by signal 9");
}

#[tokio::test]
async fn programs_that_cannot_run_are_permanent() {
    let directory = directory();
    std::fs::write(directory.path().join("plain"), "text").unwrap();
    for program in ["no-such-program-anywhere", "./nothing", "./plain", "/etc"] {
        let report = exec().run(job(directory.path(), json!({ "command": [program] }))).await;
        failed(
            report,
            HandlerFailureClass::Permanent,
            &format!("`{program}` could not be started"),
        );
    }
}

#[tokio::test]
async fn a_start_error_names_the_missing_path() {
    use std::os::unix::fs::PermissionsExt;
    let directory = directory();
    let script = directory.path().join("script");
    std::fs::write(&script, "#!/no/such/interpreter\n").unwrap();
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    let here = directory.path().display().to_string();
    for (program, said) in [
        ("no-such-program-anywhere", "it is not in the worker's `PATH`".to_owned()),
        ("/gone/plan/script", "directory /gone/plan does not exist".to_owned()),
        ("./script/x", "does not exist".to_owned()),
        ("./nothing", format!("there is no such file in {here}")),
        ("./script", "its interpreter was not found".to_owned()),
    ] {
        let report = exec().run(job(directory.path(), json!({ "command": [program] }))).await;
        failed(report, HandlerFailureClass::Permanent, &said);
    }
}

#[test]
fn only_transient_start_errors_are_retryable() {
    use rustix::io::Errno;
    let (directory, program) = (directory(), Path::new("/bin/sh"));
    let class = |errno: Errno, directory: &Path| {
        run::explain_start_error(
            &std::io::Error::from_raw_os_error(errno.raw_os_error()),
            program,
            directory,
        )
    };
    for errno in [Errno::AGAIN, Errno::NOMEM, Errno::MFILE, Errno::NFILE, Errno::TXTBSY] {
        assert_eq!(class(errno, directory.path()).0, HandlerFailureClass::Retryable, "{errno}");
    }
    for errno in [Errno::NOENT, Errno::ACCESS, Errno::NOEXEC, Errno::TOOBIG] {
        assert_eq!(class(errno, directory.path()).0, HandlerFailureClass::Permanent, "{errno}");
    }
    let gone = class(Errno::NOENT, &directory.path().join("gone"));
    assert_eq!(gone.0, HandlerFailureClass::Retryable);
    assert!(gone.1.starts_with("the attempt's directory no longer exists"), "{}", gone.1);
}

#[tokio::test]
async fn secrets_reach_the_program_and_are_masked_elsewhere() {
    let directory = directory();
    let input = json!({
        "command": ["sh", "-c", "cat; echo \"$T $1\"; echo \"$T\" >&2; exit 4", "x",
                    "pin=${{ secrets.PIN }}"],
        "stdin": { "token": "${{ secrets.TOKEN }}" },
        "env": { "T": "Bearer ${{ secrets.TOKEN }}" },
    });
    let job = job(directory.path(), input);
    let log = job.log.clone();
    let failure = failed(exec().run(job).await, HandlerFailureClass::Retryable, "pin=***` ended");
    let output = failure.output.clone().unwrap();
    assert_eq!(output["stdout"], "{\"token\":\"***\"}Bearer *** pin=***");
    let all = format!("{failure:?}{:?}", log.snapshot());
    assert!(!all.contains("hunter2") && !all.contains("8471"), "{all}");
    assert!(all.contains("Bearer ***"));
}

#[tokio::test]
async fn secrets_are_masked_in_outcomes() {
    let text =
        json!({ "output": ["${{ secrets.TOKEN }}"], "then": [{ "a": "x${{ secrets.PIN }}" }] });
    let HandlerSuccess { output, added_steps, .. } =
        succeeded(outcome(&text.to_string(), "").await);
    assert_eq!((output, added_steps), (json!(["***"]), vec![json!({ "a": "x***" })]));
    let text = json!({ "error": { "class": "permanent",
        "message": format!("{}${{{{ secrets.TOKEN }}}}", "m".repeat(4090)) } });
    let failure =
        failed(outcome(&text.to_string(), "").await, HandlerFailureClass::Permanent, "m***");
    assert!(!failure.message.contains("hun"));
}

#[tokio::test]
async fn an_unknown_secret_starts_nothing() {
    let directory = directory();
    let input = json!({ "command": ["touch", "f"], "env": { "A": "${{ secrets.NOPE }}" } });
    let report = exec().run(job(directory.path(), input)).await;
    failed(report, HandlerFailureClass::Permanent, "secret `NOPE` is not set");
    assert!(!directory.path().join("f").exists());
}

#[tokio::test]
async fn the_log_holds_both_streams() {
    let directory = directory();
    let job = job(directory.path(), json!({ "command": ["sh", "-c", "echo o; echo e >&2"] }));
    let log = job.log.clone();
    succeeded(exec().run(job).await);
    let text = log.snapshot().head;
    assert!(text.contains("o\n") && text.contains("e\n") && text.len() == 4, "{text}");
}

#[tokio::test]
async fn the_log_is_read_while_the_program_runs() {
    let directory = directory();
    let job = job(directory.path(), json!({ "command": ["sh", "-c", "echo now; exec sleep 600"] }));
    let (log, cancel) = (job.log.clone(), job.cancel.clone());
    let mut watch = log.watch();
    let running = tokio::spawn(async move { exec().run(job).await });
    watch.wait_for(|total| *total >= 4).await.unwrap();
    assert_eq!(log.read(0).text, "now\n");
    cancel.cancel();
    failed(running.await.unwrap(), HandlerFailureClass::Cancelled, "cancelled");
}

#[tokio::test]
async fn too_much_output_ends_the_attempt_and_names_the_limit() {
    let directory = directory();
    let exec =
        ExecHandler::new(ExecSettings { output_bytes_max: 100_000, ..ExecSettings::new("tests") });
    let input = json!({ "command": ["sh", "-c", "while :; do echo xxxxxxxxxxxxxxxx; done"] });
    let report = exec.run(job(directory.path(), input)).await;
    failed(report, HandlerFailureClass::Permanent, "limit of 100000 bytes");
    let input = json!({ "command": ["head", "-c", "100000", "/dev/zero"] });
    let output = succeeded(exec.run(job(directory.path(), input)).await).output;
    assert_eq!(output["stdout"].as_str().unwrap().len(), 100_000);
}

#[tokio::test]
async fn long_stderr_keeps_its_tail() {
    let output = output(json!({
        "command": ["sh", "-c", "head -c 200000 /dev/zero | tr '\\0' x >&2; echo end >&2"],
    }))
    .await;
    let stderr = output["stderr"].as_str().unwrap();
    assert!(stderr.ends_with("xend") && stderr.len() < 65_536, "{}", stderr.len());
    assert_eq!(output["stderr_truncated"], true);
}

#[tokio::test]
async fn an_outcome_file_overrides_the_default_report() {
    let text = r#"{"output":{"n":1},"artifacts":["a"],"cost":{"usd":"0.5"},"checkpoint":"c",
                   "then":[{"id":"s"}],"task_result":null}"#;
    let success = succeeded(outcome(text, "echo ignored").await);
    let expected = HandlerSuccess {
        result: Some(Value::Null),
        output: json!({ "n": 1 }),
        artifacts: vec!["a".to_owned()],
        cost: Amounts::of(USD, 500_000),
        checkpoint: Some("c".to_owned()),
        added_steps: vec![json!({ "id": "s" })],
        is_already_confirmed: false,
    };
    assert_eq!(success, expected);
    let success = succeeded(outcome(r#"{"cost":{"usd":1}}"#, "echo kept").await);
    assert_eq!((&success.output["stdout"], success.cost.get(USD)), (&json!("kept"), 1_000_000));
}

#[tokio::test]
async fn an_error_in_the_outcome_file_applies_with_any_exit_code() {
    let text = r#"{"error":{"class":"rate_limited","message":"wait","retry_after":"2s"}}"#;
    for code in ["exit 0", "exit 9"] {
        let failure = failed(outcome(text, code).await, HandlerFailureClass::RateLimited, "wait");
        assert_eq!(failure.retry_after, Some(Duration::from_secs(2)));
        assert!(failure.output.unwrap()["exit_code"].is_number());
    }
}

#[tokio::test]
async fn an_unexpected_exit_fails_despite_an_outcome_file() {
    let failure = failed(
        outcome(r#"{"cost":{"usd":2}}"#, "exit 5").await,
        HandlerFailureClass::Retryable,
        "code 5",
    );
    assert_eq!(failure.cost.get(USD), 2_000_000);
}

#[tokio::test]
async fn invalid_outcome_files_are_permanent_unless_the_program_failed() {
    let deep = format!("{{\"output\":{}{}}}", "[".repeat(70), "]".repeat(70));
    for (text, fault) in [
        ("{", "end of input"),
        ("{\"output\":NaN}", "`NaN`"),
        ("{\"output\":1,\"output\":2}", "duplicate key"),
        ("{\"result\":1}", "unknown field `result`"),
        (deep.as_str(), "deeper than 64"),
    ] {
        failed(outcome(text, "").await, HandlerFailureClass::Permanent, fault);
    }
    failed(
        outcome("{", "exit 1").await,
        HandlerFailureClass::Retryable,
        "its outcome file: expected a key",
    );
    let pipe = script("mkfifo \"$STANDFAST_OUTCOME\"").await;
    failed(pipe, HandlerFailureClass::Permanent, "not a regular file");
    let hole = "dd if=/dev/zero of=\"$STANDFAST_OUTCOME\" bs=1 count=0 seek=67108865 2>&1";
    failed(script(hole).await, HandlerFailureClass::Permanent, "more than 67108864 bytes");
}

#[tokio::test]
async fn a_timeout_keeps_the_cost_and_output() {
    let directory = directory();
    let write = "echo '{\"cost\":{\"usd\":3}}' > \"$STANDFAST_OUTCOME\"; echo go; sleep 600";
    let mut job = job(directory.path(), json!({ "command": ["sh", "-c", write] }));
    job.deadline = Duration::from_millis(500);
    let failure =
        failed(exec().run(job).await, HandlerFailureClass::Timeout, "timed out after 500ms");
    assert_eq!(failure.cost.get(USD), 3_000_000);
    assert_eq!(failure.output.unwrap()["stdout"], "go");
}

#[tokio::test]
async fn a_program_may_clean_up_when_it_is_cancelled() {
    let directory = directory();
    let text = "trap 'echo tidy; exit 0' TERM; echo $$ > p.new; mv p.new p; \
                while :; do sleep 0.05; done";
    let job = job(directory.path(), json!({ "command": ["sh", "-c", text] }));
    let cancel = job.cancel.clone();
    let exec = ExecHandler::new(ExecSettings {
        grace: Duration::from_secs(86_400),
        ..ExecSettings::new("t")
    });
    let running = tokio::spawn(async move { exec.run(job).await });
    let pid = pid_in(directory.path().join("p")).await;
    // The test would hang if the handler waited for the whole grace period.
    cancel.cancel();
    let failure = failed(running.await.unwrap(), HandlerFailureClass::Cancelled, "cancelled");
    assert_eq!(failure.output.unwrap()["stdout"], "tidy");
    wait_until_gone(pid).await;
}

#[tokio::test]
async fn a_cancelled_job_starts_nothing() {
    let directory = directory();
    let job = job(directory.path(), json!({ "command": ["touch", "f"] }));
    job.cancel.cancel();
    failed(exec().run(job).await, HandlerFailureClass::Cancelled, "before starting");
    assert!(!directory.path().join("f").exists());
}

#[tokio::test]
async fn a_background_process_does_not_delay_the_attempt() {
    let output = succeeded(script("sleep 86400 & echo $!").await).output;
    wait_until_gone(output["stdout"].as_str().unwrap().parse().unwrap()).await;
}

#[test]
fn invalid_inputs_are_rejected_with_a_pointer() {
    let cases = [
        (json!([]), "", "expected an object"),
        (json!({}), "", "`command` is missing"),
        (json!({ "command": "ls -l" }), "/command", "for a shell write"),
        (json!({ "command": [] }), "/command", "expected a list"),
        (json!({ "command": [""] }), "/command/0", "empty"),
        (json!({ "command": ["a", null] }), "/command/1", "expected a string, found null"),
        (json!({ "command": ["a", "b\0"] }), "/command/1", "NUL"),
        (json!({ "command": ["a"], "shell": true }), "/shell", "unknown field `shell`"),
        (json!({ "command": ["a"], "env": [] }), "/env", "expected an object of strings"),
        (json!({ "command": ["a"], "env": { "A": [] } }), "/env/A", "expected a string"),
        (json!({ "command": ["a"], "env": { "A=B": "" } }), "/env/A=B", "letters, digits and `_`"),
        (
            json!({ "command": ["a"], "env": { "STANDFAST_TASK": "" } }),
            "/env/STANDFAST_TASK",
            "reserved",
        ),
        (json!({ "command": ["a"], "expect_exit": -1 }), "/expect_exit", "one or more exit codes"),
        (json!({ "command": ["a"], "expect_exit": [] }), "/expect_exit", "one or more exit codes"),
        (json!({ "command": ["a"], "expect_exit": [256] }), "/expect_exit", "0 to 255"),
        (json!({ "command": ["a"], "output": "xml" }), "/output", "`text`, `json` or `none`"),
    ];
    for (input, pointer, part) in cases {
        let faults = exec().check(&input);
        assert_eq!(faults.len(), 1, "{input}: {faults:?}");
        assert_eq!(faults[0].pointer, pointer, "{input}");
        assert!(faults[0].message.contains(part), "{input}: {faults:?}");
    }
}

#[test]
fn templates_pass_the_check() {
    let template = "${{ input.x }}";
    for input in [
        json!({ "command": template }),
        json!({ "command": [template, template], "stdin": template, "env": { "A": template } }),
        json!({ "command": ["a"], "env": template, "expect_exit": template, "output": template }),
        json!({ "command": ["a"], "expect_exit": [0, template], "stdin": { "a": [1] } }),
    ] {
        assert_eq!(exec().check(&input), [], "{input}");
    }
}

#[tokio::test]
async fn the_input_is_also_validated_at_run_time() {
    let report = with(json!({ "command": ["true"], "x": 1, "output": 2 })).await;
    failed(report, HandlerFailureClass::Permanent, "exec: `with/x`: unknown field `x`");
    failed(
        with(json!({ "command": "${{ x }}" })).await,
        HandlerFailureClass::Permanent,
        "command is empty",
    );
}

#[tokio::test]
async fn a_program_can_report_every_failure_class_except_lost() {
    for class in ["retryable", "permanent", "rate_limited", "timeout", "cancelled"] {
        let text = json!({ "error": { "class": class, "message": "so it is", "retry_after": 7 } });
        let failure = failed(
            outcome(&text.to_string(), "exit 0").await,
            HandlerFailureClass::parse(class).unwrap(),
            "so it is",
        );
        assert_eq!(failure.retry_after, Some(Duration::from_secs(7)), "{class}");
    }
    let lost = json!({ "error": { "class": "lost", "message": "" } }).to_string();
    failed(outcome(&lost, "exit 0").await, HandlerFailureClass::Permanent, "`error/class` must be");
}

#[test]
fn every_field_is_documented() {
    assert_documented("exec", &FIELDS);
}
