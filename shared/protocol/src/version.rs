//! The protocol version, which clients and the server exchange in [`PROTOCOL`].
//!
//! [`PROTOCOL`]: crate::headers::PROTOCOL

use crate::problem::{Problem, ProblemKind};

/// The only version that this release speaks. Raise it when a client of the previous release would
/// misbehave with this server, or the reverse.
pub const PROTOCOL_VERSION: u32 = 1;

/// The version of SDKs and servers that send no header.
pub const UNVERSIONED: u32 = 0;

/// Returns the error for a client of another version, which names the side to upgrade.
pub fn mismatch(client: u32) -> Option<Problem> {
    let remedy = match client.cmp(&PROTOCOL_VERSION) {
        std::cmp::Ordering::Equal => return None,
        std::cmp::Ordering::Less => "upgrade the SDK or CLI to the server's release",
        std::cmp::Ordering::Greater => "upgrade the server first",
    };
    let mut detail = format!(
        "this client speaks Standfast protocol {client}, and the server speaks protocol \
         {PROTOCOL_VERSION}; {remedy}"
    );
    if client == UNVERSIONED {
        detail += &format!(
            " (a worker without an SDK must send `Standfast-Protocol: {PROTOCOL_VERSION}`)"
        );
    }
    Some(Problem::new(ProblemKind::ProtocolMismatch, detail))
}
