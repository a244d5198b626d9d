//! Runs the test vectors in `vectors/` against the state machine. SDKs in other languages run them
//! against their own implementations. `vectors/README.md` describes the format.

#![allow(clippy::disallowed_methods, reason = "the vectors are files")]

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use standfast_attempt::{Action, AttemptMachine, AttemptSettings, ClaimTerms, Input};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    name: String,
    claim: ClaimTerms,
    #[serde(default)]
    received_at_ms: u64,
    #[serde(default)]
    settings: AttemptSettings,
    steps: Vec<Step>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    at_ms: u64,
    input: Input,
    actions: Vec<Action>,
    /// If absent, the wake-up time is not checked. `null` expects no wake-up.
    #[serde(default, deserialize_with = "present")]
    wake_ms: Option<Option<u64>>,
}

fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// Runs a case, and returns the first mismatch as an error.
fn run(case: &Case) -> Result<(), String> {
    let received_at = Duration::from_millis(case.received_at_ms);
    let mut machine = AttemptMachine::new(&case.claim, case.settings, received_at);
    for step in &case.steps {
        let at = step.at_ms;
        let actions = machine.handle(Duration::from_millis(at), step.input.clone());
        if actions != step.actions {
            return Err(format!("at {at} ms: expected {:?}, got {actions:?}", step.actions));
        }
        let wake = machine.next_wake();
        if let Some(expected) = step.wake_ms
            && wake != expected.map(Duration::from_millis)
        {
            return Err(format!(
                "after {at} ms: expected to wake at {expected:?} ms, not {wake:?}"
            ));
        }
    }
    Ok(())
}

#[test]
fn the_machine_matches_the_test_vectors() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("vectors");
    let (mut run_cases, mut faults) = (0, Vec::new());
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let cases: Vec<Case> = serde_json::from_str(&text)
            .unwrap_or_else(|error| panic!("{} cannot be read: {error}", path.display()));
        run_cases += cases.len();
        let file = path.file_name().unwrap().to_string_lossy();
        let failed = cases.iter().filter_map(|case| Some((case, run(case).err()?)));
        faults.extend(failed.map(|(case, fault)| format!("{file}: {}: {fault}", case.name)));
    }
    assert!(run_cases > 0, "there are no vectors");
    assert!(faults.is_empty(), "{} of {run_cases}:\n{}", faults.len(), faults.join("\n"));
}
