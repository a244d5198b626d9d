//! Writes the changes that bring a worker's directory to a snapshot.

use std::io::Write;

use crate::digest::Digest;
use crate::error::Error;
use crate::snapshot::{Entry, File, Objects, Reader, Removals, compare};
use crate::stream::{Change, ChangeWriter, FileRecord};

/// Files that are sorted by location before they are sent. In the order of the manifest, each
/// file would load another pack.
const BATCH_FILES_MAX: usize = 32_000;

/// Writes the changes from one snapshot, or from an empty directory, to another.
///
/// Nothing is written if either snapshot is unknown. After any other error the stream lacks its
/// `end` record, so no worker accepts it.
pub fn write_changes(
    objects: &dyn Objects,
    from: Option<Digest>,
    to: Digest,
    out: impl Write,
) -> Result<(), Error> {
    let reader = Reader::new(objects);
    let old = reader.top(from)?;
    let new = reader.top(Some(to))?;
    let mut writer = ChangeWriter::new(out, None)?;
    let mut files = Vec::new();
    compare(&reader, old, new, Removals::DirectoryOnly, &mut |path, _, new| {
        let path = path.to_owned();
        match new.cloned() {
            Some(Entry::File(file)) => files.push((path, file)),
            Some(Entry::Link { target, root }) => {
                writer.write(&Change::Link { path, target, root })?;
            }
            Some(Entry::Directory(_)) => writer.write(&Change::Directory { path })?,
            None => writer.write(&Change::Remove { path })?,
        }
        if files.len() == BATCH_FILES_MAX {
            write_files(&reader, &mut files, &mut writer)?;
        }
        Ok(())
    })?;
    write_files(&reader, &mut files, &mut writer)?;
    Ok(writer.finish()?)
}

fn write_files(
    reader: &Reader<'_>,
    files: &mut Vec<(String, File)>,
    writer: &mut ChangeWriter<impl Write>,
) -> Result<(), Error> {
    files.sort_by_key(|(_, file)| file.content.location());
    for (path, mut file) in files.drain(..) {
        let File { size, executable, mtime_ms, .. } = file;
        let record = FileRecord { path, size, executable, mtime_ms, root: file.root.take() };
        writer.write(&Change::File(record))?;
        reader.copy(&file, &mut writer.out)?;
    }
    Ok(())
}
