//! Reads the [keys that failed calls have left](crate::state::record::RetryKey).

use std::collections::BTreeSet;

use super::View;
use crate::error::DecideError;
use crate::state::record::{
    CARRIED_KEY_AGE_MAX, CARRIED_KEYS_MAX, Key, Record, RequestId, RetryKey,
};
use crate::state::superseded::SHARDS;

impl View {
    /// Returns the contents of one record of retry keys.
    pub(crate) fn retry_key_shard(&self, record: &Key) -> Result<&[RetryKey], DecideError> {
        if self.header()?.retry_keys == 0 {
            return Ok(&[]);
        }
        Ok(match self.get(record)? {
            Some(Record::RetryKeys(keys)) => keys,
            _ => &[],
        })
    }

    /// Returns the keys of the failed calls with a request or with arguments, oldest first.
    pub(crate) fn retry_keys(&self, id: &RequestId) -> Result<Vec<&RetryKey>, DecideError> {
        let listed = self.retry_key_shard(&id.record())?.iter();
        let found = listed.filter(|it| it.request == *id || it.args.as_ref() == Some(id));
        self.without_receipt(found.collect())
    }

    /// Returns the keys that pass to the next turn or generation, oldest first.
    pub(crate) fn retry_keys_to_carry(
        &self,
        is_wanted: impl Fn(&RetryKey) -> bool,
    ) -> Result<Vec<RetryKey>, DecideError> {
        let header = self.header()?;
        let shards = if header.retry_keys > 0 { SHARDS } else { 0 };
        self.require((0..shards).map(Key::RetryKeys))?;
        let mut keys = Vec::new();
        for record in (0..shards).map(Key::RetryKeys) {
            let listed = self.retry_key_shard(&record)?.iter();
            keys.extend(listed.filter(|it| it.request.record() == record));
        }
        // The next cleanup releases what has been acquired since, so it is not a retry.
        keys.retain(|it| it.call.as_ref().is_none_or(|call| !call.function.is_cleanup()));
        keys.retain(|it| is_wanted(it) && header.changed_at <= it.at.after(CARRIED_KEY_AGE_MAX));
        let mut keys = self.without_receipt(keys)?;
        keys.sort_by_key(|it| it.at);
        let newest = keys.into_iter().rev().take(CARRIED_KEYS_MAX).rev();
        Ok(newest.map(|it| RetryKey { call: None, ..it.clone() }).collect())
    }

    /// A fork can restore a failed call whose key a later generation of its source has confirmed.
    fn without_receipt<'k>(
        &self,
        mut keys: Vec<&'k RetryKey>,
    ) -> Result<Vec<&'k RetryKey>, DecideError> {
        if !keys.is_empty() {
            let listed = self.superseded()?.into_iter().flat_map(|list| &list.effects);
            let confirmed = listed.filter(|it| it.receipt.is_some()).map(|it| &it.key);
            let confirmed = BTreeSet::from_iter(confirmed);
            keys.retain(|it| !confirmed.contains(&it.key));
        }
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{StepId, TaskId};
    use crate::state::record::Header;
    use crate::time::Time;

    /// Returns the times of the keys that pass on at `now`, of those that calls left at `times`.
    fn carried(times: impl Iterator<Item = i64>, now: i64) -> Vec<i64> {
        let task = TaskId::parse("t00-0000000000000").unwrap();
        let request = RequestId::new("pay", "main", "digest");
        let keys = Vec::from_iter(times.map(|at| RetryKey {
            request: request.clone(),
            args: None,
            request_sha256: "digest".to_owned(),
            key: at.to_string(),
            task: task.clone(),
            step: StepId::new("pay").unwrap(),
            at: Time(at),
            call: None,
        }));
        let mut view = View::new(task);
        let header = Header { retry_keys: 1, ..Header::new(Time(now), 1, 0, None) };
        view.load(Key::Header, Some(Record::Header(header)), None);
        let others = (0..SHARDS).map(Key::RetryKeys).filter(|it| *it != request.record());
        others.for_each(|record| view.load_absent(record));
        view.load(request.record(), Some(Record::RetryKeys(keys)), None);
        view.retry_keys_to_carry(|_| true).unwrap().into_iter().map(|it| it.at.0).collect()
    }

    #[test]
    fn the_newest_thousand_keys_are_carried_for_thirty_days() {
        assert_eq!(carried((0..1_500).rev(), 1_500), Vec::from_iter(500..1_500));
        assert_eq!(carried(0..3, 30 * 24 * 3_600_000 + 1), [1, 2]);
    }
}
