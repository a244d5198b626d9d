//! Measures values as compact JSON.

use std::io;

use serde::Serialize;
use serde_json::Value;

use crate::ExpressionError;
use crate::limits::{MEASURED_BYTES_MAX, RESULT_BYTES_MAX};

/// Returns the size of a value in bytes of compact JSON.
pub fn json_bytes(value: &Value) -> usize {
    let mut counter = ByteCounter { bytes: 0, limit: usize::MAX };
    serde_json::to_writer(&mut counter, value).expect("counting has no limit");
    counter.bytes
}

/// Fails if a result is too large, or cannot be written as JSON.
pub(crate) fn check_size(result: &impl Serialize) -> Result<(), ExpressionError> {
    let mut counter = ByteCounter { bytes: 0, limit: MEASURED_BYTES_MAX };
    match serde_json::to_writer(&mut counter, result) {
        Ok(()) if counter.bytes <= RESULT_BYTES_MAX => Ok(()),
        Ok(()) => Err(too_large("the result has", counter.bytes)),
        Err(error) if error.is_io() => Err(too_large("the result has at least", counter.bytes)),
        Err(error) => Err(ExpressionError::new(error.to_string())),
    }
}

pub(crate) fn too_large(subject: &str, bytes: usize) -> ExpressionError {
    ExpressionError::new(format!(
        "{subject} {bytes} bytes, and the limit is {RESULT_BYTES_MAX}; select only the fields you \
         need, or pass the data as an artifact"
    ))
}

struct ByteCounter {
    bytes: usize,
    limit: usize,
}

impl io::Write for ByteCounter {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        self.bytes += part.len();
        if self.bytes > self.limit {
            Err(io::ErrorKind::FileTooLarge.into())
        } else {
            Ok(part.len())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
