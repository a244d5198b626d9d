//! An idempotency key creates exactly one task, despite concurrent submissions and crashes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use async_trait::async_trait;
use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::Commit;
use standfast_domain::rules::Command;
use standfast_domain::state::record::{StopMode, TaskState};
use standfast_engine::ports::StoreError;
use standfast_stores::redb::RedbStore;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::hooked_store::{HookedStore, StoreHook};
use standfast_tests::wait;

fn plan(steps: usize, word: &str) -> Value {
    let steps: Vec<Value> = (0..steps)
        .map(|n| {
            json!({ "id": format!("{word}{n}"), "uses": "exec", "if": "false",
                    "with": { "command": ["true"] } })
        })
        .collect();
    json!({ "kind": "large", "idempotency_key": "one", "steps": steps })
}

#[tokio::test(flavor = "multi_thread")]
async fn two_large_bodies_under_one_key_never_mix() {
    for _ in 0..5 {
        let directory = tempfile::tempdir().unwrap();
        let mut world = TestInstallation::open(directory.path()).await;
        world.start_scheduler();
        let world = Arc::new(world);
        let submit = |word: &'static str, steps: usize| {
            let world = world.clone();
            tokio::spawn(async move { world.try_submit(plan(steps, word)).await })
        };
        let both = [submit("a", 300), submit("b", 400)];
        let mut accepted = Vec::new();
        for one in both {
            accepted.extend(one.await.unwrap().ok());
        }
        assert_eq!(accepted.len(), 1, "one body has the key");
        let header = world.wait_verified(&accepted[0], TaskState::Completed).await;
        assert!(matches!(header.skipped, 300 | 400), "{header:?}");
        assert_eq!(header.skipped, header.steps);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_leads_to_its_task_however_that_ended_and_is_free_once_it_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let mut world = TestInstallation::open(directory.path()).await;
    world.start_worker(&["default"], 1);
    let keyed = |key: &str, script: &str, queue: &str| {
        json!({ "kind": "keyed", "idempotency_key": key, "retention": "2s", "steps": [
            { "id": "a", "uses": "exec", "queue": queue, "on_failure": "fail",
              "retry": { "max_attempts": 1 }, "with": { "command": ["sh", "-c", script] } } ]})
    };
    let ends = [
        (keyed("completed", "true", "default"), TaskState::Completed),
        (keyed("failed", "false", "default"), TaskState::Failed),
        (keyed("stopped", "true", "nobody"), TaskState::Cancelled),
    ];
    let mut tasks = Vec::new();
    for (plan, state) in &ends {
        let (task, created) = world.submit_keyed(plan.clone()).await.unwrap();
        assert!(created);
        if *state == TaskState::Cancelled {
            let stop = Command::Stop { reason: None, mode: StopMode::Halt };
            world.execute(&task, stop).await.unwrap();
        }
        world.wait_for_state(&task, &[*state]).await;
        assert_eq!(world.submit_keyed(plan.clone()).await, Ok((task.clone(), false)), "{state}");
        tasks.push(task);
    }
    world.start_scheduler();
    for ((plan, state), task) in ends.iter().zip(tasks) {
        wait::until("the task to be removed", async || {
            world.header(&task).await.is_none().then_some(())
        })
        .await;
        assert_eq!(world.submit_keyed(plan.clone()).await, Ok((task, true)), "{state}");
    }
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_under_one_key_from_several_processes_makes_one_task() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(RedbStore::open(directory.path()).unwrap());
    let mut worlds = Vec::new();
    for _ in 0..4 {
        let broker = Arc::new(InProcessBroker::new());
        worlds.push(TestInstallation::open_with(store.clone(), broker, directory.path()).await);
    }
    let submits = (0..100).map(|n| worlds[n % worlds.len()].submit_keyed(plan(1, "a")));
    let answers = futures::future::join_all(submits).await;
    let answers: Vec<_> = answers.into_iter().map(Result::unwrap).collect();
    let tasks: BTreeSet<_> = answers.iter().map(|(task, _)| task).collect();
    let created = answers.iter().filter(|(_, created)| *created).count();
    assert_eq!((tasks.len(), created), (1, 1));
}

/// Writes so many commits and then, like a process that died, no more. With `silent` the last one
/// is written, and its answer lost.
pub(super) struct DyingProcess {
    pub left: AtomicI64,
    pub silent: bool,
}

fn dead() -> StoreError {
    StoreError::ReadOnly("the process is dead".into()) // tried no second time
}

#[async_trait]
impl StoreHook for DyingProcess {
    async fn before_commit(&self, _: &[Commit]) -> Result<(), StoreError> {
        match self.left.fetch_sub(1, Ordering::SeqCst) {
            1 if self.silent => Ok(()),
            ..=1 => Err(dead()),
            _ => Ok(()),
        }
    }

    async fn after_commit(&self, _: &[Commit]) -> Result<(), StoreError> {
        match self.left.load(Ordering::SeqCst) {
            ..=0 => Err(dead()),
            _ => Ok(()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_death_at_any_commit_of_a_submission_leaves_no_task_or_a_whole_one() {
    for (steps, silent) in [(2, false), (2, true), (120, false), (120, true)] {
        for commits in 1..=4 {
            let directory = tempfile::tempdir().unwrap();
            let store = Arc::new(RedbStore::open(directory.path()).unwrap());
            let dying = DyingProcess { left: AtomicI64::new(i64::MAX), silent };
            let dying = HookedStore::new(store.clone(), dying);
            let broker = Arc::new(InProcessBroker::new());
            let world = TestInstallation::open_with(dying.clone(), broker, directory.path()).await;
            dying.hook.left.store(commits, Ordering::SeqCst);
            // The process is gone at its last commit, whatever it would have tried after it.
            let gone = wait::until("the death", async || {
                (dying.hook.left.load(Ordering::SeqCst) <= 0).then_some(())
            });
            let answered = tokio::select! {
                biased;
                answered = world.submit_keyed(plan(steps, "a")) => answered.ok(),
                () = gone => None,
            };
            drop(world);
            let broker = Arc::new(InProcessBroker::new());
            let mut world = TestInstallation::open_with(store, broker, directory.path()).await;
            world.start_scheduler();
            let (task, created) = world.submit_keyed(plan(steps, "a")).await.unwrap();
            if let Some((answered, _)) = answered {
                assert_eq!((answered, false), (task.clone(), created), "{steps} {commits}");
            }
            let header = world.wait_verified(&task, TaskState::Completed).await;
            assert_eq!(header.skipped as usize, steps, "{commits} commits");
            world.shut_down().await;
        }
    }
}
