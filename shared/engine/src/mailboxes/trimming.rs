//! Deletes old messages and states. A mailbox disappears with its last message.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::GENERATIONS;
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;

use super::Request;
use super::draft::{Draft, DraftError, MESSAGES_PER_CALL};
use crate::RequestError;
use crate::commands::purge::Purge;

impl Purge<'_> {
    /// Deletes a closed conversation with its turns. An interrupted request can be repeated.
    #[boxed]
    pub async fn conversation(&self, mailbox: &TaskId) -> Result<(), RequestError> {
        let draft = self.engine.change_mailbox(mailbox, Request::Advance).await?;
        if draft.is_some_and(|mut it| it.conversation().turn.is_some()) {
            let why = "cannot purge an open conversation; close it, and wait for its turn to end";
            return Err(RequestError::NotApplicable(why.to_owned()));
        }
        for turn in self.engine.all_linked_tasks(GENERATIONS, mailbox).await? {
            match self.task(&turn).await {
                Err(RequestError::Engine(error)) if error.is_not_found() => {}
                purged => drop(purged?),
            }
        }
        self.engine.change_mailbox(mailbox, Request::Erase).await?;
        Ok(())
    }
}

impl Draft<'_> {
    /// Deletes some of the records that are due by `until`. The timer stays due while more are.
    pub(super) async fn trim(&mut self, until: Time) -> Result<(), DraftError> {
        if self.mailbox.trim_at.is_none_or(|at| at > until) {
            return Ok(());
        }
        self.flush().await?;
        let (first, mut states_from) = (self.mailbox.first, u64::MAX);
        self.mailbox.trim_at = None;
        for number in first..self.mailbox.next {
            let message = self.message(number).await?.clone();
            let due = self.mailbox.deletable_at(number, &message);
            if due.is_none_or(|at| at > until) || number - first == MESSAGES_PER_CALL {
                (self.mailbox.trim_at, states_from) = (due, message.state_from);
                break;
            }
            self.remove(number);
            self.mailbox.first += 1;
        }
        let Some(log) = self.mailbox.conversation().map(|it| it.state.clone()) else {
            return Ok(());
        };
        let unused = log.first..states_from.min(log.next);
        for number in unused.clone().take(4 * MESSAGES_PER_CALL as usize) {
            self.writes.insert(Key::State(number).field(), None);
            self.conversation().state.first += 1;
        }
        if self.conversation().state.first < unused.end {
            self.mailbox.trim_at = Some(self.now);
        }
        Ok(())
    }

    pub(super) async fn erase(&mut self) -> Result<(), DraftError> {
        while self.conversation().turn.is_none() && self.mailbox.trim_at.is_some() {
            self.trim(Time(i64::MAX)).await?;
        }
        self.finish().await
    }
}
