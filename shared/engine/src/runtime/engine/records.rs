//! Reads and writes of records and index entries outside of a lane.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{Commit, CommitId, IndexChange, IndexScope, Scope, StoredRecord};
use standfast_domain::error::DecideError;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::record::{Claim, Header, Key, Record};
use standfast_domain::state::view::View;

use super::Engine;
use crate::ports::{BATCH_MAX, IndexRange, LoadRequest, READ_RETRY_TIMEOUT, StoreError};
use crate::runtime::versioned;
use crate::{EngineError, retry_on_conflict};

impl Engine {
    /// Reads records of a task as they are stored.
    #[boxed]
    pub async fn read(
        &self,
        task: &TaskId,
        keys: &[Key],
    ) -> Result<BTreeMap<Key, Option<Record>>, EngineError> {
        let wants = Vec::from_iter(keys.iter().map(|key| (task.clone(), key.clone())));
        Ok(keys.iter().cloned().zip(self.read_each(&wants).await?).collect())
    }

    /// Reads one record of each of several tasks, in their order.
    pub async fn read_each(
        &self,
        wants: &[(TaskId, Key)],
    ) -> Result<Vec<Option<Record>>, EngineError> {
        Ok(self.read_versioned(wants).await?.into_iter().map(|it| Some(it?.0)).collect())
    }

    /// Like [`Self::read_each`], with the versions that a commit has to guard.
    #[boxed]
    async fn read_versioned(
        &self,
        wants: &[(TaskId, Key)],
    ) -> Result<Vec<Option<(Record, CommitId)>>, EngineError> {
        let mut records = Vec::with_capacity(wants.len());
        for part in wants.chunks(BATCH_MAX) {
            let load = |same: &[(TaskId, Key)]| LoadRequest {
                scope: Scope::Task(same[0].0.clone()),
                fields: same.iter().map(|(_, key)| key.field()).collect(),
            };
            let loads = Vec::from_iter(part.chunk_by(|a, b| a.0 == b.0).map(load));
            let loaded = self.core.load(&loads, READ_RETRY_TIMEOUT).await?;
            for ((_, key), stored) in part.iter().zip(loaded.into_iter().flatten()) {
                let record =
                    stored.map(|it| Record::decode(key, &it.bytes).map(|own| (own, it.version)));
                records.push(
                    record.transpose().map_err(|error| StoreError::Corrupt(error.to_string()))?,
                );
            }
        }
        Ok(records)
    }

    /// Reads the header of a task, without checking permissions.
    pub async fn read_header(&self, task: &TaskId) -> Result<Option<Header>, EngineError> {
        Ok(self.read_headers(vec![task.clone()]).await?.pop().and_then(|(_, header)| header))
    }

