//! Starts, stops and finishes the turns of a conversation.

use async_recursion::async_recursion as boxed;
use serde::Deserialize;
use serde_json::{Value, json};
use standfast_domain::commit::{Guard, Scope};
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::mailbox::conversation::{CurrentTurn, Stage, TurnResult, personal_stop};
use standfast_domain::mailbox::{MessageStatus, TurnStop};
use standfast_domain::patch::Patch;
use standfast_domain::rules::Command;
use standfast_domain::rules::fork::Inheritance;
use standfast_domain::rules::lineage::after_turn;
use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{Key, Lineage, Record};
use standfast_expressions::json_bytes;

use super::Request;
use super::draft::{Draft, DraftError, MESSAGES_PER_CALL};
use crate::runtime::versioned;
use crate::{Engine, EngineError};

impl Engine {
    /// Stops the turn that has or will have a message. Returns false if that has already ended.
    pub async fn stop_turn(
        &self,
        mailbox: &TaskId,
        number: u64,
        by: &Principal,
    ) -> Result<bool, EngineError> {
        let draft = self.change_mailbox(mailbox, Request::StopTurn(number, by)).await?;
        Ok(draft.is_some_and(|it| it.subject.is_some()))
    }

    /// Closes a conversation after the message `through`. Later ones begin a new conversation.
    pub async fn close_conversation(
        &self,
        mailbox: &TaskId,
        through: u64,
        by: &Principal,
    ) -> Result<(), EngineError> {
        self.change_mailbox(mailbox, Request::Close(through, by)).await?;
        Ok(())
    }
}

