//! Replay in the Python and TypeScript SDKs: generated programs, released journals and rollouts.

use std::path::Path;

use standfast_tests::binary::binary_path;
use standfast_tests::processes::{output_text, python_with_pika};

/// The scripts read `STANDFAST_TEST_LONG` and `STANDFAST_TEST_SEED` themselves.
fn run(script: &str, language: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/sdks/replay").join(script);
    let mut python = python_with_pika();
    python.env("STANDFAST_TEST_BINARY", binary_path()).arg("-B").arg(script).arg(language);
    let output = python.output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn generated_python_programs_survive_restarts() {
    run("programs.py", "python");
}

#[test]
fn generated_typescript_programs_survive_restarts() {
    run("programs.py", "typescript");
}

#[test]
fn open_tasks_of_the_released_python_sdk_finish() {
    run("journals.py", "python");
}

#[test]
fn open_tasks_of_the_released_typescript_sdk_finish() {
    run("journals.py", "typescript");
}

#[test]
fn python_changes_roll_out_and_back_with_open_tasks() {
    run("rollouts.py", "python");
}

#[test]
fn typescript_changes_roll_out_and_back_with_open_tasks() {
    run("rollouts.py", "typescript");
}