    /// Reads the claim of a step, if it has one.
    pub async fn read_claim(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Option<Claim>, EngineError> {
        self.query(task, |view| Ok(view.claim(step)?.cloned())).await
    }

    /// Pairs each task with its header, if it exists.
    #[boxed]
    pub(crate) async fn read_headers(
        &self,
        tasks: Vec<TaskId>,
    ) -> Result<Vec<(TaskId, Option<Header>)>, EngineError> {
        let wants = Vec::from_iter(tasks.into_iter().map(|task| (task, Key::Header)));
        let found = self.read_each(&wants).await?.into_iter().zip(wants);
        let pair = |(record, (task, _))| match record {
            Some(Record::Header(header)) => (task, Some(header)),
            _ => (task, None),
        };
        Ok(found.map(pair).collect())
    }

    /// Returns those of some tasks whose headers exist and are wanted.
    pub(crate) async fn tasks_where(
        &self,
        tasks: Vec<TaskId>,
        is_wanted: impl Fn(&Header) -> bool,
    ) -> Result<Vec<(TaskId, Header)>, EngineError> {
        let found = self.read_headers(tasks).await?.into_iter();
        Ok(found.filter_map(|(task, header)| Some((task, header.filter(&is_wanted)?))).collect())
    }

    /// Reads records into a view for domain functions.
    #[boxed]
    pub async fn view(&self, task: &TaskId, keys: &[Key]) -> Result<View, EngineError> {
        let mut view = View::new(task.clone());
        for (key, record) in self.read(task, keys).await? {
            if key != Key::Header || record.is_some() {
                view.load(key, record, None);
            }
        }
        Ok(view)
    }

    /// Lists a task's steps in the order in which they were first defined.
    pub async fn step_ids(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Vec<StepId>, EngineError> {
        let keys: Vec<Key> = (0..header.order_chunks).map(Key::Order).collect();
        let chunks = self.read(task, &keys).await?.into_values().map(|chunk| match chunk {
            Some(Record::Names(names)) => names,
            _ => Vec::new(),
        });
        Ok(chunks.flatten().collect())
    }

    /// Runs a domain query, loading the records that it requests. They are not read atomically.
    pub async fn query<T>(
        &self,
        task: &TaskId,
        query: impl Fn(&View) -> Result<T, DecideError>,
    ) -> Result<T, EngineError> {
        self.query_view(&mut View::new(task.clone()), query).await
    }

    /// Like [`Self::query`], with the records that a view has already loaded.
    pub(crate) async fn query_view<T>(
        &self,
        view: &mut View,
        query: impl Fn(&View) -> Result<T, DecideError>,
    ) -> Result<T, EngineError> {
        loop {
            let missing = match query(view) {
                Ok(result) => return Ok(result),
                Err(DecideError::Rejected(rejection)) => return Err(rejection.into()),
                Err(DecideError::MissingRecords(keys)) => keys,
            };
            self.load_missing(view, missing).await?;
        }
    }

    /// Loads records into a view, including those of other tasks.
    pub(crate) async fn load_missing(
        &self,
        view: &mut View,
        keys: Vec<Key>,
    ) -> Result<(), EngineError> {
        let locate = |key: Key| (key.other_task().unwrap_or(view.task()).clone(), key);
        let mut wants = Vec::from_iter(keys.into_iter().map(locate));
        wants.sort_by_key(|(task, _)| task != view.task()); // its own records in one snapshot
        for (found, (_, key)) in self.read_versioned(&wants).await?.into_iter().zip(wants) {
            let (record, version) = found.unzip();
            view.load(key, record, version);
        }
        Ok(())
    }

    /// Reads records of any scope without decoding them.
    pub async fn load_stored<const N: usize>(
        &self,
        scope: Scope,
        fields: [String; N],
    ) -> Result<[Option<StoredRecord>; N], EngineError> {
        let load = LoadRequest { scope, fields: fields.into() };
        let (_, records) = self.core.store.load(&[load]).await?;
        let mut records = records.into_iter().flatten();
        Ok(std::array::from_fn(|_| records.next().flatten()))
    }

    /// Reads one record of a task, and the version that a commit has to guard.
    #[boxed]
    pub(crate) async fn load_record(
        &self,
        task: &TaskId,
        key: &Key,
    ) -> Result<Option<(Record, CommitId)>, EngineError> {
        let [stored] = self.load_stored(Scope::Task(task.clone()), [key.field()]).await?;
        let record = stored.map(|it| Record::decode(key, &it.bytes).map(|own| (own, it.version)));
        Ok(record.transpose().map_err(|error| StoreError::Corrupt(error.to_string()))?)
    }

    /// Reads a record that belongs to no task, and its version.
    pub(crate) async fn load_shared<T: serde::de::DeserializeOwned>(
        &self,
        scope: Scope,
        field: &str,
    ) -> Result<(Option<T>, Option<CommitId>), EngineError> {
        let [stored] = self.load_stored(scope, [field.to_owned()]).await?;
        let record = stored.as_ref().map(|it| versioned::decode(field, &it.bytes)).transpose()?;
        Ok((record, stored.map(|it| it.version)))
    }

    /// Reads an installation record, or creates it with `fresh`. If processes race, one write wins
    /// and all of them return its bytes.
    pub(crate) async fn load_or_create(
        &self,
        field: &str,
        fresh: impl Fn() -> Vec<u8>,
    ) -> Result<Vec<u8>, EngineError> {
        retry_on_conflict(|| async {
            let fields = [field.to_owned()];
            let [stored] = self.load_stored(Scope::Installation, fields).await?;
            if let Some(stored) = stored {
                return Ok(Some(stored.bytes));
            }
            let bytes = fresh();
            let commit = self.new_commit(Scope::Installation);
            let commit = commit.guard(field, None).put(field, bytes.clone());
            Ok(self.commit_raw(commit).await?.then_some(bytes))
        })
        .await
    }

    /// Reads one page of an index.
    pub async fn read_page(&self, range: &IndexRange) -> Result<Vec<String>, EngineError> {
        Ok(self.store().read_ranges(std::slice::from_ref(range)).await?.pop().unwrap_or_default())
    }

    /// Calls `visit` with every member of some ranges, page by page.
    pub(crate) async fn visit_ranges(
        &self,
        mut ranges: Vec<IndexRange>,
        mut visit: impl FnMut(&str),
    ) -> Result<(), EngineError> {
        while !ranges.is_empty() {
            let pages = self.store().read_ranges(&ranges).await?;
            pages.iter().flatten().for_each(|member| visit(member));
            let read = ranges.into_iter().zip(pages);
            ranges = read.filter_map(|(range, page)| range.next_page(&page)).collect();
        }
        Ok(())
    }

    /// Reads all pages of some ranges, and returns the members that `parse` accepts.
    pub(crate) async fn read_members<T>(
        &self,
        ranges: Vec<IndexRange>,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, EngineError> {
        let mut members = Vec::new();
        self.visit_ranges(ranges, |member| members.extend(parse(member))).await?;
        Ok(members)
    }

    /// Reads all members of an index of the installation.
    pub(crate) async fn installation_members(
        &self,
        index: &str,
    ) -> Result<Vec<String>, EngineError> {
        let all = IndexRange::of(IndexScope::Installation, index);
        self.read_members(vec![all], |member| Some(member.to_owned())).await
    }

    /// Creates an empty commit with a new ID.
    pub fn new_commit(&self, scope: Scope) -> Commit {
        Commit::new(self.core.commit_id(), scope)
    }

    /// Changes only index entries, to remove stale ones or add those that belong to no task.
    #[boxed]
    pub async fn change_indexes(
        &self,
        scope: Scope,
        indexes: Vec<IndexChange>,
    ) -> Result<(), EngineError> {
        if indexes.is_empty() {
            return Ok(());
        }
        let commit = self.new_commit(scope).change_indexes(indexes);
        self.core.commit(&[commit], READ_RETRY_TIMEOUT).await?;
        Ok(())
    }

    /// Applies a commit directly, bypassing the lanes. Returns false if a guard failed.
    #[boxed]
    pub async fn commit_raw(&self, commit: Commit) -> Result<bool, EngineError> {
        let (_, answers) = self.core.commit(&[commit], READ_RETRY_TIMEOUT).await?;
        Ok(answers.first().is_some_and(|answer| answer.applied))
    }
}
