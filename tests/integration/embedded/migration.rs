//! The migration at start-up, on the data directories of earlier versions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::{Scope, StoredRecord};
use standfast_domain::ids::Partition;
use standfast_domain::state::format::FORMAT;
use standfast_domain::state::ledger::HELD_ENTRIES;
use standfast_engine::blobs::BlobStore;
use standfast_engine::installation::{Installation, migration};
use standfast_engine::ports::{BATCH_MAX, IndexRange, ListableStore, Store};
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_engine::{Engine, EngineError};
use standfast_stores::redb::RedbStore;
use standfast_tests::hooked_store::HookedStore;
use standfast_tests::wait;

use super::submissions::DyingProcess;

/// The format of a sample, an index that it lacks, and its number of holds or functions.
const SAMPLES: [(u32, &str, usize); 3] = [(1, "asked", 3), (4, "asked", 3), (9, "functions", 2)];

/// Everything in a store.
#[derive(Debug, Default, PartialEq)]
struct Contents {
    installation: Value,
    /// The other records, with their versions.
    records: BTreeMap<(Scope, String), StoredRecord>,
    events: BTreeMap<Scope, Vec<Vec<u8>>>,
    /// The records of the effect ledgers. Each migration gives them new versions.
    ledgers: BTreeMap<(Scope, String), Vec<u8>>,
    /// By index and member.
    entries: BTreeSet<(String, String)>,
}

fn copy_of_sample(format: u32) -> (tempfile::TempDir, Arc<RedbStore>) {
    let directory = tempfile::tempdir().unwrap();
    let file = format!("fixtures/stored/format-{format}/embedded/standfast.redb");
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    std::fs::copy(sample, directory.path().join("standfast.redb")).unwrap();
    let store = Arc::new(RedbStore::open(directory.path()).unwrap());
    (directory, store)
}

async fn contents(store: &RedbStore) -> Contents {
    let (inventory, mut all) = (store.inventory().await.unwrap(), Contents::default());
    for scope in inventory.scopes {
        for (field, record) in store.read_records(&scope).await.unwrap() {
            if field.starts_with("ledger/") {
                all.ledgers.insert((scope.clone(), field), record.bytes.to_vec());
            } else {
                all.records.insert((scope.clone(), field), record);
            }
        }
        let events = store.read_events(&scope, 0, BATCH_MAX).await.unwrap();
        all.events.extend((!events.is_empty()).then_some((scope, events)));
    }
    for (index_scope, index) in inventory.indexes {
        let first = IndexRange::first_page(Partition::all().next().unwrap(), &index);
        let members = store.read_ranges(&[IndexRange { index_scope, ..first }]).await.unwrap();
        all.entries.extend(members.concat().into_iter().map(|member| (index.clone(), member)));
    }
    let own = all.records.remove(&(Scope::Installation, "installation".to_owned())).unwrap();
    Contents { installation: serde_json::from_slice(&own.bytes).unwrap(), ..all }
}

fn engine(store: Arc<dyn Store>) -> Engine {
    let (broker, clock) = (Arc::new(InProcessBroker::new()), Arc::new(SystemClock::default()));
    Engine::start(store, broker, clock, Arc::new(SystemRandom))
}

async fn start(store: Arc<dyn Store>) -> Result<(), EngineError> {
    let engine = engine(store);
    Installation::open(&engine).await?;
    migration::finish(&engine).await
}

async fn migrated(format: u32) -> Contents {
    let (_directory, store) = copy_of_sample(format);
    start(store.clone()).await.unwrap();
    contents(&store).await
}

#[tokio::test]
async fn a_migration_only_marks_the_installation_and_adds_the_missing_entries_and_ledgers() {
    for (format, index, count) in SAMPLES {
        let mut before = contents(&copy_of_sample(format).1).await;
        let mut after = migrated(format).await;
        let held = after.entries.extract_if(.., |(index, _)| index == HELD_ENTRIES).count();
        let ledgers = std::mem::take(&mut after.ledgers).into_keys();
        let effects = ledgers.filter(|(_, field)| field.starts_with("ledger/entry/")).count();
        let has_effects = before.records.keys().any(|(_, field)| field.starts_with("effect"));
        assert_eq!((held, effects > 0), (effects, has_effects), "format {format}");
        let added = Vec::from_iter(after.entries.extract_if(.., |it| !before.entries.contains(it)));
        assert!(added.iter().all(|(name, _)| name.starts_with(index)), "{added:?}");
        assert_eq!(added.iter().filter(|(name, _)| name == index).count(), count, "{added:?}");
        before.installation["format"] = json!(FORMAT);
        assert_eq!(after, before, "format {format}");
    }
}

#[tokio::test]
async fn a_migration_that_dies_at_any_commit_is_finished_by_the_next_start() {
    for (format, ..) in SAMPLES {
        let expected = migrated(format).await;
        for silent in [false, true] {
            for commit in 1.. {
                let (_directory, store) = copy_of_sample(format);
                let dying = DyingProcess { left: AtomicI64::new(commit), silent };
                if start(HookedStore::new(store.clone(), dying)).await.is_ok() {
                    assert!(commit > 3, "it marks, adds entries and stores its progress");
                    break;
                }
                start(store.clone()).await.unwrap();
                assert_eq!(contents(&store).await, expected, "format {format}, commit {commit}");
            }
        }
    }
}

#[tokio::test]
async fn processes_that_start_together_all_see_a_finished_migration() {
    for (format, ..) in SAMPLES {
        let (expected, (_directory, store)) = (migrated(format).await, copy_of_sample(format));
        let process = async |_| {
            start(store.clone()).await.unwrap();
            assert_eq!(contents(&store).await, expected, "format {format}");
        };
        futures::future::join_all((0..3).map(process)).await;
    }
}

#[tokio::test]
async fn a_damaged_task_does_not_stop_the_migration() {
    let (_directory, store) = copy_of_sample(9);
    let (engine, before) = (engine(store.clone()), contents(&store).await);
    let (scope, field) = before.records.keys().find(|(_, field)| field == "step/main").unwrap();
    engine.commit_raw(engine.new_commit(scope.clone()).put(field, "9 {")).await.unwrap();
    start(store.clone()).await.unwrap();
    let after = contents(&store).await;
    assert_eq!(after.installation, migrated(9).await.installation);
    assert_eq!(after.entries.iter().filter(|(index, _)| index == "functions").count(), 1);
}

#[tokio::test]
async fn a_running_process_pauses_once_a_newer_version_has_started() {
    let (directory, store) = copy_of_sample(9);
    let engine = engine(store.clone());
    let id = Installation::open(&engine).await.unwrap().id;
    let url = directory.path().join("blobs").display().to_string();
    engine.start_recovery_log(&BlobStore::open(&url, &id).await.unwrap()).await;
    migration::finish(&engine).await.unwrap();
    assert_eq!(engine.store_status().unverified, None);

    let mut newer = contents(&store).await.installation;
    newer["format"] = json!(FORMAT + 1);
    let commit = engine.new_commit(Scope::Installation).put("installation", newer.to_string());
    engine.commit_raw(commit).await.unwrap();
    let why = wait::until("the next check", async || engine.store_status().unverified).await;
    assert!(why.contains("upgrade Standfast") && !engine.store_status().is_data_lost, "{why}");
}
