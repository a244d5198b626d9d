//! The interface to a platform's process tracking.

use std::io;
use std::time::Duration;

use tokio::process::{Child, Command};

/// The environment variable that identifies a process's data directory.
pub(super) const DATA_DIR_MARK: &str = "STANDFAST_HOME_ID";

/// How long to wait for killed processes. They exit at once unless they are blocked in the kernel,
/// and then a longer wait is unlikely to help.
pub(super) const KILL_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long to wait for the exit status of a killed leader.
pub(super) const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);
/// The first pause between two rounds of SIGKILL. It doubles up to [`KILL_PAUSE_MAX`].
pub(super) const KILL_PAUSE_MIN: Duration = Duration::from_micros(500);
pub(super) const KILL_PAUSE_MAX: Duration = Duration::from_millis(50);

/// All processes of one attempt. Dropping it kills them.
pub(super) trait ProcessTracker: Sized + Send {
    /// Starts the command as the leader of a new process group. After an error, it has not run.
    fn start(command: &mut Command) -> io::Result<Self>;

    /// Returns the process that [`Self::start`] started.
    fn leader(&mut self) -> &mut Child;

    /// Sends SIGTERM to every process.
    fn terminate(&mut self);

    /// Returns whether any process is still running.
    fn is_running(&mut self) -> bool;

    /// Kills every process, and returns whether all of them have exited.
    fn kill(self) -> impl Future<Output = bool> + Send;
}
