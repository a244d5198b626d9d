//! The blob directory's markers, and the syncs that make blobs durable.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::{io, process};

use crate::ports::disk::sync_folder;

/// Creates a marker file unless it exists, and returns its content.
pub(super) fn take(root: &Path, name: &str, content: &str) -> io::Result<String> {
    take_with(root, name, content, |from, to| fs::hard_link(from, to))
}

/// Creates the marker with a hard link, which is atomic and never overwrites a file. File systems
/// without hard links fall back to a rename. Two installations that start concurrently could both
/// rename, so the marker is read back to determine the owner.
fn take_with(
    root: &Path,
    name: &str,
    content: &str,
    link: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<String> {
    let marker = root.join(name);
    if !marker.try_exists()? {
        let own = write_own(root, name, content)?;
        let linked = match link(&own, &marker) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => fs::rename(&own, &marker),
            Ok(()) | Err(_) => fs::remove_file(&own),
        };
        linked?;
        sync_folder(root)?;
    }
    Ok(fs::read_to_string(marker)?.trim().to_owned())
}

/// Writes a marker under a name that no other process uses.
fn write_own(root: &Path, name: &str, content: &str) -> io::Result<PathBuf> {
    let mut number = process::id();
    loop {
        let path = root.join(format!("{name}.{number}"));
        match File::create_new(&path) {
            Ok(mut file) => {
                file.write_all(content.as_bytes())?;
                file.sync_all()?;
                return Ok(path);
            }
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                number = number.wrapping_add(1);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Syncs a blob after its rename, and its parent directories so that the rename is durable.
pub(super) fn sync(root: &Path, name: &str) -> io::Result<()> {
    let blob = root.join(name);
    File::open(&blob)?.sync_all()?;
    folders(root, &blob).try_for_each(sync_folder)
}

/// Returns a blob's parent directories up to `root`, innermost first. The task's directory may be
/// new, so `root` must be synced too.
fn folders<'b>(root: &Path, blob: &'b Path) -> impl Iterator<Item = &'b Path> {
    blob.ancestors().skip(1).take_while(move |folder| folder.starts_with(root))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKER: &str = "marker";

    fn names(root: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| {
            entry.unwrap().file_name().into_string().expect("file names are UTF-8")
        };
        fs::read_dir(root).unwrap().map(name).collect()
    }

    #[test]
    fn a_marker_is_created_once_even_without_hard_links() {
        let none = |_: &Path, _: &Path| Err(io::Error::from(ErrorKind::PermissionDenied));
        let place = tempfile::tempdir().unwrap();
        assert_eq!(take_with(place.path(), MARKER, "one", none).unwrap(), "one");
        assert_eq!(take_with(place.path(), MARKER, "two", none).unwrap(), "one");
        assert_eq!(take(place.path(), MARKER, "two").unwrap(), "one");
        assert_eq!(names(place.path()), [MARKER]);
    }

    #[test]
    fn the_loser_of_a_race_reads_the_winning_marker() {
        let place = tempfile::tempdir().unwrap();
        let later = |from: &Path, to: &Path| {
            fs::write(to, "one").unwrap();
            fs::hard_link(from, to)
        };
        assert_eq!(take_with(place.path(), MARKER, "two", later).unwrap(), "one");
        assert_eq!(names(place.path()), [MARKER]);
    }

    #[test]
    fn a_blob_is_synced_with_its_parent_directories() {
        let synced: Vec<&Path> =
            folders(Path::new("/data/blobs"), Path::new("/data/blobs/task/sha")).collect();
        assert_eq!(synced, ["/data/blobs/task", "/data/blobs"].map(Path::new));
    }
}
