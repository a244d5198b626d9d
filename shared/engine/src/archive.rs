//! Moves finished tasks to the blob store, invisibly to the code that reads and writes them.
//!
//! ```text
//!           freeze              upload, replace
//!   live ───────────▶ frozen ───────────────────▶ archived (a stub and a blob)
//!    ▲ ▲   any write     │                            │
//!    │ └─────────────────┘           any write        │
//!    └────────────────────────────────────────────────┘
//! ```
//!
//! The `archive` record marks the last two states, and commits require it to be absent. Each
//! transition is one guarded write, so a task is always complete in the store or in its blob.
//!
//! A compressed task goes through the same states, but its stub holds the archive.

mod cache;
mod deflate;
mod format;
mod reads;
mod store;
mod summary;
mod transfer;
mod writes;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::record::{Key, Record};

pub(crate) use self::format::MARKER;
pub(crate) use self::store::ArchivingStore;
pub use self::transfer::{ArchiveOutcome, FinishedTask, QUEUE, TaskLocation, Tier};
pub(crate) use self::writes::add_guards;
use crate::{Engine, EngineError};

/// A task with more steps is too large to compress, so it is not even read.
const COMPRESSED_STEPS_MAX: u32 = 200;

impl Engine {
    /// Returns where each task is stored. It reads no blobs.
    #[boxed]
    pub async fn locate_tasks(&self, tasks: &[TaskId]) -> Result<Vec<TaskLocation>, EngineError> {
        Ok(self.core.archives.locate(tasks).await?)
    }

    /// Moves one task to a tier, without its child tasks.
    #[boxed]
    pub async fn archive_task(
        &self,
        found: &FinishedTask,
        tier: Tier,
    ) -> Result<ArchiveOutcome, EngineError> {
        if tier == Tier::Compressed && !self.is_compressible(found).await? {
            return Ok(ArchiveOutcome::Skipped);
        }
        // Commits that hold a claim skip the marker, so a task with a claim must not be frozen.
        if !self.claimed_steps(&found.task).await?.is_empty() {
            return Ok(ArchiveOutcome::Busy);
        }
        Ok(self.core.archives.archive(found, tier).await?)
    }

    /// Returns true for a small function that is not compressed yet.
    async fn is_compressible(&self, found: &FinishedTask) -> Result<bool, EngineError> {
        if found.compressed.is_some() || found.header.steps > COMPRESSED_STEPS_MAX {
            return Ok(false);
        }
        let key = Key::Definition(StepId::new("main").expect("a valid step ID"));
        let main = self.read(&found.task, &[key]).await?.into_values().flatten().next();
        Ok(matches!(main, Some(Record::Definition(main)) if main.plan.function))
    }

    /// Returns whether a task is an archived one whose deletion has begun, or `None` if it exists.
    pub(crate) async fn is_deleted_stub(&self, task: &TaskId) -> Result<Option<bool>, EngineError> {
        let fields = [Key::Header.field(), MARKER.to_owned()];
        let [header, marker] = self.load_stored(Scope::Task(task.clone()), fields).await?;
        Ok(header.is_none().then_some(marker.is_some()))
    }
}
