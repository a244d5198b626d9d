//! Archived tasks behave like others, whatever races with archiving, restoring or purging.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::{Commit, Guard, Scope};
use standfast_domain::ids::{Principal, TaskId, WorkerId};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::index::TIMERS;
use standfast_domain::state::record::{Key, TaskState};
use standfast_domain::time::Span;
use standfast_engine::archive::{ArchiveOutcome, TaskLocation, Tier};
use standfast_engine::commands::purge::{Purge, Purged};
use standfast_engine::ports::{BATCH_MAX, LoadRequest, ScopeContents, Store, StoreError};
use standfast_engine::queries::listing::filter::TaskFilter;
use standfast_engine::queries::listing::list_tasks;
use standfast_engine::queries::verify::verify;
use standfast_engine::{EngineError, RequestError};
use standfast_scheduler::{Scheduler, SchedulerSettings};
use standfast_stores::redb::RedbStore;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::hooked_store::{HookedStore, StoreHook};
use standfast_tests::wait;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::child_reruns::rewind;

/// Pauses the next replacement or the next removal of a header.
#[derive(Default)]
struct Pause {
    replacement: AtomicBool,
    removal: AtomicBool,
    reached: Notify,
    resume: Notify,
    /// The error of the next confirmation.
    unconfirmed: Mutex<Option<StoreError>>,
}

impl Pause {
    async fn pass(&self, armed: &AtomicBool) {
        if armed.swap(false, Ordering::SeqCst) {
            self.reached.notify_one();
            self.resume.notified().await;
        }
    }

    /// Runs `first` up to the pause, then `second`, and then the rest of `first`.
    async fn interleave<T>(
        &self,
        armed: &AtomicBool,
        first: impl Future<Output = T>,
        second: impl Future<Output = ()>,
    ) -> T {
        armed.store(true, Ordering::SeqCst);
        let second = async {
            self.reached.notified().await;
            second.await;
            self.resume.notify_one();
        };
        tokio::join!(first, second).0
    }
}

#[async_trait]
impl StoreHook for Pause {
    async fn before_commit(&self, commits: &[Commit]) -> Result<(), StoreError> {
        if commits.iter().any(|commit| commit.writes.contains(&(Key::Header.field(), None))) {
            self.pass(&self.removal).await;
        }
        Ok(())
    }

    async fn before_replace(&self) {
        self.pass(&self.replacement).await;
    }

    fn before_confirm(&self) -> Result<(), StoreError> {
        self.unconfirmed.lock().unwrap().take().map_or(Ok(()), Err)
    }
}

struct Fixture {
    world: TestInstallation,
    store: Arc<HookedStore<Pause>>,
    task: TaskId,
    child: TaskId,
    _directory: tempfile::TempDir,
}

/// A keyed task with a large input and one child.
fn plan() -> Value {
    let skipped = json!({ "id": "a", "uses": "timer", "with": { "for": "1s" }, "if": "false" });
    json!({ "kind": "kept", "idempotency_key": "k", "labels": { "n": "1" },
        "input": { "prompt": "x".repeat(5_000) }, "steps": [
        { "id": "run", "uses": "task", "with": { "plan": { "kind": "c", "steps": [skipped] } } },
        { "id": "work", "uses": "exec", "with": { "command": ["true"] } },
    ]})
}

