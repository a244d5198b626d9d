//! Changes a snapshot in memory, loading only the nodes on the changed paths.

use std::collections::BTreeMap;
use std::mem;

use super::manifest::{Entry, Node, Tree, slot};
use super::reader::Reader;
use crate::error::Error;
use crate::paths;

type Leaf = BTreeMap<String, Entry>;

pub(crate) struct Editor<'a> {
    reader: &'a Reader<'a>,
    top: Tree,
    is_changed: bool,
}

impl<'a> Editor<'a> {
    pub fn new(reader: &'a Reader<'a>, top: Tree) -> Self {
        Self { reader, top, is_changed: false }
    }

    pub fn get(&mut self, path: &str) -> Result<Option<&Entry>, Error> {
        Ok(self.leaf_of(path)?.get(paths::split(path).1))
    }

    /// Replaces or removes an entry, including everything below it.
    pub fn set(&mut self, path: &str, entry: Option<Entry>) -> Result<(), Error> {
        let (leaf, name) = (self.leaf_of(path)?, paths::split(path).1);
        if leaf.get(name) != entry.as_ref() {
            match entry {
                Some(entry) => leaf.insert(name.to_owned(), entry),
                None => leaf.remove(name),
            };
            self.is_changed = true;
        }
        Ok(())
    }

    /// Returns the new top directory, or `None` if nothing has changed.
    pub fn finish(self) -> Option<Tree> {
        self.is_changed.then_some(self.top)
    }

    /// Returns the leaf for a path's last name. All its ancestors must be directories.
    fn leaf_of(&mut self, path: &str) -> Result<&mut Leaf, Error> {
        let (parent, name) = paths::split(path);
        let mut tree = &mut self.top;
        for ancestor in parent.split_terminator('/') {
            match open(self.reader, tree, ancestor, 0)?.get_mut(ancestor) {
                Some(Entry::Directory(directory)) => tree = directory,
                _ => return Err(paths::no_parent(path)),
            }
        }
        open(self.reader, tree, name, 0)
    }
}

/// Loads the nodes of a directory that lead to a name. Leaves are split when they are stored.
fn open<'t>(
    reader: &Reader<'_>,
    tree: &'t mut Tree,
    name: &str,
    level: usize,
) -> Result<&'t mut Leaf, Error> {
    let Tree::Open(node) = tree else {
        *tree = Tree::Open(Box::new(reader.node(mem::take(tree), level)?));
        return open(reader, tree, name, level);
    };
    match &mut **node {
        Node::Leaf(leaf) => Ok(leaf),
        Node::Branch(children) => {
            open(reader, children.entry(slot(name, level)).or_default(), name, level + 1)
        }
    }
}
