//! Renders the journal of a function.

use serde_json::Value;
use standfast_domain::queries::journal::{CallError, JournalEntry as Stored};
use standfast_protocol::functions::{CallStatus, JournalEntry};

pub(crate) fn entry(stored: Stored<Value>) -> JournalEntry {
    let mut entry = JournalEntry::default();
    (entry.step, entry.fingerprint) = (stored.step.to_string(), stored.fingerprint);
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
