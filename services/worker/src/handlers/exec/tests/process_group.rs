//! Runs the handler with the process group fallback, also on Linux.

use rustix::process::{Signal, kill_process};
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::super::process_group::ProcessGroup;
use super::*;

/// Long enough that a test hangs if the handler waits for the whole grace period.
const ENDLESS: Duration = Duration::from_secs(86_400);
const SHORT: Duration = Duration::from_millis(300);

/// Defines `ready NAME PID`, which writes a PID file.
const PRELUDE: &str = "ready() { echo $2 > $1.new; mv $1.new $1; }";

struct Attempt {
    directory: TempDir,
    cancel: CancellationToken,
    report: JoinHandle<HandlerReport>,
}

impl Attempt {
    fn start(script: &str, grace: Duration) -> Self {
        Self::with_deadline(script, grace, Duration::from_secs(60))
    }

    fn with_deadline(script: &str, grace: Duration, deadline: Duration) -> Self {
        // Zombies count as members on Linux, and a container's PID 1 may never reap them.
        #[cfg(target_os = "linux")]
        process_tree::adopt_orphans();
        let directory = directory();
        let input = json!({ "command": ["sh", "-c", format!("{PRELUDE}; {script}")] });
        let job = HandlerJob { deadline, ..job(directory.path(), input) };
        let cancel = job.cancel.clone();
        let handler = ExecHandler::new(ExecSettings { grace, ..ExecSettings::new("tests") });
        let report = tokio::spawn(async move { handler.run_with::<ProcessGroup>(job).await });
        Self { directory, cancel, report }
    }

    async fn pid(&self, name: &str) -> i32 {
        pid_in(self.directory.path().join(name)).await
    }

    async fn report(&mut self) -> HandlerReport {
        tokio::time::timeout(Duration::from_secs(30), &mut self.report).await.unwrap().unwrap()
    }

    /// Cancels the attempt, and returns its standard output.
    async fn cancel(&mut self) -> Value {
        self.cancel.cancel();
        let failure = failed(self.report().await, HandlerFailureClass::Cancelled, "cancelled");
        failure.output.unwrap()["stdout"].take()
    }
}

#[tokio::test]
async fn the_exit_code_and_output_are_reported() {
    let report = Attempt::start("echo out; echo err >&2; exit 7", ENDLESS).report().await;
    let output = failed(report, HandlerFailureClass::Retryable, "exit code 7: err").output;
    assert_eq!(output, Some(json!({ "exit_code": 7, "stdout": "out", "stderr": "err" })));
}

#[tokio::test]
async fn a_missing_program_is_permanent() {
    let directory = directory();
    let job = job(directory.path(), json!({ "command": ["no-such-program-anywhere"] }));
    let report = exec().run_with::<ProcessGroup>(job).await;
    failed(report, HandlerFailureClass::Permanent, "not in the worker's `PATH`");
}

#[tokio::test]
async fn a_timeout_terminates_the_leader_and_its_child() {
    let script = "sleep 600 & echo $$ $!; wait";
    let report = Attempt::with_deadline(script, ENDLESS, Duration::from_secs(1)).report().await;
    let output = failed(report, HandlerFailureClass::Timeout, "timed out").output.unwrap();
    let (leader, child) = output["stdout"].as_str().unwrap().split_once(' ').unwrap();
    assert!(!is_running(leader.parse().unwrap()));
    assert!(!is_running(child.parse().unwrap()));
}

#[tokio::test]
async fn a_grandchild_may_clean_up_after_the_leader_has_exited() {
    let script = "( (trap 'sleep 0.3; echo clean; exit' TERM; ready leader $$; \
                  while :; do sleep 0.05; done) & wait) & wait";
    let mut attempt = Attempt::start(script, ENDLESS);
    attempt.pid("leader").await;
    assert_eq!(attempt.cancel().await, "clean");
}

#[tokio::test]
async fn processes_that_ignore_sigterm_are_killed_after_the_grace_period() {
    for leader_trap in ["trap - TERM", "trap '' TERM"] {
        let script = format!("trap '' TERM; sleep 600 & {leader_trap}; ready child $!; wait");
        let mut attempt = Attempt::start(&script, SHORT);
        let child = attempt.pid("child").await;
        let cancelled = Instant::now();
        attempt.cancel().await;
        assert!(cancelled.elapsed() >= SHORT, "{leader_trap}");
        assert!(!is_running(child), "{leader_trap}");
    }
}

#[tokio::test]
async fn leftovers_are_killed_without_a_grace_period() {
    let mut attempt = Attempt::start("(trap '' TERM; sleep 600 & ready orphan $!)", ENDLESS);
    succeeded(attempt.report().await);
    let orphan = attempt.pid("orphan").await;
    assert!(!is_running(orphan));
    wait_until_gone(orphan).await;
}

#[tokio::test]
async fn dropping_the_future_kills_the_group() {
    let script = "trap '' TERM; sleep 600 & ready child $!; ready leader $$; wait";
    let attempt = Attempt::start(script, ENDLESS);
    let leader = attempt.pid("leader").await;
    let child = attempt.pid("child").await;
    attempt.report.abort();
    wait_until_gone(leader).await;
    wait_until("the child to exit", || !is_running(child)).await;
}

#[tokio::test]
async fn ending_an_attempt_does_not_affect_another() {
    let mut other = Attempt::start("ready leader $$; exec sleep 600", ENDLESS);
    let leader = other.pid("leader").await;
    succeeded(Attempt::start("sleep 600 &", ENDLESS).report().await);
    assert!(is_running(leader));
    other.cancel().await;
}

#[tokio::test]
async fn a_process_that_leaves_the_group_escapes_without_losing_the_output() {
    // Joins an existing group, because `ProcessTree` would kill a new one in another test.
    let mut refuge = Command::new("sleep");
    let refuge = start_unrelated_group(refuge.arg("600").kill_on_drop(true)).unwrap();
    let group = refuge.id().unwrap();
    let script = format!(
        "perl -e 'setpgrp(0, {group}) or die; mkdir \"left\"; sleep 60' & ready escaped $!; \
         until [ -d left ]; do sleep 0.01; done; echo done"
    );
    let mut attempt = Attempt::start(&script, ENDLESS);
    let report = attempt.report().await;
    let escaped = attempt.pid("escaped").await;
    assert!(is_running(escaped));
    kill_process(Pid::from_raw(escaped).unwrap(), Signal::KILL).unwrap();
    assert_eq!(succeeded(report).output["stdout"], "done");
}
