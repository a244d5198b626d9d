//! Describes a ready step well enough to route it to a worker that can run it.

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::Scope;
use standfast_domain::commit::stage::Wake;
use standfast_domain::error::DecideError;
use standfast_domain::ids::{Build, HandlerName, Principal, Queue, StepId, TaskId};
use standfast_domain::plan::Uses;
use standfast_domain::rules::functions::build_rule::{BuildRule, BuildVerdict};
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
    /// Whether a function has called it.
    #[serde(default)]
    pub is_call: bool,
    /// Set if only some builds may claim the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builds: Option<BuildRule>,
}

impl ReadyStep {
    /// Returns whether a claim by this worker is worth trying.
    pub fn suits(&self, claimant: &Claimant) -> bool {
        let handlers = &claimant.handlers;
        handlers.contains(&self.handler)
            && !self.approvers.contains(&claimant.principal)
            && self.admits(handlers.build(), |queue, function| handlers.serves(queue, function))
    }

    /// Returns whether a build may run the step, or can find that out by replaying its function.
    pub fn admits(&self, build: &Build, serves: impl Fn(&Queue, &HandlerName) -> bool) -> bool {
        self.builds.as_ref().is_none_or(|it| it.verdict(build, serves) != BuildVerdict::Refuse)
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
            let reads =
                part.iter().map(|(task, step)| (View::new(task.clone()), keys(step).into()));
            let mut calls = Vec::new();
            for (view, (_, step)) in load(engine, reads.collect()).await?.into_iter().zip(part) {
                let Some((mut found, view)) = view.and_then(|it| Some((Self::of(&it, step)?, it)))
                else {
                    continue;
                };
                match BuildRule::of(&view, step) {
                    Err(DecideError::MissingRecords(keys)) => {
                        calls.push((ready.len(), (view, keys)))
                    }
                    rule => found.builds = rule.ok().flatten(),
                }
                ready.push(found);
            }
            // The rule of a call depends on its function.
            let (places, reads): (Vec<usize>, _) = calls.into_iter().unzip();
            for (place, view) in places.into_iter().zip(load(engine, reads).await?) {
                let found: &mut Self = &mut ready[place];
                found.builds = view.and_then(|it| BuildRule::of(&it, &found.message.step).ok()?);
            }
        }
        Ok(ready)
    }

    fn of(view: &View, step: &StepId) -> Option<Self> {
        let (gate, state) = (view.gate().ok()?, view.step(step).ok()?);
        let StepStatus::Ready { since, queue } = &state.status else { return None };
        let Uses::Handler(handler) = &view.definition(step).ok()?.plan.uses else { return None };
        if view.claim(step).ok()?.is_some() || !gate.holds.is_empty() || view.must_end(step).ok()? {
            return None;
        }
        if state.throttled_by().is_some() {
            return None;
        }
        let is_call = view.definition(step).ok()?.call.is_some();
        let (task, step) = (view.task().clone(), step.clone());
        let votes = state.ask.iter().flat_map(|request| &request.votes);
        Some(Self {
            since: *since,
            message: StepMessage { task, step, epoch: gate.epoch, attempt: state.attempt },
            queue: queue.clone(),
            handler: handler.clone(),
            approvers: votes.map(|vote| vote.by.clone()).collect(),
            is_call,
            builds: None,
        })
    }
}

/// Adds records to views. Returns `None` for a view with a corrupt one.
async fn load(
    engine: &Engine,
    reads: Vec<(View, Vec<Key>)>,
) -> Result<Vec<Option<View>>, EngineError> {
    if reads.is_empty() {
        return Ok(Vec::new());
    }
    let requests = Vec::from_iter(reads.iter().map(|(view, keys)| LoadRequest {
        scope: Scope::Task(view.task().clone()),
        fields: keys.iter().map(Key::field).collect(),
    }));
    let (_, records) = engine.store().load(&requests).await?;
    let views = reads.into_iter().zip(records).map(|((mut view, keys), stored)| {
        for (key, stored) in keys.into_iter().zip(stored) {
            let record = stored.map(|stored| Record::decode(&key, &stored.bytes)).transpose();
            view.load(key, record.ok()?, None);
        }
        Some(view)
    });
    Ok(views.collect())
}

fn keys(step: &StepId) -> [Key; KEYS_PER_STEP] {
    [Key::Gate, Key::Step(step.clone()), Key::Claim(step.clone()), Key::Definition(step.clone())]
}
