//! Steps that log each attempt to a file, so that tests can count starts independently.

use std::path::Path;

use serde_json::{Value, json};
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

/// Gives a step that writes `LANG TASK STEP ATTEMPT` to the ledger when it starts,
/// runs `then`, and is tried again for as long as it takes.
pub fn logged_script(own: &ServiceInstallation, id: &str, needs: &[&str], then: &str) -> Value {
    let note = "echo $LANG $STANDFAST_TASK $STANDFAST_STEP $STANDFAST_ATTEMPT";
    let script = format!("{note} >> {}; {then}", own.start_log_path().display());
    json!({ "id": id, "uses": "exec", "needs": needs, "with": { "command": ["sh", "-c", script] },
            "retry": { "max_attempts": 100, "backoff": "0s" } })
}

/// Gives a script that waits until a file exists.
pub fn wait_for(file: &Path) -> String {
    format!("until test -e {}; do sleep 0.1; done", file.display())
}

/// One start of an attempt, as its step wrote it down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptStartRecord {
    pub worker: String,
    pub task: String,
    pub step: String,
    pub attempt: u32,
}

/// Reads the ledger.
pub fn starts(own: &ServiceInstallation) -> Vec<AttemptStartRecord> {
    let text = std::fs::read_to_string(own.start_log_path()).unwrap_or_default();
    let start = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        AttemptStartRecord {
            worker: words[0].to_owned(),
            task: words[1].to_owned(),
            step: words[2].to_owned(),
            attempt: words[3].parse().unwrap(),
        }
    };
    text.lines().map(start).collect()
}

/// Waits until so many attempts have started.
pub async fn started(own: &ServiceInstallation, count: usize) -> Vec<AttemptStartRecord> {
    wait::until(&format!("{count} starts"), async || {
        let starts = starts(own);
        (starts.len() >= count).then_some(starts)
    })
    .await
}

/// Asserts that each of so many steps has started exactly once.
pub fn once_each(own: &ServiceInstallation, count: usize) {
    let starts = starts(own);
    let mut steps: Vec<(&str, &str)> =
        starts.iter().map(|start| (start.task.as_str(), start.step.as_str())).collect();
    steps.sort_unstable();
    steps.dedup();
    assert_eq!((steps.len(), starts.len()), (count, count), "steps and their starts: {starts:#?}");
}

/// Gives the attempts of a task that ended without success.
pub async fn failures(own: &ServiceInstallation, task: &str) -> Vec<Value> {
    let events = own.events(task).await;
    let failed = events.into_iter().filter(|event| event.kind == "attempt_failed");
    failed.map(|event| event.data).collect()
}
