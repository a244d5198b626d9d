//! Retention removes all records, index entries and blobs of a task.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::{Commit, IndexChange, IndexScope, Scope};
use standfast_domain::ids::{Partition, Principal, TaskId};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::index::{TIMERS, TimerEntry};
use standfast_domain::state::record::{Key, Record, StopMode, TaskState};
use standfast_domain::time::Time;
use standfast_engine::ports::StoreError;
use standfast_stores::redb::RedbStore;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::hooked_store::{HookedStore, StoreHook};
use standfast_tests::wait;
use tokio::sync::Notify;

/// Indexes that a task of this test can stand in.
const INDEXES: [&str; 8] = [
    "timers",
    "expiries",
    "work",
    "tasks",
    "ready:default",
    "state:completed",
    "kind:kept",
    "label:n=1",
];

async fn entries(world: &TestInstallation) -> u64 {
    let all = Partition::all().flat_map(|partition| {
        INDEXES.map(|index| (IndexScope::Partition(partition), index.to_owned()))
    });
    world.engine.store().count_entries(&all.collect::<Vec<_>>()).await.unwrap().iter().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn after_its_retention_nothing_of_a_task_is_left() {
    let directory = tempfile::tempdir().unwrap();
    let mut world = TestInstallation::open(directory.path()).await;
    world.start_worker(&["default"], 1);
    let step = |id: &str, script: &str| {
        json!({ "id": id, "uses": "exec",
        "with": { "command": ["sh", "-c", script] } })
    };
    let mut artifact = step("artifact", "echo artifact > out.txt");
    artifact["artifact"] = json!("out.txt");
    let large = step("large", "head -c 300000 /dev/zero | tr '\\0' x");
    let plan = json!({ "kind": "kept", "labels": { "n": "1" }, "retention": "1s",
                       "steps": [artifact, large] });
    let task = world.submit(plan).await.unwrap();
    world.wait_for_state(&task, &[TaskState::Completed]).await;
    let blobs = directory.path().join("blobs").join(task.as_str());
    assert!(blobs.read_dir().unwrap().count() > 1, "output and artifact are blobs");
    assert!(entries(&world).await > 0);
    world.start_scheduler();
    wait::until("the task to be removed", async || {
        (world.header(&task).await.is_none() && entries(&world).await == 0).then_some(())
    })
    .await;
    assert!(!blobs.exists());
    let records = world.engine.read(&task, &[Key::Header, Key::Meta, Key::Gate]).await.unwrap();
    assert!(records.values().all(Option::is_none), "{records:?}");
    assert_eq!(world.events(&task).await, []);
    world.shut_down().await;
}

/// A keyed task with one child. Both complete without a worker.
fn family(retention: &str) -> Value {
    let skipped = json!({ "id": "a", "uses": "timer", "with": { "for": "1s" }, "if": "false" });
    json!({ "kind": "kept", "idempotency_key": "k", "retention": retention, "steps": [
        { "id": "run", "uses": "task", "with": { "plan": { "kind": "c", "steps": [skipped] } } },
    ]})
}

async fn until_timers(world: &TestInstallation, task: &TaskId, count: u64) {
    wait::until("the due timer to go", async || {
        (world.index_entries(task, &[TIMERS]).await == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_removal_is_finished_and_its_timer_spares_the_next_task() {
    let directory = tempfile::tempdir().unwrap();
    let mut world = TestInstallation::open(directory.path()).await;
    let task = world.submit(family("1s")).await.unwrap();
    world.wait_for_state(&task, &[TaskState::Completed]).await;
    let output = world.output(&task, "run").await.unwrap();
    let child = TaskId::parse(output["results"][0]["task"].as_str().unwrap()).unwrap();
    let scope = Scope::Task(task.clone());
    let interrupted = world.engine.new_commit(scope.clone()).remove(Key::Header.field());
    world.engine.commit_raw(interrupted).await.unwrap();
    world.start_scheduler();
    until_timers(&world, &task, 0).await;
    assert!(world.header(&child).await.is_none() && world.events(&task).await.is_empty());

    assert_eq!(world.submit_keyed(family("1h")).await.unwrap(), (task.clone(), true));
    world.wait_for_state(&task, &[TaskState::Completed]).await;
    let old = TimerEntry { due: Time(1), task: task.clone(), step: None, kind: TimerKind::Remove };
    let old = vec![IndexChange::add((TIMERS, old.member().as_str()))];
    world.engine.change_indexes(scope, old).await.unwrap();
    until_timers(&world, &task, 1).await;
    world.wait_verified(&task, TaskState::Completed).await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reused_key_does_not_adopt_the_detached_child_of_the_deleted_task() {
    let directory = tempfile::tempdir().unwrap();
    let mut world = TestInstallation::open(directory.path()).await;
    world.start_scheduler();
    let mut detaching = family("1s");
    detaching["steps"][0]["join"] = json!("none");
    detaching["steps"][0]["with"]["plan"]["retention"] = json!("1h");
    let task = world.submit(detaching).await.unwrap();
    wait::until("the parent to be deleted", async || {
        world.events(&task).await.is_empty().then_some(())
    })
    .await;
    assert_eq!(world.submit_keyed(family("1h")).await.unwrap(), (task.clone(), true));
    world.wait_verified(&task, TaskState::Completed).await;
    world.shut_down().await;
}

/// Pauses the commit that removes a header.
#[derive(Default)]
struct PausedRemoval {
    reached: Notify,
    resume: Notify,
}

#[async_trait]
impl StoreHook for PausedRemoval {
    async fn before_commit(&self, commits: &[Commit]) -> Result<(), StoreError> {
        if commits.iter().any(|commit| commit.writes.contains(&(Key::Header.field(), None))) {
            self.reached.notify_one();
            self.resume.notified().await;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_changes_during_its_removal_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let file = Arc::new(RedbStore::open(directory.path()).unwrap());
    let store = HookedStore::new(file, PausedRemoval::default());
    let mut world = TestInstallation::open_with(
        store.clone(),
        Arc::new(InProcessBroker::new()),
        directory.path(),
    )
    .await;
    let task = world.submit(family("1s")).await.unwrap();
    world.start_scheduler();
    store.hook.reached.notified().await;
    // This is what a rewind does to the header.
    let mut header = world.header(&task).await.unwrap();
    header.remove_at = None;
    let commit = world.engine.new_commit(Scope::Task(task.clone()));
    let commit = commit.put(Key::Header.field(), Record::Header(header).encode());
    world.engine.commit_raw(commit).await.unwrap();
    store.hook.resume.notify_one();
    until_timers(&world, &task, 0).await;
    assert!(world.header(&task).await.is_some() && world.output(&task, "run").await.is_some());
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reused_key_does_not_start_from_the_cached_records_of_the_deleted_task() {
    let directory = tempfile::tempdir().unwrap();
    let mut world = TestInstallation::open(directory.path()).await;
    let mut leased = family("1s");
    leased["lease"] = json!({ "limits": { "usd": 1 } });
    let task = world.submit(leased.clone()).await.unwrap();
    world.wait_for_state(&task, &[TaskState::Completed]).await;
    let scope = Scope::Task(task.clone());
    let interrupted = world.engine.new_commit(scope).remove(Key::Header.field());
    world.engine.commit_raw(interrupted).await.unwrap();
    // This command reads the records that the deletion has yet to remove.
    let stop = Command::Stop { reason: None, mode: StopMode::Halt };
    assert!(world.engine.execute(&task, stop, Principal::system(), Vec::new()).await.is_err());
    world.start_scheduler();
    until_timers(&world, &task, 0).await;

    leased["retention"] = json!("1h");
    leased["steps"] = json!([{ "id": "go", "uses": "signal", "with": { "name": "go" } }]);
    assert_eq!(world.submit_keyed(leased).await.unwrap(), (task.clone(), true));
    let gate = world.gate(&task).await;
    assert!(gate.is_leased && !gate.closed, "{gate:?}");
    world.wait_verified(&task, TaskState::Waiting).await;
    world.shut_down().await;
}
