//! Which app owns a handler's name.
//!
//! A name on a queue belongs to the first named app that announces it. Unnamed apps are one app,
//! and own nothing: a named app takes their names over, because that is how an app gets its name.

use std::fmt;

use crate::ids::{AppName, Queue};

/// A worker has a handler whose name belongs to another app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameConflict {
    pub name: String,
    /// `None` for a conversation. Its name alone addresses it, so it is owned on every queue.
    pub queue: Option<Queue>,
    pub owner: AppName,
    /// The worker's app, if it has a name.
    pub claimant: Option<AppName>,
}

impl NameConflict {
    /// Fails unless a name with this `owner` is free for the app `claimant`.
    pub fn check(
        name: &str,
        queue: Option<&Queue>,
        owner: Option<&AppName>,
        claimant: Option<&AppName>,
    ) -> Result<(), Self> {
        let Some(owner) = owner.filter(|it| Some(*it) != claimant) else { return Ok(()) };
        let (name, queue) = (name.to_owned(), queue.cloned());
        Err(Self { name, queue, owner: owner.clone(), claimant: claimant.cloned() })
    }
}

impl fmt::Display for NameConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, queue, owner, claimant } = self;
        let (what, fix) = match queue {
            Some(queue) => (format!("`{name}` on queue `{queue}`"), "use another queue or name"),
            None => (format!("conversation `{name}`"), "rename the conversation"),
        };
        let claimant =
            claimant.as_ref().map_or("an unnamed app".into(), |it| format!("app `{it}`"));
        write!(
            f,
            "{what} belongs to app `{owner}`, so {claimant} cannot serve it; {fix}, or set the \
             app's `name` to `{owner}` if it is the same app. If `{owner}` no longer exists, run \
             `standfast workers --forget {owner}`"
        )
    }
}
