//! Size limits and conventions for Rust source files.

use super::{entry, find_words, read, report, source, sources, workspace};

/// Lines per file, excluding test modules. A longer file usually has two jobs.
const FILE_LINES_MAX: usize = 600;

/// Lines of code per function: about one screen.
const FUNCTION_LINES_MAX: usize = 70;

/// Characters per line. rustfmt does not wrap strings or comments. URLs and test data are exempt.
const LINE_WIDTH_MAX: usize = 100;

/// Lines in `main.rs`, which only parses arguments, builds and runs.
const MAIN_LINES_MAX: usize = 30;

/// Test files that may sleep, and why. Tests must not sleep for synchronisation.
const SLEEP_ALLOWED: &[(&str, &str)] = &[
    ("services/api/src/tests/listing/updates.rs", "lets intervals pass, in virtual time"),
    ("services/cli/src/wiring/embedded.rs", "polls for a folder to be removed, bounded"),
    (
        "services/worker/src/handlers/exec/tests.rs",
        "polls for the end of processes that are not children, which nothing can wait for",
    ),
    ("tests/e2e/sdks/rust/kit.rs", "tests the SDK's durable timers, in virtual time"),
    ("tests/e2e/sdks/rust/functions.rs", "tests the SDK's durable timers, with no delay"),
    ("tests/conformance/broker/support.rs", "polls a broker for a condition, bounded"),
    ("tests/e2e/tasks/child_tasks.rs", "varies the time of a cancellation"),
    ("tests/e2e/tasks/approvals_and_signals.rs", "varies the time of a signal"),
    ("tests/faults/processes/random_kills.rs", "randomises the time of a kill"),
    ("tests/faults/processes/kill_resume.rs", "randomises the time of a kill"),
    ("tests/e2e/tasks/rewinds.rs", "randomises the time of a kill"),
    ("tests/e2e/tasks/submissions.rs", "randomises the time of a kill"),
    ("tests/simulation/trace.rs", "sleeps in virtual time"),
    ("tests/support/wait.rs", "implements polling for the other tests"),
];

#[test]
fn every_crate_inherits_the_workspace_lints() {
    let violations: Vec<String> = workspace()
        .packages
        .iter()
        .filter(|package| {
            let manifest = read(package.manifest_path.as_std_path());
            !manifest.contains("[lints]\nworkspace = true")
        })
        .map(|package| format!("{} lacks [lints] workspace = true", package.name))
        .collect();
    report("crates without the workspace lints", &violations);
}

#[test]
fn files_functions_and_lines_are_short() {
    let mut violations = Vec::new();
    for source in &sources() {
        let in_modules: usize =
            source::test_modules(&source.code).into_iter().map(|lines| lines.len()).sum();
        let lines = source.text.lines().count() - in_modules;
        if lines > FILE_LINES_MAX {
            violations.push(format!("{}: {lines} lines", source.path));
        }
        for found in source::functions(&source.code) {
            if found.code_lines > FUNCTION_LINES_MAX {
                let (path, line) = (&source.path, found.line);
                violations
                    .push(format!("{path}:{line}: {} has {} lines", found.name, found.code_lines));
            }
        }
        for (number, line) in source.text.lines().enumerate() {
            let width = line.chars().count();
            let quotes = line.contains('"') || source.text.contains("assert_snapshot!");
            let data = source.in_test[number] && quotes;
            if width > LINE_WIDTH_MAX && !data && !line.contains("https://") {
                violations.push(format!("{}:{}: {width} characters", source.path, number + 1));
            }
        }
    }
    report("files, functions or lines that are too long", &violations);
}

#[test]
fn a_main_only_parses_builds_and_runs() {
    let violations: Vec<String> = sources()
        .iter()
        .filter(|source| source.path.starts_with("services/"))
        .filter(|source| source.path.ends_with("src/main.rs"))
        .map(|source| (&source.path, source.text.lines().count()))
        .filter(|(_, lines)| *lines > MAIN_LINES_MAX)
        .map(|(path, lines)| format!("{path}: {lines} lines"))
        .collect();
    report("a main.rs that does too much", &violations);
}

#[test]
fn every_file_has_a_module_comment() {
    let violations: Vec<String> = sources()
        .iter()
        .filter(|source| !source.text.starts_with("//!"))
        .map(|source| format!("{}:1: does not start with //!", source.path))
        .collect();
    report("files without a module comment", &violations);
}

#[test]
fn there_are_no_stubs_or_ignored_tests() {
    let mut violations = Vec::new();
    for source in &sources() {
        for word in ["todo!", "unimplemented!", "dbg!", "#[ignore"] {
            find_words(source, word, |_| true, &mut violations);
        }
    }
    report("code that is not finished, or a test that does not run", &violations);
}

#[test]
fn tests_do_not_sleep_for_synchronisation() {
    let mut violations = Vec::new();
    let sources = sources();
    for source in &sources {
        let mut sleeps = Vec::new();
        for word in ["sleep(", "sleep_until(", "sleep_ms("] {
            find_words(source, word, |line| source.in_test[line - 1], &mut sleeps);
        }
        match (entry(SLEEP_ALLOWED, &source.path), sleeps.is_empty()) {
            (None, _) => violations.extend(sleeps),
            (Some(_), true) => {
                violations.push(format!("{} no longer sleeps; remove its exemption", source.path))
            }
            (Some(_), false) => {}
        }
    }
    for (path, _) in SLEEP_ALLOWED {
        if !sources.iter().any(|source| source.path == *path) {
            violations.push(format!("{path} is listed in SLEEP_ALLOWED and does not exist"));
        }
    }
    report("sleeps in tests", &violations);
}
