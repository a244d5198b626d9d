//! Runs the messages of a mailbox as turns, one at a time.
//!
//! ```text
//! starting ──(its task exists)──▶ running ──(its task has ended)──▶ finished ──▶ the next message
//!                                    ▲                                  │
//!                                    └──(this or an earlier turn is rewound)
//! ```
//!
//! A turn has the number of its message. What it has consumed and changed is in its own journal,
//! and is copied here when it ends. A rewind therefore only has to move the cursor back.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::message::{Message, MessageStatus, TurnStop};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{Principal, TaskId};
use crate::plan::{BusyPolicy, ConversationOptions};
use crate::state::outcome::Payload;
use crate::state::record::{Key, Lineage, Phase, StateVersion, TaskOutcome, Turn, TurnCall};
use crate::state::view::View;
use crate::time::Time;

/// The number of rewinds that a stream can catch up with. After more, it starts over.
const REWINDS_KEPT: usize = 16;
/// The size below which patches are not worth replacing by a whole value.
const PATCH_BYTES_MIN: u64 = 2 * 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversation {
    /// The options of the latest message, so that they follow deployments.
    pub options: ConversationOptions,
    /// The last message that has started a turn, or that a finished turn has consumed.
    pub cursor: u64,
    /// The latest turn since it was last closed.
    pub turn: Option<CurrentTurn>,
    pub state: StateLog,
    /// The time of the last message or the end of the last turn.
    pub active_at: Time,
    /// The latest request to close it. Later messages begin with the initial state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<Closed>,
    /// The last turn that has started, including those that a rewind is replacing.
    pub reached: u64,
    /// The last message that had arrived at the latest rewind.
    pub reoffered_through: u64,
    pub rewinds: u64,
    /// The turns of the latest rewinds, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rewound: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentTurn {
    pub number: u64,
    pub task: TaskId,
    /// [`Turn::rewinds`], when the mailbox last heard of it.
    pub rewinds: u32,
    pub stage: Stage,
    /// The turn that it inherits from.
    pub previous: Option<TaskId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    Starting,
    Running,
    Finished,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    /// The last message of the closed conversation.
    pub through: u64,
    /// The system, if it has expired.
    pub by: Principal,
    pub at: Time,
    /// False until its turn has ended and its other messages are discarded.
    pub is_complete: bool,
}

/// The records that hold the versions of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateLog {
    /// The state after the last finished turn. `None` for the initial one.
    pub current: Option<StateVersion>,
    /// The numbers of the stored records are `first..next`.
    pub first: u64,
    pub next: u64,
    /// The size of the current version's records, in bytes.
    pub bytes: u64,
    /// The size of the whole state when it was last measured.
    pub whole_bytes: u64,
}

impl StateLog {
    /// Returns true if a patch of this size can follow the last record. Otherwise the whole state
    /// is stored, so that reading it takes at most about twice its size.
    pub fn can_append(&self, bytes: u64) -> bool {
        self.current.is_some_and(|it| it.last + 1 == self.next)
            && self.bytes + bytes <= 2 * self.whole_bytes + PATCH_BYTES_MIN
    }

    /// Adds a record and returns its number.
    pub fn push(&mut self, bytes: u64, is_whole: bool) -> u64 {
        let (last, earlier) = (self.next, self.current.filter(|_| !is_whole));
        self.current = Some(StateVersion { first: earlier.map_or(last, |it| it.first), last });
        self.bytes = earlier.map_or(0, |_| self.bytes) + bytes;
        self.next += 1;
        last
    }
}

/// What an ended turn leaves to its conversation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TurnResult {
    /// The last message that it has consumed.
    pub cursor: u64,
    /// The change to the state.
    pub patch: Option<Value>,
    pub is_cancelled: bool,
}

