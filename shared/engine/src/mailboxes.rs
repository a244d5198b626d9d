//! Stores messages in [mailboxes](standfast_domain::mailbox), and passes them on to tasks.
//!
//! Every request ends by doing all the work that its mailbox has. The same happens after a commit
//! that begins a keyed wait or ends a keyed task, and when a timer shows that a process has died.

mod conversations;
mod draft;
mod payloads;
pub mod queries;
mod rewinds;
mod sending;
mod signals;
pub mod stream;
mod trimming;
mod turn_calls;

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::mailbox::{BY_KEY, Contents, key_id};
use standfast_domain::rules::TimerKind;
use standfast_domain::state::index::{TIMERS, TimerEntry};
use standfast_domain::state::record::{Key, MessageRef};
use standfast_domain::state::view::View;

use self::draft::{Draft, DraftError};
pub use self::sending::{NewMessage, Origin, PreparedMessage, SentMessage};
use crate::{Engine, EngineError, retry_on_conflict};

/// A change to a mailbox. All are idempotent.
#[derive(Clone, Copy)]
enum Request<'a> {
    Advance,
    /// Also removes this timer, unless it still applies.
    FireTimer(&'a TimerEntry),
    Send(&'a PreparedMessage, Origin),
    /// This task has returned without reading a signal.
    Return(&'a MessageRef, &'a TaskId),
    StopTurn(u64, &'a Principal),
    /// Closes the conversation that has this message.
    Close(u64, &'a Principal),
    /// This turn has been rewound.
    Rewind(&'a TaskId),
    /// Deletes the messages and states of a closed conversation.
    Erase,
}

impl Engine {
    /// Applies a request and does the resulting work. Returns `None` if there is no such mailbox.
    #[boxed]
    async fn change_mailbox<'e, 'r>(
        &'e self,
        id: &TaskId,
        request: Request<'r>,
    ) -> Result<Option<Draft<'e>>, EngineError>
    where
        'r: 'async_recursion,
    {
        let _lock = self.lock_mailbox(id).await;
        retry_on_conflict(|| async {
            let address =
                if let Request::Send(sent, _) = request { Some(&sent.address) } else { None };
            let Some(mut draft) = Draft::load(self, id, address).await? else {
                return Ok(Some(None));
            };
            match draft.apply(request).await {
                Ok(()) => Ok(Some(Some(draft))),
                Err(DraftError::Conflict) => Ok(None),
                Err(DraftError::Engine(error)) => Err(error),
            }
        })
        .await
    }

    /// Handles a timer of the kind `Mailbox` or `MailCheck`, and removes it.
    #[boxed]
    pub async fn fire_mail_timer(&self, timer: &TimerEntry) -> Result<(), EngineError> {
        if timer.kind == TimerKind::MailCheck {
            for mailbox in self.mailboxes_of(&timer.task).await? {
                self.change_mailbox(&mailbox, Request::Advance).await?;
            }
        } else if self.change_mailbox(&timer.task, Request::FireTimer(timer)).await?.is_some() {
            return Ok(());
        }
        let done = IndexChange::remove((TIMERS, timer.member()));
        self.change_indexes(Scope::Task(timer.task.clone()), vec![done]).await
    }

    /// Returns the mailboxes that may have work because of a task, by the age of their messages.
    async fn mailboxes_of(&self, task: &TaskId) -> Result<Vec<TaskId>, EngineError> {
        let read = |view: &View| {
            view.require([Key::Header, Key::Meta, Key::Signals])?;
            let header = view.header()?;
            if let Some(turn) = header.turn().filter(|_| header.state.is_final()) {
                return Ok((Some(turn.mailbox.clone()), BTreeSet::new()));
            }
            let awaited = view.signals()?.waits.into_iter().filter_map(|(signal, _)| signal.key);
            Ok((None, awaited.chain(view.meta()?.flow.task_key().cloned()).collect()))
        };
        let (conversation, keys) = match self.query(task, read).await {
            Err(error) if error.is_not_found() => return Ok(Vec::new()),
            found => found?,
        };
        let mut found = Vec::new();
        for key in keys {
            for id in self.all_linked_tasks(BY_KEY, &key_id(&key)).await? {
                if let Some(Contents::Signals(queue)) =
                    self.read_mailbox(&id).await?.map(|it| it.contents)
                {
                    found.extend(queue.waiting.first().map(|oldest| (oldest.sent_at, id)));
                }
            }
        }
        found.sort();
        Ok(found.into_iter().map(|(_, id)| id).chain(conversation).collect())
    }
}

impl Draft<'_> {
    async fn apply(&mut self, request: Request<'_>) -> Result<(), DraftError> {
        let is_conversation = self.mailbox.conversation().is_some();
        // The caller may have seen a turn end that the mailbox has yet to hear of.
        if is_conversation
            && matches!(request, Request::Send(..) | Request::StopTurn(..) | Request::Erase)
        {
            self.run_turns().await?;
        }
        match request {
            Request::Advance => {}
            Request::FireTimer(timer) => self.fired = Some(timer.member()),
            Request::Send(sent, origin) => self.append(sent, origin).await?,
            Request::Return(message, task) => self.take_back(message, task).await?,
            Request::StopTurn(number, by) => self.request_stop(number, by).await?,
            Request::Close(through, by) => {
                let (through, now) = (through.min(self.mailbox.next - 1), self.now);
                self.conversation().close(through, by.clone(), now);
            }
            Request::Rewind(task) => self.rewind(task).await?,
            Request::Erase => return self.erase().await,
        }
        match is_conversation {
            true => self.run_turns().await?,
            false => self.deliver_signals().await?,
        }
        if matches!(request, Request::FireTimer(_)) {
            self.trim(self.now).await?;
        }
        self.finish().await
    }
}
