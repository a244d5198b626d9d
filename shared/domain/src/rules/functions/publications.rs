//! Validates the calls that publish values or change labels.

use serde_json::{Value, json};

use super::sdk::invalid;
use crate::error::DecideError;
use crate::flow::check_key;
use crate::plan::read::{LABELS_MAX, read_label};
use crate::state::record::Publication;
use crate::state::view::View;

/// The maximum size of a task's published values. They are read and sent to clients as a whole.
const PUBLISHED_BYTES_MAX: usize = 64 * 1024;

/// Parses the arguments of a call.
pub fn read_publication(args: &Value) -> Result<Publication, String> {
    let entries = |name: &str| args[name].as_object().into_iter().flatten();
    let is_known = |(name, value): (&String, &Value)| {
        matches!(name.as_str(), "values" | "labels") && value.is_object()
    };
    if !args.as_object().is_some_and(|fields| fields.iter().all(is_known)) {
        return Err("expected the objects `values` and `labels`".to_owned());
    }
    let mut publication = Publication::default();
    for (key, value) in entries("values") {
        check_key(key)?;
        publication.values.insert(key.clone(), value.clone());
    }
    for (name, value) in entries("labels") {
        let label = (!value.is_null()).then(|| read_label(name, value)).transpose();
        let label = label.map_err(|why| format!("label `{name}`: {why}"))?;
        publication.labels.insert(name.clone(), label);
    }
    Ok(publication)
}

/// Rejects publications that would exceed the task's limits.
pub(super) fn check_limits(view: &View, new: &[&Publication]) -> Result<(), DecideError> {
    if new.is_empty() {
        return Ok(());
    }
    let mut published = view.published()?;
    let mut owner = view.owner()?;
    for changes in new {
        published.apply(changes);
        owner.labels.extend(changes.labels.clone());
    }
    let bytes = json!(published.values()).to_string().len();
    if bytes > PUBLISHED_BYTES_MAX {
        return Err(invalid(format!(
            "a task's published values can have 64 KiB together, but would have {bytes} bytes; \
             remove a value by publishing null"
        )));
    }
    match owner.labels(view.meta()?).len() {
        ..=LABELS_MAX => Ok(()),
        _ => Err(invalid(format!("a task can have {LABELS_MAX} labels"))),
    }
}
