//! Builds and installs the Python SDK, then runs its test suites against a real server.

use std::path::{Path, PathBuf};
use std::process::Command;

use standfast_tests::binary::binary_path;
use standfast_tests::processes::{output_text, python_with_pika};
use tempfile::TempDir;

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

/// Returns every `count`th test file of a directory, starting at `index`.
fn shard(directory: &Path, index: usize, count: usize) -> Vec<String> {
    let names = directory.read_dir().unwrap().map(|file| file.unwrap().file_name().into_string());
    let mut files: Vec<String> =
        names.flatten().filter(|name| name.starts_with("test_") && name.ends_with(".py")).collect();
    files.sort();
    files.into_iter().skip(index).step_by(count).collect()
}

fn run_sdk(index: usize, count: usize) {
    let tests = source().join("tests");
    let (_installed, mut python) = install();
    python.current_dir(&tests).args(["-m", "unittest", "--buffer"]);
    let output = python.args(shard(&tests, index, count)).output().unwrap();
    let text = output_text(&output);
    let ran_all = !text.contains("skipped") && !text.contains("Ran 0 tests");
    assert!(output.status.success() && ran_all, "{text}");
}

/// Prints one line for each file, so that a truncated log still shows a failure. A test that hangs
/// prints its stack.
fn run_adapters(index: usize, count: usize) {
    let tests = source().join("tests/agents");
    let (_installed, mut python) = install();
    python.current_dir(source()).args(["-m", "pytest", "--tb=short", "-p", "no:cacheprovider"]);
    python.args(["-o", "faulthandler_timeout=200"]).arg(&tests);
    // The first shard also runs the files that only `--long` collects.
    python.args((index > 0).then_some("--ignore-glob=*/long_*.py"));
    for file in (0..count).filter(|it| *it != index).flat_map(|it| shard(&tests, it, count)) {
        python.arg("--ignore").arg(tests.join(file));
    }
    assert!(python.status().unwrap().success());
}

/// Divides a suite among the named tests, so that its files run in parallel.
macro_rules! shards {
    ($suite:ident, $run:ident, [$($name:ident),+]) => {
        mod $suite {
            const NAMES: &[&str] = &[$(stringify!($name)),+];
            $(
                #[test]
                fn $name() {
                    let index = NAMES.iter().position(|name| *name == stringify!($name));
                    super::$run(index.unwrap(), NAMES.len());
                }
            )+
        }
    };
}

shards!(installed_sdk, run_sdk, [shard_1, shard_2, shard_3, shard_4, shard_5, shard_6, shard_7]);
// Each of these shards first spends seconds importing the frameworks.
shards!(installed_agent_adapters, run_adapters, [shard_1, shard_2, shard_3, shard_4, shard_5]);
