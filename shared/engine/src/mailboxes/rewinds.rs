//! Moves a conversation back to a turn that has been rewound.

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::mailbox::conversation::Stage;
use standfast_domain::mailbox::{Mailbox, MessageStatus};
use standfast_domain::rules::lineage::LineageCommand;
use standfast_domain::state::record::Turn;
use standfast_domain::state::view::View;

use super::Request;
use super::draft::{Draft, DraftError, MESSAGES_PER_CALL};
use crate::{Engine, EngineError, streams};

impl Engine {
    /// Returns the tasks of the turns after one.
    #[boxed]
    pub(crate) async fn later_turns(&self, turn: &Turn) -> Result<Vec<TaskId>, EngineError> {
        let (mailbox, mut tasks) = (self.read_mailbox(&turn.mailbox).await?, Vec::new());
        let conversation = mailbox.as_ref().and_then(Mailbox::conversation);
        let Some(conversation) = conversation else { return Ok(tasks) };
        let is_closed = turn.number <= conversation.closed_through()
            && conversation.turn.as_ref().is_none_or(|it| it.number != turn.number);
        let is_starting = conversation.turn.as_ref().is_some_and(|it| it.stage == Stage::Starting);
        let end = conversation.reached + u64::from(!is_starting);
        let end = if is_closed { conversation.closed_through() + 1 } else { end };
        for from in (turn.number + 1..end).step_by(MESSAGES_PER_CALL as usize) {
            let messages = self.read_messages(&turn.mailbox, from..end).await?.into_iter();
            tasks.extend(
                messages
                    .filter(|(_, it)| it.status == MessageStatus::Delivered)
                    .filter_map(|(_, it)| it.task),
            );
        }
        if is_closed {
            // The turn replaces no more of them, but still waits for those that it is stopping.
            for task in std::mem::take(&mut tasks) {
                let header = self.read_header(&task).await?;
                tasks.extend(header.filter(|it| it.lineage().superseded.is_some()).map(|_| task));
            }
        }
        Ok(tasks)
    }

    /// Rejects the rewind of a turn that is no longer part of its conversation.
    #[boxed]
    pub(crate) async fn check_turn_rewind(
        &self,
        task: &TaskId,
        turn: &Turn,
        is_retry: bool,
    ) -> Result<(), EngineError> {
        let mailbox = self.read_mailbox(&turn.mailbox).await?;
        let message = self.read_message(&turn.mailbox, turn.number).await?;
        let why = match mailbox.as_ref().and_then(Mailbox::conversation) {
            None => "its conversation has been deleted".to_owned(),
            Some(it) if let Some(why) = it.rewind_refusal(task, turn, message.as_ref()) => {
                why.to_owned()
            }
            Some(it) if is_retry && it.turn.as_ref().is_some_and(|latest| latest.task != *task) => {
                format!(
                    "its conversation has gone on; to repeat the later turns too, run `standfast \
                     rewind {task}/main`"
                )
            }
            Some(_) => return Ok(()),
        };
        Err(CommandRejection::RewindRefused(why).into())
    }

    /// Makes a rewound turn the latest one, so that no other starts. If a concurrent command has
    /// made that impossible, the turn is cancelled.
    #[boxed]
    pub(crate) async fn rewind_conversation(
        &self,
        task: &TaskId,
        turn: &Turn,
    ) -> Result<(), EngineError> {
        let draft = self.change_mailbox(&turn.mailbox, Request::Rewind(task)).await?;
        if draft.is_none_or(|it| it.subject.is_none()) {
            let why = "its conversation was closed, or rewound to an earlier turn";
            self.cancel_as_system(task, why.to_owned()).await?;
            // Otherwise it was running, and the rewind that replaces it waits for its cleanup.
            let message = self.read_message(&turn.mailbox, turn.number).await?;
            if message.is_none_or(|it| it.settled_at.is_some()) {
                self.command_lineage(task, LineageCommand::AbandonTurn).await?;
            }
        }
        Ok(())
    }

    /// Returns true if the next turn needs an ended one's workspace or ledger.
    #[boxed]
    pub(crate) async fn is_turn_needed(
        &self,
        task: &TaskId,
        turn: &Turn,
    ) -> Result<bool, EngineError> {
        let mailbox = self.read_mailbox(&turn.mailbox).await?;
        let Some(latest) = mailbox.as_ref().and_then(|it| it.conversation()?.turn.as_ref()) else {
            return Ok(false);
        };
        let source = latest.previous.as_ref().unwrap_or(&latest.task);
        Ok([source, &latest.task].contains(&task)
            || self.read_header(source).await?.is_some_and(|it| it.lineage().needs(task)))
    }
}

impl Draft<'_> {
    pub(super) async fn rewind(&mut self, task: &TaskId) -> Result<(), DraftError> {
        self.create_turn().await?;
        let read = |view: &View| Ok((view.header()?.clone(), view.input()?["message"].clone()));
        let (header, payload) = self.engine.query(task, read).await?;
        let Some(turn) = header.turn() else { return Ok(()) };
        let current =
            self.conversation().turn.as_ref().filter(|it| it.task == *task).map(|it| it.rewinds);
        // A late request must not go back to a turn that has already run again.
        if header.rewinding_turn().is_some() && current != Some(turn.rewinds) {
            let (message, last) =
                (self.engine.read_message(&self.id, turn.number).await?, self.mailbox.next - 1);
            // A closing conversation waits for its latest turn, and so must follow that one's
            // rewind.
            if current.is_none()
                && self.conversation().rewind_refusal(task, turn, message.as_ref()).is_some()
            {
                return Ok(());
            }
            self.conversation().rewind(task, turn, last);
            let stream_from = streams::last_id(self.engine, task).await?;
            self.set_payload(turn.number, payload).await?;
            let message = self.message(turn.number).await?;
            (message.settled_at, message.stream_from) = (None, stream_from);
        }
        self.subject = Some(turn.number);
        Ok(())
    }
}
