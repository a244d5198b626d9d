//! Maintains the [keys that failed calls have left](crate::state::record::RetryKey).

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Key, Record, RequestId, RetryKey};
use crate::state::view::View;

pub(super) fn add(view: &mut View, keys: &[RetryKey]) -> Result<(), DecideError> {
    view.require(keys.iter().flat_map(RetryKey::records))?;
    for new in keys {
        for record in new.records() {
            edit(view, record, |listed| {
                listed.retain(|old| old.key != new.key);
                listed.push(new.clone());
            })?;
        }
    }
    Ok(())
}

/// Removes keys, each with its request.
pub(super) fn remove<'k>(
    view: &mut View,
    keys: impl IntoIterator<Item = (RequestId, &'k str)>,
) -> Result<(), DecideError> {
    if view.header()?.retry_keys == 0 {
        return Ok(());
    }
    let keys = Vec::from_iter(keys.into_iter().map(|(request, key)| (request.record(), key)));
    view.require(keys.iter().map(|(record, _)| record.clone()))?;
    let mut found = Vec::new();
    for (record, key) in keys {
        let listed = view.retry_key_shard(&record)?.iter().filter(|it| it.key == key);
        found.extend(listed.flat_map(RetryKey::records).map(|record| (record, key)));
    }
    view.require(found.iter().map(|(record, _)| record.clone()))?;
    found
        .into_iter()
        .try_for_each(|(record, key)| edit(view, record, |all| all.retain(|it| it.key != key)))
}

/// Removes the key of a failed call's effect, whose outcome is about to be recorded.
pub(super) fn resolved(view: &mut View, step: &StepId, name: &str) -> Result<(), DecideError> {
    if view.header()?.retry_keys == 0 || !view.step(step)?.is_settled() {
        return Ok(());
    }
    let Some(effect) = view.effects(step)?.remove(name) else { return Ok(()) };
    let handler = view.definition(step)?.plan.uses.as_str();
    let request = RequestId::new(handler, name, &effect.request_sha256);
    let key = effect.key(view.task(), step, name);
    remove(view, [(request, key.as_str())])
}

fn edit(
    view: &mut View,
    record: Key,
    edit: impl FnOnce(&mut Vec<RetryKey>),
) -> Result<(), DecideError> {
    let before = view.retry_key_shard(&record)?;
    let mut keys = before.to_vec();
    edit(&mut keys);
    if keys == before {
        return Ok(());
    }
    let count = |keys: &[RetryKey]| u32::try_from(keys.len()).expect("effects are limited");
    let (was, now) = (count(before), count(&keys));
    view.put(record, (now > 0).then_some(Record::RetryKeys(keys)))?;
    view.edit_header(|header| header.retry_keys = header.retry_keys + now - was)
}
