//! Builds and installs the Python SDK, then runs its test suite against a real server.

use std::path::Path;

use standfast_tests::binary::binary_path;
use standfast_tests::processes::{output_text, python_with_pika};

#[test]
fn the_python_sdk_passes_its_tests_once_it_is_installed() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../shared/sdks/python");
    let installed = tempfile::tempdir().unwrap();
    let mut install = python_with_pika();
    install.args(["-m", "pip", "install", "--quiet", "--no-build-isolation", "--no-deps"]);
    let install = install.arg("--target").arg(installed.path()).arg(&source).output().unwrap();
    assert!(install.status.success(), "{}", output_text(&install));
    let mut tests = python_with_pika();
    tests.env("PYTHONPATH", installed.path()).env("STANDFAST_TEST_BINARY", binary_path());
    tests.args(["-B", "-m", "unittest", "discover", "--buffer", "--start-directory"]);
    let tests = tests.arg(source.join("tests")).output().unwrap();
    let text = output_text(&tests);
    let ran_all = !text.contains("skipped") && !text.contains("Ran 0 tests");
    assert!(tests.status.success() && ran_all, "{text}");
}
