//! Builds and installs the Python SDK, then runs its test suites against a real server.

use std::path::PathBuf;
use std::process::Command;

use standfast_tests::binary::binary_path;
use standfast_tests::processes::{output_text, python_with_pika};
use tempfile::TempDir;

/// The number of tests that share the SDK's test modules, so that they run in parallel.
const SHARDS: usize = 4;

fn source() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../shared/sdks/python")
}

/// Installs the SDK. Returns its directory and a Python command that imports it from there.
fn install() -> (TempDir, Command) {
    let installed = tempfile::tempdir().unwrap();
    let mut pip = python_with_pika();
    pip.args(["-m", "pip", "install", "--quiet", "--no-build-isolation", "--no-deps"]);
    let output = pip.arg("--target").arg(installed.path()).arg(source()).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
    let mut python = python_with_pika();
    python.env("PYTHONPATH", installed.path()).env("STANDFAST_TEST_BINARY", binary_path());
    python.arg("-B");
    (installed, python)
}

fn run_shard(shard: usize) {
    let tests = source().join("tests");
    let names = tests.read_dir().unwrap().map(|file| file.unwrap().file_name().into_string());
    let mut modules: Vec<String> = names
        .filter_map(|name| Some(name.ok()?.strip_suffix(".py")?.to_owned()))
        .filter(|name| name.starts_with("test_"))
        .collect();
    modules.sort();
    let (_installed, mut python) = install();
    python.current_dir(tests).args(["-m", "unittest", "--buffer"]);
    let output = python.args(modules.iter().skip(shard).step_by(SHARDS)).output().unwrap();
    let text = output_text(&output);
    let ran_all = !text.contains("skipped") && !text.contains("Ran 0 tests");
    assert!(output.status.success() && ran_all, "{text}");
}

#[test]
fn the_installed_sdk_passes_shard_1() {
    run_shard(0);
}

#[test]
fn the_installed_sdk_passes_shard_2() {
    run_shard(1);
}

#[test]
fn the_installed_sdk_passes_shard_3() {
    run_shard(2);
}

#[test]
fn the_installed_sdk_passes_shard_4() {
    run_shard(SHARDS - 1);
}

#[test]
fn the_installed_agent_adapters_pass_their_tests() {
    let (_installed, mut python) = install();
    python.current_dir(source()).args(["-m", "pytest", "-q", "-p", "no:cacheprovider"]);
    let output = python.arg("tests/agents").output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}
