//! Tells functions which builds are connected.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::rules::functions::connected::{BuildMatch, ConnectedBuilds};

use super::WorkerRegistry;
use crate::EngineError;

impl WorkerRegistry {
    /// Returns the builds of the online workers, which may be seconds old.
    pub async fn connected_builds(&self) -> Result<Arc<ConnectedBuilds>, EngineError> {
        let mut connected = ConnectedBuilds::default();
        for worker in self.workers().await? {
            connected.add(&worker.process.build, &worker.queues, &worker.handlers);
        }
        Ok(Arc::new(connected))
    }

    /// Holds or releases a function, unless it no longer exists or cannot change now.
    #[boxed]
    pub async fn match_builds(
        &self,
        task: &TaskId,
        request: BuildMatch,
    ) -> Result<(), EngineError> {
        let command = Command::MatchBuilds(request);
        match self.engine.execute(task, command, Principal::system(), Vec::new()).await {
            Ok(_) | Err(EngineError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
