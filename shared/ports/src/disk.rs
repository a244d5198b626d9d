//! Syncs directories, so that new files survive a power failure.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Syncs a directory's entries, so that new and renamed files are durable. Does nothing on file
/// systems that cannot sync a directory.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    match File::open(folder)?.sync_all() {
        Err(error) if !matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Err(error)
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
