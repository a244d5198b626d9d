//! Renders exceptions and validation errors.

use standfast_domain::state::outcome::ErrorDetails as Stored;
use standfast_protocol::problem::Fault;
use standfast_protocol::results::ErrorDetails;

use crate::views::text::plain;

/// Converts stored details, which are already safe to print.
pub(super) fn view(stored: &Stored) -> ErrorDetails {
    let Stored { type_name, stack, cause, data } = stored.clone();
    let mut details = ErrorDetails::default();
    (details.type_name, details.stack, details.cause) = (type_name, stack, cause);
    details.data = data;
    details
}

/// Converts validation errors to the wire format.
pub(crate) fn fault_views(faults: &[standfast_domain::plan::Fault]) -> Vec<Fault> {
    let each = faults.iter();
    each.map(|fault| Fault { pointer: fault.pointer.clone(), message: plain(&fault.message) })
        .collect()
}
