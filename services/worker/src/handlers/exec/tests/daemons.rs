//! Processes that leave their session, which only Linux can track.

use super::*;

/// Starts an orphaned grandchild that has its own session and ignores SIGTERM.
const DAEMON: &str = "(trap '' TERM; \
    setsid sh -c 'echo $$ > p.new; mv p.new p; while :; do sleep 0.05; done' &) ; \
    while [ ! -e p ]; do sleep 0.01; done";

#[tokio::test]
async fn daemons_end_with_a_successful_attempt() {
    let directory = directory();
    let input = json!({ "command": ["sh", "-c", format!("{DAEMON}; echo done")] });
    let output = succeeded(exec().run(job(directory.path(), input)).await).output;
    assert_eq!(output["stdout"], "done");
    let pid = pid_in(directory.path().join("p")).await;
    assert!(!is_running(pid));
    wait_until_gone(pid).await;
}

#[tokio::test]
async fn daemons_end_with_a_cancelled_attempt() {
    let directory = directory();
    let text = format!("trap '' TERM; {DAEMON}; while :; do sleep 0.05; done");
    let job = job(directory.path(), json!({ "command": ["sh", "-c", text] }));
    let cancel = job.cancel.clone();
    let running = tokio::spawn(async move { exec().run(job).await });
    let pid = pid_in(directory.path().join("p")).await;
    cancel.cancel();
    failed(running.await.unwrap(), HandlerFailureClass::Cancelled, "cancelled");
    assert!(!is_running(pid));
    wait_until_gone(pid).await;
}

#[tokio::test]
async fn dropping_the_future_kills_all_processes() {
    let directory = directory();
    let text = format!("echo $$ > l.new; mv l.new l; {DAEMON}; sleep 600");
    let job = job(directory.path(), json!({ "command": ["sh", "-c", text] }));
    let running = tokio::spawn(async move { exec().run(job).await });
    let pid = pid_in(directory.path().join("p")).await;
    let leader = pid_in(directory.path().join("l")).await;
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
    wait_until_gone(pid).await;
    wait_until_gone(leader).await;
}

#[tokio::test]
async fn concurrent_attempts_do_not_kill_each_other() {
    let directories: Vec<TempDir> = (0..8).map(|_| directory()).collect();
    let runs = directories.iter().enumerate().map(|(index, directory)| {
        let text = format!("setsid sleep 600 & sleep 0.{index}; echo {index}");
        let input = json!({ "command": ["sh", "-c", text] });
        async move { exec().run(job(directory.path(), input)).await }
    });
    for (index, report) in futures::future::join_all(runs).await.into_iter().enumerate() {
        assert_eq!(succeeded(report).output["stdout"], index.to_string());
    }
}
