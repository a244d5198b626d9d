//! Reads a program's progress from the file in `STANDFAST_PROGRESS`.
//!
//! The file is polled while the program runs, and may be overwritten or appended to. Its last
//! complete line is reported, or all of it if it has no newline. A change to this file or to the
//! outcome file resets the heartbeat timeout.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::OFlags;
use standfast_engine::dispatch::claims::DETAILS_BYTES_MAX;

use super::super::{ProgressSignal, SecretMasker};

/// The poll interval. Short enough for a live display, and a `stat` is cheap.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes read from the end of the file: enough for the longest line that is kept, and a partial
/// line before it.
const READ_BYTES_MAX: u64 = 4 * DETAILS_BYTES_MAX as u64;

/// The files whose changes show that a program is active.
#[derive(Clone)]
pub(super) struct ProgressFiles {
    pub file: PathBuf,
    pub outcome: PathBuf,
    pub masker: SecretMasker,
    pub progress: ProgressSignal,
}

/// Detects a change to a file without reading it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileFingerprint {
    bytes: u64,
    modified: Option<SystemTime>,
    inode: u64,
}

/// The state of both files at one check. `None` means that the file does not exist.
#[derive(Clone, Copy, Default)]
pub(super) struct Fingerprints {
    progress: Option<FileFingerprint>,
    outcome: Option<FileFingerprint>,
}

impl ProgressFiles {
    /// Polls the files until dropped.
    pub async fn follow(self) {
        let mut before = Fingerprints::default();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            before = self.check_files(before);
        }
    }

    /// Reports the changes since `before`, and returns the current state.
    pub fn check_files(&self, before: Fingerprints) -> Fingerprints {
        let now = Fingerprints {
            progress: file_fingerprint(&self.file),
            outcome: file_fingerprint(&self.outcome),
        };
        if now.outcome != before.outcome {
            self.progress.signal();
        }
        if now.progress != before.progress {
            match read(&self.file) {
                Ok(Some(line)) => self.progress.report_progress(self.masked(&line)),
                Ok(None) | Err(_) => self.progress.signal(), // being written, or removed
            }
        }
        now
    }

    fn masked(&self, line: &str) -> String {
        let line = self.masker.text(line);
        line[..line.floor_char_boundary(DETAILS_BYTES_MAX)].to_owned()
    }
}

fn file_fingerprint(path: &Path) -> Option<FileFingerprint> {
    let metadata = std::fs::symlink_metadata(path).ok()?;
    let modified = metadata.modified().ok();
    Some(FileFingerprint { bytes: metadata.len(), modified, inode: metadata.ino() })
}

/// Opens a file that a program may have written, or returns `None` if it does not exist. Never
/// follows a symbolic link or blocks on a FIFO.
pub(super) fn open(path: &Path) -> io::Result<Option<File>> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits();
    let flags = i32::try_from(flags).map_err(io::Error::other)?;
    let file = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    match file.metadata()?.is_file() {
        true => Ok(Some(file)),
        false => Err(io::Error::other("is not a regular file")),
    }
}

/// Reads the last complete line that is not empty.
fn read(path: &Path) -> io::Result<Option<String>> {
    let Some(mut file) = open(path)? else { return Ok(None) };
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(READ_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let whole = text.rfind('\n').map_or(&*text, |end| &text[..end]);
    let last = whole.lines().map(str::trim).rfind(|line| !line.is_empty());
    Ok(last.map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_complete_line_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("progress");
        assert_eq!(read(&path).unwrap(), None);
        let long = format!("{}\nlast\n", "x".repeat(100_000));
        for (text, line) in [
            ("", None),
            ("50 %", Some("50 %")),
            ("one\ntwo\n", Some("two")),
            ("one\ntwo\nthr", Some("two")),
            ("one\n\n \n", Some("one")),
            (" padded \n", Some("padded")),
            (&long, Some("last")),
        ] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(read(&path).unwrap().as_deref(), line, "{text:.40}");
        }
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/etc/hosts", &path).unwrap();
        assert!(read(&path).is_err(), "a link must not be followed");
    }
}