impl Fixture {
    /// Completes a task and stops the worker, so that a rewound task stays open.
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = Arc::new(RedbStore::open(directory.path()).unwrap());
        let store = HookedStore::new(file, Pause::default());
        let open = || {
            let broker = Arc::new(InProcessBroker::new());
            TestInstallation::open_with(store.clone(), broker, directory.path())
        };
        let mut first = open().await;
        first.start_worker(&["default"], 1);
        let task = first.submit(plan()).await.unwrap();
        first.wait_for_state(&task, &[TaskState::Completed]).await;
        let child = first.engine.all_child_tasks(&task).await.unwrap().remove(0);
        first.engine.finish_follow_ups(wait::WAIT_MAX).await;
        first.shut_down().await;
        let world = open().await;
        Self { world, store, task, child, _directory: directory }
    }

    async fn archive(&self, task: &TaskId) -> ArchiveOutcome {
        let engine = &self.world.engine;
        match engine.locate_tasks(std::slice::from_ref(task)).await.unwrap().remove(0) {
            TaskLocation::Finished(found) => engine.archive_task(&found, Tier::Blob).await.unwrap(),
            other => panic!("{task} is {other:?}"),
        }
    }

    async fn archive_both(&self) {
        for task in [&self.child, &self.task] {
            assert_eq!(self.archive(task).await, ArchiveOutcome::Archived);
        }
    }

    /// Returns what the store itself holds of a task.
    async fn stored(&self, task: &TaskId) -> ScopeContents {
        let scope = Scope::Task(task.clone());
        let records = self.store.read_records(&scope).await.unwrap();
        ScopeContents { records, events: self.store.read_events(&scope, 0, 500).await.unwrap() }
    }

    async fn is_archived(&self, task: &TaskId) -> bool {
        let found = self.world.engine.locate_tasks(std::slice::from_ref(task)).await.unwrap();
        matches!(found[..], [TaskLocation::Archived])
    }

    /// Writes a record without the header, as webhook deliveries and streams do.
    async fn write_note(&self) -> Result<bool, EngineError> {
        let commit = self.world.engine.new_commit(Scope::Task(self.task.clone()));
        let commit = commit.guard("note", None).guard("meta", self.version("meta").await);
        self.world.engine.commit_raw(commit.put("note", "1 {}")).await
    }

    async fn version(&self, field: &str) -> Option<standfast_domain::commit::CommitId> {
        let scope = Scope::Task(self.task.clone());
        let [record] = self.world.engine.load_stored(scope, [field.to_owned()]).await.unwrap();
        record.map(|record| record.version)
    }

    async fn purge(&self, task: &TaskId) -> Result<Purged, RequestError> {
        let (engine, blobs) = (&self.world.engine, &self.world.blobs);
        Purge { engine, blobs, by: &Principal::local(), ended_by: None }.task(task).await
    }

    async fn assert_deleted(&self) {
        for task in [&self.task, &self.child] {
            assert_eq!(self.stored(task).await, ScopeContents::default());
            assert_eq!(self.blobs(task), Vec::<PathBuf>::new());
        }
        let lists = ["tasks", "state:completed", "kind:kept", "label:n=1", "inbox"];
        assert_eq!(self.world.index_entries(&self.task, &lists).await, 0);
    }

    fn blobs(&self, task: &TaskId) -> Vec<PathBuf> {
        let folder = self.world.directory.join("blobs").join(task.as_str());
        folder.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
    }

    async fn listed(&self) -> usize {
        let (caller, filter) = (Identity::local(), TaskFilter::default());
        list_tasks(&self.world.engine, None, &caller, &filter, None, 10).await.unwrap().0.len()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archived_task_reads_as_before_and_a_write_restores_it_exactly() {
    let it = Fixture::start().await;
    let (before, scope) = (it.stored(&it.task).await, Scope::Task(it.task.clone()));
    it.archive_both().await;
    let stub = it.stored(&it.task).await;
    let bytes: usize = stub.records.iter().map(|(_, record)| record.bytes.len()).sum();
    assert!(stub.events.is_empty() && bytes < 800, "{bytes} bytes");

    let mut fields: Vec<String> = before.records.iter().map(|it| it.0.clone()).collect();
    let mut expected: Vec<_> = before.records.iter().map(|it| Some(it.1.clone())).collect();
    fields.resize(BATCH_MAX, "absent".to_owned());
    expected.resize(BATCH_MAX, None);
    let store = it.world.engine.store();
    let loaded = store.load(&[LoadRequest { scope: scope.clone(), fields }]).await.unwrap();
    assert_eq!(loaded.1, [expected]);
    assert_eq!(store.read_events(&scope, 2, 3).await.unwrap(), before.events[2..5]);
    for task in [&it.task, &it.child] {
        assert_eq!(verify(&it.world.engine, task).await.unwrap().faults, []);
    }
    assert_eq!(it.world.submit_keyed(plan()).await.unwrap(), (it.task.clone(), false));
    assert_eq!(it.stored(&it.task).await, stub, "reads and duplicates restore nothing");

    assert!(it.write_note().await.unwrap());
    let mut after = it.stored(&it.task).await;
    after.records.retain(|(field, _)| field != "note");
    assert_eq!(after, before);
    assert!(it.is_archived(&it.child).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_during_the_upload_is_kept() {
    let it = Fixture::start().await;
    let (pause, write) = (&it.store.hook, async { assert!(it.write_note().await.unwrap()) });
    let outcome = pause.interleave(&pause.replacement, it.archive(&it.task), write).await;
    assert_eq!(outcome, ArchiveOutcome::Busy);
    assert_eq!(it.archive(&it.task).await, ArchiveOutcome::Archived);
    assert!(it.version("note").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_from_another_task_restores_the_record_that_it_replaces() {
    let it = Fixture::start().await;
    it.archive_both().await;
    let (task, version) = (Some(it.task.clone()), it.version("owner").await);
    let guard = Guard { task, replacement: Some(b"1 {}".to_vec()), ..Guard::new("owner", version) };
    let mut commit = it.world.engine.new_commit(Scope::Task(it.child.clone())).put("note", "1 {}");
    commit.guards.push(guard);
    let id = commit.id;
    assert!(it.world.engine.commit_raw(commit).await.unwrap());
    assert_eq!(it.version("owner").await, Some(id));
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_schedulers_one_archives_and_the_other_keeps_its_blob() {
    let it = Fixture::start().await;
    let pause = &it.store.hook;
    let second = async { assert_eq!(it.archive(&it.task).await, ArchiveOutcome::Archived) };
    let first = pause.interleave(&pause.replacement, it.archive(&it.task), second).await;
    assert_eq!((first, it.blobs(&it.task).len()), (ArchiveOutcome::Busy, 1));
    it.world.wait_verified(&it.task, TaskState::Completed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_archiving_nor_restoring_brings_back_a_purged_task() {
    for is_restore in [false, true] {
        let it = Fixture::start().await;
        let pause = &it.store.hook;
        let purge = async { assert_eq!(it.purge(&it.task).await.unwrap(), Purged::Completely) };
        if is_restore {
            it.archive_both().await;
            assert!(!pause.interleave(&pause.replacement, it.write_note(), purge).await.unwrap());
        } else {
            pause.interleave(&pause.replacement, it.archive(&it.task), purge).await;
        }
        it.assert_deleted().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_loses_to_a_rewind() {
    for is_archived in [false, true] {
        let it = Fixture::start().await;
        if is_archived {
            it.archive_both().await;
        }
        let (pause, rewind) = (&it.store.hook, rewind(&it.world, &it.task, "work"));
        let error = pause.interleave(&pause.removal, it.purge(&it.task), rewind).await.unwrap_err();
        assert!(error.to_string().contains("it is running; wait for it to finish"), "{error}");
        it.world.wait_verified(&it.task, TaskState::Running).await;
        it.world.wait_verified(&it.child, TaskState::Completed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_frees_the_key_but_not_before_the_archive_is_gone() {
    let it = Fixture::start().await;
    it.archive_both().await;
    let error = it.purge(&it.child).await.unwrap_err();
    assert!(error.to_string().contains("it is a child task"), "{error}");
    *it.store.hook.unconfirmed.lock().unwrap() = Some(StoreError::Unavailable("lag".to_owned()));
    assert_eq!(it.purge(&it.task).await.unwrap(), Purged::Pending);
    assert_eq!((it.listed().await, it.blobs(&it.child).len()), (0, 1));
    assert!(it.world.submit_keyed(plan()).await.unwrap_err().is_outage());
    assert_eq!(it.world.index_entries(&it.task, &[TIMERS]).await, 1, "a scheduler takes over");

    let it = Fixture::start().await;
    it.archive_both().await;
    assert_eq!(it.purge(&it.task).await.unwrap(), Purged::Completely);
    it.assert_deleted().await;
    assert_eq!(it.world.submit_keyed(plan()).await.unwrap(), (it.task.clone(), true));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_or_damaged_archive_is_reported_and_lists_still_work() {
    let it = Fixture::start().await;
    it.archive_both().await;
    let (engine, blobs) = (&it.world.engine, it.world.directory.join("blobs"));
    let moved = blobs.with_extension("unmounted");
    std::fs::rename(&blobs, &moved).unwrap();
    let events = engine.store().read_events(&Scope::Task(it.task.clone()), 0, 1).await;
    assert!(matches!(events, Err(StoreError::Unavailable(_))), "{events:?}");
    assert_eq!(it.listed().await, 1);
    std::fs::rename(&moved, &blobs).unwrap();

    let blob = it.blobs(&it.child).remove(0);
    let mut bytes = std::fs::read(&blob).unwrap();
    bytes[4] ^= 1; // gzip's own checksum does not cover this byte
    std::fs::write(&blob, bytes).unwrap();
    let faults = verify(engine, &it.child).await.unwrap().faults;
    assert!(faults[0].message.contains("is damaged; restore blob"), "{faults:?}");
    let load = |task: &TaskId| LoadRequest {
        scope: Scope::Task(task.clone()),
        fields: vec![Key::Order(0).field()],
    };
    let loaded = engine.store().load(&[load(&it.child), load(&it.task)]).await.unwrap().1;
    assert!(loaded[1][0].as_ref().unwrap().bytes.ends_with(br#"["run","work"]"#), "{loaded:?}");
    assert_eq!(it.purge(&it.task).await.unwrap(), Purged::Completely);
    it.assert_deleted().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduler_archives_earlier_late_and_restored_tasks_and_deletes_them_after_retention() {
    let mut it = Fixture::start().await;
    let mut late = plan();
    (late["idempotency_key"], late["retention"]) = (json!("late"), json!("3s"));
    let late = it.world.submit(late).await.unwrap();
    let settings = SchedulerSettings {
        timers_every: Duration::from_millis(10),
        archive_after: Some(Span::from_millis(50)),
        ..SchedulerSettings::new(WorkerId::new("s").unwrap())
    };
    let (engine, blobs) = (it.world.engine.clone(), it.world.blobs.clone());
    let shutdown = CancellationToken::new();
    let scheduler = tokio::spawn(Scheduler::new(engine, blobs, settings).run(shutdown.clone()));
    let until_archived = async |it: &Fixture, task: &TaskId| {
        wait::until("the archive", async || it.is_archived(task).await.then_some(())).await;
    };
    until_archived(&it, &it.task).await;
    assert!(it.is_archived(&it.child).await);
    wait::until("the cursor to pass the open task", async || {
        (it.world.index_entries(&late, &["unarchived"]).await > 0).then_some(())
    })
    .await;

    rewind(&it.world, &it.task, "work").await;
    it.world.start_worker(&["default"], 2);
    until_archived(&it, &late).await;
    let family: BTreeSet<_> =
        it.world.engine.all_child_tasks(&late).await.unwrap().into_iter().chain([late]).collect();
    until_archived(&it, &it.task).await;
    assert_eq!(it.world.wait_verified(&it.task, TaskState::Completed).await.round, 2);
    for task in &family {
        wait::until("the retention", async || {
            (it.stored(task).await == ScopeContents::default()).then_some(())
        })
        .await;
        assert_eq!(it.blobs(task), Vec::<PathBuf>::new());
    }
    shutdown.cancel();
    scheduler.await.unwrap();
    it.world.shut_down().await;
}
