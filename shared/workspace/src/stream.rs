//! The change stream: one JSON record per line, and after a `file` record the file's bytes.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::{limits, paths};

const VERSION: u32 = 1;

/// Bytes in a record: enough for three paths in which every byte is escaped.
const RECORD_BYTES_MAX: u64 = 32 << 10;

/// Bytes that are read or written at a time.
const BUFFER_BYTES: usize = 64 << 10;

/// One change. In a download, `root` is a location that the worker replaces with its own.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Change {
    File(FileRecord),
    Link {
        path: String,
        target: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        root: Option<String>,
    },
    Directory {
        path: String,
    },
    Remove {
        path: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FileRecord {
    pub path: String,
    pub size: u64,
    pub executable: bool,
    /// The modification time, in milliseconds since the Unix epoch.
    pub mtime_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
}

/// The first and last records. Without `End`, a truncated stream could look complete.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Frame {
    Start {
        version: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        root: Option<String>,
    },
    End,
}

impl Change {
    pub fn path(&self) -> &str {
        match self {
            Self::File(FileRecord { path, .. })
            | Self::Link { path, .. }
            | Self::Directory { path }
            | Self::Remove { path } => path,
        }
    }

    fn check(&self) -> Result<(), Error> {
        paths::check(self.path())?;
        match self {
            Self::File(file) => limits::check_file(&file.path, file.size),
            Self::Link { path, target, .. } => paths::check_target(path, target),
            Self::Directory { .. } | Self::Remove { .. } => Ok(()),
        }
    }
}

/// Reads a stream and validates its records.
pub(crate) struct ChangeReader<R> {
    input: BufReader<R>,
    /// The location of the sender's directory.
    pub root: Option<String>,
    /// The size of the records so far, in bytes.
    pub record_bytes: u64,
}

impl<R: Read> ChangeReader<R> {
    pub fn new(input: R) -> Result<Self, Error> {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        let mut reader = Self { input, root: None, record_bytes: 0 };
        let Ok(Frame::Start { version: VERSION, root }) = serde_json::from_slice(&reader.line()?)
        else {
            return Err(malformed(&format!("expected a `start` record with version {VERSION}")));
        };
        root.as_deref().map(paths::check_root).transpose()?;
        Ok(Self { root, ..reader })
    }

    /// Returns the next change, or `None` at the end. Read a file's content before the next call.
    pub fn next_change(&mut self) -> Result<Option<Change>, Error> {
        let line = self.line()?;
        match serde_json::from_slice::<Change>(&line) {
            Ok(change) => change.check().map(|()| Some(change)),
            Err(error) if !matches!(serde_json::from_slice(&line), Ok(Frame::End)) => {
                Err(malformed(&error.to_string()))
            }
            Err(_) if self.input.fill_buf()?.is_empty() => Ok(None),
            Err(_) => Err(malformed("data follows the `end` record")),
        }
    }

    /// Reads the next `size` bytes of the current file into memory.
    pub fn content(&mut self, size: u64) -> Result<Vec<u8>, Error> {
        let mut content = Vec::new();
        self.copy_content(size, &mut content)?;
        Ok(content)
    }

    pub fn copy_content(&mut self, size: u64, out: &mut impl Write) -> Result<(), Error> {
        if io::copy(&mut self.input.by_ref().take(size), out)? < size {
            return Err(malformed("it ends inside a file"));
        }
        Ok(())
    }

    fn line(&mut self) -> Result<Vec<u8>, Error> {
        let mut line = Vec::new();
        self.input.by_ref().take(RECORD_BYTES_MAX).read_until(b'\n', &mut line)?;
        self.record_bytes += line.len() as u64;
        match line.last() {
            Some(b'\n') => Ok(line),
            _ if line.len() as u64 == RECORD_BYTES_MAX => {
                Err(malformed(&format!("a record has more than {RECORD_BYTES_MAX} bytes")))
            }
            _ => Err(malformed("it ends before the `end` record")),
        }
    }
}

fn malformed(reason: &str) -> Error {
    Error::Invalid(format!("the workspace change stream is malformed: {reason}"))
}

/// Writes a stream. After a `file` record, write the file's bytes to `out`.
pub(crate) struct ChangeWriter<W: Write> {
    pub out: BufWriter<W>,
}

impl<W: Write> ChangeWriter<W> {
    pub fn new(out: W, root: Option<String>) -> io::Result<Self> {
        let mut writer = Self { out: BufWriter::with_capacity(BUFFER_BYTES, out) };
        writer.line(&Frame::Start { version: VERSION, root })?;
        Ok(writer)
    }

    pub fn write(&mut self, change: &Change) -> io::Result<()> {
        self.line(change)
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.line(&Frame::End)?;
        self.out.flush()
    }

    fn line(&mut self, record: &impl Serialize) -> io::Result<()> {
        serde_json::to_writer(&mut self.out, record)?;
        self.out.write_all(b"\n")
    }
}
