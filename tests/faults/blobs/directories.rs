//! The services of an installation must share one blob directory.

use std::path::Path;

use serde_json::json;
use standfast_engine::blobs::{BlobError, BlobStore};
use standfast_engine::installation::Installation;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::processes::{ServiceInstallation, output_text};

use super::installation::shell_step;

const REJECTION: &str = "keeps its blobs elsewhere";

async fn open(world: &TestInstallation, directory: &Path) -> Result<BlobStore, BlobError> {
    let installation = Installation::open(&world.engine).await.unwrap();
    BlobStore::open_shared(&world.engine, directory.to_str().unwrap(), &installation.id).await
}

async fn assert_rejected(world: &TestInstallation, directory: &Path) -> String {
    let error = open(world, directory).await.unwrap_err().to_string();
    assert!(error.contains(REJECTION), "{error}");
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_with_its_own_directory_exits_and_doctor_says_why() {
    let own = ServiceInstallation::start("30s").await;
    let run = |command| {
        let output = own.command(&[command, "--blobs", "unshared"]).output().unwrap();
        (output.status.code(), output_text(&output))
    };
    let (_, report) = run("doctor");
    assert!(!report.contains(REJECTION), "{report}");
    let _api = own.start_api().await;
    for command in ["doctor", "worker"] {
        let (code, text) = run(command);
        assert!(code == Some(1) && text.contains(REJECTION), "{command}: {code:?} {text}");
    }
}

#[tokio::test]
async fn concurrent_first_starts_agree_on_one_directory() {
    let (root, world) = TestInstallation::start(1).await;
    let directories = ["a", "b", "a", "b"].map(|name| root.path().join(name));
    let opens = directories.iter().map(|directory| open(&world, directory));
    let results = futures::future::join_all(opens).await;
    let accepted: Vec<bool> = results.iter().map(Result::is_ok).collect();
    assert!(accepted[0] != accepted[1] && accepted[..2] == accepted[2..], "{results:?}");
}

#[tokio::test]
async fn a_directory_can_be_moved_copied_or_replaced() {
    let (root, world) = TestInstallation::start(1).await;
    let [first, moved, copy, new] = ["a", "b", "c", "d"].map(|name| root.path().join(name));
    open(&world, &first).await.unwrap();
    std::fs::rename(&first, &moved).unwrap();
    assert_rejected(&world, &first).await;
    let source = open(&world, &moved).await.unwrap();

    let installation = Installation::open(&world.engine).await.unwrap();
    let target = BlobStore::open(copy.to_str().unwrap(), &installation.id).await.unwrap();
    assert_rejected(&world, &copy).await;
    source.copy_to(&target).await.unwrap();
    open(&world, &copy).await.unwrap();

    let error = assert_rejected(&world, &new).await;
    let id = error.rsplit('`').nth(1).unwrap();
    std::fs::write(new.join("standfast-location"), format!("{id}\n")).unwrap();
    open(&world, &new).await.unwrap();
}

#[tokio::test]
async fn after_an_upgrade_an_empty_directory_cannot_displace_the_existing_one() {
    // Like earlier versions, this marks its directory without recording the location.
    let (root, world) = TestInstallation::start(1).await;
    world.submit(json!({ "kind": "old", "steps": [shell_step("a", &[], "true")] })).await.unwrap();
    assert_rejected(&world, &root.path().join("empty")).await;
    open(&world, &root.path().join("blobs")).await.unwrap();
}
