//! Applies a change stream to a local directory, without ever writing through a link.

use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::index::at;
use crate::error::Error;
use crate::paths::{self, RELOCATED_BYTES_MAX};
use crate::stream::{Change, ChangeReader, FileRecord};

pub(super) fn restore(root: &Path, stream: impl Read) -> Result<(), Error> {
    let mut changes = ChangeReader::new(stream)?;
    // The paths that are known to be real directories.
    let mut checked = HashSet::new();
    while let Some(change) = changes.next_change()? {
        let path = change.path();
        check_ancestors(root, path, &mut checked)?;
        let full = root.join(path);
        match full.symlink_metadata() {
            Ok(old) if old.is_dir() && matches!(change, Change::Directory { .. }) => continue,
            Ok(old) if old.is_dir() => {
                // Forgets all of them, since the file system may ignore case.
                checked.clear();
                fs::remove_dir_all(&full)
            }
            Ok(_) => fs::remove_file(&full),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
        .map_err(at(path))?;
        match &change {
            Change::File(record) => write_file(root, record, &mut changes)?,
            Change::Link { target, root: old, .. } => {
                symlink(relocate(target, old.as_deref(), root), &full).map_err(at(path))?;
            }
            Change::Directory { .. } => fs::create_dir(&full).map_err(at(path))?,
            Change::Remove { .. } => {}
        }
    }
    Ok(())
}

fn check_ancestors(root: &Path, path: &str, checked: &mut HashSet<String>) -> Result<(), Error> {
    for (end, _) in path.match_indices('/') {
        let ancestor = &path[..end];
        if !checked.contains(ancestor) {
            if !root.join(ancestor).symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
                return Err(paths::no_parent(path));
            }
            checked.insert(ancestor.to_owned());
        }
    }
    Ok(())
}

fn write_file(
    root: &Path,
    record: &FileRecord,
    changes: &mut ChangeReader<impl Read>,
) -> Result<(), Error> {
    let mode = if record.executable { 0o777 } else { 0o666 };
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(root.join(&record.path))
        .map_err(at(&record.path))?;
    if record.root.is_some() && record.size <= RELOCATED_BYTES_MAX {
        let text = String::from_utf8(changes.content(record.size)?).map_err(io::Error::other)?;
        // The new modification time invalidates bytecode that contains the old location.
        return Ok(file.write_all(relocate(&text, record.root.as_deref(), root).as_bytes())?);
    }
    changes.copy_content(record.size, &mut file)?;
    Ok(file.set_modified(UNIX_EPOCH + Duration::from_millis(record.mtime_ms))?)
}

fn relocate(text: &str, old: Option<&str>, new: &Path) -> String {
    old.map_or_else(|| text.to_owned(), |old| text.replace(old, &new.to_string_lossy()))
}
