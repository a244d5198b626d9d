//! Answers the polls of an idle installation with one command, instead of one for each partition.
//!
//! Every script that changes an index of a partition also replaces the key `index-version`. While
//! that stays the same, the first member of each index shows which ranges are empty. A cluster has
//! no key that all scripts can write, so its ranges are always read.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, MutexGuard, PoisonError};

use ::redis::{RedisWrite, Value};
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::Partition;
use standfast_ports::{IndexRange, Store, StoreError};

use super::{RedisStore, key_command};

/// Fewer ranges are cheaper to read.
const RANGES_MIN: usize = 3;

/// The first member in each partition that has any.
type FirstMembers = Arc<BTreeMap<IndexScope, String>>;

#[derive(Default)]
pub(super) struct PollCache {
    /// The store's generation and `index-version` at the last poll.
    version: Option<(u64, Value)>,
    indexes: HashMap<String, FirstMembers>,
}

impl RedisStore {
    pub(super) async fn read_unless_empty(
        &self,
        ranges: &[IndexRange],
    ) -> Result<Vec<Vec<String>>, StoreError> {
        let is_sweep = ranges.len() >= RANGES_MIN
            && ranges.iter().all(|it| {
                it.index == ranges[0].index && it.index_scope != IndexScope::Installation
            });
        if is_sweep
            && !self.is_cluster()
            && let Some(first) = self.first_members(&ranges[0].index).await?
        {
            let may_have_members = |range: &IndexRange| {
                let first = first.get(&range.index_scope);
                first.is_some_and(|it| range.before.as_ref().is_none_or(|before| it < before))
            };
            let wanted = Vec::from_iter(ranges.iter().filter(|it| may_have_members(it)).cloned());
            let mut pages = self.read_ranges(&wanted).await?.into_iter();
            let page =
                |it| may_have_members(it).then(|| pages.next()).flatten().unwrap_or_default();
            return Ok(ranges.iter().map(page).collect());
        }
        self.read_ranges(ranges).await
    }

    /// Returns `None` if an index has changed since the last poll, and so probably will again.
    async fn first_members(&self, index: &str) -> Result<Option<FirstMembers>, StoreError> {
        let get = key_command("GET", &self.prefix.index_version());
        let stored = self.send(IndexScope::Installation, get).await?;
        let version = Some((self.generation(), stored));
        {
            let mut cache = self.poll_cache();
            if cache.version != version {
                *cache = PollCache { version, indexes: HashMap::new() };
                return Ok(None);
            }
            if let Some(first) = cache.indexes.get(index) {
                return Ok(Some(first.clone()));
            }
        }
        let first = self.read_first_members(index).await?;
        let mut cache = self.poll_cache();
        if cache.version == version {
            cache.indexes.insert(index.to_owned(), first.clone());
        }
        Ok(Some(first))
    }

    async fn read_first_members(&self, index: &str) -> Result<FirstMembers, StoreError> {
        // Most indexes of an idle installation are empty, and so have no keys.
        let mut exists = ::redis::cmd("EXISTS");
        for partition in Partition::all() {
            exists.write_arg_fmt(self.prefix.index(IndexScope::Partition(partition), index));
        }
        if self.send(IndexScope::Installation, exists).await? == Value::Int(0) {
            return Ok(FirstMembers::default());
        }
        let range = |it| IndexRange { limit: 1, ..IndexRange::first_page(it, index) };
        let ranges = Vec::from_iter(Partition::all().map(range));
        let pages = self.read_ranges(&ranges).await?.into_iter().zip(ranges);
        let first = pages.filter_map(|(mut page, it)| Some((it.index_scope, page.pop()?)));
        Ok(Arc::new(first.collect()))
    }

    fn poll_cache(&self) -> MutexGuard<'_, PollCache> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
