//! Describes the changes between two snapshots for a reviewer.
//!
//! Every change is shown or counted. The counts come first, so a long diff cannot hide them.

mod patch;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::patch::{Sides, patch, printable};
use crate::digest::Digest;
use crate::error::Error;
use crate::paths;
use crate::snapshot::{Entry, Objects, Reader, Removals, Tree, compare};

/// Directories that tools fill. Their changes would bury the ones that a reviewer looks for.
const GENERATED: &[&str] = &[
    ".git",
    ".hg",
    ".mypy_cache",
    ".pytest_cache",
    ".ruff_cache",
    ".tox",
    ".venv",
    "__pycache__",
    "node_modules",
    "venv",
];

/// Changed paths that are shown or named. Bounds the memory and the objects that are read.
const PATHS_MAX: usize = 500;

/// The time for finding minimal diffs. Afterwards, hunks are correct but can be longer.
const MINIMISE_FOR: Duration = Duration::from_secs(2);

/// Bytes kept free for the line that counts the remaining changes.
const LAST_LINE_BYTES: usize = 48;

/// Returns a unified diff of at most `bytes_max` bytes, or an empty string if only times differ.
///
/// Binary files, large changes and generated directories such as `node_modules` are summarised.
pub fn diff(
    objects: &dyn Objects,
    from: Option<Digest>,
    to: Digest,
    bytes_max: usize,
) -> Result<String, Error> {
    let reader = Reader::new(objects);
    diff_trees(&reader, reader.top(from)?, reader.top(Some(to))?, bytes_max)
}

pub(crate) fn diff_trees(
    reader: &Reader<'_>,
    old: Tree,
    new: Tree,
    bytes_max: usize,
) -> Result<String, Error> {
    let mut changes = Changes::default();
    compare(reader, old, new, Removals::EveryEntry, &mut |path, old, new| {
        changes.add(path, old, new);
        Ok(())
    })?;
    let mut text = changes.render(reader, bytes_max.saturating_sub(LAST_LINE_BYTES))?;
    text.truncate(text.floor_char_boundary(bytes_max));
    Ok(text)
}

#[derive(Default)]
struct Changes {
    /// The first paths in alphabetical order.
    first: BTreeMap<String, Sides>,
    added: usize,
    modified: usize,
    deleted: usize,
    /// The number of other changes, by the name of their generated directory.
    generated: BTreeMap<&'static str, usize>,
}

impl Changes {
    fn add(&mut self, path: &str, old: Option<&Entry>, new: Option<&Entry>) {
        // A directory with contents is implied by them.
        let is_shown = |entry: &&Entry| !matches!(entry, Entry::Directory(Tree::Stored(..)));
        let (old, new) = (old.filter(is_shown), new.filter(is_shown));
        let count = match (old, new) {
            (None, None) => return,
            (Some(Entry::File(old)), Some(Entry::File(new)))
                if old.executable == new.executable && old.content.is_same(&new.content) =>
            {
                return;
            }
            (Some(_), Some(_)) => &mut self.modified,
            (None, Some(_)) => &mut self.added,
            (Some(_), None) => &mut self.deleted,
        };
        let mut ancestors = paths::split(path).0.split('/');
        if let Some(name) = ancestors.find_map(|name| GENERATED.iter().find(|it| **it == name)) {
            *self.generated.entry(name).or_default() += 1;
            return;
        }
        *count += 1;
        self.first.insert(path.to_owned(), Sides { old: old.cloned(), new: new.cloned() });
        if self.first.len() > PATHS_MAX {
            self.first.pop_last();
        }
    }

    fn render(&self, reader: &Reader<'_>, bytes_max: usize) -> Result<String, Error> {
        let Self { added, modified, deleted, .. } = self;
        let mut remaining = added + modified + deleted;
        let mut text = String::new();
        if remaining > 0 {
            text += &format!("# {added} added, {modified} modified, {deleted} deleted\n");
        }
        for (name, count) in &self.generated {
            text += &format!("# Not shown: {} in {name}/\n", changes(*count));
        }
        let deadline = Instant::now() + MINIMISE_FOR;
        // The last quarter is for the names of the files whose patches do not fit.
        let patches_max = bytes_max - bytes_max / 4;
        for (path, sides) in &self.first {
            let room = patches_max.saturating_sub(text.len());
            let section = match patch(reader, path, sides, room, deadline)? {
                Some(section) => section,
                None => format!("# Not shown: {} ({})\n", printable(path), sides.sizes()),
            };
            if text.len() + section.len() > bytes_max {
                break;
            }
            text += &section;
            remaining -= 1;
        }
        if remaining > 0 {
            text += &format!("# Not shown: {} to other files\n", changes(remaining));
        }
        Ok(text)
    }
}

fn changes(count: usize) -> String {
    format!("{count} change{}", if count == 1 { "" } else { "s" })
}
