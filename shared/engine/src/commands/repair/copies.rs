//! Backs up the records that a repair overwrites to the blob store.

use bytes::Bytes;
use serde::Serialize;
use standfast_domain::ids::{Principal, TaskId};

use crate::blobs::{BlobError, BlobStore};

/// Records as they were before a repair: what the blob holds, as JSON.
#[derive(Debug, Serialize)]
pub(super) struct RecordCopies<'a> {
    pub task: &'a TaskId,
    pub at: String,
    /// Who has asked for the repair.
    pub by: &'a Principal,
    pub records: Vec<RecordCopy>,
}

/// One record as it was.
#[derive(Debug, Serialize)]
pub(super) struct RecordCopy {
    /// Its name.
    pub record: String,
    /// The commit that had written it, if that could be told.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Its bytes, if they are text.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// Its bytes in hex, if they are not.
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
    /// Keeps the copies; gives the name of their blob. They are on disk when this returns.
    pub async fn keep(&self, blobs: &BlobStore) -> Result<String, BlobError> {
        let bytes = serde_json::to_vec(self).expect("copies are plain data");
        Ok(blobs.put(self.task, Bytes::from(bytes)).await?.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_no_text_are_kept_in_hex() {
        for (bytes, written) in [
            (&b"1 {}"[..], r#"{"record":"gate","version":"0a","text":"1 {}"}"#),
            (&b"1 {\xff"[..], r#"{"record":"gate","version":"0a","hex":"31207bff"}"#),
        ] {
            let copy = RecordCopy::new("gate".to_owned(), Some("0a".to_owned()), bytes);
            assert_eq!(serde_json::to_string(&copy).unwrap(), written);
        }
    }
}
