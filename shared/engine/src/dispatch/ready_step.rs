//! Describes a ready step well enough to route it to a worker that can run it.

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::stage::Wake;
use standfast_domain::commit::{Scope, StoredRecord};
use standfast_domain::ids::{HandlerName, Principal, Queue, StepId, TaskId};
use standfast_domain::plan::Uses;
use standfast_domain::state::record::{Key, Record, StepStatus};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use super::Claimant;
use crate::ports::{BATCH_MAX, LoadRequest};
use crate::{Engine, EngineError};

/// The records that are read for each step.
const KEYS_PER_STEP: usize = 4;

/// The body of a step message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct StepMessage {
    pub task: TaskId,
    pub step: StepId,
    pub epoch: u32,
    pub attempt: u32,
}

impl StepMessage {
    pub fn ids(&self) -> (TaskId, StepId) {
        (self.task.clone(), self.step.clone())
    }

    pub fn wake(self, queue: &Queue) -> Wake {
        let Self { task, step, epoch, attempt } = self;
        Wake { queue: queue.clone(), task, step, epoch, attempt }
    }
}

/// A step that was ready and unclaimed when it was read. Ordered by age.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ReadyStep {
    pub since: Time,
    pub message: StepMessage,
    pub queue: Queue,
    pub handler: HandlerName,
    /// The principals who approved the step, whose claims would be rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<Principal>,
}

impl ReadyStep {
    /// Returns whether a claim by this worker is worth trying.
    pub fn suits(&self, claimant: &Claimant) -> bool {
        claimant.handlers.contains(&self.handler) && !self.approvers.contains(&claimant.principal)
    }

    /// Reads steps and returns those that are waiting for a worker. A step with a corrupt record is
    /// omitted, so that it blocks no other.
    #[boxed]
    pub async fn read(
        engine: &Engine,
        steps: &[(TaskId, StepId)],
    ) -> Result<Vec<Self>, EngineError> {
        let mut ready = Vec::new();
        for part in steps.chunks(BATCH_MAX / KEYS_PER_STEP) {
            let load = |(task, step): &(TaskId, StepId)| LoadRequest {
                scope: Scope::Task(task.clone()),
                fields: keys(step).iter().map(Key::field).collect(),
            };
            let loads: Vec<LoadRequest> = part.iter().map(load).collect();
            let (_, records) = engine.store().load(&loads).await?;
            ready.extend(part.iter().zip(records).filter_map(|(ids, r)| Self::decode(ids, r)));
        }
        Ok(ready)
    }

    fn decode((task, step): &(TaskId, StepId), stored: Vec<Option<StoredRecord>>) -> Option<Self> {
        let mut view = View::new(task.clone());
        for (key, stored) in keys(step).into_iter().zip(stored) {
            let record = stored.map(|stored| Record::decode(&key, &stored.bytes)).transpose();
            view.load(key, record.ok()?, None);
        }
        let (gate, state) = (view.gate().ok()?, view.step(step).ok()?);
        let StepStatus::Ready { since, queue } = &state.status else { return None };
        let Uses::Handler(handler) = &view.definition(step).ok()?.plan.uses else { return None };
        if view.claim(step).ok()?.is_some() || !gate.holds.is_empty() || view.must_end(step).ok()? {
            return None;
        }
        if state.throttled_by().is_some() {
            return None;
        }
        let (task, step) = (task.clone(), step.clone());
        let votes = state.ask.iter().flat_map(|request| &request.votes);
        Some(Self {
            since: *since,
            message: StepMessage { task, step, epoch: gate.epoch, attempt: state.attempt },
            queue: queue.clone(),
            handler: handler.clone(),
            approvers: votes.map(|vote| vote.by.clone()).collect(),
        })
    }
}

fn keys(step: &StepId) -> [Key; KEYS_PER_STEP] {
    [Key::Gate, Key::Step(step.clone()), Key::Claim(step.clone()), Key::Definition(step.clone())]
}
