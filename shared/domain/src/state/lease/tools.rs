//! Handlers and queues that a lease allows.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{HandlerName, Queue};

/// A handler or queue name, or a prefix that ends in `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ToolPattern(String);

/// The prefix of queue patterns.
const QUEUE: &str = "queue:";

impl ToolPattern {
    /// Parses a name, or a prefix followed by `*`. Queue patterns start with `queue:`.
    pub fn parse(text: &str) -> Option<Self> {
        let name = text.strip_prefix(QUEUE).unwrap_or(text);
        let is_name = |name: &str| crate::ids::check_name(name).is_ok();
        let known = match name.strip_suffix('*') {
            Some(start) => start.is_empty() || is_name(start),
            None => is_name(name),
        };
        known.then(|| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// True if it matches a name, or everything that another pattern matches.
    fn covers(&self, other: &str) -> bool {
        match self.0.strip_suffix('*') {
            Some(start) => other.starts_with(start),
            None => self.0 == other,
        }
    }
}

/// The handlers and queues that steps may use. An empty set allows nothing. Otherwise, a kind
/// (handlers or queues) without any pattern is unrestricted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ToolSet(BTreeSet<ToolPattern>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ToolKind {
    Handlers,
    Queues,
}

impl ToolSet {
    pub fn iter(&self) -> impl Iterator<Item = &ToolPattern> {
        self.0.iter()
    }

    /// True if a handler may run.
    pub fn allows_handler(&self, handler: &HandlerName) -> bool {
        self.allows(ToolKind::Handlers, handler.as_str())
    }

    /// True if a step may wait in a queue.
    pub fn allows_queue(&self, queue: &Queue) -> bool {
        self.allows(ToolKind::Queues, &format!("{QUEUE}{queue}"))
    }

    /// Adds a handler and a queue, unless they are already allowed.
    pub fn add(&mut self, handler: &HandlerName, queue: &Queue) {
        if !self.allows_handler(handler) {
            self.0.insert(ToolPattern(handler.to_string()));
        }
        if !self.allows_queue(queue) {
            self.0.insert(ToolPattern(format!("{QUEUE}{queue}")));
        }
    }

    /// True if it allows something that `other` does not.
    pub fn is_wider_than(&self, other: &Self) -> bool {
        let is_wider = |kind| match (self.patterns(kind), other.patterns(kind)) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(own), Some(most)) => !own.iter().all(|one| covered(one, &most)),
        };
        !self.0.is_empty() && (is_wider(ToolKind::Handlers) || is_wider(ToolKind::Queues))
    }

    /// Returns true if it allows something that is neither in `before` nor among the given names.
    /// `None` stands for all names.
    pub fn adds_beyond(
        &self,
        before: &Self,
        handlers: Option<&BTreeSet<HandlerName>>,
        queues: Option<&BTreeSet<Queue>>,
    ) -> bool {
        let adds = |kind, names: Vec<String>| {
            let Some(before) = before.patterns(kind) else { return false };
            let is_new = |one: &&ToolPattern| !covered(one, &before) && !names.contains(&one.0);
            self.patterns(kind).is_none_or(|own| own.iter().any(is_new))
        };
        let handlers = handlers.map(|all| all.iter().map(ToString::to_string).collect());
        let queues = queues.map(|all| all.iter().map(|it| format!("{QUEUE}{it}")).collect());
        handlers.is_some_and(|names| adds(ToolKind::Handlers, names))
            || queues.is_some_and(|names| adds(ToolKind::Queues, names))
    }

    /// Returns the intersection of two sets.
    pub fn within(&self, other: &Self) -> Self {
        let mut both = BTreeSet::new();
        for kind in [ToolKind::Handlers, ToolKind::Queues] {
            let common: Vec<&ToolPattern> = match (self.patterns(kind), other.patterns(kind)) {
                (None, None) => continue,
                (Some(limited), None) | (None, Some(limited)) => limited,
                (Some(own), Some(most)) => {
                    let own_within = own.iter().filter(|one| covered(one, &most));
                    own_within
                        .chain(most.iter().filter(|one| covered(one, &own)))
                        .copied()
                        .collect()
                }
            };
            if common.is_empty() {
                return Self::default();
            }
            both.extend(common.into_iter().cloned());
        }
        Self(both)
    }

    fn allows(&self, kind: ToolKind, name: &str) -> bool {
        self.patterns(kind).is_none_or(|own| own.iter().any(|one| one.covers(name)))
    }

    /// Returns the patterns of a kind, or `None` if that kind is unrestricted.
    fn patterns(&self, kind: ToolKind) -> Option<Vec<&ToolPattern>> {
        let is_of_kind =
            |one: &&ToolPattern| one.0.starts_with(QUEUE) == (kind == ToolKind::Queues);
        let own: Vec<&ToolPattern> = self.0.iter().filter(is_of_kind).collect();
        (!own.is_empty() || self.0.is_empty()).then_some(own)
    }
}

impl FromIterator<ToolPattern> for ToolSet {
    fn from_iter<I: IntoIterator<Item = ToolPattern>>(patterns: I) -> Self {
        Self(patterns.into_iter().collect())
    }
}

fn covered(one: &ToolPattern, by: &[&ToolPattern]) -> bool {
    by.iter().any(|other| other.covers(&one.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(patterns: &[&str]) -> ToolSet {
        patterns.iter().map(|text| ToolPattern::parse(text).unwrap()).collect()
    }

    #[test]
    fn a_set_is_wider_if_it_allows_anything_extra() {
        for (own, other, is_wider) in [
            (&["exec"][..], &["exec", "http"][..], false),
            (&["exec", "http"], &["exec"], true),
            (&["search.*"], &["search.web"], true),
            (&["search.web"], &["search.*"], false),
            (&[], &["exec"], false),
            (&["exec"], &[], true),
            (&["exec"], &["exec", "queue:gpu"], true), // now in every queue
            (&["exec", "queue:gpu"], &["exec"], false),
            (&["queue:gpu"], &["exec"], true),
        ] {
            assert_eq!(set(own).is_wider_than(&set(other)), is_wider, "{own:?} {other:?}");
        }
    }

    #[test]
    fn within_returns_the_intersection() {
        for (own, other, both) in [
            (&["exec", "http"][..], &["exec", "mail"][..], &["exec"][..]),
            (&["*"], &["exec"], &["exec"]),
            (&["exec"], &["queue:gpu"], &["exec", "queue:gpu"]),
            (&["exec"], &["http"], &[]),
            (&["exec", "queue:a"], &["exec", "queue:b"], &[]),
            (&[], &["exec"], &[]),
        ] {
            assert_eq!(set(own).within(&set(other)), set(both), "{own:?} {other:?}");
            assert_eq!(set(other).within(&set(own)), set(both), "{other:?} {own:?}");
        }
    }

    #[test]
    fn add_allows_a_forbidden_handler_and_queue() {
        let (exec, gpu) = (HandlerName::new("exec").unwrap(), Queue::new("gpu").unwrap());
        for mut tools in
            [set(&[]), set(&["http"]), set(&["queue:cpu"]), set(&["http", "queue:cpu"])]
        {
            assert!(!(tools.allows_handler(&exec) && tools.allows_queue(&gpu)), "{tools:?}");
            tools.add(&exec, &gpu);
            assert!(tools.allows_handler(&exec) && tools.allows_queue(&gpu), "{tools:?}");
        }
    }
}
