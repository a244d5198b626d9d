//! Renders the journal of a function.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::ids::Build;
use standfast_domain::queries::journal::{CallError, CallIdentity, JournalEntry as Stored};
use standfast_protocol::functions::{CallStatus, JournalEntry, OpenCall};

/// Names the build that made a call, if a worker of another build is reading it.
fn other_build(build: &Build, reader: Option<&Build>) -> Option<String> {
    reader.filter(|own| *own != build).map(|_| build.to_string())
}

pub(crate) fn described(
    calls: Vec<CallIdentity>,
    reader: Option<&Build>,
) -> BTreeMap<String, OpenCall> {
    let view = |call: CallIdentity| {
        let mut view = OpenCall::default();
        (view.fingerprint, view.hint) = (call.fingerprint, call.hint);
        view.other_build = other_build(&call.build, reader);
        view.may_differ = call.may_differ && view.other_build.is_some();
        (call.step.to_string(), view)
    };
    calls.into_iter().map(view).collect()
}

pub(crate) fn entry(stored: Stored<Value>, reader: Option<&Build>) -> JournalEntry {
    let mut entry = JournalEntry::default();
    (entry.step, entry.fingerprint) = (stored.step.to_string(), stored.fingerprint);
    (entry.hint, entry.signal_at_ms) = (stored.hint, stored.signal_at.map(|at| at.0));
    entry.at_ms = stored.at.0;
    entry.other_build = other_build(&stored.build, reader);
    entry.may_differ = stored.may_differ && entry.other_build.is_some();
    match stored.result {
        Ok(output) => entry.output = output,
        Err(CallError::Expired) => entry.status = CallStatus::Expired,
        Err(CallError::Skipped) => entry.status = CallStatus::Skipped,
        Err(CallError::Cancelled) => entry.status = CallStatus::Cancelled,
        Err(CallError::Failed(failure)) => {
            entry.status = CallStatus::Failed;
            entry.class = Some(failure.class.as_str().to_owned());
            entry.error = failure.error.as_deref().map(super::error_details::view);
            entry.message = Some(failure.message);
            if let Some(rejection) = failure.rejection {
                entry.status = CallStatus::Rejected;
                (entry.by, entry.note) = (Some(rejection.by.to_string()), rejection.note);
            }
        }
    }
    entry
}
