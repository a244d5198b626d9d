//! Dependency rules between the layers of the architecture.

use cargo_metadata::{DependencyKind, Metadata, Package};

use super::{SourceFile, entry, find_words, report, source, sources, workspace};

/// Each crate, and the workspace crates that it may depend on.
const LAYERS: &[(&str, &[&str])] = &[
    ("standfast-domain", &[]),
    ("standfast-expressions", &[]),
    ("standfast-protocol", &[]),
    ("standfast-workspace", &[]),
    ("standfast-ports", &["standfast-domain"]),
    (
        "standfast-engine",
        &[
            "standfast-domain",
            "standfast-expressions",
            "standfast-http-client",
            "standfast-ports",
            "standfast-workspace",
        ],
    ),
    ("standfast-stores", &["standfast-domain", "standfast-ports"]),
    ("standfast-brokers", &["standfast-domain", "standfast-ports"]),
    ("standfast-http-client", &[]),
    ("standfast-attempt", &[]),
    ("standfast-attempt-driver", &["standfast-attempt"]),
    (
        "standfast-sdk",
        &[
            "standfast-attempt",
            "standfast-attempt-driver",
            "standfast-protocol",
            "standfast-http-client",
        ],
    ),
    ("standfast-api", SERVICE),
    ("standfast-scheduler", SCHEDULER),
    ("standfast-worker", WORKER),
    ("standfast-bench", BENCH),
    ("standfast-test-server", TEST_SERVER),
    ("standfast", BINARY),
    ("standfast-example-rust-worker", &["standfast-sdk"]),
    (TESTS, ALL_CRATES),
];

/// Services use ports, never adapters.
const SERVICE: &[&str] =
    &["standfast-domain", "standfast-engine", "standfast-expressions", "standfast-protocol"];

/// The scheduler also calls webhooks.
const SCHEDULER: &[&str] = &[
    "standfast-domain",
    "standfast-engine",
    "standfast-expressions",
    "standfast-protocol",
    "standfast-http-client",
];

/// The worker also runs attempts and `http` steps.
const WORKER: &[&str] = &[
    "standfast-workspace",
    "standfast-attempt",
    "standfast-attempt-driver",
    "standfast-domain",
    "standfast-engine",
    "standfast-expressions",
    "standfast-protocol",
    "standfast-http-client",
];

/// The benchmark runs a whole installation in one process, and a client for it.
const BENCH: &[&str] = &[
    "standfast-api",
    "standfast-domain",
    "standfast-engine",
    "standfast-scheduler",
    "standfast-sdk",
    "standfast-worker",
];

/// The test server runs installations on the in-memory adapters.
const TEST_SERVER: &[&str] = &[
    "standfast-api",
    "standfast-brokers",
    "standfast-domain",
    "standfast-engine",
    "standfast-protocol",
    "standfast-scheduler",
    "standfast-stores",
];

/// The binary connects ports to adapters.
const BINARY: &[&str] = &[
    "standfast-api",
    "standfast-bench",
    "standfast-brokers",
    "standfast-domain",
    "standfast-engine",
    "standfast-expressions",
    "standfast-protocol",
    "standfast-scheduler",
    "standfast-sdk",
    "standfast-stores",
    "standfast-test-server",
    "standfast-http-client",
    "standfast-worker",
];

const ALL_CRATES: &[&str] = BINARY;

const TESTS: &str = "standfast-tests";

/// Libraries that only the listed crates may use outside tests.
const FORBIDDEN_IMPORTS: &[(&str, &[&str])] = &[
    ("redis", &["standfast-stores"]),
    ("deadpool-redis", &["standfast-stores"]),
    ("redb", &["standfast-stores"]),
    ("lapin", &["standfast-brokers", "standfast-sdk"]),
    ("cel", &["standfast-expressions"]),
    ("axum", &["standfast-api"]),
    ("clap", &["standfast"]),
    ("rustls", &["standfast-http-client"]),
];

/// Libraries that the domain may use. None of them does I/O or starts threads.
const DOMAIN_DEPENDENCIES: &[&str] = &[
    "base64",
    "compact_str",
    "croner",
    "foldhash",
    "hex",
    "indexmap",
    "jiff",
    "schemars",
    "serde",
    "serde_json",
    "sha2",
    "strsim",
    "thiserror",
    "time",
    "unicode-general-category",
];

