//! Backs up the records that a repair overwrites to the blob store.

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use serde::Serialize;
use standfast_domain::ids::{Principal, TaskId};

use crate::blobs::{BlobError, BlobStore};

/// The JSON content of a backup blob: records as they were before a repair.
#[derive(Debug, Serialize)]
pub(super) struct RecordCopies<'a> {
    pub task: &'a TaskId,
    pub at: String,
    /// The principal that requested the repair.
    pub by: &'a Principal,
    pub records: Vec<RecordCopy>,
}

/// The backup of one record.
#[derive(Debug, Serialize)]
pub(super) struct RecordCopy {
    /// The record's name.
    pub record: String,
    /// The ID of the commit that wrote the record, if it was readable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The content, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// The content in hex, if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
}

impl RecordCopy {
    pub fn new(record: String, version: Option<String>, bytes: &[u8]) -> Self {
        let text = std::str::from_utf8(bytes).ok().map(ToOwned::to_owned);
        let hex = text.is_none().then(|| hex::encode(bytes));
        Self { record, version, text, hex }
    }
}

impl RecordCopies<'_> {
    /// Stores the backup and returns the name of its blob. It is durable when this returns.
    #[boxed]
    pub async fn keep(&self, blobs: &BlobStore) -> Result<String, BlobError> {
        let bytes = serde_json::to_vec(self).expect("copies are plain data");
        Ok(blobs.put(self.task, Bytes::from(bytes)).await?.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_utf8_is_backed_up_as_hex() {
        for (bytes, written) in [
            (&b"1 {}"[..], r#"{"record":"gate","version":"0a","text":"1 {}"}"#),
            (&b"1 {\xff"[..], r#"{"record":"gate","version":"0a","hex":"31207bff"}"#),
        ] {
            let copy = RecordCopy::new("gate".to_owned(), Some("0a".to_owned()), bytes);
            assert_eq!(serde_json::to_string(&copy).unwrap(), written);
        }
    }
}
