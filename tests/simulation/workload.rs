//! Hooks for running other handlers and clients on the simulated processes.

use std::sync::{Arc, Mutex, OnceLock, Weak};

use standfast_domain::commit::Commit;
use standfast_domain::ids::TaskId;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::ClaimService;
use standfast_engine::ports::ScopeContents;
use standfast_worker::BuiltinHandlers;

use crate::process::SimulatedProcess;
use crate::replica::Replica;
use crate::supervisor::SimulatedProcessParts;

/// The claim service of a process. It is set later, because it is built from the handlers.
pub type ClaimsSlot = Arc<OnceLock<Weak<ClaimService>>>;

pub trait Workload: Send + Sync {
    /// Returns the handlers of a new process.
    fn handlers(&self, process: &Arc<SimulatedProcess>, claims: &ClaimsSlot) -> BuiltinHandlers;

    /// Called when a process is ready for client requests.
    fn serve(&self, parts: &SimulatedProcessParts);

    /// Called right after the store has written a commit.
    fn committed(&self, process: &SimulatedProcess, commit: &Commit);

    /// Returns the store's replica, if the store can lose writes.
    fn replica(&self) -> Option<&Mutex<Replica>> {
        None
    }

    /// Returns the schedulers' archive delay, if they archive.
    fn archive_after(&self) -> Option<Span>;

    /// Returns the schedulers' compression delay, if they compress.
    fn compress_after(&self) -> Option<Span>;

    /// Returns true if schedulers start the runs of schedules.
    fn has_schedules(&self) -> bool;

    /// Returns true if schedulers consume submissions and the messages of triggers.
    fn has_intake(&self) -> bool;

    /// Called right after the store has replaced all of a task.
    fn replaced(
        &self,
        process: &SimulatedProcess,
        task: &TaskId,
        before: ScopeContents,
        after: &ScopeContents,
    );

    /// Called right after the store has erased all or part of a task.
    fn erased(&self, process: &SimulatedProcess, task: &TaskId);
}
