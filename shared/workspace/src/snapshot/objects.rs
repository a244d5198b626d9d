//! The port to a task's blobs.

use std::io;

use crate::digest::Digest;

/// The content-addressed objects of one task. An object has at most 5 MiB.
pub trait Objects {
    /// Returns an object, or [`io::ErrorKind::NotFound`]. The caller verifies its digest.
    fn get(&self, digest: &Digest) -> io::Result<Vec<u8>>;

    /// Stores an object durably, and returns its digest.
    fn put(&self, bytes: Vec<u8>) -> io::Result<Digest>;
}