impl Draft<'_> {
    /// Returns when a turn is running, or no message is left.
    #[boxed]
    pub(super) async fn run_turns(&mut self) -> Result<(), DraftError> {
        loop {
            self.create_turn().await?;
            if let Some(turn) = self.conversation().open_turn().cloned() {
                match self.engine.read_consistent(&turn.task, |view| turn.result(view)).await? {
                    (Some(result), _) => self.finish_turn(&turn, result).await?,
                    (None, _) => return self.stop_if_due(&turn).await,
                }
            }
            let now = self.now;
            if self.mailbox.waiting() == 0 {
                self.conversation().expire(now);
            }
            if self.conversation().closing().is_some() {
                self.discard_messages().await?;
            } else if self.mailbox.waiting() > 0 {
                self.begin_turn().await?;
            } else {
                return Ok(());
            }
            self.flush().await?;
        }
    }

    async fn begin_turn(&mut self) -> Result<(), DraftError> {
        let (id, number) = (self.id.clone(), self.conversation().cursor + 1);
        let mut message = self.message(number).await?.clone();
        if let (Some(replaced), None) = (&message.task, &message.stop) {
            message.stop = self.engine.query(replaced, personal_stop).await?;
        }
        let task = self.engine.unused_id(message.turn_id(&id)).await?;
        self.conversation().begin_turn(task, &mut message);
        *self.message(number).await? = message;
        self.note_interruption(number).await
    }

    /// Creates the task of a turn that is starting. Idempotent.
    pub(super) async fn create_turn(&mut self) -> Result<(), DraftError> {
        let starting = self.conversation().turn.clone().filter(|it| it.stage == Stage::Starting);
        let Some(CurrentTurn { number, task, previous, .. }) = starting else { return Ok(()) };
        let (id, message) = (self.id.clone(), self.whole_message(number).await?);
        let lineage = self.conversation().lineage(&id, &message);
        let inherited = match &previous {
            Some(previous) => self.inherit(previous, &lineage).await?,
            None => Inheritance::of_lineage(lineage, Vec::new()),
        };
        let mut submission = message.submission().expect("every message of a conversation has one");
        submission.inherited = Some(Box::new(inherited));
        self.engine.create_successor(previous.as_ref().unwrap_or(&id), &task, submission).await?;
        crate::ports::crash::point("mailbox.delivered");
        if let Some(turn) = &mut self.conversation().turn {
            (turn.stage, turn.previous) = (Stage::Running, None);
        }
        Ok(())
    }

    async fn inherit(&self, turn: &TaskId, lineage: &Lineage) -> Result<Inheritance, EngineError> {
        self.engine.query(turn, |view| after_turn(view, lineage.clone())).await
    }

    async fn note_interruption(&mut self, turn: u64) -> Result<(), DraftError> {
        let next = self.mailbox.next;
        if let Some(number) = self.conversation().interrupter().filter(|it| *it < next) {
            let by = self.message(number).await?.sent_by.clone();
            let reason = format!("interrupted by message {number}");
            self.message(turn).await?.stop.get_or_insert(TurnStop { by, reason });
        }
        Ok(())
    }

    async fn stop_if_due(&mut self, turn: &CurrentTurn) -> Result<(), DraftError> {
        self.note_interruption(turn.number).await?;
        let reason = "its conversation was closed".to_owned();
        let closing =
            self.conversation().closing().map(|it| TurnStop { by: it.by.clone(), reason });
        let may_defer = closing.is_none();
        if let Some(TurnStop { by, reason }) =
            closing.or(self.message(turn.number).await?.stop.clone())
        {
            self.flush().await?;
            self.engine
                .execute(&turn.task, Command::StopTurn { reason, may_defer }, by, Vec::new())
                .await?;
        }
        Ok(())
    }

    pub(super) async fn request_stop(
        &mut self,
        number: u64,
        by: &Principal,
    ) -> Result<(), DraftError> {
        let Some(turn) = self.conversation().open_turn().cloned() else { return Ok(()) };
        if (turn.number..self.mailbox.next).contains(&number) {
            let header = self.engine.read_header(&turn.task).await?;
            let has_taken =
                header.is_some_and(|it| it.turn().is_some_and(|it| number <= it.cursor()));
            let number = if has_taken { turn.number } else { number };
            let stop = TurnStop { by: by.clone(), reason: String::new() };
            self.message(number).await?.stop.get_or_insert(stop);
            self.subject = Some(number);
        }
        Ok(())
    }

    async fn finish_turn(
        &mut self,
        turn: &CurrentTurn,
        result: TurnResult,
    ) -> Result<(), DraftError> {
        // The turn has read a message that arrived after this draft was loaded.
        if result.cursor >= self.mailbox.next {
            return Err(DraftError::Conflict);
        }
        let own = self.settle(turn.number, MessageStatus::Delivered).await?;
        own.stop.take_if(|_| !result.is_cancelled);
        let (state_from, now) = (own.state_from, self.now);
        for number in turn.number + 1..=result.cursor {
            let taken = self.settle(number, MessageStatus::Steered).await?;
            (taken.task, taken.has_started, taken.state_from) =
                (Some(turn.task.clone()), false, state_from);
        }
        if let Some(patch) = result.patch {
            self.save_state(patch).await?;
        }
        let conversation = self.conversation();
        conversation.turn = Some(CurrentTurn { stage: Stage::Finished, ..turn.clone() });
        (conversation.cursor, conversation.active_at) = (result.cursor, now);
        Ok(())
    }

    /// Stores a patch, or the whole state if that is much smaller than its patches.
    async fn save_state(&mut self, mut patch: Value) -> Result<(), DraftError> {
        let (mut log, id) = (self.conversation().state.clone(), &self.id);
        let (bytes, mut is_whole) = (json_bytes(&patch) as u64, patch.get("copies").is_none());
        if is_whole {
            log.whole_bytes = bytes;
        } else if let Some(version) = log.current.filter(|_| !log.can_append(bytes)) {
            let before = self.engine.query(id, |view| view.conversation_state(id, version)).await?;
            // An invalid patch is stored as it is, so that the next turn fails and says why.
            let whole = Patch::deserialize(&patch).ok().and_then(|it| it.apply(before).ok());
            log.whole_bytes = whole.as_ref().map_or(0, json_bytes) as u64;
            is_whole = !log.can_append(bytes);
            patch = whole.filter(|_| is_whole).map_or(patch, |value| json!({ "value": value }));
        }
        let number = log.push(json_bytes(&patch) as u64, is_whole);
        self.writes.insert(Key::State(number).field(), Some(versioned::encode(&patch)));
        self.conversation().state = log;
        Ok(())
    }

    /// Discards some messages of a closed conversation. After the last, it can begin again.
    async fn discard_messages(&mut self) -> Result<(), DraftError> {
        let (cursor, through) = (self.conversation().cursor, self.conversation().closed_through());
        for number in cursor + 1..=through.min(cursor + MESSAGES_PER_CALL) {
            self.settle(number, MessageStatus::Discarded).await?.task = None;
            self.conversation().cursor = number;
        }
        if self.conversation().cursor >= through {
            self.mailbox.note_settled(self.now);
            self.conversation().finish_closing();
            self.write_budget().await?;
        }
        Ok(())
    }

    /// Sets the limits of the lease that all turns share. A new conversation has spent nothing.
    pub(super) async fn write_budget(&mut self) -> Result<(), DraftError> {
        let field = Key::Lease.field();
        let (lease, version) =
            self.engine.load_shared::<LeaseState>(Scope::Task(self.id.clone()), &field).await?;
        let mut lease = lease.unwrap_or_default();
        lease.terms.limits = self.conversation().options.budget.clone();
        if self.conversation().turn.is_none() {
            lease.below.spent = Default::default();
        }
        self.guards.push(Guard::new(&field, version));
        self.writes.insert(field, Some(Record::Lease(Box::new(lease)).encode()));
        Ok(())
    }
}