impl CurrentTurn {
    /// Returns the result, unless its task is open or has been rewound since.
    pub fn result(&self, view: &View) -> Result<Option<TurnResult>, DecideError> {
        let header = view.header()?;
        let turn = header.turn().filter(|turn| turn.rewinds == self.rewinds);
        let (Some(turn), Phase::Ended { ending, .. }) = (turn, header.phase) else {
            return Ok(None);
        };
        // The changes of a failed turn could make every later one fail too. But without the record
        // of a side effect, the next turn could repeat it.
        let is_kept = ending != TaskOutcome::Failed || header.effects > 0 || header.children > 0;
        let saved = match turn.call(TurnCall::Save).filter(|_| is_kept) {
            Some(call) => view.output(call, view.step(call)?.round)?,
            None => None,
        };
        let patch = match saved {
            Some(Payload::Inline(patch)) => Some(patch.clone()),
            _ => None,
        };
        Ok(Some(TurnResult {
            cursor: turn.cursor(),
            patch,
            is_cancelled: ending == TaskOutcome::Cancelled,
        }))
    }
}

/// Returns the stop of a turn that a person has cancelled. It also applies to its replacement.
pub fn personal_stop(turn: &View) -> Result<Option<TurnStop>, DecideError> {
    turn.require([Key::Gate])?;
    let stop = turn.gate()?.stop.filter(|stop| stop.by != Principal::system());
    Ok(stop.map(|it| TurnStop { reason: it.reason.unwrap_or_default(), by: it.by }))
}

impl Conversation {
    pub fn closed_through(&self) -> u64 {
        self.closed.as_ref().map_or(0, |it| it.through)
    }

    pub fn closing(&self) -> Option<&Closed> {
        self.closed.as_ref().filter(|it| !it.is_complete)
    }

    pub fn open_turn(&self) -> Option<&CurrentTurn> {
        self.turn.as_ref().filter(|turn| turn.stage != Stage::Finished)
    }

    pub fn expires_at(&self) -> Option<Time> {
        let is_idle = self.turn.is_some() && self.open_turn().is_none() && self.closing().is_none();
        self.options.expires.filter(|_| is_idle).map(|span| self.active_at.after(span))
    }

    pub(super) fn admit(&mut self, number: u64, message: &Message) -> Result<(), CommandRejection> {
        let options = message.start.as_ref().and_then(|it| it.plan.flow.conversation.as_deref());
        let options = options.cloned().unwrap_or_default();
        let is_busy = self.open_turn().is_some() || self.cursor + 1 < number;
        if options.busy == BusyPolicy::Reject && is_busy && self.closed_through() + 1 < number {
            return Err(CommandRejection::ConversationBusy(number - 1));
        }
        if self.cursor + 1 == number {
            self.expire(message.sent_at);
        }
        (self.options, self.active_at) = (options, message.sent_at);
        Ok(())
    }

    /// Closes it if it has been idle for too long. No message may be waiting.
    pub fn expire(&mut self, now: Time) {
        if self.expires_at().is_some_and(|at| at <= now) {
            self.close(self.cursor, Principal::system(), now);
        }
    }

    /// Begins to close the conversation that has the messages up to `through`. Idempotent.
    pub fn close(&mut self, through: u64, by: Principal, at: Time) {
        if through > self.closed_through() {
            // A later message that has begun its turn has seen the old state. One that a rewind
            // offers again could repeat its side effects, since the ledger ends here.
            let through = through.max(self.cursor).max(self.reoffered_through);
            self.closed = Some(Closed { through, by, at, is_complete: false });
        }
    }

    pub fn finish_closing(&mut self) {
        if let Some(closed) = &mut self.closed {
            // Later messages may have steered its last turn.
            (closed.through, closed.is_complete) = (closed.through.max(self.cursor), true);
        }
        (self.turn, self.state.current) = (None, None);
    }

