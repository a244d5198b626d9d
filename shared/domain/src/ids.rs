//! Validated identifiers for tasks, steps, principals, workers and queues.

mod delegation;

use std::cmp::Ordering;
use std::fmt;

use compact_str::{CompactString, format_compact};
use schemars::JsonSchema;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use crate::text::excerpt;

/// The number of partitions, fixed at an installation's first start. There are enough to distribute
/// among schedulers, and few enough to scan them all for one page of a list.
pub const PARTITIONS: u8 = 64;
/// The maximum size of a user-chosen name. It fits in a file name, an AMQP short string and a
/// metric label.
pub const NAME_BYTES_MAX: usize = 64;
/// The maximum size of a principal in the form `kind:name`.
pub const PRINCIPAL_BYTES_MAX: usize = 128;
/// The length of a task ID after its partition prefix: 65 bits at 5 bits per character.
const TASK_ID_CHARS: usize = 13;
/// The length of a task ID's partition prefix, including the dash.
const PARTITION_CHARS: usize = 4;
/// Crockford's Base32 alphabet in lowercase. It omits `i`, `l`, `o` and `u`, so IDs can be read
/// aloud.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// Why a name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NameError(pub String);

/// The syntax of user-chosen names, as shown in error messages.
pub const NAME_RULE: &str =
    "an ASCII letter or digit, then up to 63 letters, digits, `.`, `_` or `-`";

/// Checks a user-chosen name against [`NAME_RULE`].
pub fn check_name(text: &str) -> Result<(), NameError> {
    let mut bytes = text.bytes();
    let head = bytes.next().is_some_and(|b| b.is_ascii_alphanumeric());
    let tail = bytes.all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'));
    if head && tail && text.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let shown = excerpt(text);
    Err(NameError(format!("expected {NAME_RULE}, found `{shown}` ({} bytes)", text.len())))
}

/// Separates the step's name from the confirmation number in the ID of an undo step.
const UNDO_MARK: &str = "~undo-";

/// Separates a function's ID from its round in the ID of its cleanup step.
const CLEANUP_MARK: &str = "~cleanup-";

/// Validates the ID of a step, an undo step, a cleanup step, or a call of a cleanup step.
fn check_step(text: &str) -> Result<(), NameError> {
    let is_number = |text: &str| text.parse::<u32>().is_ok_and(|n| n.to_string() == text);
    match (text.split_once(UNDO_MARK), text.split_once(CLEANUP_MARK)) {
        (Some((step, number)), _) if is_number(number) => check_name(step),
        (_, Some((step, round))) if is_number(round) => check_name(step),
        (_, Some((step, rest))) => match rest.split_once('.') {
            Some((round, call)) if is_number(round) => check_name(step).and(check_name(call)),
            Some(_) | None => check_name(text),
        },
        (_, None) => check_name(text),
    }
}

impl StepId {
    /// Validates a step ID chosen by a plan's author. Undo and cleanup IDs are rejected.
    pub fn from_author(text: impl AsRef<str>) -> Result<Self, NameError> {
        let text = text.as_ref();
        check_name(text)?;
        Ok(Self(text.into()))
    }

    /// Returns the ID of the step that undoes this step's effect with the given confirmation
    /// number.
    pub fn undo_run(&self, confirmation: u32) -> Self {
        Self(format_compact!("{}{UNDO_MARK}{confirmation}", self.0))
    }

    /// Returns the original step and the confirmation number, if this is the ID of an undo step.
    pub fn undo_target(&self) -> Option<(Self, u32)> {
        let (step, confirmation) = self.0.split_once(UNDO_MARK)?;
        Some((Self(step.into()), confirmation.parse().ok()?))
    }

    /// Returns the ID of the step that runs this function's cleanup, if its task ends in `round`.
    pub fn cleanup_step(&self, round: u32) -> Self {
        Self(format_compact!("{}{CLEANUP_MARK}{round}", self.0))
    }

    /// Returns the function, if this is the ID of a cleanup step.
    pub fn cleanup_target(&self) -> Option<Self> {
        let (function, round) = self.0.split_once(CLEANUP_MARK)?;
        (!round.contains('.')).then(|| Self(function.into()))
    }

    /// Returns true for a cleanup step and for its calls.
    pub fn is_cleanup(&self) -> bool {
        self.0.contains(CLEANUP_MARK)
    }
}

