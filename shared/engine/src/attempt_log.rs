//! Slices and appends to an attempt's log, of which only the head and tail are stored inline.

use standfast_domain::state::record::AttemptLog;

/// Bytes of log text per page.
pub(crate) const PAGE_BYTES_MAX: usize = 64 * 1024;
/// Bytes kept from the start of a log.
const HEAD_BYTES_MAX: usize = 32 * 1024;

/// Bytes kept from the end of a log.
const TAIL_BYTES_MAX: usize = 32 * 1024;

/// A part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogSlice {
    pub text: String,
    pub offset: u64,
    pub next: u64,
}

/// Returns how many bytes the attempt has written.
pub(crate) fn total(log: &AttemptLog) -> u64 {
    tail_from(log) + log.tail.len() as u64
}

/// Returns the byte range between head and tail.
pub(crate) fn gap(log: &AttemptLog) -> (u64, u64) {
    (log.head.len() as u64, tail_from(log))
}

fn tail_from(log: &AttemptLog) -> u64 {
    log.head.len() as u64 + log.omitted
}

/// Returns up to one page of text from `offset`, skipping the gap.
pub(crate) fn slice(log: &AttemptLog, offset: u64) -> LogSlice {
    let (head_end, tail_from) = gap(log);
    let (text, begins) = if offset < head_end { (&log.head, 0) } else { (&log.tail, tail_from) };
    let from = offset.max(begins);
    let skip = usize::try_from(from - begins).unwrap_or(usize::MAX).min(text.len());
    let start = text.ceil_char_boundary(skip);
    let end = text.floor_char_boundary((start + PAGE_BYTES_MAX).min(text.len()));
    let at = (begins + start as u64).min(total(log));
    LogSlice { text: text[start..end].to_owned(), offset: at, next: at + (end - start) as u64 }
}

/// Appends text at `offset`, ignoring any overlap. Fails with the log's length if `offset` is past
/// the end.
pub(crate) fn append(mut log: AttemptLog, offset: u64, text: &str) -> Result<AttemptLog, u64> {
    let total = total(&log);
    let known = total.checked_sub(offset).ok_or(total)?;
    let known = usize::try_from(known).unwrap_or(usize::MAX).min(text.len());
    let mut rest = &text[text.ceil_char_boundary(known)..];
    if log.tail.is_empty() && log.omitted == 0 {
        let remaining = HEAD_BYTES_MAX.saturating_sub(log.head.len());
        let (head, tail) = rest.split_at(rest.floor_char_boundary(remaining.min(rest.len())));
        log.head.push_str(head);
        rest = tail;
    }
    log.tail.push_str(rest);
    if log.tail.len() > TAIL_BYTES_MAX {
        let cut = log.tail.ceil_char_boundary(log.tail.len() - TAIL_BYTES_MAX);
        log.tail.drain(..cut);
        log.omitted += cut as u64;
    }
    Ok(log)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(head: &str, omitted: u64, tail: &str) -> AttemptLog {
        AttemptLog { head: head.into(), tail: tail.into(), omitted, ..AttemptLog::default() }
    }

    #[test]
    fn a_page_reads_head_then_tail_and_shows_the_gap() {
        let log = log("abc", 4, "xyz");
        for (offset, text, from, next) in [
            (0, "abc", 0, 3),
            (2, "c", 2, 3),
            (3, "xyz", 7, 10),
            (8, "yz", 8, 10),
            (10, "", 10, 10),
            (99, "", 10, 10),
        ] {
            let found = slice(&log, offset);
            assert_eq!(found, LogSlice { text: text.into(), offset: from, next }, "at {offset}");
        }
    }

    #[test]
    fn a_page_starts_at_a_char_boundary() {
        let found = slice(&log("äb", 0, ""), 1);
        assert_eq!((found.text.as_str(), found.offset), ("b", 2));
    }

    #[test]
    fn append_is_idempotent_and_rejects_gaps() {
        let first = append(AttemptLog::default(), 0, "one\n").unwrap();
        assert_eq!(append(first.clone(), 0, "one\n").unwrap(), first);
        assert_eq!(append(first.clone(), 2, "e\ntwo\n").unwrap().head, "one\ntwo\n");
        assert_eq!(append(first, 9, "x"), Err(4));
    }

    #[test]
    fn a_long_log_keeps_its_head_tail_and_total_length() {
        let mut long = AttemptLog::default();
        let line = "ä".repeat(500);
        for _ in 0..200 {
            let at = total(&long);
            long = append(long, at, &line).unwrap();
        }
        assert_eq!(total(&long), 200_000);
        assert!(long.head.len() <= HEAD_BYTES_MAX && long.tail.len() <= TAIL_BYTES_MAX);
        assert!(long.omitted > 0);
    }
}
