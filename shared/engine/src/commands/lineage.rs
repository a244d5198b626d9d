//! Follows a job across its tasks: continuations, and the tasks that a rewind replaces.
//!
//! Every stage is idempotent and has an entry in the `work` index, so it resumes after a crash.

mod collection;
mod continuation;
mod members;
mod retention;

use standfast_domain::ids::TaskId;
use standfast_domain::rules::TreeCommand;
use standfast_domain::rules::lineage::LineageCommand;
use standfast_domain::state::record::{Header, Key, Record};

use crate::{Engine, EngineError};

impl Engine {
    async fn command_lineage(
        &self,
        task: &TaskId,
        command: LineageCommand,
    ) -> Result<bool, EngineError> {
        Ok(self.command_tree(task, TreeCommand::Lineage(command)).await?.changed)
    }

    pub(crate) async fn read_header(&self, task: &TaskId) -> Result<Option<Header>, EngineError> {
        Ok(match self.read(task, &[Key::Header]).await?.into_values().flatten().next() {
            Some(Record::Header(header)) => Some(header),
            _ => None,
        })
    }
}