/// Compares names byte by byte. Most are short or differ early, so this is faster than the general
/// slice comparison, and each command compares hundreds of them.
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let differ = one.iter().zip(other).find(|(one, other)| one != other);
    differ.map_or(one.len().cmp(&other.len()), |(one, other)| one.cmp(other))
}

/// Implements the string conversions and ordering that all identifiers share. Short identifiers are
/// stored inline and cloned without allocating, because every record key contains some.
macro_rules! text {
    ($type:ident, $read:path) => {
        impl $type {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl Ord for $type {
            fn cmp(&self, other: &Self) -> Ordering {
                compare(self.0.as_bytes(), other.0.as_bytes())
            }
        }

        impl PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = CompactString::deserialize(deserializer)?;
                $read(&text).map_err(D::Error::custom)
            }
        }

        impl TryFrom<String> for $type {
            type Error = NameError;
            fn try_from(text: String) -> Result<Self, NameError> {
                $read(&text)
            }
        }

        impl From<$type> for String {
            fn from(name: $type) -> String {
                name.0.into_string()
            }
        }
    };
}

macro_rules! name {
    ($(#[$doc:meta])* $type:ident) => { name! { $(#[$doc])* $type, checked by check_name } };
    ($(#[$doc:meta])* $type:ident, checked by $check:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Hash, JsonSchema)]
        #[schemars(with = "String", extend("pattern" = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$"))]
        pub struct $type(CompactString);

        text! { $type, $type::new }

        impl $type {
            /// Validates a name.
            pub fn new(text: impl AsRef<str>) -> Result<Self, NameError> {
                let text = text.as_ref();
                $check(text)?;
                Ok(Self(text.into()))
            }
        }
    };
}

name! {
    /// The ID of a step, unique within its plan. Undo steps have the reserved form `STEP~undo-N`.
    StepId, checked by check_step
}
name! {
    /// The name of a queue in which steps wait for a worker.
    Queue
}
name! {
    /// The name of an app, which owns its handlers on their queues, and its schedules.
    AppName
}
name! {
    /// The name of a handler, the code that a step's `uses` refers to.
    HandlerName
}
name! {
    /// The ID of a worker process. It changes every time the process starts.
    WorkerId
}

/// A version of an application's code. Workers that announce none share the default.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Build(CompactString);

text! { Build, Build::new }

impl Build {
    /// Leaves room for an image digest or a long tag.
    const BYTES_MAX: usize = 128;
    const UNVERSIONED: &str = "unversioned";

    /// Validates a build, which may be any tag, version or digest.
    pub fn new(text: impl AsRef<str>) -> Result<Self, NameError> {
        let (text, most) = (text.as_ref(), Self::BYTES_MAX);
        if (1..=most).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(Self(text.into()));
        }
        let shown = excerpt(text);
        Err(NameError(format!(
            "expected 1 to {most} ASCII characters without spaces, found `{shown}`"
        )))
    }

    pub fn is_default(&self) -> bool {
        self.0 == Self::UNVERSIONED
    }
}

impl Default for Build {
    fn default() -> Self {
        Self(CompactString::const_new(Self::UNVERSIONED))
    }
}

name! {
    /// The kind of a task, such as `release-notes`, chosen by its author.
    TaskKind
}

name! {
    /// The name of a metered quantity, such as `usd`, `tokens` or `attempts`.
    Meter
}

name! {
    /// A customer of the application, whose tasks, keys and limits are separate from all others.
    Tenant
}

/// One of the [`PARTITIONS`]. All keys of a partition share a Redis hash tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition(u8);

impl Partition {
    /// Returns `None` unless `number` is below [`PARTITIONS`].
    pub fn new(number: u8) -> Option<Self> {
        (number < PARTITIONS).then_some(Self(number))
    }

    pub fn number(self) -> u8 {
        self.0
    }

    /// Iterates over all partitions in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..PARTITIONS).map(Self)
    }
}

impl WorkerId {
    /// Generates a worker ID from 16 random bytes: `kind`, a dash and 13 characters, as in a task
    /// ID.
    pub fn random(kind: &str, bytes: [u8; 16]) -> Result<Self, NameError> {
        let mut text = format_compact!("{kind}-");
        push_letters(&mut text, &bytes);
        Self::new(text)
    }

    /// Returns the principal of a built-in worker with this ID. An SDK worker has its token's.
    pub fn builtin_principal(&self) -> Principal {
        Principal::new(format!("worker:{self}")).expect("a worker's ID is a name")
    }
}

/// Appends [`TASK_ID_CHARS`] Base32 characters.
fn push_letters(text: &mut CompactString, bytes: &[u8]) {
    let mut bits = bytes.iter().flat_map(|byte| (0..8).map(move |i| byte >> i & 1));
    for _ in 0..TASK_ID_CHARS {
        let index = bits.by_ref().take(5).fold(0, |sum, bit| sum << 1 | usize::from(bit));
        text.push(char::from(ALPHABET[index]));
    }
}

/// A task ID: `t`, the partition in two hex digits, `-` and 13 characters.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskId(CompactString);

impl TaskId {
    /// Derives a deterministic ID from a principal and its idempotency key.
    pub fn keyed(principal: &Principal, key: &str) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"standfast task\0");
        hash.update(principal.account().as_str().as_bytes());
        hash.update(b"\0");
        hash.update(key.as_bytes());
        Self::from_bytes(&hash.finalize()).placed_for(principal)
    }

    /// Generates an ID from 16 random bytes.
    pub fn random(bytes: [u8; 16]) -> Self {
        Self::from_bytes(&Sha256::digest(bytes))
    }

    /// Derives a deterministic ID for a child task from `names`, in its parent's partition.
    pub fn child<'a>(parent: &Self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"standfast child\0");
        hash.update(parent.as_str().as_bytes());
        for name in names {
            hash.update(b"\0");
            hash.update(name.as_bytes());
        }
        let mut text = CompactString::from(&parent.0[..PARTITION_CHARS]);
        push_letters(&mut text, &hash.finalize());
        Self(text)
    }

    /// Returns the ID to try next if an earlier task with the same cause still has this one.
    #[must_use]
    pub fn alternative(&self) -> Self {
        Self::child(self, ["~alternative"])
    }

    fn from_bytes(bytes: &[u8]) -> Self {
        let mut text = format_compact!("t{:02x}-", bytes[0] % PARTITIONS);
        push_letters(&mut text, &bytes[1..]);
        Self(text)
    }

    /// Parses and validates an ID.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let fault = || {
            let shown = excerpt(text);
            NameError(format!("expected a task ID such as `t07-4k9v2mq8r5x1c`, found `{shown}`"))
        };
        let (partition, rest) =
            text.strip_prefix('t').and_then(|t| t.split_once('-')).ok_or_else(fault)?;
        let number = u8::from_str_radix(partition, 16).map_err(|_| fault())?;
        let right = partition.len() == 2
            && number < PARTITIONS
            && partition.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase())
            && rest.len() == TASK_ID_CHARS
            && rest.bytes().all(|b| ALPHABET.contains(&b));
        if right { Ok(Self(text.into())) } else { Err(fault()) }
    }

    /// Returns the partition that stores all of the task's records.
    pub fn partition(&self) -> Partition {
        Partition(u8::from_str_radix(&self.0[1..3], 16).expect("checked when the id was made"))
    }
}