    /// Assigns a task to the next message.
    pub fn begin_turn(&mut self, task: TaskId, message: &mut Message) {
        let number = self.cursor + 1;
        let previous = self.turn.take().map(|it| it.task);
        (message.status, message.settled_at) = (MessageStatus::Delivered, None);
        (message.task, message.has_started) = (Some(task.clone()), true);
        message.state_from = self.state.current.map_or(self.state.next, |it| it.first);
        message.stream_from = 0;
        self.turn =
            Some(CurrentTurn { number, task, rewinds: 0, stage: Stage::Starting, previous });
        (self.cursor, self.reached) = (number, number);
    }

    /// Returns the lineage of the turn that is starting.
    pub fn lineage(&self, mailbox: &TaskId, message: &Message) -> Lineage {
        let turn = Turn {
            mailbox: mailbox.clone(),
            number: self.cursor,
            state: self.state.current,
            rewinds: 0,
            calls: Vec::new(),
            pending_stop: message.stop.as_ref().map(|it| it.reason.clone()),
            is_unsaved: false,
        };
        Lineage {
            turn: Some(Box::new(turn)),
            conversation_budget: (!self.options.budget.is_empty()).then(|| mailbox.clone()),
            ..Lineage::default()
        }
    }

    /// Returns the number of the message that interrupts the current turn once it exists. Those
    /// that a rewind offers again have interrupted already.
    pub fn interrupter(&self) -> Option<u64> {
        (self.options.busy == BusyPolicy::Interrupt)
            .then(|| self.cursor.max(self.reoffered_through) + 1)
    }

    /// Returns true if the running turn may take a later message. One that has had a turn of its
    /// own gets one again after a rewind.
    pub fn may_steer(&self, message: &Message) -> bool {
        self.options.busy == BusyPolicy::Steer
            && self.closing().is_none()
            && message.stop.is_none()
            && message.status != MessageStatus::Delivered
    }

    /// Returns why a turn cannot run again. `message` is its own, unless that was deleted.
    pub fn rewind_refusal(
        &self,
        task: &TaskId,
        turn: &Turn,
        message: Option<&Message>,
    ) -> Option<&'static str> {
        match message {
            _ if turn.number <= self.closed_through() => Some("its conversation has been closed"),
            None => Some("the retention of its message has expired"),
            Some(it) if turn.number > self.cursor || it.task.as_ref() != Some(task) => {
                Some("a rewind of an earlier turn has replaced it")
            }
            Some(_) => None,
        }
    }

    /// Makes a rewound turn the current one. `last` is the number of the latest message.
    pub fn rewind(&mut self, task: &TaskId, turn: &Turn, last: u64) {
        let Turn { number, rewinds, state, .. } = *turn;
        self.turn = Some(CurrentTurn {
            number,
            task: task.clone(),
            rewinds,
            stage: Stage::Running,
            previous: None,
        });
        (self.cursor, self.reoffered_through, self.state.current) = (number, last, state);
        self.rewinds += 1;
        self.rewound.push(number);
        self.rewound.drain(..self.rewound.len().saturating_sub(REWINDS_KEPT));
    }

    /// Returns the earliest turn that has run again since there had been `seen` rewinds.
    pub fn rewound_since(&self, seen: u64) -> Option<u64> {
        let missed = self.rewinds.saturating_sub(seen) as usize;
        match self.rewound.len().checked_sub(missed) {
            Some(known) => self.rewound[known..].iter().min().copied(),
            None => Some(self.closed_through() + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_covers_the_messages_that_a_rewind_offers_again() {
        let mut conversation =
            Conversation { cursor: 1, reoffered_through: 3, ..Default::default() };
        conversation.close(2, Principal::system(), Time(1));
        assert_eq!(conversation.closed_through(), 3);
    }

    #[test]
    fn closing_covers_the_messages_that_steered_the_last_turn() {
        let mut conversation = Conversation { cursor: 1, ..Default::default() };
        conversation.close(1, Principal::system(), Time(1));
        conversation.cursor = 2;
        conversation.finish_closing();
        assert_eq!(conversation.closed_through(), 2);
    }
}
