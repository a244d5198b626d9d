//! Compares two snapshots, skipping the subtrees that they share.

use std::collections::BTreeMap;

use super::manifest::{Entry, Node, Tree};
use super::reader::Reader;
use crate::error::Error;
use crate::limits::ENTRIES_MAX;
use crate::paths;

/// How [`compare`] reports a directory that no longer exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removals {
    DirectoryOnly,
    EveryEntry,
}

/// Receives a path with its old and new entries.
type Visit<'a> = dyn FnMut(&str, Option<&Entry>, Option<&Entry>) -> Result<(), Error> + 'a;

/// Visits the paths that differ, parents first. A directory that both sides have is not visited.
pub(crate) fn compare(
    reader: &Reader<'_>,
    old: Tree,
    new: Tree,
    removals: Removals,
    visit: &mut Visit<'_>,
) -> Result<(), Error> {
    Comparison { reader, removals, visit, entries: 0 }.trees("", old, new, 0)
}

struct Comparison<'a, 'v> {
    reader: &'a Reader<'a>,
    removals: Removals,
    visit: &'a mut Visit<'v>,
    /// Counts the compared entries, which ends the walk of a forged snapshot.
    entries: u64,
}

impl Comparison<'_, '_> {
    fn trees(&mut self, parent: &str, old: Tree, new: Tree, level: usize) -> Result<(), Error> {
        if old == new {
            return Ok(());
        }
        match (self.reader.node(old, level)?, self.reader.node(new, level)?) {
            (Node::Leaf(old), Node::Leaf(new)) => {
                for (name, (old, new)) in pairs(old, new) {
                    self.entries(&paths::join(parent, &name), old, new)?;
                }
            }
            (old, new) => {
                let children = pairs(old.into_children(level), new.into_children(level));
                for (old, new) in children.into_values() {
                    let (old, new) = (old.unwrap_or_default(), new.unwrap_or_default());
                    self.trees(parent, old, new, level + 1)?;
                }
            }
        }
        Ok(())
    }

    fn entries(&mut self, path: &str, old: Option<Entry>, new: Option<Entry>) -> Result<(), Error> {
        self.entries += 1;
        if self.entries > 2 * ENTRIES_MAX || paths::check(path).is_err() {
            return Err(Error::Corrupt("it has too many entries or an invalid path".to_owned()));
        }
        match (old, new) {
            (Some(Entry::Directory(old)), Some(Entry::Directory(new))) => {
                self.trees(path, old, new, 0)
            }
            (old, new) if old == new => Ok(()),
            (old, new) => {
                (self.visit)(path, old.as_ref(), new.as_ref())?;
                let old = old.filter(|_| self.removals == Removals::EveryEntry);
                self.trees(path, contents(old), contents(new), 0)
            }
        }
    }
}

fn contents(entry: Option<Entry>) -> Tree {
    match entry {
        Some(Entry::Directory(tree)) => tree,
        _ => Tree::Empty,
    }
}

fn pairs<K: Ord, V>(
    old: BTreeMap<K, V>,
    new: BTreeMap<K, V>,
) -> BTreeMap<K, (Option<V>, Option<V>)> {
    let mut pairs: BTreeMap<_, _> =
        old.into_iter().map(|(key, value)| (key, (Some(value), None))).collect();
    for (key, value) in new {
        pairs.entry(key).or_insert((None, None)).1 = Some(value);
    }
    pairs
}
