//! Assigns the signals in a mailbox to the steps that wait for them.
//!
//! A signal stays in its mailbox until a wait takes it, so none is lost with a task that ends.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::message::{Message, SignalTerms};
use crate::error::DecideError;
use crate::ids::{Principal, TaskId};
use crate::rules::Wait;
use crate::rules::permissions::{Identity, Permission, Role, TaskPrincipals};
use crate::state::record::{Header, Key, Phase, StepStatus, TaskState};
use crate::state::view::View;
use crate::time::Time;

/// The number of names that [`SignalQueue::received`] remembers. Code waits for a few.
const NAMES_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalQueue {
    /// Oldest first.
    pub waiting: Vec<WaitingSignal>,
    /// The delivery that is under way. Nothing else happens until its outcome is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<Assignment>,
    /// The names of the signals that have been delivered.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub received: BTreeSet<String>,
}

/// What is needed to match a signal without reading its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingSignal {
    pub number: u64,
    pub sent_by: Principal,
    pub sent_at: Time,
    pub terms: SignalTerms,
    pub receiver: Receiver,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returned_by: Vec<TaskId>,
    /// Whether its message says why a wait cannot receive it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_note: bool,
}

/// The task that a signal is meant for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receiver {
    /// Any task that waits for it.
    Any,
    /// The task that has its key, or else a new one.
    Unassigned,
    /// This task, which may not exist yet.
    Starting(TaskId),
    /// This task, which it has started, or the only one that its idempotency key allows.
    Final(TaskId),
    /// This task, which had the key.
    Joined(TaskId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub number: u64,
    pub task: TaskId,
    pub wait: Wait,
}

/// What the waits of one task can receive.
#[derive(Debug, Default)]
pub struct Matches {
    /// The oldest signal, and the oldest wait for it.
    pub first: Option<Assignment>,
    /// Signals that it waits for but may not receive, with an explanation for their sender.
    pub refused: Vec<(u64, String)>,
}

impl SignalQueue {
    pub fn insert(&mut self, number: u64, message: &Message) {
        let Some(terms) = message.signal.clone() else { return };
        let receiver = match (&message.start, message.task.clone()) {
            (None, _) => Receiver::Any,
            (Some(_), None) => Receiver::Unassigned,
            (Some(_), Some(task)) if message.has_started => Receiver::Final(task),
            (Some(_), Some(task)) => Receiver::Joined(task),
        };
        let signal = WaitingSignal {
            number,
            sent_by: message.sent_by.clone(),
            sent_at: message.sent_at,
            terms,
            receiver,
            returned_by: message.returned_by.clone(),
            has_note: false,
        };
        self.waiting.insert(self.waiting.partition_point(|it| it.number < number), signal);
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut WaitingSignal> {
        self.waiting.iter_mut().find(|it| it.number == number)
    }

    pub fn delivered(&mut self, number: u64) {
        let names = self.waiting.extract_if(.., |it| it.number == number).map(|it| it.terms.name);
        self.received.extend(names);
        if self.received.len() > NAMES_MAX {
            self.received.pop_first();
        }
    }

    /// Unassigns the signals that a task has completed without, as if they had arrived a moment
    /// later. Cancelled and failed work is not restarted, nor is a task for a name that it ignores.
    /// `latest` is the header of its last generation, unless that was deleted.
    pub fn release(&mut self, task: &TaskId, latest: Option<&Header>) {
        if latest.is_some_and(|it| it.state != TaskState::Completed) {
            return;
        }
        let (joined, received) = (Receiver::Joined(task.clone()), &self.received);
        for signal in self.waiting.iter_mut().filter(|it| it.receiver == joined) {
            signal.receiver = match received.contains(&signal.terms.name) {
                true => Receiver::Unassigned,
                false => Receiver::Final(task.clone()),
            };
        }
    }

    /// Matches the signals for `key` with the waits of a task. `job` has the receivers whose latest
    /// generation is that task or one of its ancestors.
    pub fn matches(&self, view: &View, key: &str, job: &[&TaskId]) -> Result<Matches, DecideError> {
        view.require([Key::Header, Key::Meta, Key::Owner, Key::Signals])?;
        let (mut found, task_key) = (Matches::default(), view.meta()?.flow.task_key());
        let mut waits = view.signals()?.waits;
        waits.retain(|(it, _)| it.key.as_ref().or(task_key).is_some_and(|it| it == key));
        if view.header()?.phase != Phase::Main {
            return Ok(found);
        }
        view.require_steps(waits.iter().map(|(_, step)| step))?;
        for signal in self.waiting.iter().filter(|it| it.is_for(view.task(), job)) {
            for (_, step) in waits.iter().filter(|(it, _)| it.name == signal.terms.name) {
                let state = view.step(step)?;
                let StepStatus::Held { hold } = &state.status else { continue };
                match signal.authorize(view, &hold.asked)? {
                    Ok(()) => {
                        let wait =
                            Wait { since: hold.since, step: step.clone(), round: state.round };
                        found.first = Some(Assignment {
                            number: signal.number,
                            task: view.task().clone(),
                            wait,
                        });
                        return Ok(found);
                    }
                    Err(Some(why)) if !signal.has_note => found.refused.push((signal.number, why)),
                    Err(_) => {}
                }
            }
        }
        Ok(found)
    }
}

impl WaitingSignal {
    fn is_for(&self, task: &TaskId, job: &[&TaskId]) -> bool {
        !self.returned_by.contains(task)
            && match &self.receiver {
                Receiver::Any => true,
                Receiver::Final(receiver) | Receiver::Joined(receiver) => job.contains(&receiver),
                Receiver::Unassigned | Receiver::Starting(_) => false,
            }
    }