text! { TaskId, TaskId::parse }

/// A user, service, worker or group, such as `user:ana`, `service:billing`, `worker:w1` or
/// `group:finance`. A caller may also carry a tenant and an end user; see [`Principal::account`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, JsonSchema)]
#[schemars(with = "String")]
#[schemars(extend("pattern" = "^(user|service|worker|group):[A-Za-z0-9][A-Za-z0-9._@|+-]{0,119}$"))]
pub struct Principal(CompactString);

impl Principal {
    /// Parses `kind:name`, where `kind` is `user`, `service`, `worker` or `group`.
    pub fn new(text: impl AsRef<str>) -> Result<Self, NameError> {
        let text = text.as_ref();
        let right = text.split_once(':').is_some_and(|(kind, name)| {
            matches!(kind, "user" | "service" | "worker" | "group")
                && name.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric())
                && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._@|+-".contains(&b))
        });
        if right && text.len() <= PRINCIPAL_BYTES_MAX {
            return Ok(Self(text.into()));
        }
        let shown = excerpt(text);
        Err(NameError(format!(
            "expected `user:`, `service:`, `worker:` or `group:` and a name, found `{shown}`"
        )))
    }

    /// Parses user input, in which a name without a kind means a user.
    pub fn from_input(text: impl AsRef<str>) -> Result<Self, NameError> {
        let text = text.as_ref();
        match text.contains(':') {
            true => Self::new(text),
            // The error must show the original input.
            false => Self::new(["user:", text].concat()).or_else(|_| Self::new(text)),
        }
    }

    /// Returns the user of embedded mode, who owns the data file.
    pub fn local() -> Self {
        Self(CompactString::const_new("user:local"))
    }

    /// Returns the system principal, which timers, sweeps and recovery act as.
    pub fn system() -> Self {
        Self(CompactString::const_new("service:standfast"))
    }

    /// Returns true for a group. A group represents its members in plans, but is never an actor.
    pub fn is_group(&self) -> bool {
        self.0.starts_with("group:")
    }
}

