//! How snapshots are stored.
//!
//! A snapshot is a tree of directories. Each directory is a hash trie of its names, so a change
//! rewrites a few small nodes even in a huge directory, and shares all others with the base.
//!
//! Storing an object costs an fsync, so nodes and small files are concatenated into *packs*. The
//! last pack of nodes ends with a line that locates the top directory. Its digest is the
//! snapshot's ID.

mod compare;
mod edit;
mod manifest;
mod objects;
mod reader;
mod writer;

pub(crate) use self::compare::{Removals, compare};
pub(crate) use self::edit::Editor;
pub(crate) use self::manifest::{Content, Entry, File, Tree};
pub use self::objects::Objects;
pub(crate) use self::reader::Reader;
pub(crate) use self::writer::{CHUNK_BYTES, PACKED_BYTES_MAX, Writer};
