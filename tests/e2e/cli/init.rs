//! `standfast init`. `tests/scripts/installation` also runs the projects from the built packages.

use std::fs;
use std::path::Path;
use std::process::Command;

use standfast_tests::binary;
use standfast_tests::processes::{output_text, python_with_pika};

fn sdks() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../shared/sdks"))
}

fn init(directory: &Path, arguments: &[&str], code: i32) -> String {
    expect_exit(binary::command(directory).arg("init").args(arguments), code)
}

fn expect_exit(command: &mut Command, code: i32) -> String {
    let output = command.output().unwrap();
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

#[test]
fn the_python_project_passes_its_tests() {
    let directory = tempfile::tempdir().unwrap();
    init(directory.path(), &["--python", "new/agent"], 0);
    let rules = fs::read_to_string(directory.path().join("new/agent/AGENTS.md")).unwrap();
    assert!(rules.contains("patched") && rules.contains("@app.step"), "{rules}");
    let code = fs::read_to_string(directory.path().join("new/agent/app.py")).unwrap();
    assert!(code.contains(r#"App(name="agent")"#), "{code}");
    let mut python = python_with_pika();
    python.current_dir(directory.path().join("new/agent")).args(["-B", "-m", "unittest"]);
    let text = expect_exit(python.env("PYTHONPATH", sdks().join("python/src")), 0);
    assert!(text.contains("Ran 2 tests"), "{text}");
}

#[test]
fn the_typescript_project_compiles_and_passes_its_tests() {
    let directory = tempfile::tempdir().unwrap();
    let project = directory.path();
    init(project, &["--typescript"], 0);
    // On npm, the SDK's name could resolve to an unrelated package.
    assert!(!fs::read_to_string(project.join("package.json")).unwrap().contains("standfast"));

    let (sdk, modules) = (sdks().join("typescript"), project.join("node_modules"));
    fs::create_dir(&modules).unwrap();
    std::os::unix::fs::symlink(&sdk, modules.join("standfast")).unwrap();
    std::os::unix::fs::symlink(sdk.join("node_modules/@types"), modules.join("@types")).unwrap();
    let mut tsc = Command::new(sdk.join("node_modules/.bin/tsc"));
    expect_exit(tsc.current_dir(project), 0);
    let mut node = Command::new("node");
    node.env("STANDFAST_BINARY", binary::binary_path());
    let text = expect_exit(node.current_dir(project).args(["--test", "app.test.mts"]), 0);
    assert!(text.contains("pass 2"), "{text}");
}

#[test]
fn existing_files_are_never_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let project = directory.path();
    for name in ["test_app.py", "README.md", "package.json"] {
        fs::write(project.join(name), "mine").unwrap();
    }
    std::os::unix::fs::symlink("missing", project.join(".gitignore")).unwrap();

    assert!(init(project, &["--python"], 1).contains("test_app.py already exists"));
    assert_eq!(fs::read_dir(project).unwrap().count(), 4);
    assert!(init(project, &["--typescript"], 0).contains("kept the existing package.json"));
    assert!(project.join("app.mts").exists() && !project.join("missing").exists());
    for name in ["test_app.py", "README.md", "package.json"] {
        assert_eq!(fs::read_to_string(project.join(name)).unwrap(), "mine");
    }
}

#[test]
fn invalid_arguments_write_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let project = directory.path();
    assert!(init(project, &[], 64).contains("--python"));
    init(project, &["--python", "--typescript"], 64);
    fs::write(project.join("file"), "").unwrap();
    assert!(init(project, &["--python", "file"], 1).contains("failed to create file"));
    assert_eq!(fs::read_dir(project).unwrap().count(), 1);
}
