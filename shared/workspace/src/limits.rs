//! The limits of a workspace. The SDKs repeat the first three, to fail before they upload.

use crate::error::Error;

/// Files, links and directories in a snapshot. Workers scan them all around every step, and the
/// server holds the changed ones in memory.
pub const ENTRIES_MAX: u64 = 200_000;

/// Bytes in all files of a snapshot. A worker without the directory downloads them before a step.
pub const TOTAL_BYTES_MAX: u64 = 2 << 30;

/// Bytes in one file. Any change uploads the whole file again.
pub const FILE_BYTES_MAX: u64 = 512 << 20;

/// Bytes in a path or a link's target: a quarter of Linux's `PATH_MAX`, which leaves room for the
/// worker's own directory.
pub const PATH_BYTES_MAX: usize = 1024;

/// Bytes in one component of a path. Common file systems allow no more.
pub const NAME_BYTES_MAX: usize = 255;

/// Components of a path. Bounds the recursion over a snapshot.
pub const PATH_DEPTH_MAX: usize = 64;

/// Bytes in all records of an upload, without file contents. Bounds the server's memory.
pub const RECORDS_BYTES_MAX: u64 = 64 << 20;

/// Bytes in an upload.
pub const UPLOAD_BYTES_MAX: u64 = TOTAL_BYTES_MAX + RECORDS_BYTES_MAX;

/// Bytes in the diff of an upload. Nobody reviews a longer one.
pub const DIFF_BYTES_MAX: usize = 256 << 10;

const REMEDY: &str =
    "delete caches and build output before the step returns, or keep them outside the workspace";

pub(crate) fn check_file(path: &str, bytes: u64) -> Result<(), Error> {
    if bytes <= FILE_BYTES_MAX {
        return Ok(());
    }
    Err(Error::TooLarge(format!(
        "workspace file {path:?} has {bytes} bytes, and the limit is {} MiB; \
         delete it before the step returns, or keep it outside the workspace",
        FILE_BYTES_MAX >> 20
    )))
}

pub(crate) fn check_totals(entries: u64, bytes: u64) -> Result<(), Error> {
    if entries > ENTRIES_MAX {
        return Err(Error::TooLarge(format!(
            "the workspace has at least {entries} files and directories, \
             and the limit is {ENTRIES_MAX}; {REMEDY}"
        )));
    }
    if bytes > TOTAL_BYTES_MAX {
        return Err(Error::TooLarge(format!(
            "the workspace has at least {bytes} bytes, and the limit is {} GiB; {REMEDY}",
            TOTAL_BYTES_MAX >> 30
        )));
    }
    Ok(())
}

pub(crate) fn check_records(bytes: u64) -> Result<(), Error> {
    if bytes <= RECORDS_BYTES_MAX {
        return Ok(());
    }
    Err(Error::TooLarge(format!(
        "the list of changed paths has at least {bytes} bytes, and the limit is {} MiB; \
         change fewer files in one step",
        RECORDS_BYTES_MAX >> 20
    )))
}
