//! Which paths a workspace can hold, and which files refer to the workspace's own location.

use crate::error::Error;
use crate::limits::{NAME_BYTES_MAX, PATH_BYTES_MAX, PATH_DEPTH_MAX};

/// Bytes in a file that can be relocated. Workers hold it in memory.
pub(crate) const RELOCATED_BYTES_MAX: u64 = 1 << 20;

/// Characters of a path that an error message quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// Checks that a path stays inside the workspace, and that every worker can create it.
pub(crate) fn check(path: &str) -> Result<(), Error> {
    let names = || path.split('/');
    let longest = names().map(str::len).max().unwrap_or(0);
    let depth = names().count();
    let problem = if names().any(|name| matches!(name, "" | "." | "..") || name.contains('\0')) {
        "is not allowed; expected a relative path without empty, `.` or `..` components".to_owned()
    } else if path.len() > PATH_BYTES_MAX {
        format!("has {} bytes, and the limit is {PATH_BYTES_MAX}; shorten it", path.len())
    } else if longest > NAME_BYTES_MAX {
        format!("has a name of {longest} bytes, and the limit is {NAME_BYTES_MAX}; shorten it")
    } else if depth > PATH_DEPTH_MAX {
        format!("has {depth} levels, and the limit is {PATH_DEPTH_MAX}; move it up")
    } else {
        return Ok(());
    };
    let quoted: String = path.chars().take(QUOTED_CHARS_MAX).collect();
    Err(Error::Invalid(format!("workspace path {quoted:?} {problem}")))
}

/// Checks a link's target. It may point anywhere, because links are never followed.
pub(crate) fn check_target(path: &str, target: &str) -> Result<(), Error> {
    if (1..=PATH_BYTES_MAX).contains(&target.len()) && !target.contains('\0') {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "workspace link {path:?} has a target of {} bytes; \
         expected 1 to {PATH_BYTES_MAX} bytes without NUL",
        target.len()
    )))
}

/// Checks the location of a worker's directory.
pub(crate) fn check_root(root: &str) -> Result<(), Error> {
    if root.starts_with('/') && !root.ends_with('/') && root.len() <= PATH_BYTES_MAX {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "root: expected an absolute path of at most {PATH_BYTES_MAX} bytes without a final slash"
    )))
}

/// Returns the error for a path whose parent is missing, a file or a link.
pub(crate) fn no_parent(path: &str) -> Error {
    Error::Invalid(format!(
        "workspace path {path:?} is not allowed; its parent must be a directory, and not a link"
    ))
}

/// Splits a path into its parent, which is empty at the top level, and its name.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

pub(crate) fn join(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}/{name}") }
}

/// Returns whether a file is an installer's launcher or path file that contains `root`.
///
/// Other files are never rewritten, since they may be checksummed or be the user's data.
pub(crate) fn file_refers_to(root: &str, path: &str, content: &[u8]) -> bool {
    let (parent, name) = split(path);
    let is_installed =
        name == "pyvenv.cfg" || matches!(split(parent).1, "bin" | ".bin" | "site-packages");
    is_installed
        && content.len() as u64 <= RELOCATED_BYTES_MAX
        && str::from_utf8(content).is_ok_and(|text| text.contains(root) && !text.contains('\0'))
}

/// Returns whether a link's target is an absolute path inside `root`.
pub(crate) fn link_refers_to(root: &str, target: &str) -> bool {
    target.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
