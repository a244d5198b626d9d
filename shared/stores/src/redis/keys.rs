//! The names of Redis keys: one place, so that an operator can read them off here.
//!
//! ```text
//! {standfast:p07}:r:t07-4k9v2mq8r5x1c   hash: a task's records, field -> version + bytes
//! {standfast:p07}:e:t07-4k9v2mq8r5x1c   list: its events
//! {standfast:p07}:r                     hash: the partition's own records (`:e` its events)
//! {standfast:p07}:i:NAME                sorted set, all scores 0: an index
//! {standfast:sys}:r                     hash: the installation's records (`:e`, `:i:` alike)
//! {standfast:sys}:clock                 string: the latest time given, in milliseconds
//! {standfast:p07}:clock                 the same for one partition, in a cluster
//! {standfast:p07}:tmp:NAME              temporary data
//! ```
//!
//! A partition's number is in hexadecimal, as in task ids. The braces are Redis's hash tag:
//! what is between them decides the slot, so all keys of a partition live together.

use std::fmt;

use standfast_domain::commit::{IndexScope, Scope};
use standfast_domain::ids::{Partition, TaskId};

/// Bytes of a prefix: it is repeated in every key, so it should be short.
const PREFIX_BYTES_MAX: usize = 32;

/// A checked key prefix; several installations may share one Redis under different ones.
#[derive(Clone, Debug)]
pub(super) struct RedisKeyPrefix(String);

impl RedisKeyPrefix {
    /// Takes letters, digits and dashes: nothing that could end the hash tag.
    pub(super) fn new(text: &str) -> Option<Self> {
        let right = (1..=PREFIX_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        right.then(|| Self(text.to_owned()))
    }

    /// Gives the pattern that matches all keys of this prefix, and no others.
    pub(super) fn all(&self) -> String {
        format!("{{{}:*", self.0)
    }

    /// Names the hash of a scope's records.
    pub(super) fn records<'a>(&'a self, scope: &'a Scope) -> RedisKey<'a> {
        RedisKey { prefix: self, home: scope.index_scope(), kind: "r", name: task_name(scope) }
    }

    /// Names the list of a scope's events.
    pub(super) fn events<'a>(&'a self, scope: &'a Scope) -> RedisKey<'a> {
        RedisKey { prefix: self, home: scope.index_scope(), kind: "e", name: task_name(scope) }
    }

    /// Names the sorted set of an index.
    pub(super) fn index<'a>(&'a self, home: IndexScope, index: &'a str) -> RedisKey<'a> {
        RedisKey { prefix: self, home, kind: "i", name: Some(index) }
    }

    /// Names the marker that is set once a replica has been seen.
    pub(super) fn replicated(&self) -> RedisKey<'_> {
        RedisKey { prefix: self, home: IndexScope::Installation, kind: "replicated", name: None }
    }

    /// Names the string that changes with every index of a partition.
    pub(super) fn index_version(&self) -> RedisKey<'_> {
        RedisKey { prefix: self, home: IndexScope::Installation, kind: "index-version", name: None }
    }

    /// Names a key with evidence about the promotions of replicas.
    pub(super) fn promotions<'a>(&'a self, name: &'a str) -> RedisKey<'a> {
        RedisKey {
            prefix: self,
            home: IndexScope::Installation,
            kind: "promotions",
            name: Some(name),
        }
    }

    /// Names the hash that exists while a backup runs.
    pub(super) fn snapshot(&self, home: IndexScope) -> RedisKey<'_> {
        self.scratch(home, "snapshot")
    }

    /// Names the string that holds the latest time.
    pub(super) fn clock(&self, home: IndexScope) -> RedisKey<'_> {
        RedisKey { prefix: self, home, kind: "clock", name: None }
    }

    /// Names a key that is deleted at once or expires.
    pub(super) fn scratch<'a>(&'a self, home: IndexScope, name: &'a str) -> RedisKey<'a> {
        RedisKey { prefix: self, home, kind: "tmp", name: Some(name) }
    }

    /// Parses a key of this prefix.
    pub(super) fn parse(&self, key: &str) -> Option<(IndexScope, StoredKey)> {
        let (tag, rest) = key.strip_prefix('{')?.split_once("}:")?;
        let own = match tag.strip_prefix(&self.0)?.strip_prefix(':')? {
            "sys" => Scope::Installation,
            partition => {
                let number = u8::from_str_radix(partition.strip_prefix('p')?, 16).ok()?;
                Scope::Partition(Partition::new(number)?)
            }
        };
        let home = own.index_scope();
        let stored = match rest.split_once(':') {
            None if matches!(rest, "r" | "e") => StoredKey::Scope(own),
            Some(("r" | "e", task)) => StoredKey::Scope(Scope::Task(TaskId::parse(task).ok()?)),
            Some(("i", index)) => StoredKey::Index(index.to_owned()),
            _ => StoredKey::Other,
        };
        Some((home, stored))
    }
}

/// Returns the scope of each hash tag.
pub(super) fn all_homes() -> impl Iterator<Item = IndexScope> {
    Partition::all().map(IndexScope::Partition).chain([IndexScope::Installation])
}

/// What a key holds.
pub(super) enum StoredKey {
    /// The records or events of a scope.
    Scope(Scope),
    /// The index with this name.
    Index(String),
    /// State of the Redis adapter.
    Other,
}

fn task_name(scope: &Scope) -> Option<&str> {
    match scope {
        Scope::Task(task) => Some(task.as_str()),
        Scope::Partition(_) | Scope::Installation => None,
    }
}

/// A key, written straight into a command's buffer.
pub(super) struct RedisKey<'a> {
    prefix: &'a RedisKeyPrefix,
    home: IndexScope,
    kind: &'static str,
    name: Option<&'a str>,
}

impl fmt::Display for RedisKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.home {
            IndexScope::Partition(partition) => {
                write!(f, "{{{}:p{:02x}}}:{}", self.prefix.0, partition.number(), self.kind)?;
            }
            IndexScope::Installation => write!(f, "{{{}:sys}}:{}", self.prefix.0, self.kind)?,
        }
        match self.name {
            Some(name) => write!(f, ":{name}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_read_as_documented() {
        let prefix = RedisKeyPrefix::new("standfast").unwrap();
        let task = Scope::Task(TaskId::parse("t07-4k9v2mq8r5x1c").unwrap());
        let partition = Partition::new(63).unwrap();
        for (key, wanted) in [
            (prefix.records(&task), "{standfast:p07}:r:t07-4k9v2mq8r5x1c"),
            (prefix.events(&task), "{standfast:p07}:e:t07-4k9v2mq8r5x1c"),
            (prefix.records(&Scope::Partition(partition)), "{standfast:p3f}:r"),
            (prefix.index(IndexScope::Partition(partition), "a:{b}"), "{standfast:p3f}:i:a:{b}"),
            (prefix.records(&Scope::Installation), "{standfast:sys}:r"),
            (prefix.clock(IndexScope::Installation), "{standfast:sys}:clock"),
        ] {
            assert_eq!(key.to_string(), wanted);
        }
    }

    #[test]
    fn a_prefix_cannot_end_the_hash_tag() {
        for text in ["", "a}b", "a{b", "a:b", "a b", "é", "*", &"a".repeat(33)] {
            assert!(RedisKeyPrefix::new(text).is_none(), "{text:?}");
        }
        assert!(RedisKeyPrefix::new("Blue-2").is_some());
    }
}
