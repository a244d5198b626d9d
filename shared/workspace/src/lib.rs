//! Snapshots of a task's directory.
//!
//! The server keeps snapshots in a task's [`Objects`]. It turns an upload into a new snapshot with
//! [`apply`], and sends the changes between two snapshots with [`write_changes`]. A worker keeps
//! local directories in a [`Cache`]. Both sides exchange the change stream that
//! `docs/reference/workspace-protocol.md` specifies.
//!
//! All functions block.

mod apply;
mod diff;
mod digest;
mod download;
mod error;
pub mod limits;
mod local;
mod paths;
mod snapshot;
mod stream;

pub use self::apply::{Applied, apply};
pub use self::diff::diff;
pub use self::digest::{Digest, ParseDigestError};
pub use self::download::write_changes;
pub use self::error::Error;
pub use self::local::{Cache, Workspace};
pub use self::snapshot::Objects;
