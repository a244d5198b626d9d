//! Renders the journal of a function.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::queries::journal::{CallError, CallIdentity, JournalEntry as Stored};
use standfast_protocol::functions::{CallStatus, JournalEntry, OpenCall};

pub(crate) fn described(calls: Vec<CallIdentity>) -> BTreeMap<String, OpenCall> {
    let view = |call: CallIdentity| {
        let mut view = OpenCall::default();
        (view.fingerprint, view.hint) = (call.fingerprint, call.hint);
        (call.step.to_string(), view)
    };
    calls.into_iter().map(view).collect()
}

pub(crate) fn entry(stored: Stored<Value>) -> JournalEntry {
    let mut entry = JournalEntry::default();
    (entry.step, entry.fingerprint) = (stored.step.to_string(), stored.fingerprint);
    (entry.hint, entry.signal_at_ms) = (stored.hint, stored.signal_at.map(|at| at.0));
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
