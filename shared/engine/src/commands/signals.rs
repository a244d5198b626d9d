//! Delivers a signal to one task, or to all tasks that wait for it.

use async_recursion::async_recursion as boxed;
use futures::StreamExt;
use serde_json::Value;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::json::VALUE_BYTES_MAX;
use standfast_domain::plan::Fault;
use standfast_domain::rules::permissions::{Identity, Permission, TaskPrincipals};
use standfast_domain::rules::{Command, Signal};
use standfast_domain::state::hold::SignalName;
use standfast_domain::state::index::{SIGNALS, parse_signal_member, prefix_range, signal_prefix};
use standfast_domain::state::record::Key;
use standfast_expressions::json_bytes;

use crate::ports::IndexRange;
use crate::queries::records::find_task;
use crate::{Engine, EngineError};

/// Tasks that are signalled concurrently, so that their commits share round trips.
const CONCURRENT_SIGNALS_MAX: usize = 256;

/// The total size of the copies of a payload that those tasks hold in memory.
const CONCURRENT_BYTES_MAX: usize = 64 << 20;

/// The maximum size of a signal's name, key and ID, each.
const KEY_BYTES_MAX: usize = 255;

/// An incoming signal.
#[derive(Clone, Debug, PartialEq)]
pub struct NewSignal {
    /// The name and key that waiting steps are matched by.
    pub signal: SignalName,
    /// The deduplication ID.
    pub id: Option<String>,
    pub payload: Value,
}

impl NewSignal {
    /// Returns an error for the first field that exceeds its size limit.
    pub fn fault(&self) -> Option<Fault> {
        size_fault(&self.signal, self.id.as_deref(), &self.payload)
    }
}

pub(crate) fn size_fault(signal: &SignalName, id: Option<&str>, payload: &Value) -> Option<Fault> {
    let sizes = [
        ("/name", signal.name.len(), KEY_BYTES_MAX),
        ("/key", signal.key.as_ref().map_or(0, String::len), KEY_BYTES_MAX),
        ("/id", id.map_or(0, str::len), KEY_BYTES_MAX),
        ("/payload", json_bytes(payload), VALUE_BYTES_MAX),
    ];
    let (pointer, found, most) = sizes.into_iter().find(|(_, found, most)| found > most)?;
    let message = format!("expected at most {most} bytes, found {found}");
    Some(Fault { pointer: pointer.to_owned(), message })
}

/// The result of sending a signal to one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalResult {
    /// A waiting step received it.
    Taken,
    /// The task buffers it until a step waits for it.
    Kept,
    /// It is a duplicate.
    Known,
}

impl Engine {
    /// Sends a signal to a task. A caller who may not see the task gets `TaskNotFound`.
    #[boxed]
    pub async fn send_signal(
        &self,
        by: &Identity,
        task: &TaskId,
        new: &NewSignal,
        keep: bool,
    ) -> Result<SignalResult, EngineError> {
        let absent = || EngineError::Refused(CommandRejection::TaskNotFound(task.clone()));
        let mut found = find_task(self, task).await?.ok_or_else(absent)?;
        if found.header.lineage().chain.is_some() {
            let (latest, _) = self.latest_generation(task, &found.header).await?;
            found = find_task(self, &latest).await?.ok_or_else(absent)?;
        }
        let (task, principals) = (&found.task, TaskPrincipals::of(&found.meta.owner, &found.meta));
        if !by.has_task_permission(Permission::View, &principals) {
            return Err(absent());
        }
        let sent = Signal {
            signal: new.signal.clone(),
            id: new.id.clone(),
            payload: new.payload.clone(),
            groups: by.acting_groups(),
            may_answer: by.has_task_permission(Permission::Answer, &principals),
            keep,
        };
        let command = Command::Signal(Box::new(sent));
        let done = self.execute(task, command, by.principal.clone(), vec![Key::Signals]).await?;
        let kept = done
            .records
            .signals()
            .is_ok_and(|signals| signals.kept.iter().any(|kept| kept.signal == new.signal));
        Ok(match (done.changed, keep && kept) {
            (false, _) => SignalResult::Known,
            (true, true) => SignalResult::Kept,
            (true, false) => SignalResult::Taken,
        })
    }

    /// Sends a signal to all tasks that wait for it and that the sender may see. Returns the tasks
    /// that received it.
    #[boxed]
    pub async fn broadcast_signal(
        &self,
        by: &Identity,
        new: &NewSignal,
    ) -> Result<Vec<TaskId>, EngineError> {
        let mut taken = Vec::new();
        let waiting = self.tasks_waiting_for(&new.signal).await?;
        // The same key means something else in another tenant, even to a caller who sees both.
        let tenant = by.tenant().map(|it| it.id());
        let own = self.tasks_where(waiting, |header| header.tenant_budget == tenant).await?;
        let tasks = Vec::from_iter(own.into_iter().map(|(task, _)| task));
        let send = |task| async move { (self.send_signal(by, &task, new, false).await, task) };
        let at_once = CONCURRENT_BYTES_MAX.div_ceil(json_bytes(&new.payload));
        let mut sent =
            futures::stream::iter(tasks).map(send).buffered(at_once.min(CONCURRENT_SIGNALS_MAX));
        while let Some((result, task)) = sent.next().await {
            match result {
                Ok(SignalResult::Taken) => taken.push(task),
                // The task is no longer waiting, or the sender may not signal it.
                Ok(SignalResult::Kept | SignalResult::Known) | Err(EngineError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(taken)
    }

    pub(crate) async fn tasks_waiting_for(
        &self,
        signal: &SignalName,
    ) -> Result<Vec<TaskId>, EngineError> {
        let bounds = prefix_range(&signal_prefix(signal));
        let range = |it| IndexRange::first_page(it, SIGNALS).between(bounds.clone());
        let mut tasks =
            self.read_members(Partition::all().map(range).collect(), parse_signal_member).await?;
        tasks.sort();
        tasks.dedup();
        Ok(tasks)
    }
}