text! { Principal, Principal::from_stored }

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_keyed_id_is_deterministic_and_scoped_to_its_principal() {
        let (ana, ben) = (Principal::new("user:ana").unwrap(), Principal::new("user:ben").unwrap());
        assert_eq!(TaskId::keyed(&ana, "k"), TaskId::keyed(&ana, "k"));
        assert_ne!(TaskId::keyed(&ana, "k"), TaskId::keyed(&ben, "k"));
    }

    #[test]
    fn a_task_id_round_trips_and_has_a_valid_partition() {
        for seed in 0..200u8 {
            let id = TaskId::random([seed; 16]);
            assert_eq!(TaskId::parse(id.as_str()), Ok(id.clone()));
            assert!(id.partition().number() < PARTITIONS);
        }
    }

    #[test]
    fn a_child_id_is_deterministic_and_shares_its_parents_partition() {
        let parent = TaskId::random([7; 16]);
        let child = |names: [&str; 2]| TaskId::child(&parent, names);
        assert_eq!(child(["a", "1"]), child(["a", "1"]));
        assert_eq!(TaskId::parse(child(["a", "1"]).as_str()), Ok(child(["a", "1"])));
        assert_eq!(child(["a", "1"]).partition(), parent.partition());
        let ids: BTreeSet<String> =
            [["a", "1"], ["a", "2"], ["a1", ""], ["b", "1"]].map(|at| child(at).into()).into();
        assert_eq!(ids.len(), 4);
    }

    #[test]
    fn names_sort_like_strings() {
        let texts = ["a", "b", "a1", "a10", "a2", "A", "a.b", "a-b", "a_b", "0", "aa", "a1b"];
        for one in texts {
            for other in texts {
                let names = [one, other].map(|text| StepId::new(text).unwrap());
                assert_eq!(names[0].cmp(&names[1]), one.cmp(other), "{one} {other}");
            }
        }
    }

    #[test]
    fn a_worker_id_encodes_its_kind_and_65_random_bits() {
        let of = |bytes| WorkerId::random("api", bytes).unwrap();
        assert_eq!(of([0; 16]).as_str(), "api-0000000000000");
        assert_eq!(of([0xff; 16]).as_str(), "api-zzzzzzzzzzzzz");
        let flipped = |bit: usize| {
            let mut bytes = [0b0101_0101; 16];
            bytes[bit / 8] ^= 1 << (bit % 8);
            of(bytes)
        };
        let ids: BTreeSet<WorkerId> = (0..65).map(flipped).collect();
        assert_eq!(ids.len(), 65);
        for id in &ids {
            let letters = id.as_str().strip_prefix("api-").unwrap();
            assert_eq!(letters.len(), 13, "{id}");
            assert!(letters.bytes().all(|letter| ALPHABET.contains(&letter)), "{id}");
        }
        assert!(WorkerId::random("a/b", [0; 16]).is_err());
    }

    #[test]
    fn invalid_names_are_rejected() {
        let long = "a".repeat(65);
        for text in ["", "a/b", "a:b", "a{b}c", "..", "%2F", "a b", "\n", "\0", "é", ".a", &long] {
            assert!(StepId::new(text).is_err(), "{text:?}");
            assert!(TaskId::parse(text).is_err(), "{text:?}");
        }
        for text in ["a", "A", "0", "null", "a.b_c-d", &"a".repeat(64)] {
            assert!(StepId::new(text).is_ok(), "{text:?}");
        }
    }

    #[test]
    fn principals_need_a_known_kind() {
        assert!(Principal::new("user:ana@example.org").is_ok());
        for text in ["ana", "robot:x", "user:", "user:a b", "user:a/b"] {
            assert!(Principal::new(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_principal_without_a_kind_defaults_to_user() {
        for (text, read) in [("ana", "user:ana"), ("user:ana", "user:ana"), ("group:a", "group:a")]
        {
            assert_eq!(Principal::from_input(text).unwrap().as_str(), read);
        }
        for text in ["", "a b", "robot:x", ":ana", "user:"] {
            let fault = Principal::from_input(text).unwrap_err().to_string();
            assert!(fault.ends_with(&format!("found `{text}`")), "{fault}");
        }
    }
}
