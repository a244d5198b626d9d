//! Tracks an attempt by its process group, on Unix systems other than Linux.
//!
//! A process that leaves the group, with `setsid` or `setpgid`, escapes. If the worker is killed, a
//! watchdog process kills the group, because a later worker could not identify its processes.
//!
//! A group's ID is its leader's PID, and is not reused until the leader has been reaped and the
//! group is empty. The group is never signalled again once it was seen empty, or once another
//! process has that PID. A signal could only reach a wrong group if, between two polls, the PID was
//! reused by a process that created a group and then exited.

use std::io::{self, PipeWriter, Write};
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, test_kill_process, test_kill_process_group,
    waitpgid,
};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

// On Linux, this module is only compiled for tests, which run beside those of `ProcessTree`.
#[cfg(target_os = "linux")]
use super::process_tree::start_unrelated_group;
use super::tracker::{
    KILL_PAUSE_MAX, KILL_PAUSE_MIN, KILL_WAIT_MAX, LEADER_WAIT_MAX, ProcessTracker,
};

/// Reads a group's ID, and kills that group at EOF.
const WATCHDOG: &str = r#"read -r group || exit; read -r _; kill -s KILL -- "-$group""#;

/// macOS cannot create a pipe and set close-on-exec atomically. Without this lock, a concurrently
/// started command could inherit another attempt's pipes and keep them open.
static SPAWN_LOCK: Mutex<()> = Mutex::new(());

/// Starts a process group that belongs to no attempt.
#[cfg(not(target_os = "linux"))]
pub fn start_unrelated_group(command: &mut Command) -> io::Result<Child> {
    command.process_group(0).spawn()
}

/// Returns 0: on this platform, a watchdog kills an attempt's processes when its worker dies.
#[cfg(not(target_os = "linux"))]
pub fn reap_orphans(_home_id: &str) -> usize {
    0
}

pub(super) struct ProcessGroup {
    leader: Child,
    /// `None` once the group is gone, because its ID may then be reused.
    id: Option<Pid>,
    #[cfg_attr(not(test), expect(dead_code, reason = "acts when it is dropped"))]
    watchdog: Watchdog,
}

impl ProcessTracker for ProcessGroup {
    fn start(command: &mut Command) -> io::Result<Self> {
        let _lock = SPAWN_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        // Started first, because nothing may fail once the command is running.
        let mut watchdog = Watchdog::start()?;
        let leader = start_unrelated_group(command)?;
        let id = leader.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        if let Some(id) = id {
            watchdog.watch(id);
        }
        Ok(Self { leader, id, watchdog })
    }

    fn leader(&mut self) -> &mut Child {
        &mut self.leader
    }

    fn terminate(&mut self) {
        self.signal(|id| kill_process_group(id, Signal::TERM));
    }

    fn is_running(&mut self) -> bool {
        // On some systems, a zombie counts as a member.
        let _ = self.leader.try_wait();
        self.signal(test_kill_process_group)
    }

    async fn kill(mut self) -> bool {
        let deadline = Instant::now() + KILL_WAIT_MAX;
        let mut pause = KILL_PAUSE_MIN;
        // Repeated, because a process that is being forked may miss a signal to its group.
        while self.signal(|id| kill_process_group(id, Signal::KILL)) {
            if Instant::now() > deadline {
                tracing::error!(group = ?self.id, "failed to terminate processes");
                return false;
            }
            sleep(pause).await;
            pause = (pause * 2).min(KILL_PAUSE_MAX);
            let _ = self.leader.try_wait();
        }
        // The leader may have left its group. This does nothing if it has been reaped.
        let _ = self.leader.start_kill();
        timeout(LEADER_WAIT_MAX, self.leader.wait()).await.is_ok()
    }
}

impl ProcessGroup {
    /// Calls `send` unless the group is gone, and returns whether it reached any process.
    fn signal(&mut self, send: impl FnOnce(Pid) -> Result<(), Errno>) -> bool {
        let Some(id) = self.id else { return false };
        let leader_is_reaped = self.leader.id().is_none();
        if leader_is_reaped {
            if test_kill_process(id) != Err(Errno::SRCH) {
                self.id = None;
                return false;
            }
            // A worker that is PID 1 or a subreaper inherits the group's orphans.
            while let Ok(Some(_)) = waitpgid(id, WaitOptions::NOHANG) {}
        }
        // ESRCH means that the group is empty. macOS returns EPERM if it holds only zombies.
        self.id = send(id).is_ok().then_some(id);
        self.id.is_some()
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(|id| kill_process_group(id, Signal::KILL));
        let _ = self.leader.start_kill();
    }
}

/// A shell that kills a group when the worker's process dies, which closes the shell's input. It
/// has its own group, so that signals to the attempt or to the worker's job do not reach it.
struct Watchdog {
    shell: Child,
    input: PipeWriter,
}

impl Watchdog {
    fn start() -> io::Result<Self> {
        let (reader, input) = io::pipe()?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", WATCHDOG]).env_clear();
        command.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { shell: start_unrelated_group(&mut command)?, input })
    }

    fn watch(&mut self, group: Pid) {
        // One write, so that the shell never reads part of the ID.
        let line = format!("{}\n", group.as_raw_nonzero());
        if let Err(error) = self.input.write_all(line.as_bytes()) {
            tracing::warn!(%error, "the watchdog exited; the command may outlive this worker");
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Runs before the input closes, so the shell never signals an ID that may be reused.
        let _ = self.shell.start_kill();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    fn start(script: &str) -> ProcessGroup {
        ProcessGroup::start(Command::new("sh").args(["-c", script])).unwrap()
    }

    async fn fatal_signal(group: &mut ProcessGroup) -> Option<Signal> {
        let status = timeout(KILL_WAIT_MAX, group.leader.wait()).await.unwrap().unwrap();
        Signal::from_named_raw(status.signal()?)
    }

    #[tokio::test]
    async fn a_group_that_reuses_the_id_is_not_signalled() {
        let mut finished = start("true");
        finished.leader.wait().await.unwrap();
        let mut other = start("exec sleep 600");
        finished.id = other.id;
        assert!(finished.kill().await);
        other.terminate();
        assert_eq!(fatal_signal(&mut other).await, Some(Signal::TERM));
    }

    #[tokio::test]
    async fn a_group_is_never_signalled_after_esrch_or_eperm() {
        for errno in [Errno::SRCH, Errno::PERM] {
            let mut group = start("true");
            assert!(!group.signal(|_| Err(errno)));
            assert!(!group.signal(|_| panic!("signalled after {errno}")));
            assert!(group.kill().await);
        }
    }

    #[tokio::test]
    async fn the_watchdog_kills_the_group_when_its_input_closes() {
        let mut group = start("trap '' TERM; exec sleep 600");
        // Closes the input, as the worker's death would.
        group.watchdog.input = io::pipe().unwrap().1;
        assert_eq!(fatal_signal(&mut group).await, Some(Signal::KILL));
    }
}
