//! Runs the code blocks of the README and the guides. See `docs/run.py`.

use std::env;
use std::path::Path;

use standfast_tests::binary::binary_path;
use standfast_tests::processes::{output_text, python_with_pika};

#[test]
fn documented_commands_and_programs_work() {
    run("run.py");
}

#[test]
fn the_first_command_of_the_readme_runs_its_agent() {
    run("test_quick_start.py");
}

fn run(script: &str) {
    let mut python = python_with_pika();
    // Code blocks that call `python3` need the SDK's dependencies too.
    let folder = Path::new(python.get_program()).parent().filter(|folder| folder.is_absolute());
    let inherited = env::var_os("PATH").unwrap();
    let path = folder.map(Path::to_owned).into_iter().chain(env::split_paths(&inherited));
    python.env("PATH", env::join_paths(path).unwrap()).env("STANDFAST_TEST_BINARY", binary_path());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/docs").join(script);
    let output = python.arg(script).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}
