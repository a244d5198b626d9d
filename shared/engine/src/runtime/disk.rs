//! Syncs directories, so that new files survive a power failure.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Syncs a folder: which files it has, new and renamed ones too. File systems that cannot do so
/// for a folder alone are left to their own ways.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    match File::open(folder)?.sync_all() {
        Err(error) if !matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Err(error)
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
