//! Encodes records that belong to no task like those of tasks: a format number, a space, and JSON.

use serde::de::DeserializeOwned;
pub(crate) use standfast_domain::state::format::encode;
use standfast_domain::state::format::{DecodeError, content_of};

use crate::ports::StoreError;

pub(crate) fn decode<T: DeserializeOwned>(field: &str, bytes: &[u8]) -> Result<T, StoreError> {
    let decoded = content_of(bytes, || field.to_owned()).and_then(|json| {
        serde_json::from_slice(json).map_err(|it| DecodeError::Malformed {
            field: field.to_owned(),
            reason: it.to_string(),
        })
    });
    decoded.map_err(|error| StoreError::Corrupt(error.to_string()))
}