    /// Both sides must agree: the wait accepts the sender, and the sender has addressed the task's
    /// submitter. Otherwise any caller could take a signal by naming its sender in `by`. The error
    /// has an explanation if the sender may see the task.
    fn authorize(
        &self,
        view: &View,
        senders: &[Principal],
    ) -> Result<Result<(), Option<String>>, DecideError> {
        let (task, meta, owner) = (view.task(), view.meta()?, view.owner()?.owner);
        let role = if self.terms.is_from_admin { Role::Admin } else { Role::Participant };
        let sender = Identity {
            groups: self.terms.groups.clone(),
            ..Identity::new(self.sent_by.clone(), role)
        };
        let addressee = self.terms.to.as_ref().unwrap_or(&self.sent_by);
        if addressee.tenant() != meta.submitted_by.tenant() || !sender.can_reach(addressee) {
            return Ok(Err(None));
        }
        let principals = TaskPrincipals::of(&owner, meta);
        let is_accepted = match senders.is_empty() {
            true => {
                self.receiver != Receiver::Any
                    || sender.has_task_permission(Permission::Answer, &principals)
            }
            false => senders.iter().any(|it| sender.matches(it) || sender.is_addressed_by(it)),
        };
        if !is_accepted {
            let why =
                format!("task {task} waits for it, but does not accept it from {}", self.sent_by);
            return Ok(Err(sender
                .has_task_permission(Permission::View, &principals)
                .then_some(why)));
        }
        // Not the current owner: any caller can hand a task over to the sender.
        let accounts = [meta.submitted_by.account(), meta.flow.key_owner(&meta.submitted_by)];
        let is_of_trigger = meta.flow.key_scope.as_ref().is_some_and(|it| it.is_trigger);
        let is_addressed = match &self.terms.to {
            _ if self.receiver != Receiver::Any => true,
            Some(to) => accounts.contains(to),
            None => {
                accounts.iter().any(|it| sender.matches(it)) || (is_of_trigger && sender.is_admin())
            }
        };
        let account = &accounts[1];
        let why = || {
            format!(
                "task {task} waits for it, but belongs to {account}; set `to` to that principal"
            )
        };
        Ok(if is_addressed { Ok(()) } else { Err(Some(why())) })
    }
}
