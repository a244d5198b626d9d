//! Buffers an attempt's log until it is uploaded.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use standfast_protocol::limits::LOG_BYTES_MAX;
use tokio::sync::Notify;

/// The buffer limit in bytes, which bounds memory use during an outage.
const BUFFERED_BYTES_MAX: usize = 1 << 20;

/// Text that waits to be sent, and how much was sent before it.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    state: Mutex<LogBufferState>,
    written: Notify,
    sending: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct LogBufferState {
    text: String,
    sent_bytes: u64,
    dropped_bytes: usize,
}

impl LogBuffer {
    /// Appends a line, or counts it as dropped if the buffer is full.
    pub(crate) fn push_line(&self, line: &str) {
        let mut state = self.lock();
        if state.text.len() + line.len() >= BUFFERED_BYTES_MAX {
            state.dropped_bytes += line.len() + 1;
            return;
        }
        state.note_dropped();
        state.text.push_str(line);
        state.text.push('\n');
        drop(state);
        self.written.notify_one();
    }

    /// Returns the next chunk and its offset, or `None` if the buffer is empty.
    pub(crate) fn next(&self) -> Option<(u64, Bytes)> {
        let mut state = self.lock();
        if state.text.is_empty() {
            state.note_dropped();
        }
        let end = state.text.floor_char_boundary(LOG_BYTES_MAX);
        let chunk = Bytes::copy_from_slice(&state.text.as_bytes()[..end]);
        (!chunk.is_empty()).then_some((state.sent_bytes, chunk))
    }

    /// Removes uploaded text.
    pub(crate) fn mark_sent(&self, bytes: usize) {
        let mut state = self.lock();
        state.text.drain(..bytes);
        state.sent_bytes += bytes as u64;
    }

    /// Serializes uploads, so that no chunk is removed twice.
    pub(crate) async fn lock_sending(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.sending.lock().await
    }

    /// Waits until something is written.
    pub(crate) async fn wait_for_text(&self) {
        self.written.notified().await;
    }

    /// Returns all that was not sent.
    pub(crate) fn unsent_text(&self) -> String {
        self.lock().text.clone()
    }

    fn lock(&self) -> MutexGuard<'_, LogBufferState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogBufferState {
    fn note_dropped(&mut self) {
        let dropped = std::mem::take(&mut self.dropped_bytes);
        if dropped > 0 {
            self.text.push_str(&format!("[{dropped} bytes of log dropped]\n"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_between_characters_and_offsets_add_up() {
        let buffer = LogBuffer::default();
        buffer.push_line(&"ä".repeat(LOG_BYTES_MAX));
        let mut sum = 0;
        while let Some((offset, chunk)) = buffer.next() {
            assert_eq!(offset, sum);
            assert!(std::str::from_utf8(&chunk).is_ok());
            buffer.mark_sent(chunk.len());
            sum += chunk.len() as u64;
        }
        assert_eq!(sum, 2 * LOG_BYTES_MAX as u64 + 1);
    }

    #[test]
    fn a_full_buffer_drops_and_says_so() {
        let buffer = LogBuffer::default();
        buffer.push_line(&"x".repeat(BUFFERED_BYTES_MAX - 10));
        buffer.push_line(&"y".repeat(99));
        assert!(!buffer.unsent_text().contains('y'));
        buffer.mark_sent(BUFFERED_BYTES_MAX - 9);
        let (_, note) = buffer.next().unwrap();
        assert_eq!(&note[..], b"[100 bytes of log dropped]\n");
    }
}
