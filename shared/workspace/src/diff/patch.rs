//! Renders the change of one path in Git's diff format.

use std::time::Instant;

use similar::TextDiff;

use crate::error::Error;
use crate::snapshot::{Entry, PACKED_BYTES_MAX, Reader};

/// Bytes in the patch of one file, so that a lock file leaves room for the others.
const PATCH_BYTES_MAX: usize = 64 << 10;

/// With fewer bytes of room than this, a file is not even read.
const PATCH_BYTES_MIN: usize = 100;

/// A path's entry before and after a change. A directory here is empty.
pub(super) struct Sides {
    pub old: Option<Entry>,
    pub new: Option<Entry>,
}

impl Sides {
    pub fn sizes(&self) -> String {
        let describe = |entry: &Entry| match entry {
            Entry::File(file) => format!("{} bytes", file.size),
            Entry::Link { .. } => "link".to_owned(),
            Entry::Directory(_) => "empty directory".to_owned(),
        };
        match (self.old.as_ref().map(describe), self.new.as_ref().map(describe)) {
            (Some(old), Some(new)) => format!("modified, {old} -> {new}"),
            (Some(old), None) => format!("deleted, {old}"),
            (None, new) => format!("added, {}", new.unwrap_or_default()),
        }
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.old.iter().chain(&self.new)
    }
}

/// Returns the patch of a path, or `None` if it needs more than `room` bytes.
pub(super) fn patch(
    reader: &Reader<'_>,
    path: &str,
    sides: &Sides,
    room: usize,
    deadline: Instant,
) -> Result<Option<String>, Error> {
    let is_large = |entry: &Entry| matches!(entry, Entry::File(it) if it.size > PACKED_BYTES_MAX);
    if room < PATCH_BYTES_MIN || sides.entries().any(is_large) {
        return Ok(None);
    }
    let path = printable(path);
    let mut text = format!("diff --git a/{path} b/{path}\n");
    text += &match (sides.old.as_ref().map(mode), sides.new.as_ref().map(mode)) {
        (None, Some(new)) => format!("new file mode {new}\n"),
        (Some(old), None) => format!("deleted file mode {old}\n"),
        (Some(old), Some(new)) if old != new => format!("old mode {old}\nnew mode {new}\n"),
        _ => String::new(),
    };
    let (old, new) = (content(reader, sides.old.as_ref())?, content(reader, sides.new.as_ref())?);
    match (as_text(&old), as_text(&new)) {
        _ if old == new => {}
        (Some(old), Some(new)) => {
            let label = |side: &Option<Entry>, prefix| match side {
                Some(_) => format!("{prefix}/{path}"),
                None => "/dev/null".to_owned(),
            };
            text += &format!("--- {}\n+++ {}\n", label(&sides.old, "a"), label(&sides.new, "b"));
            text += &hunks(old, new, deadline);
        }
        _ => text += &format!("Binary file {path} ({})\n", sides.sizes()),
    }
    Ok((text.len() <= room.min(PATCH_BYTES_MAX)).then_some(text))
}

fn hunks(old: &str, new: &str, deadline: Instant) -> String {
    // Unlike `diff_lines`, this does not end a line at a lone carriage return.
    let [old, new] = [old, new].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let diff = TextDiff::configure().deadline(deadline).diff_slices(&old, &new);
    let mut text = String::new();
    for hunk in diff.unified_diff().iter_hunks() {
        text += &format!("{}\n", hunk.header());
        for change in hunk.iter_changes() {
            let line = change.value();
            let (body, ending) = match (line.strip_suffix("\r\n"), line.strip_suffix('\n')) {
                (Some(body), _) => (body, "\r\n"),
                (_, Some(body)) => (body, "\n"),
                _ => (line, "\n\\ No newline at end of file\n"),
            };
            text += &format!("{}{}{ending}", change.tag(), printable(body));
        }
    }
    text
}

fn mode(entry: &Entry) -> &'static str {
    match entry {
        Entry::File(file) if file.executable => "100755",
        Entry::File(_) => "100644",
        Entry::Link { .. } => "120000",
        Entry::Directory(_) => "040000",
    }
}

fn content(reader: &Reader<'_>, entry: Option<&Entry>) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    match entry {
        Some(Entry::File(file)) => reader.copy(file, &mut bytes)?,
        Some(Entry::Link { target, .. }) => bytes.extend(target.as_bytes()),
        Some(Entry::Directory(_)) | None => {}
    }
    Ok(bytes)
}

fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// Escapes the characters that could move a terminal's cursor or reorder what a reviewer sees.
pub(super) fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for character in text.chars() {
        let is_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_layout || (character.is_control() && character != '\t') {
            printable.extend(character.escape_default());
        } else {
            printable.push(character);
        }
    }
    printable
}
