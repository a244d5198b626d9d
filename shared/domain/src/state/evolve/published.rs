//! Derives a task's published values and labels from the calls in its journals.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Key, Publication, Published, Record};
use crate::state::view::View;

pub(super) fn carried(
    view: &mut View,
    values: &BTreeMap<String, Value>,
) -> Result<(), DecideError> {
    if values.is_empty() {
        return Ok(());
    }
    store(view, Published { carried: values.clone(), ..view.published()? })
}

pub(super) fn call_settled(
    view: &mut View,
    function: &StepId,
    call: &StepId,
) -> Result<(), DecideError> {
    let Some(changes) = publication(view, call)?.cloned() else { return Ok(()) };
    view.require([Key::Published, Key::Owner, Key::Meta])?;
    let mut published = view.published()?;
    published.apply(&changes);
    published.functions.retain(|other| other != function);
    published.functions.push(function.clone());
    store(view, published)?;
    set_labels(view, view.owner()?.labels.into_iter().chain(changes.labels).collect())
}

/// Restores the values that the remaining calls have published. Those of a cleanup lapse.
pub(super) fn journal_cut(view: &mut View) -> Result<(), DecideError> {
    let mut published = view.published()?;
    if published.functions.is_empty() {
        return Ok(());
    }
    published.functions.retain(|function| !function.is_cleanup());
    published.own.clear();
    let mut labels = BTreeMap::new();
    for function in published.functions.clone() {
        let calls = view.journal(&function, 0..u32::MAX)?;
        view.require(calls.iter().map(|call| Key::Definition((*call).clone())))?;
        for call in calls {
            let Some(changes) = publication(view, call)? else { continue };
            published.apply(changes);
            labels.extend(changes.labels.clone());
        }
    }
    store(view, published)?;
    set_labels(view, labels)
}

fn publication<'v>(view: &'v View, call: &StepId) -> Result<Option<&'v Publication>, DecideError> {
    Ok(view.definition(call)?.call.as_ref().and_then(|call| call.publishes.as_deref()))
}

fn store(view: &mut View, published: Published) -> Result<(), DecideError> {
    view.put(Key::Published, Some(Record::Published(Box::new(published))))?;
    view.edit_header(|header| header.has_published = true)
}

fn set_labels(
    view: &mut View,
    mut labels: BTreeMap<String, Option<String>>,
) -> Result<(), DecideError> {
    // The submitted labels have their own index entries, which this record must not remove.
    let submitted = &view.meta()?.labels;
    labels.retain(|name, value| submitted.get(name) != value.as_ref());
    let mut owner = view.owner()?;
    if owner.labels == labels {
        return Ok(());
    }
    owner.labels = labels;
    owner.is_unlisted |= view.get(&Key::Owner)?.is_none();
    view.put(Key::Owner, Some(Record::Owner(owner)))
}
