//! Reports a detached task that did not start because another task has its singleton key.

use serde_json::json;
use standfast_domain::flow::Exclusion;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::ChildrenCommand;
use standfast_domain::state::outcome::Payload;

use super::ChildrenStep;
use crate::{Engine, EngineError};

impl Engine {
    /// With `join`, names the key's owner in a step's output. With `skip`, returns the command that
    /// fails the step instead.
    pub(super) async fn yield_to_singleton(
        &self,
        task: &TaskId,
        step: &StepId,
        own: &ChildrenStep,
        output: &mut Payload,
    ) -> Result<Option<ChildrenCommand>, EngineError> {
        if (own.children.total, own.children.detached) != (1, 1) {
            return Ok(None);
        }
        let child = self.child_place(task, step, 0).await?.task(task);
        Ok(match (self.preferred_owner(&child).await?, output) {
            (Some((Exclusion::Skip, owner)), _) => Some(ChildrenCommand::AlreadyRunning(owner)),
            (Some((Exclusion::Join, owner)), Payload::Inline(output)) => {
                output["results"][0]["task"] = json!(owner);
                None
            }
            _ => None,
        })
    }
}
