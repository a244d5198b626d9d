//! Keeps a fork from running on earlier generations that a rewind has replaced.
//!
//! A fork of a later generation counts the effects of the earlier ones as part of its own run.
//! After a rewind it would find them abandoned, and take their receipts for new effects.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::state::record::{Header, Key};

use crate::commands::fork::all_forks;
use crate::{Engine, EngineError};

impl Engine {
    /// Returns why a generation cannot be rewound, if an open fork of a later one keeps its work.
    #[boxed]
    pub(super) async fn find_open_heir(&self, of: &Header) -> Result<Option<String>, EngineError> {
        let successor = |header: &Header| header.continued().map(|it| it.task.clone());
        let mut pending = Vec::from_iter(successor(of).map(|task| (task, false)));
        let mut seen = BTreeSet::new();
        while let Some((task, is_fork)) = pending.pop() {
            let view = self.view(&task, &[Key::Header, Key::Forks]).await?;
            let (Ok(header), Ok(forks)) = (view.header(), view.forks()) else { continue };
            if is_fork && !header.state.is_final() {
                return Ok(Some(format!(
                    "task {task} continues from its results in a fork; wait for that, or cancel it"
                )));
            }
            pending.extend(successor(header).map(|next| (next, is_fork)));
            let forks = all_forks(self, &task, forks.to_vec()).await?.into_iter();
            pending.extend(forks.filter(|it| seen.insert(it.clone())).map(|fork| (fork, true)));
        }
        Ok(None)
    }
}
