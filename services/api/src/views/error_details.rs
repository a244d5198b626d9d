//! The exception of a failed attempt in the wire format.

use standfast_domain::state::outcome::ErrorDetails as Stored;
use standfast_protocol::results::ErrorDetails;

/// Converts stored details, which are already safe to print.
pub(super) fn view(stored: &Stored) -> ErrorDetails {
    let Stored { type_name, stack, cause } = stored.clone();
    let mut details = ErrorDetails::default();
    (details.type_name, details.stack, details.cause) = (type_name, stack, cause);
    details
}
