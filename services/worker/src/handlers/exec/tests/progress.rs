//! Progress reports, and the activity that resets the heartbeat timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::super::super::ProgressSignal;
use super::*;

/// Counts the progress signals that a script causes.
async fn signals(script: &str) -> usize {
    let directory = directory();
    let received = Arc::new(AtomicUsize::new(0));
    let count = received.clone();
    let progress = ProgressSignal::new(move |_| {
        count.fetch_add(1, Ordering::SeqCst);
    });
    let input = json!({ "command": ["sh", "-c", script] });
    let job = HandlerJob { progress, ..job(directory.path(), input) };
    succeeded(exec().run(job).await);
    received.load(Ordering::SeqCst)
}

#[tokio::test]
async fn the_final_progress_line_is_reported_and_masked() {
    let directory = directory();
    let script = "echo one > $STANDFAST_PROGRESS; echo key $KEY >> $STANDFAST_PROGRESS; exit 1";
    let input =
        json!({ "command": ["sh", "-c", script], "env": { "KEY": "${{ secrets.TOKEN }}" } });
    let job = job(directory.path(), input);
    let progress = job.progress.clone();
    failed(exec().run(job).await, HandlerFailureClass::Retryable, "exit code 1");
    assert_eq!(progress.details().as_deref(), Some("key ***"));
}

#[tokio::test]
async fn output_and_file_changes_signal_progress() {
    for script in ["echo x", "echo x >&2", "echo '{}' > $STANDFAST_OUTCOME"] {
        assert!(signals(script).await > 0, "{script}");
    }
    assert_eq!(signals("true").await, 0, "a silent program must not signal progress");
}

#[tokio::test]
async fn a_program_receives_the_previous_attempts_progress() {
    let directory = directory();
    let input = json!({ "command": ["sh", "-c", "echo ${STANDFAST_LAST_DETAILS-none}"] });
    let mut job = job(directory.path(), input.clone());
    job.last_details = Some("row\0 400".to_owned());
    assert_eq!(succeeded(exec().run(job).await).output["stdout"], "row 400");
    assert_eq!(output(input).await["stdout"], "none");
}
