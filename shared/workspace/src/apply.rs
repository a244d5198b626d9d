//! Turns a worker's upload into a snapshot.

use std::io::Read;

use crate::diff::diff_trees;
use crate::digest::Digest;
use crate::error::Error;
use crate::limits::{self, DIFF_BYTES_MAX};
use crate::paths;
use crate::snapshot::{
    CHUNK_BYTES, Content, Editor, Entry, File, Objects, PACKED_BYTES_MAX, Reader, Tree, Writer,
};
use crate::stream::{Change, ChangeReader, FileRecord};

/// The latest modification time, in milliseconds: the year 2223. Every worker can set it.
const MTIME_MS_MAX: u64 = 8_000_000_000_000;

/// A stored snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Its ID. The same upload to the same base has the same ID.
    pub snapshot: Digest,
    /// The number of its files and links.
    pub files: u64,
    /// The size of its files.
    pub bytes: u64,
    /// The [`diff`](crate::diff()) from the base, in at most [`DIFF_BYTES_MAX`] bytes.
    pub diff: String,
}

/// Applies a change stream to a snapshot, or to an empty directory, and stores the result.
///
/// A failure can leave unreferenced objects, which are deleted with their task.
pub fn apply(
    objects: &dyn Objects,
    base: Option<Digest>,
    upload: impl Read,
) -> Result<Applied, Error> {
    let reader = Reader::new(objects);
    let old = reader.top(base)?;
    let mut upload = Upload {
        changes: ChangeReader::new(upload)?,
        editor: Editor::new(&reader, old.clone()),
        writer: Writer::new(objects),
        entries: 0,
        bytes: 0,
    };
    while let Some(change) = upload.changes.next_change()? {
        upload.apply(change)?;
    }
    let snapshot = match (upload.editor.finish(), base) {
        (None, Some(base)) => base,
        (top, _) => {
            let top = top.unwrap_or_default();
            let totals = top.totals();
            limits::check_totals(totals.entries(), totals.bytes)?;
            upload.writer.finish(top)?
        }
    };
    let new = reader.top(Some(snapshot))?;
    let totals = new.totals();
    let diff = diff_trees(&reader, old, new, DIFF_BYTES_MAX)?;
    Ok(Applied { snapshot, files: totals.files, bytes: totals.bytes, diff })
}

struct Upload<'a, R> {
    changes: ChangeReader<R>,
    editor: Editor<'a>,
    writer: Writer<'a>,
    /// The entries and bytes written so far. An upload that alone exceeds a limit ends early.
    entries: u64,
    bytes: u64,
}

impl<R: Read> Upload<'_, R> {
    fn apply(&mut self, change: Change) -> Result<(), Error> {
        self.entries += u64::from(!matches!(change, Change::Remove { .. }));
        if let Change::File(file) = &change {
            self.bytes += file.size;
        }
        limits::check_totals(self.entries, self.bytes)?;
        limits::check_records(self.changes.record_bytes)?;
        match change {
            Change::File(record) => {
                let file = self.store_file(&record)?;
                self.editor.set(&record.path, Some(Entry::File(file)))
            }
            Change::Link { path, target, .. } => {
                let root = self.root_if(|root| paths::link_refers_to(root, &target));
                self.editor.set(&path, Some(Entry::Link { target, root }))
            }
            Change::Directory { path } => match self.editor.get(&path)? {
                Some(Entry::Directory(_)) => Ok(()),
                _ => self.editor.set(&path, Some(Entry::Directory(Tree::Empty))),
            },
            Change::Remove { path } => self.editor.set(&path, None),
        }
    }

    fn store_file(&mut self, record: &FileRecord) -> Result<File, Error> {
        let &FileRecord { ref path, size, executable, mtime_ms, .. } = record;
        let previous = match self.editor.get(path)? {
            Some(Entry::File(file)) => Some(file.content.clone()),
            _ => None,
        };
        let (content, root) = if size <= PACKED_BYTES_MAX {
            let bytes = self.changes.content(size)?;
            let root = self.root_if(|root| paths::file_refers_to(root, path, &bytes));
            (self.writer.small_file(&bytes, previous.as_ref())?, root)
        } else {
            let mut chunks = Vec::new();
            for offset in (0..size).step_by(CHUNK_BYTES as usize) {
                let bytes = self.changes.content(CHUNK_BYTES.min(size - offset))?;
                chunks.push(self.writer.chunk(bytes, previous.as_ref())?);
            }
            (Content::Chunks(chunks), None)
        };
        Ok(File { size, executable, mtime_ms: mtime_ms.min(MTIME_MS_MAX), content, root })
    }

    fn root_if(&self, is_referred_to: impl FnOnce(&str) -> bool) -> Option<String> {
        self.changes.root.as_deref().filter(|root| is_referred_to(root)).map(str::to_owned)
    }
}
