//! Copies an installation from one store to another, with record versions and open tasks intact.
//!
//! The target's `installation` record is a marker until the last write replaces it, so no process
//! can start on a partial copy. A repeated copy clears such a target and starts again.

use futures::{StreamExt, TryStreamExt, stream};
use standfast_domain::commit::{
    Commit, CommitId, Guard, IndexChange, IndexScope, Scope, StoredRecord,
};
use standfast_domain::time::Span;

use super::{FIELD, INCOMPLETE_COPY, Installation, identity};
use crate::EngineError;
use crate::ports::{
    BATCH_MAX, IndexRange, Inventory, ListableStore, ScopeContents, Store, StoreError,
};

/// Scopes or indexes that are copied at once.
const CONCURRENCY: usize = 32;
/// How far the target's clock may be behind the source's.
const CLOCK_LAG_MAX: Span = Span::from_secs(5);
/// The version of the marker.
const MARKER_VERSION: CommitId = CommitId(0);

/// Why an installation was not copied.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The source has never been used.
    #[error("read the source: it contains no installation")]
    EmptySource,
    /// The target has data of its own.
    #[error("write the target: it already contains an installation")]
    TargetInUse,
    /// The two stores differ after the copy.
    #[error("complete the copy: the source or the target changed meanwhile")]
    Changed,
    /// Stored timestamps would be in the future by the target's clock.
    #[error("write the target: its clock is {0} behind the source's")]
    ClockBehind(Span),
    /// A store failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<StoreError> for TransferError {
    fn from(error: StoreError) -> Self {
        Self::Engine(error.into())
    }
}

/// A copy between two stores that no other process uses.
pub struct Transfer<'a> {
    source: &'a dyn ListableStore,
    target: &'a dyn ListableStore,
    pub installation: Installation,
}

impl<'a> Transfer<'a> {
    /// Checks both stores, and leaves the target empty except for the marker.
    pub async fn begin(
        source: &'a dyn ListableStore,
        target: &'a dyn ListableStore,
        may_replace: bool,
    ) -> Result<Self, TransferError> {
        let installation = installation_of(source).await?;
        let lag = source.now().await?.since(target.now().await?);
        if lag > CLOCK_LAG_MAX {
            return Err(TransferError::ClockBehind(lag));
        }
        let (found, leftovers) = (identity(target).await?, target.inventory().await?);
        let is_partial = found.as_ref().is_some_and(|found| found.bytes == INCOMPLETE_COPY);
        if !is_partial && !may_replace && leftovers != Inventory::default() {
            return Err(TransferError::TargetInUse);
        }
        let marker = StoredRecord { version: MARKER_VERSION, bytes: INCOMPLETE_COPY.to_vec() };
        let marked =
            ScopeContents { records: vec![(FIELD.to_owned(), marker)], events: Vec::new() };
        let guard = Guard::new(FIELD, found.map(|found| found.version));
        if !target.replace(&Scope::Installation, &guard, &marked).await? {
            return Err(TransferError::TargetInUse);
        }
        let empty = ScopeContents::default();
        for_each(other_scopes(&leftovers), |scope| overwrite(target, scope, &empty)).await?;
        for_each(&leftovers.indexes, |index| copy_index(target, target, index, false)).await?;
        Ok(Self { source, target, installation })
    }

    /// Copies and compares everything, then makes the target usable. Returns the number of tasks.
    pub async fn finish(self) -> Result<usize, TransferError> {
        let Self { source, target, .. } = self;
        let inventory = source.inventory().await?;
        let own = read_scope(source, &Scope::Installation).await?;
        copy_tasks(source, target, &inventory).await?;

        for_each(other_scopes(&inventory), |scope| async move {
            require(read_scope(source, scope).await? == read_scope(target, scope).await?)
        })
        .await?;
        for indexes in Vec::from_iter(inventory.indexes.iter().cloned()).chunks(BATCH_MAX) {
            require(source.count_entries(indexes).await? == target.count_entries(indexes).await?)?;
        }
        require(source.inventory().await? == inventory)?;
        require(read_scope(source, &Scope::Installation).await? == own)?;

        target.replicate().await?;
        let marker = Guard::new(FIELD, Some(MARKER_VERSION));
        require(target.replace(&Scope::Installation, &marker, &own).await?)?;
        target.replicate().await?;
        Ok(inventory.scopes.iter().filter(|scope| matches!(scope, Scope::Task(_))).count())
    }
}

/// Copies a store that may be in use into an empty one. The copy is not of a single moment.
pub async fn copy_live(
    source: &dyn ListableStore,
    target: &dyn Store,
) -> Result<(), TransferError> {
    copy_tasks(source, target, &source.inventory().await?).await?;
    overwrite(target, &Scope::Installation, &read_scope(source, &Scope::Installation).await?).await
}

/// Reads the installation of a store, without creating one.
pub async fn installation_of(store: &dyn Store) -> Result<Installation, TransferError> {
    Installation::find(store).await?.ok_or(TransferError::EmptySource)
}

/// Copies everything but the installation's own records.
async fn copy_tasks(
    source: &dyn Store,
    target: &dyn Store,
    inventory: &Inventory,
) -> Result<(), TransferError> {
    for_each(other_scopes(inventory), |scope| async move {
        overwrite(target, scope, &read_scope(source, scope).await?).await
    })
    .await?;
    for_each(&inventory.indexes, |index| copy_index(source, target, index, true)).await
}

fn require(is_unchanged: bool) -> Result<(), TransferError> {
    is_unchanged.then_some(()).ok_or(TransferError::Changed)
}

fn other_scopes(inventory: &Inventory) -> impl Iterator<Item = &Scope> {
    inventory.scopes.iter().filter(|scope| **scope != Scope::Installation)
}

async fn for_each<T, F: Future<Output = Result<(), TransferError>>>(
    items: impl IntoIterator<Item = T>,
    work: impl FnMut(T) -> F,
) -> Result<(), TransferError> {
    stream::iter(items).map(work).buffer_unordered(CONCURRENCY).try_collect().await
}

async fn read_scope(store: &dyn Store, scope: &Scope) -> Result<ScopeContents, StoreError> {
    let mut contents =
        ScopeContents { records: store.read_records(scope).await?, events: Vec::new() };
    loop {
        let page = store.read_events(scope, contents.events.len() as u64, BATCH_MAX).await?;
        let is_last = page.len() < BATCH_MAX;
        contents.events.extend(page);
        if is_last {
            return Ok(contents);
        }
    }
}

async fn overwrite(
    store: &dyn Store,
    scope: &Scope,
    contents: &ScopeContents,
) -> Result<(), TransferError> {
    // Only the installation's own scope has this field, so the guard always holds.
    require(store.replace(scope, &Guard::new(FIELD, None), contents).await?)
}

/// Adds the entries of an index of `source` to `target`, or removes them from it.
async fn copy_index(
    source: &dyn Store,
    target: &dyn Store,
    (index_scope, index): &(IndexScope, String),
    add: bool,
) -> Result<(), TransferError> {
    let mut next = Some(IndexRange::of(*index_scope, index));
    while let Some(range) = next {
        let page = source.read_ranges(std::slice::from_ref(&range)).await?.concat();
        next = range.next_page(&page);
        if !page.is_empty() {
            let change = |member| IndexChange { index: index.clone(), member, add };
            let commit = Commit::new(MARKER_VERSION, Scope::from(*index_scope));
            target.commit(&[commit.change_indexes(page.into_iter().map(change))]).await?;
        }
    }
    Ok(())
}
