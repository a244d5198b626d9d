//! The format number that precedes the JSON of every stored record and event.

use std::io::Write;

use serde::Serialize;

/// The format that this version writes. It also reads all lower ones: see [`super::upgrade`].
pub const FORMAT: u32 = 28;

/// Stored data has a higher format than [`FORMAT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "has format {0}, but this version reads formats up to {FORMAT}; upgrade Standfast to the \
     version that wrote it, or a later one"
)]
pub struct NewerFormat(pub u32);

/// Why stored bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A later version of this program wrote it.
    #[error("read record `{field}`: it {found}")]
    Newer {
        /// The record's field name.
        field: String,
        found: NewerFormat,
    },
    /// The bytes are not what this program writes.
    #[error("read record `{field}`: {reason}")]
    Malformed {
        /// The record's field name.
        field: String,
        reason: String,
    },
}

/// Fails if this version cannot read a format.
pub fn require_known(format: u32) -> Result<(), NewerFormat> {
    if format > FORMAT { Err(NewerFormat(format)) } else { Ok(()) }
}

/// Encodes a value as [`FORMAT`], a space, and JSON.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    /// Fits most records.
    const CAPACITY: usize = 448;
    let mut bytes = Vec::with_capacity(CAPACITY);
    append_number(&mut bytes);
    serde_json::to_writer(&mut bytes, value).expect("records hold only what JSON can carry");
    bytes
}

pub(super) fn append_number(bytes: &mut Vec<u8>) {
    write!(bytes, "{FORMAT} ").expect("writing to a Vec cannot fail");
}

/// Returns what follows a format number. `field` names the record in an error.
pub fn content_of(bytes: &[u8], field: impl Fn() -> String) -> Result<&[u8], DecodeError> {
    let parsed = bytes.iter().position(|byte| *byte == b' ').and_then(|space| {
        Some((str::from_utf8(&bytes[..space]).ok()?.parse().ok()?, &bytes[space + 1..]))
    });
    let Some((format, json)) = parsed else {
        let reason = "it does not start with a format version".to_owned();
        return Err(DecodeError::Malformed { field: field(), reason });
    };
    require_known(format).map_err(|found| DecodeError::Newer { field: field(), found })?;
    Ok(json)
}
