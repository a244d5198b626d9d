//! Starts the receivers of signals, delivers signals to waits, and expires the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::mailbox::MessageStatus;
use standfast_domain::mailbox::signals::{Assignment, Matches, Receiver};
use standfast_domain::rules::{Command, MessageDelivery};
use standfast_domain::state::hold::SignalName;
use standfast_domain::state::record::MessageRef;
use standfast_domain::state::view::View;

use super::Request;
use super::draft::{Draft, DraftError, MESSAGES_PER_CALL};
use crate::{Engine, EngineError};

/// The latest generation of each open receiver.
type Receivers = BTreeMap<TaskId, TaskId>;

impl Engine {
    /// Puts signals back into their mailboxes, because their function has returned without them.
    #[boxed]
    pub async fn return_unread(&self, task: &TaskId, waits: &[StepId]) -> Result<(), EngineError> {
        for wait in waits {
            if let Some(it) = self.query(task, |view| Ok(view.step(wait)?.message.clone())).await? {
                self.change_mailbox(&it.mailbox, Request::Return(&it, task)).await?;
            }
        }
        Ok(())
    }
}

impl Draft<'_> {
    #[boxed]
    pub(super) async fn deliver_signals(&mut self) -> Result<(), DraftError> {
        loop {
            self.finish_delivery().await?;
            if self.queue().waiting.is_empty() {
                return Ok(());
            }
            // A wait that begins after the search must find the signals.
            self.flush().await?;
            let receivers = self.check_receivers().await?;
            if self.assign_receivers().await? || self.expire().await? {
                continue;
            }
            let Some(assignment) = self.find_wait(&receivers).await? else { return Ok(()) };
            self.queue().delivery = Some(assignment);
            self.flush().await?;
        }
    }

    async fn finish_delivery(&mut self) -> Result<(), DraftError> {
        let Some(Assignment { number, task, wait }) = self.queue().delivery.take() else {
            return Ok(());
        };
        let (mailbox, key) = (self.id.clone(), Some(self.mailbox.address.key.clone()));
        let message = self.whole_message(number).await?;
        let delivery = MessageDelivery {
            message: MessageRef { mailbox, number, sent_at: message.sent_at },
            signal: SignalName {
                name: message.signal.as_ref().map(|it| it.name.clone()).unwrap_or_default(),
                key,
            },
            payload: message.payload,
            wait,
        };
        let (command, by) = (Command::DeliverMessage(Box::new(delivery)), message.sent_by);
        let (status, note) = match self.engine.execute(&task, command, by, Vec::new()).await {
            Ok(_) => (MessageStatus::Delivered, None),
            Err(error) if error.is_not_found() => (
                MessageStatus::Expired,
                Some(format!("task {task} was deleted, and may have received it")),
            ),
            Err(EngineError::Refused(_)) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        crate::ports::crash::point("mailbox.delivered");
        self.queue().delivered(number);
        let message = self.settle(number, status).await?;
        message.task.get_or_insert(task);
        message.note = note;
        Ok(())
    }

    /// Releases the signals of the receivers that have ended, and returns the others.
    async fn check_receivers(&mut self) -> Result<Receivers, DraftError> {
        let tasks = self.queue().waiting.iter().filter_map(|it| match &it.receiver {
            Receiver::Final(task) | Receiver::Joined(task) => Some(task.clone()),
            Receiver::Any | Receiver::Unassigned | Receiver::Starting(_) => None,
        });
        let mut open = Receivers::new();
        for task in BTreeSet::from_iter(tasks) {
            let latest = match self.engine.read_header(&task).await? {
                Some(header) => Some(self.engine.latest_generation(&task, &header).await?),
                None => None,
            };
            match latest {
                Some((latest, header)) if !header.state.is_final() => {
                    drop(open.insert(task, latest))
                }
                ended => self.queue().release(&task, ended.as_ref().map(|(_, header)| header)),
            }
        }
        Ok(open)
    }

    /// Finds or starts a task for each signal that needs one. Returns false if none does.
    async fn assign_receivers(&mut self) -> Result<bool, DraftError> {
        let open = self.queue().waiting.iter();
        let open =
            open.filter(|it| matches!(it.receiver, Receiver::Unassigned | Receiver::Starting(_)));
        let open = Vec::from_iter(
            open.map(|it| (it.number, it.receiver.clone())).take(MESSAGES_PER_CALL as usize),
        );
        for (number, receiver) in &open {
            let receiver = self.find_receiver(*number, receiver.clone()).await?;
            if let Receiver::Final(task) | Receiver::Joined(task) = &receiver {
                self.message(*number).await?.task = Some(task.clone());
            }
            self.set_receiver(*number, receiver);
        }
        Ok(!open.is_empty())
    }

    fn set_receiver(&mut self, number: u64, receiver: Receiver) {
        if let Some(signal) = self.queue().get_mut(number) {
            signal.receiver = receiver;
        }
    }

    async fn find_receiver(
        &mut self,
        number: u64,
        known: Receiver,
    ) -> Result<Receiver, DraftError> {
        let engine = self.engine;
        let message = self.whole_message(number).await?;
        let Some(submission) = message.submission() else { return Ok(Receiver::Any) };
        let key = submission.idempotency_key.clone();
        let task = match known {
            Receiver::Starting(task) => task,
            _ if let Some(holder) = engine.key_holder(&submission).await? => {
                return Ok(Receiver::Joined(holder));
            }
            _ if let Some(key) = &key => TaskId::keyed(&submission.key_owner(), key),
            _ => engine.unused_id(message.receiver_id(&self.id, &submission.key_owner())).await?,
        };
        if key.is_none() || engine.read_header(&task).await?.is_none() {
            // Without this, a stalled process could start a task for a signal that is long
            // delivered.
            self.set_receiver(number, Receiver::Starting(task.clone()));
            self.message(number).await?.has_started = true;
            self.flush().await?;
            let by = submission.submitted_by.clone();
            match engine.create(&task, submission, by, Vec::new()).await {
                Err(EngineError::Refused(CommandRejection::IdempotencyKeyReused(_))) => {
                    self.message(number).await?.has_started = false;
                }
                created => drop(created?),
            }
        }
        // Another sender may have taken the key in the meantime.
        let holder = engine.start_task(&task).await?;
        let is_withdrawn = engine.query(&task, standfast_domain::rules::flow::is_withdrawn).await
            == Ok(true)
            && engine.lost_cancellation(&task).await?.is_none();
        self.message(number).await?.has_started &= !is_withdrawn;
        Ok(match holder {
            Some(holder) => Receiver::Joined(holder),
            None if is_withdrawn && key.is_none() => Receiver::Unassigned,
            None => Receiver::Final(task),
        })
    }

    /// Expires some signals. Returns false if none is due.
    async fn expire(&mut self) -> Result<bool, DraftError> {
        let now = self.now;
        let due = self.queue().waiting.extract_if(.., |it| it.terms.expires_at <= now);
        let due = Vec::from_iter(due.take(MESSAGES_PER_CALL as usize));
        if due.is_empty() {
            return Ok(false);
        }
        for signal in &due {
            self.settle(signal.number, MessageStatus::Expired).await?;
        }
        self.flush().await?;
        for signal in due {
            let (name, key, by) = (signal.terms.name, &self.mailbox.address.key, signal.sent_by);
            tracing::warn!(name, key, %by, "a signal has expired without a receiver");
            self.engine.counters().signals_expired.fetch_add(1, Ordering::Relaxed);
        }
        Ok(true)
    }

    async fn find_wait(&mut self, receivers: &Receivers) -> Result<Option<Assignment>, DraftError> {
        let (engine, key, mut tasks) =
            (self.engine, self.mailbox.address.key.clone(), BTreeSet::new());
        for name in BTreeSet::from_iter(self.queue().waiting.iter().map(|it| it.terms.name.clone()))
        {
            tasks.extend(
                engine.tasks_waiting_for(&SignalName { name, key: Some(key.clone()) }).await?,
            );
        }
        for task in tasks {
            let queue = &*self.queue();
            let matches = |view: &View| {
                let above = view.meta()?.parent.iter().flat_map(|link| &link.ancestors);
                let is_in_job =
                    |latest: &TaskId| *latest == task || above.clone().any(|it| it == latest);
                let job = receivers.iter().filter(|(_, latest)| is_in_job(latest));
                queue.matches(view, &key, &Vec::from_iter(job.map(|(first, _)| first)))
            };
            let Matches { first, refused } = match engine.query(&task, matches).await {
                Err(error) if error.is_not_found() => continue,
                found => found?,
            };
            for (number, why) in refused.into_iter().take(MESSAGES_PER_CALL as usize) {
                tracing::warn!(key, "a signal cannot be delivered: {why}");
                self.queue().get_mut(number).into_iter().for_each(|it| it.has_note = true);
                self.message(number).await?.note = Some(why);
            }
            if first.is_some() {
                return Ok(first);
            }
        }
        Ok(None)
    }

    pub(super) async fn take_back(
        &mut self,
        unread: &MessageRef,
        task: &TaskId,
    ) -> Result<(), DraftError> {
        self.finish_delivery().await?;
        if !(self.mailbox.first..self.mailbox.next).contains(&unread.number) {
            return Ok(());
        }
        let message = self.message(unread.number).await?;
        if message.sent_at == unread.sent_at && !message.returned_by.contains(task) {
            (message.status, message.settled_at) = (MessageStatus::Waiting, None);
            message.returned_by.push(task.clone());
            message.task.take_if(|_| message.start.is_none());
            let message = message.clone();
            self.queue().insert(unread.number, &message);
        }
        Ok(())
    }
}
