//! The stored form of directories. Each node is one line of JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;

/// The version of this format.
pub(super) const FORMAT: u32 = 1;

/// Entries in a leaf before it is split. A change rewrites one leaf of at most about 8 KiB.
pub(super) const LEAF_ENTRIES_MAX: usize = 32;

/// Levels of branches in one directory. They have room for 16 million leaves.
pub(super) const LEVELS_MAX: usize = 6;

/// The last line of a snapshot's object.
#[derive(Serialize, Deserialize)]
pub(super) struct Trailer {
    pub workspace_format: u32,
    pub top: Tree,
}

/// A directory, or the part of one whose names have the same hash prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Tree {
    #[default]
    Empty,
    Stored(Location, Totals),
    /// In memory, and not stored yet.
    #[serde(skip)]
    Open(Box<Node>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Node {
    /// Entries by name.
    Leaf(BTreeMap<String, Entry>),
    /// Subtrees by the next hexadecimal digit of the names' digests.
    Branch(BTreeMap<u8, Tree>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Entry {
    File(File),
    Link {
        target: String,
        /// The location of the uploader's directory, if the target is inside it.
        #[serde(skip_serializing_if = "Option::is_none")]
        root: Option<String>,
    },
    Directory(Tree),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct File {
    /// In bytes.
    pub size: u64,
    pub executable: bool,
    /// The modification time, in milliseconds since the Unix epoch.
    pub mtime_ms: u64,
    pub content: Content,
    /// The location of the uploader's directory, if workers replace it in the content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Content {
    /// A small file's digest, and its place in a pack.
    Packed(Digest, Location),
    /// The objects that form a large file. An empty file has none.
    Chunks(Vec<Digest>),
}

/// A pack, and an offset and length in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Location(pub Pack, pub usize, pub usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "Option<Digest>", from = "Option<Digest>")]
pub(crate) enum Pack {
    Stored(Digest),
    /// The writer's nth pack. It is stored as `null`, which means the pack that holds the node.
    Pending(usize),
}

/// What a tree contains, at any depth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    /// Files and links.
    pub files: u64,
    pub directories: u64,
    /// The size of the files.
    pub bytes: u64,
}

impl Tree {
    pub fn totals(&self) -> Totals {
        match self {
            Self::Empty => Totals::default(),
            Self::Stored(_, totals) => *totals,
            Self::Open(node) => node.totals(),
        }
    }

    pub(super) fn pack_mut(&mut self) -> Option<&mut Pack> {
        match self {
            Self::Stored(Location(pack, ..), _) => Some(pack),
            Self::Empty | Self::Open(_) => None,
        }
    }
}

impl Node {
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Leaf(entries) => entries.is_empty(),
            Self::Branch(children) => children.values().all(|child| *child == Tree::Empty),
        }
    }

    pub(super) fn totals(&self) -> Totals {
        let zero = Totals::default();
        match self {
            Self::Leaf(entries) => entries.values().map(Entry::totals).fold(zero, Totals::plus),
            Self::Branch(children) => children.values().map(Tree::totals).fold(zero, Totals::plus),
        }
    }

    /// Returns the packs that this node refers to.
    pub(super) fn packs_mut(&mut self) -> Vec<&mut Pack> {
        match self {
            Self::Leaf(entries) => entries.values_mut().filter_map(Entry::pack_mut).collect(),
            Self::Branch(children) => children.values_mut().filter_map(Tree::pack_mut).collect(),
        }
    }

    /// Returns the subtrees that this node has, or would have, as a branch at `level`.
    pub(super) fn into_children(self, level: usize) -> BTreeMap<u8, Tree> {
        let entries = match self {
            Self::Branch(children) => return children,
            Self::Leaf(entries) => entries,
        };
        let mut leaves: BTreeMap<u8, BTreeMap<String, Entry>> = BTreeMap::new();
        for (name, entry) in entries {
            leaves.entry(slot(&name, level)).or_default().insert(name, entry);
        }
        let open = |(slot, leaf)| (slot, Tree::Open(Box::new(Self::Leaf(leaf))));
        leaves.into_iter().map(open).collect()
    }
}

/// Returns the child of a branch at `level` that holds a name.
pub(super) fn slot(name: &str, level: usize) -> u8 {
    Digest::of(name.as_bytes()).digit(level)
}

impl Entry {
    fn totals(&self) -> Totals {
        let zero = Totals::default();
        match self {
            Self::File(file) => Totals { files: 1, bytes: file.size, ..zero },
            Self::Link { .. } => Totals { files: 1, ..zero },
            Self::Directory(tree) => tree.totals().plus(Totals { directories: 1, ..zero }),
        }
    }

    fn pack_mut(&mut self) -> Option<&mut Pack> {
        match self {
            Self::File(File { content: Content::Packed(_, Location(pack, ..)), .. }) => Some(pack),
            Self::Directory(tree) => tree.pack_mut(),
            Self::File(_) | Self::Link { .. } => None,
        }
    }
}

impl Content {
    /// Returns whether the bytes are equal, wherever they are stored.
    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Packed(own, _), Self::Packed(other, _)) => own == other,
            _ => self == other,
        }
    }

    pub fn location(&self) -> Option<Location> {
        match self {
            Self::Packed(_, location) => Some(*location),
            Self::Chunks(_) => None,
        }
    }
}

impl Totals {
    pub fn entries(self) -> u64 {
        self.files.saturating_add(self.directories)
    }

    fn plus(self, other: Self) -> Self {
        Self {
            files: self.files.saturating_add(other.files),
            directories: self.directories.saturating_add(other.directories),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

impl From<Pack> for Option<Digest> {
    fn from(pack: Pack) -> Self {
        match pack {
            Pack::Stored(digest) => Some(digest),
            Pack::Pending(_) => None,
        }
    }
}

impl From<Option<Digest>> for Pack {
    fn from(digest: Option<Digest>) -> Self {
        digest.map_or(Self::Pending(0), Self::Stored)
    }
}
