//! Lists the key of an effect in the forgotten detached tasks that may repeat it.

use std::collections::BTreeSet;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::lineage::{
    LineageCommand, is_overtaken, keys_to_share, pending_starts,
};
use standfast_domain::state::view::View;

use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// The pause while another request of this process creates a child task.
const CREATION_POLL: Duration = Duration::from_millis(10);
/// Enough passes to wait for five seconds, which is as long as a lane retries a commit.
const PASSES_MAX: u32 = 500;

impl Engine {
    /// Precedes the instruction to send an effect, so a crash cannot leave a sent one unlisted.
    /// Returns false if a forgotten task has started the same request first.
    pub(crate) async fn share_key(
        &self,
        view: &View,
        step: &StepId,
        name: &str,
    ) -> Result<bool, EngineError> {
        if view.header().is_ok_and(|it| !it.has_retry_keys()) {
            return Ok(true);
        }
        self.list_key(view.task(), step, name).await
    }

    /// Like [`Self::share_key`], before a retry's intent is stored. That cannot be retracted, since
    /// the earlier attempt may have sent the request.
    pub(crate) async fn share_key_of_retry(
        &self,
        task: &TaskId,
        step: &StepId,
        name: &str,
    ) -> Result<(), EngineError> {
        match self.list_key(task, step, name).await {
            Ok(_) | Err(EngineError::Refused(_)) => Ok(()), // the intent is then held or refused
            Err(error) => Err(error),
        }
    }

    #[boxed]
    async fn list_key(
        &self,
        task: &TaskId,
        step: &StepId,
        name: &str,
    ) -> Result<bool, EngineError> {
        let read = |view: &View| {
            let is_overtaken = is_overtaken(view, step, name)?;
            Ok((is_overtaken, keys_to_share(view, step, name)?, pending_starts(view, step)?))
        };
        let (mut listed, mut stalled) = (BTreeSet::new(), BTreeSet::new());
        for _ in 0..PASSES_MAX {
            let (is_overtaken, mut keys, mut starts) = self.query(task, read).await?;
            keys.retain(|(task, _)| listed.insert(task.clone()));
            starts.retain(|it| !stalled.contains(it));
            if is_overtaken || (keys.is_empty() && starts.is_empty()) {
                return Ok(!is_overtaken);
            }
            for (task, key) in keys {
                let list = LineageCommand::ListLaterKey(Box::new(key));
                match self.command_lineage(&task, list).await {
                    Ok(_) | Err(EngineError::Refused(_)) => {} // it has been deleted meanwhile
                    Err(error) => return Err(error),
                }
            }
            for (task, call) in starts {
                match self.finish_start(&task, call.as_ref()).await {
                    Ok(true) => self.clock().sleep(CREATION_POLL).await,
                    // If it cannot start now, it reads the keys again when it can.
                    Ok(false) | Err(EngineError::Refused(_)) => drop(stalled.insert((task, call))),
                    Err(error) => return Err(error),
                }
            }
        }
        Err(StoreError::Unavailable("an earlier task is still starting; try again".into()).into())
    }

    /// Creates the child task of a call, or else a successor. Returns true if that may take longer.
    async fn finish_start(
        &self,
        task: &TaskId,
        call: Option<&StepId>,
    ) -> Result<bool, EngineError> {
        match call {
            Some(call) => Box::pin(self.move_children(task, call)).await,
            None => self.start_successor(task).await.map(|()| false),
        }
    }
}
