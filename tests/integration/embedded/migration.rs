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
use standfast_engine::installation::{Installation, migration};
use standfast_engine::ports::{BATCH_MAX, IndexRange, ListableStore, Store};
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_engine::{Engine, EngineError};
use standfast_stores::redb::RedbStore;
use standfast_tests::hooked_store::HookedStore;

use super::submissions::DyingProcess;

/// Samples, with the indexes that lack entries of their open tasks, and how many.
const SAMPLES: [(u32, &[(&str, usize)]); 3] = [(1, &[]), (4, &[]), (9, &[])];

/// Everything in a store.
#[derive(Debug, Default, PartialEq)]
struct Contents {
    installation: Value,
    /// The other records, with their versions.
    records: BTreeMap<(Scope, String), StoredRecord>,
    events: BTreeMap<Scope, Vec<Vec<u8>>>,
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
        let records = store.read_records(&scope).await.unwrap().into_iter();
        all.records.extend(records.map(|(field, record)| ((scope.clone(), field), record)));
        all.events.insert(scope.clone(), store.read_events(&scope, 0, BATCH_MAX).await.unwrap());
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
async fn a_migration_only_marks_the_installation_and_adds_the_missing_entries() {
    for (format, expected) in SAMPLES {
        let (mut before, mut after) =
            (contents(&copy_of_sample(format).1).await, migrated(format).await);
        let mut added = BTreeMap::<String, usize>::new();
        for (index, _) in after.entries.extract_if(.., |entry| !before.entries.contains(entry)) {
            *added.entry(index).or_default() += 1;
        }
        let added = Vec::from_iter(added.iter().map(|(index, count)| (index.as_str(), *count)));
        assert_eq!(added, expected, "format {format}");
        before.installation["format"] = json!(FORMAT);
        assert_eq!(after, before, "format {format}");
    }
}

#[tokio::test]
async fn a_migration_that_dies_at_any_commit_is_finished_by_the_next_start() {
    for (format, _) in SAMPLES {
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
    for (format, _) in SAMPLES {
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
