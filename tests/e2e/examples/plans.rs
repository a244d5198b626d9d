//! Checks that apply to every example plan.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use standfast_domain::ids::Principal;
use standfast_engine::commands::submission::{
    RETENTION_DEFAULT, SubmissionInput, prepare_submission,
};
use standfast_tests::embedded::TestInstallation;
use standfast_tests::processes::examples_directory;

use super::support;

/// Handlers of example workers: known once one of them has announced itself.
const ANNOUNCED: [&str; 1] = ["shout"];

fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let left_behind = path.join("CACHEDIR.TAG").exists();
        if path.is_dir() && !left_behind {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found
}

#[tokio::test]
async fn every_example_plan_is_valid() {
    let directory = tempfile::tempdir().unwrap();
    let world = TestInstallation::open(directory.path()).await;
    let announced: BTreeSet<String> = ANNOUNCED.map(str::to_owned).into();
    let mut plans = files(&examples_directory(), "yaml");
    // `events/test_example.py` applies the triggers.
    plans.retain(|file| !file.parent().unwrap().ends_with("triggers"));
    assert!(plans.len() >= 4, "{plans:?}");
    for file in plans {
        let submitted = SubmissionInput {
            body: support::read_plan(&file),
            plan_dir: Some(file.parent().unwrap().display().to_string()),
            by: Principal::local(),
            key: None,
            traceparent: None,
        };
        let prepared =
            prepare_submission(submitted, RETENTION_DEFAULT, &world.handlers, &announced);
        let faults = prepared.err().unwrap_or_default();
        assert_eq!(faults, [], "{}", file.display());
    }
    world.shut_down().await;
}

#[test]
fn directly_invoked_scripts_are_executable() {
    for file in files(&examples_directory(), "sh") {
        let shebang = std::fs::read(&file).unwrap().starts_with(b"#!");
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o111 != 0, shebang, "{}", file.display());
    }
}
