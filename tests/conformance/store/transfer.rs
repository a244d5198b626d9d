//! Copies between stores, interrupted at every point.

use std::pin::pin;
use std::task::Poll;

use standfast_domain::commit::{Guard, Scope};
use standfast_engine::installation::transfer::{Transfer, TransferError};
use standfast_engine::ports::{Inventory, ListableStore, Store};
use standfast_stores::redb::RedbStore;
use standfast_stores::redis::RedisStore;

use super::support::{
    CommitBuilder, StoreUnderTest, applied, commit, members, range, task, task_id, text,
};

const IDENTITY: &str = r#"{"format":1,"partitions":64,"id":"one"}"#;

async fn copy(
    source: &dyn ListableStore,
    target: &dyn ListableStore,
) -> Result<usize, TransferError> {
    Transfer::begin(source, target, false).await?.finish().await
}

/// Drops a future after that many polls. Returns its output if it finishes first.
async fn interrupt<T>(mut polls: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if polls == 0 => Poll::Ready(None),
        Poll::Pending => {
            polls -= 1;
            Poll::Pending
        }
    })
    .await
}

async fn source(directory: &tempfile::TempDir) -> RedbStore {
    let store = RedbStore::open(directory.path()).unwrap();
    let own = commit(&Scope::Installation).put("installation", IDENTITY).add("queues", "default");
    assert!(applied(&store, &own).await);
    for seed in 1..=3 {
        let scope = Scope::Task(task_id(seed));
        assert!(
            applied(&store, &commit(&scope).put("header", "h").events(0, &["e"]).add("i", "m"))
                .await
        );
    }
    store
}

async fn redis(place: &StoreUnderTest) -> RedisStore {
    let StoreUnderTest::Redis(options) = place else { unreachable!("a Redis") };
    RedisStore::connect(options).await.unwrap()
}

#[tokio::test]
async fn an_interrupted_copy_is_unusable_until_it_is_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let source = source(&directory).await;
    for polls in 0.. {
        let place = StoreUnderTest::redis();
        let target = redis(&place).await;
        let finished = interrupt(polls, copy(&source, &target)).await;
        match text(&target, &Scope::Installation, "installation").await.as_deref() {
            Some(IDENTITY) => {}
            Some(marker) => {
                assert_eq!(marker, "incomplete copy");
                assert_eq!(copy(&source, &target).await.unwrap(), 3);
            }
            None => {
                assert_eq!(target.inventory().await.unwrap(), Inventory::default());
                continue;
            }
        }
        assert_eq!(target.inventory().await.unwrap(), source.inventory().await.unwrap());
        assert_eq!(target.read_records(&task()).await, source.read_records(&task()).await);
        if finished.is_some() {
            assert!(matches!(copy(&source, &target).await, Err(TransferError::TargetInUse)));
            return;
        }
    }
}

#[tokio::test]
async fn a_repeated_copy_removes_what_the_source_no_longer_has() {
    let (directory, place) = (tempfile::tempdir().unwrap(), StoreUnderTest::redis());
    let (source, target) = (source(&directory).await, redis(&place).await);
    drop(Transfer::begin(&source, &target, false).await.unwrap());
    assert!(applied(&target, &commit(&task()).put("stale", "1").add("i", "stale")).await);
    copy(&source, &target).await.unwrap();
    assert_eq!(text(&target, &task(), "stale").await, None);
    assert_eq!(members(&target, range(task().index_scope(), "i")).await, ["m"]);
}

/// Changes records, events and indexes in every way during a copy, which must show none of it.
pub(super) async fn check_snapshot(store: &RedisStore) {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [before, during] = [0, 1].map(|it| RedbStore::open(directories[it].path()).unwrap());
    let [changed, erased, replaced, new] = [11, 12, 13, 14].map(|it| Scope::Task(task_id(it)));
    assert!(applied(store, &commit(&Scope::Installation).put("installation", IDENTITY)).await);
    for scope in [&changed, &erased, &replaced] {
        let first = commit(scope).put("header", "h").put("a", "1").events(0, &["e"]);
        assert!(applied(store, &first.add("i", "old")).await);
    }
    copy(store, &before).await.unwrap();
    let busy_copy = async {
        for (number, scope) in [(1, &changed), (2, &changed), (0, &new)] {
            let change = commit(scope).put("header", "x").remove("a").events(number, &["f"]);
            assert!(applied(store, &change.take("i", "old").add("i", "new").add("j", "m")).await);
        }
        while store.erase(&task_id(12), 1).await.unwrap() {}
        assert!(store.replace(&replaced, &Guard::new("", None), &<_>::default()).await.unwrap());
        copy(store, &during).await.map(drop)
    };
    store.snapshot(&during, busy_copy).await.unwrap();
    let inventory = before.inventory().await.unwrap();
    assert_eq!(during.inventory().await.unwrap(), inventory);
    for scope in &inventory.scopes {
        assert_eq!(during.read_records(scope).await, before.read_records(scope).await);
        assert_eq!(during.read_events(scope, 0, 9).await, before.read_events(scope, 0, 9).await);
    }
    for all in inventory.indexes.iter().map(|(home, index)| range(*home, index)) {
        assert_eq!(members(&during, all.clone()).await, members(&before, all).await);
    }
}

#[tokio::test]
async fn a_snapshot_has_none_of_the_writes_that_overlap_it() {
    check_snapshot(&redis(&StoreUnderTest::redis()).await).await;
}