/// Names that the domain must not use. Its `clippy.toml` has the same rule.
const IMPURE: &[&str] = &[
    "std::time::Instant",
    "SystemTime",
    "now_utc",
    "std::env",
    "std::fs",
    "std::net",
    "std::process",
    "std::thread",
    "HashMap",
    "HashSet",
    "rand::",
    "tokio",
    "tracing",
    "async fn",
    "async move",
];

/// Names that expose how tasks are stored. Index names are defined in the domain's `index` module.
const STORAGE_NAMES: &[&str] =
    &["Key", "Record", "IndexRange", "IndexScope", "index::", "state::index"];

/// The only API module that may inspect a `CommandRejection`.
const PROBLEM_MAPPING: &str = "services/api/src/middleware/problems.rs";

#[test]
fn crate_dependencies_follow_the_layers() {
    let metadata = workspace();
    let mut violations = Vec::new();
    for package in &metadata.packages {
        let Some(allowed) = entry(LAYERS, &package.name) else {
            violations.push(format!("{} has no line in LAYERS", package.name));
            continue;
        };
        for dependency in &package.dependencies {
            // Development dependencies are exempt.
            let ours = dependency.path.is_some() && dependency.kind == DependencyKind::Normal;
            if ours && !allowed.contains(&dependency.name.as_str()) {
                violations.push(format!("{} imports {}", package.name, dependency.name));
            }
        }
    }
    report("dependencies that break the layering", &violations);
}

#[test]
fn infrastructure_libraries_stay_in_their_adapters() {
    let mut violations = Vec::new();
    for package in &workspace().packages {
        for dependency in &package.dependencies {
            let Some(inside) = entry(FORBIDDEN_IMPORTS, &dependency.name) else { continue };
            let for_tests =
                dependency.kind == DependencyKind::Development || package.name.as_str() == TESTS;
            if !for_tests && !inside.contains(&package.name.as_str()) {
                violations.push(format!("{} depends on {}", package.name, dependency.name));
            }
        }
    }
    report("libraries used outside their adapter", &violations);
}

#[test]
fn the_domain_depends_on_values_only() {
    let metadata = workspace();
    let domain = package(&metadata, "standfast-domain");
    let violations: Vec<String> = domain
        .dependencies
        .iter()
        .filter(|dependency| dependency.kind == DependencyKind::Normal)
        .filter(|dependency| !DOMAIN_DEPENDENCIES.contains(&dependency.name.as_str()))
        .map(|dependency| format!("standfast-domain depends on {}", dependency.name))
        .collect();
    report("dependencies that the domain may not have", &violations);
}

#[test]
fn the_domain_uses_no_clock_io_or_unordered_map() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|file| file.path.starts_with("shared/domain/src/")) {
        for word in IMPURE {
            find_words(source, word, |_| true, &mut violations);
        }
    }
    report("impure code in the domain", &violations);
}

#[test]
fn the_api_uses_no_storage_keys_or_domain_rejections() {
    let sources = sources();
    let api = sources.iter().filter(|file| file.path.starts_with("services/api/src/"));
    let violations: Vec<String> = api.flat_map(api_violations).collect();
    report("API code that belongs in an engine command or query", &violations);
}

#[test]
fn the_api_rule_exempts_only_tests_and_the_problem_mapping() {
    let text = "use x::{Key as K, index::TASKS, CommandRejection, IdempotencyKey}; // Record\n\
                #[cfg(test)]\nmod tests { use x::Record; }";
    let check = |path: &str| api_violations(&source(path.to_owned(), text.to_owned()));
    assert_eq!(check("a.rs"), ["a.rs:1: Key", "a.rs:1: index::", "a.rs:1: CommandRejection"]);
    assert_eq!(check(PROBLEM_MAPPING).len(), 2);
}

fn api_violations(file: &SourceFile) -> Vec<String> {
    let rejection = (file.path != PROBLEM_MAPPING).then_some(&"CommandRejection");
    let mut violations = Vec::new();
    for name in STORAGE_NAMES.iter().chain(rejection) {
        find_words(file, name, |line| !file.in_test[line - 1], &mut violations);
    }
    violations
}

fn package<'a>(metadata: &'a Metadata, name: &str) -> &'a Package {
    let found = metadata.packages.iter().find(|package| package.name.as_str() == name);
    found.expect("the crate is a member of the workspace")
}
