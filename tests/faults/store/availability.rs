//! Python functions under load, while nodes fail and backups are restored. See
//! `faults/availability`.

use std::path::Path;

use standfast_tests::binary::binary_path;
use standfast_tests::processes::{output_text, python_with_pika};
use standfast_tests::{length, tools};

/// The tests read `STANDFAST_TEST_LONG` themselves.
fn run(module: &str) {
    let (tests, mut python) = (Path::new(env!("CARGO_MANIFEST_DIR")), python_with_pika());
    let imports = ["e2e/events", "../shared/sdks/python/src", "../shared/sdks/python/tests"];
    python.env("PYTHONPATH", std::env::join_paths(imports.map(|it| tests.join(it))).unwrap());
    python
        .current_dir(tests.join("faults/availability"))
        .env("STANDFAST_TEST_BINARY", binary_path());
    if length::is_long() {
        python.env("STANDFAST_TEST_WEED", tools::program("seaweedfs", "weed"));
    }
    let output = python.args(["-B", "-m", "unittest", module]).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn work_continues_when_a_node_fails() {
    run("test_nodes");
    if length::is_long() {
        run("long_failovers");
    }
}

#[test]
fn a_restore_repeats_no_payment_and_revives_no_task() {
    run("test_restore");
}

#[test]
fn once_keys_and_task_ids_survive_failovers_and_restores() {
    run("test_causes");
}

#[test]
fn restricted_redis_users_can_run_standfast() {
    run("test_access");
}
