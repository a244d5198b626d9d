//! This version writes one format, and refuses a newer one.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use standfast_domain::commit::{Commit, CommitId, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::format::FORMAT;
use standfast_domain::state::record::FIRST_HASH;
use standfast_engine::ports::{BATCH_MAX, Store};
use standfast_stores::redb::RedbStore;
use standfast_tests::binary;
use standfast_tests::processes::output_text;

use super::{copy_folder, sample};

fn run(directory: &Path, arguments: &[&str]) -> String {
    let output = binary::run(directory, arguments);
    assert!(output.status.success(), "{arguments:?}\n{}", output_text(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn format_of(bytes: &[u8]) -> u32 {
    String::from_utf8_lossy(bytes).split(' ').next().unwrap().parse().unwrap()
}

async fn installation(store: &RedbStore) -> Value {
    let records = store.read_records(&Scope::Installation).await.unwrap();
    let (_, own) = records.iter().find(|(field, _)| field == "installation").unwrap();
    serde_json::from_slice(&own.bytes).unwrap()
}

async fn read_task(data: &Path, task: &str) -> (Vec<(String, StoredRecord)>, Vec<Vec<u8>>) {
    let (store, scope) =
        (RedbStore::open(data).unwrap(), Scope::Task(TaskId::parse(task).unwrap()));
    let events = store.read_events(&scope, 0, BATCH_MAX).await.unwrap();
    (store.read_records(&scope).await.unwrap(), events)
}

#[test]
fn the_written_format_has_a_sample() {
    assert!(sample(&format!("format-{FORMAT}")).is_dir());
}

#[tokio::test]
async fn an_old_task_keeps_its_events_and_continues_in_the_newest_format() {
    let place = tempfile::tempdir().unwrap();
    let (directory, data) = (place.path(), place.path().join(".standfast"));
    copy_folder(&sample("format-2/embedded"), &data);
    let page = binary::run_json(directory, &["list"], &[0]);
    let task = page["tasks"][0]["id"].as_str().unwrap();
    assert_eq!(installation(&RedbStore::open(&data).unwrap()).await["format"], FORMAT);
    let (old_records, old_events) = read_task(&data, task).await;

    run(directory, &["resume", task]);
    run(directory, &["run", "--resume", task]);
    let (records, events) = read_task(&data, task).await;
    let added = events.strip_prefix(&old_events[..]).expect("stored events are unchanged");
    let added = added.iter().map(|it| &it[CommitId::CHARS + FIRST_HASH.len()..]);
    assert_eq!(BTreeSet::from_iter(added.map(format_of)), [FORMAT].into());
    let (kept, written): (Vec<_>, Vec<_>) = records.iter().partition(|it| old_records.contains(it));
    assert!(kept.iter().any(|(_, it)| format_of(&it.bytes) == 1));
    let written = written.iter().map(|(_, it)| format_of(&it.bytes));
    assert_eq!(BTreeSet::from_iter(written), [FORMAT].into());
    assert!(run(directory, &["verify", task]).contains("the hash chain is intact"));

    run(directory, &["backup", "saved"]);
    run(directory, &["restore", "saved", "--data", "restored"]);
    let verified = run(directory, &["verify", task, "--data", "restored"]);
    assert!(verified.contains("the hash chain is intact"));
}

#[tokio::test]
async fn every_way_to_open_a_newer_installation_asks_for_an_upgrade() {
    let place = tempfile::tempdir().unwrap();
    let (directory, data) = (place.path(), place.path().join(".standfast"));
    copy_folder(&sample("format-2/embedded"), &data);
    let store = RedbStore::open(&data).unwrap();
    let mut newer = installation(&store).await;
    newer["format"] = json!(FORMAT + 1);
    let commit = Commit::new(CommitId(1), Scope::Installation);
    store.commit(&[commit.put("installation", newer.to_string())]).await.unwrap();
    drop(store);

    let expected = format!(
        "the installation has format {}, but this version reads formats up to {FORMAT}; upgrade",
        FORMAT + 1
    );
    let commands: [&[&str]; 5] = [
        &["dev", "--listen", "127.0.0.1:0"],
        &["list"],
        &["token", "list"],
        &["doctor"],
        &["backup", "saved"],
    ];
    for arguments in commands {
        let output = binary::run(directory, arguments);
        let text = Vec::from_iter(output_text(&output).split_whitespace()).join(" ");
        assert!(!output.status.success() && text.contains(&expected), "{arguments:?}\n{text}");
    }
    assert_eq!(installation(&RedbStore::open(&data).unwrap()).await, newer);
}
