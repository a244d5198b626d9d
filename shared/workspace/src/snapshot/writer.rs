//! Stores files and nodes in as few objects as possible.

use std::collections::HashMap;
use std::{io, mem};

use super::manifest::{
    Content, Entry, FORMAT, LEAF_ENTRIES_MAX, LEVELS_MAX, Location, Node, Pack, Trailer, Tree,
};
use super::objects::Objects;
use crate::digest::Digest;

/// Bytes in a file that shares a pack with others.
pub(crate) const PACKED_BYTES_MAX: u64 = 1 << 20;

/// Bytes in each object of a larger file, and the size at which a pack of files is stored.
pub(crate) const CHUNK_BYTES: u64 = 4 << 20;

/// Bytes at which a pack of nodes is stored. Reading one node loads its whole pack.
const NODE_PACK_BYTES: usize = 256 << 10;

/// Writes the files of one upload, and then its nodes.
pub(crate) struct Writer<'a> {
    objects: &'a dyn Objects,
    pack: Vec<u8>,
    /// The digests of the full packs, indexed by `Pack::Pending`.
    stored: Vec<Digest>,
    /// The small files of this upload, so that duplicates are stored once.
    packed: HashMap<Digest, Location>,
}

impl<'a> Writer<'a> {
    pub fn new(objects: &'a dyn Objects) -> Self {
        Self { objects, pack: Vec::new(), stored: Vec::new(), packed: HashMap::new() }
    }

    /// Stores a small file, unless it equals its `previous` version.
    pub fn small_file(&mut self, bytes: &[u8], previous: Option<&Content>) -> io::Result<Content> {
        if bytes.is_empty() {
            return Ok(Content::Chunks(Vec::new()));
        }
        let digest = Digest::of(bytes);
        let location = match (previous, self.packed.get(&digest)) {
            (Some(Content::Packed(old, location)), _) if *old == digest => *location,
            (_, Some(location)) => *location,
            _ => self.append(bytes, CHUNK_BYTES as usize)?,
        };
        self.packed.insert(digest, location);
        Ok(Content::Packed(digest, location))
    }

    /// Stores a chunk of a large file, unless the `previous` version has it too.
    pub fn chunk(&self, bytes: Vec<u8>, previous: Option<&Content>) -> io::Result<Digest> {
        if let Some(Content::Chunks(old)) = previous {
            let digest = Digest::of(&bytes);
            if old.contains(&digest) {
                return Ok(digest);
            }
        }
        self.objects.put(bytes)
    }

    /// Stores the open nodes of the top directory, and returns the snapshot's ID.
    pub fn finish(mut self, mut top: Tree) -> io::Result<Digest> {
        self.flush()?;
        self.store(&mut top, 0)?;
        self.resolve(top.pack_mut());
        serde_json::to_writer(&mut self.pack, &Trailer { workspace_format: FORMAT, top })?;
        self.objects.put(self.pack)
    }

    /// Stores a tree from the bottom up, since a node contains the locations of its children.
    fn store(&mut self, tree: &mut Tree, level: usize) -> io::Result<()> {
        let Tree::Open(open) = tree else { return Ok(()) };
        let mut node = mem::replace(&mut **open, Node::Leaf([].into()));
        let is_full = matches!(&node, Node::Leaf(entries) if entries.len() > LEAF_ENTRIES_MAX);
        if is_full && level < LEVELS_MAX {
            node = Node::Branch(node.into_children(level));
        }
        match &mut node {
            Node::Leaf(entries) => {
                for entry in entries.values_mut() {
                    if let Entry::Directory(directory) = entry {
                        self.store(directory, 0)?;
                    }
                }
            }
            Node::Branch(children) => {
                for child in children.values_mut() {
                    self.store(child, level + 1)?;
                }
                children.retain(|_, child| *child != Tree::Empty);
            }
        }
        if node.is_empty() {
            *tree = Tree::Empty;
            return Ok(());
        }
        self.resolve(node.packs_mut());
        let mut line = serde_json::to_vec(&node)?;
        line.push(b'\n');
        *tree = Tree::Stored(self.append(&line, NODE_PACK_BYTES)?, node.totals());
        Ok(())
    }

    /// Fills in the digests of full packs. Only references to the current pack stay pending.
    fn resolve<'p>(&self, packs: impl IntoIterator<Item = &'p mut Pack>) {
        for pack in packs {
            if let Pack::Pending(index) = *pack
                && let Some(digest) = self.stored.get(index)
            {
                *pack = Pack::Stored(*digest);
            }
        }
    }

    fn append(&mut self, bytes: &[u8], full_at: usize) -> io::Result<Location> {
        let location = Location(Pack::Pending(self.stored.len()), self.pack.len(), bytes.len());
        self.pack.extend_from_slice(bytes);
        if self.pack.len() >= full_at {
            self.flush()?;
        }
        Ok(location)
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.pack.is_empty() {
            self.stored.push(self.objects.put(mem::take(&mut self.pack))?);
        }
        Ok(())
    }
}
