//! The stored encoding of an event: commit ID, hash, format version, a space, and JSON.

use sha2::{Digest, Sha256};

use super::Event;
use crate::canonical::base64url;
use crate::commit::CommitId;
use crate::state::format::{self, DecodeError};
use crate::state::record::FIRST_HASH;

/// An event as it is stored: commit ID, hash, format and JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredEvent {
    /// The commit that wrote it.
    pub commit: CommitId,
    /// SHA-256 of the previous hash, the commit ID and the event's JSON, in base64url.
    pub hash: String,
    pub event: Event,
}

/// An initial buffer capacity that fits most encoded events.
const ENCODED_BYTES: usize = 448;
/// The length of a hash in base64url. That is a third shorter than hex, in every event and header.
const HASH_CHARS: usize = FIRST_HASH.len();

/// Hashes an event's commit ID and JSON with the previous hash, which fixes its position in the
/// log.
fn chain_hash(before: &str, commit: CommitId, json: &[u8]) -> String {
    let mut hash = Sha256::new();
    hash.update(before.as_bytes());
    hash.update(commit.text());
    hash.update(json);
    base64url(&hash.finalize())
}

/// Encodes the event that follows the one with hash `before`. Returns its bytes and its hash.
pub fn encode_event(event: &Event, commit: CommitId, before: &str) -> (Vec<u8>, String) {
    let mut bytes = Vec::with_capacity(ENCODED_BYTES);
    bytes.extend_from_slice(&commit.text());
    bytes.extend_from_slice(FIRST_HASH.as_bytes()); // placeholder for the hash
    format::append_number(&mut bytes);
    let json = bytes.len();
    serde_json::to_writer(&mut bytes, event).expect("events are plain data");
    let hash = chain_hash(before, commit, &bytes[json..]);
    bytes[CommitId::CHARS..][..HASH_CHARS].copy_from_slice(hash.as_bytes());
    (bytes, hash)
}

/// Decodes the stored event with this number, without checking its hash.
pub fn decode_event(number: u64, bytes: &[u8]) -> Result<StoredEvent, DecodeError> {
    let (commit, hash, json) = split_event(number, bytes)?;
    let event: Event = serde_json::from_slice(json).map_err(|error| malformed(number, &error))?;
    let event = Event { sequence: number, ..event };
    Ok(StoredEvent { commit, hash: hash.to_owned(), event })
}

/// Checks that a stored event follows the one with hash `before`, and returns its hash.
pub fn verify_event(number: u64, bytes: &[u8], before: &str) -> Result<String, DecodeError> {
    let (commit, hash, json) = split_event(number, bytes)?;
    if chain_hash(before, commit, json) != hash {
        return Err(malformed(number, &"its content does not match its hash"));
    }
    Ok(hash.to_owned())
}

fn malformed(number: u64, reason: &dyn std::fmt::Display) -> DecodeError {
    DecodeError::Malformed { field: format!("event {number}"), reason: reason.to_string() }
}

fn split_event(number: u64, bytes: &[u8]) -> Result<(CommitId, &str, &[u8]), DecodeError> {
    let fault =
        || malformed(number, &"it does not start with a commit ID, a hash and a format version");
    let (commit, rest) = CommitId::parse_prefix(bytes).ok_or_else(fault)?;
    let (hash, rest) = rest.split_at_checked(HASH_CHARS).ok_or_else(fault)?;
    let hash = std::str::from_utf8(hash).map_err(|_| fault())?;
    Ok((commit, hash, format::content_of(rest, || format!("event {number}"))?))
}

#[cfg(test)]
mod tests;
