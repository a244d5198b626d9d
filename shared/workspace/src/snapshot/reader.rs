//! Reads nodes and files from objects.
//!
//! A worker can name any of its task's objects as a snapshot, including a file that it uploaded,
//! so nothing here assumes that an object is well formed.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::io::{ErrorKind, Write};
use std::rc::Rc;

use super::manifest::{Content, FORMAT, File, LEVELS_MAX, Location, Node, Pack, Trailer, Tree};
use super::objects::Objects;
use crate::digest::Digest;
use crate::error::Error;

/// Bytes of recently used packs that one operation keeps in memory.
const CACHE_BYTES_MAX: usize = 32 << 20;

pub(crate) struct Reader<'a> {
    objects: &'a dyn Objects,
    cache: RefCell<PackCache>,
}

impl<'a> Reader<'a> {
    pub fn new(objects: &'a dyn Objects) -> Self {
        Self { objects, cache: RefCell::default() }
    }

    /// Returns the top directory of a snapshot. No snapshot means an empty directory.
    pub fn top(&self, snapshot: Option<Digest>) -> Result<Tree, Error> {
        let Some(snapshot) = snapshot else { return Ok(Tree::Empty) };
        let unknown = || Error::UnknownSnapshot(snapshot);
        let bytes = self.pack(snapshot)?.ok_or_else(unknown)?;
        let last_line = bytes.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        let Ok(Trailer { workspace_format: FORMAT, mut top }) = serde_json::from_slice(last_line)
        else {
            return Err(unknown());
        };
        resolve(top.pack_mut(), snapshot);
        Ok(top)
    }

    /// Returns the node of a tree that is `level` branches below its directory.
    pub(super) fn node(&self, tree: Tree, level: usize) -> Result<Node, Error> {
        let location = match tree {
            Tree::Empty => return Ok(Node::Leaf(BTreeMap::new())),
            Tree::Open(node) => return Ok(*node),
            Tree::Stored(location, _) => location,
        };
        self.read(location, |pack, bytes| {
            let invalid = || Error::Corrupt(format!("object {pack} has an invalid node"));
            let mut node: Node = serde_json::from_slice(bytes).map_err(|_| invalid())?;
            if node.is_empty() || (level >= LEVELS_MAX && matches!(node, Node::Branch(_))) {
                return Err(invalid());
            }
            resolve(node.packs_mut(), pack);
            Ok(node)
        })
    }

    /// Writes exactly `file.size` bytes, or fails.
    pub fn copy(&self, file: &File, out: &mut impl Write) -> Result<(), Error> {
        let wrong_size = || Error::Corrupt("a file does not have its recorded size".to_owned());
        let mut remaining = file.size;
        let mut write = |bytes: &[u8]| {
            remaining = remaining.checked_sub(bytes.len() as u64).ok_or_else(wrong_size)?;
            Ok(out.write_all(bytes)?)
        };
        match &file.content {
            Content::Packed(_, location) => self.read(*location, |_, bytes| write(bytes))?,
            Content::Chunks(chunks) => {
                for chunk in chunks {
                    write(&self.object(*chunk)?.ok_or_else(|| missing(*chunk))?)?;
                }
            }
        }
        if remaining == 0 { Ok(()) } else { Err(wrong_size()) }
    }

    fn read<T>(
        &self,
        Location(pack, offset, length): Location,
        consume: impl FnOnce(Digest, &[u8]) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let Pack::Stored(digest) = pack else {
            return Err(Error::Corrupt("a pack was not stored".to_owned()));
        };
        let bytes = self.pack(digest)?.ok_or_else(|| missing(digest))?;
        let range = bytes.get(offset..offset.saturating_add(length));
        consume(digest, range.ok_or_else(|| Error::Corrupt(format!("object {digest} is short")))?)
    }

    fn pack(&self, digest: Digest) -> Result<Option<Rc<Vec<u8>>>, Error> {
        let mut cache = self.cache.borrow_mut();
        let bytes = match cache.take(digest) {
            Some(bytes) => Some(bytes),
            None => self.object(digest)?.map(Rc::new),
        };
        Ok(bytes.inspect(|bytes| cache.insert(digest, Rc::clone(bytes))))
    }

    fn object(&self, digest: Digest) -> Result<Option<Vec<u8>>, Error> {
        match self.objects.get(&digest) {
            Ok(bytes) if Digest::of(&bytes) == digest => Ok(Some(bytes)),
            Ok(_) => Err(Error::Corrupt(format!("object {digest} does not match its digest"))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn missing(digest: Digest) -> Error {
    Error::Corrupt(format!("object {digest} is missing"))
}

/// Replaces references to "this pack" with its digest.
fn resolve<'a>(packs: impl IntoIterator<Item = &'a mut Pack>, container: Digest) {
    for pack in packs {
        if let Pack::Pending(_) = pack {
            *pack = Pack::Stored(container);
        }
    }
}

/// Drops the least recently used packs.
#[derive(Default)]
struct PackCache {
    packs: HashMap<Digest, (u64, Rc<Vec<u8>>)>,
    by_last_use: BTreeMap<u64, Digest>,
    uses: u64,
    bytes: usize,
}

impl PackCache {
    fn take(&mut self, digest: Digest) -> Option<Rc<Vec<u8>>> {
        let (last_use, pack) = self.packs.remove(&digest)?;
        self.by_last_use.remove(&last_use);
        self.bytes -= pack.len();
        Some(pack)
    }

    fn insert(&mut self, digest: Digest, pack: Rc<Vec<u8>>) {
        while self.bytes + pack.len() > CACHE_BYTES_MAX
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            self.take(oldest);
        }
        self.uses += 1;
        self.bytes += pack.len();
        self.by_last_use.insert(self.uses, digest);
        self.packs.insert(digest, (self.uses, pack));
    }
}
