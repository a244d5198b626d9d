//! Encodes records that belong to no task like those of tasks: a format number, a space, and JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;
use standfast_domain::state::record::{DecodeError, FORMAT};

use crate::ports::StoreError;

pub(crate) fn encode(format: u32, record: &impl Serialize) -> Vec<u8> {
    let mut bytes = format!("{format} ").into_bytes();
    serde_json::to_writer(&mut bytes, record).expect("records are plain data");
    bytes
}

/// Returns the format of any record.
pub(crate) fn format(bytes: &[u8]) -> Option<u32> {
    std::str::from_utf8(bytes.split(|byte| *byte == b' ').next()?).ok()?.parse().ok()
}

pub(crate) fn decode<T: DeserializeOwned>(field: &str, bytes: &[u8]) -> Result<T, StoreError> {
    let malformed = |reason: String| DecodeError::Malformed { field: field.to_owned(), reason };
    let text = String::from_utf8_lossy(bytes);
    let parts = text.split_once(' ').and_then(|(format, json)| Some((format.parse().ok()?, json)));
    let decoded = match parts {
        Some((found, _)) if found > FORMAT => {
            Err(DecodeError::Newer { field: field.to_owned(), found })
        }
        Some((_, json)) => serde_json::from_str(json).map_err(|it| malformed(it.to_string())),
        None => Err(malformed("it does not start with a format version".to_owned())),
    };
    decoded.map_err(|error| StoreError::Corrupt(error.to_string()))
}
