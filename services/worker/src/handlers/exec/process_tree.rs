//! Tracks an attempt's processes on Linux, including those that detach.
//!
//! A program may start processes that leave its group and session, ignore signals or outlive their
//! parent. The worker becomes a *subreaper*, so orphans are reparented to it and never leave its
//! subtree. Within that subtree, the first matching rule assigns a process to an attempt:
//!
//! 1. The attempt's leader is the process or one of its ancestors.
//! 2. The attempt's marker is in the environment of the process or of an ancestor.
//! 3. The process or an ancestor is in the attempt's process group.
//! 4. No other attempt could have started it, because all other live attempts started later.
//!
//! When an attempt has ended, so have all of its processes. A process that evades rules 1 to 3 (it
//! cleared its environment, left its group and lost its parent) is killed at the latest with the
//! last attempt that was running when it started. If the worker is killed, [`reap_orphans`] cleans
//! up at the next start. Only two kinds of process escape: one in an uninterruptible system call,
//! and, after a `kill -9` of the worker, one that had cleared its environment.
//!
//! The worker's process must start any other process group with [`start_unrelated_group`], or the
//! group is mistaken for an attempt's.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, test_kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::procfs::{self, ProcessInfo};
use super::tracker::{
    DATA_DIR_MARK, KILL_PAUSE_MAX, KILL_PAUSE_MIN, KILL_WAIT_MAX, LEADER_WAIT_MAX, ProcessTracker,
};

/// The environment variable that identifies a process's attempt.
const ATTEMPT_MARK: &str = "STANDFAST_ATTEMPT_ID";
/// The environment variable that identifies a process's worker, as `PID.START`.
const WORKER_MARK: &str = "STANDFAST_WORKER_PROCESS";

/// Identifies an attempt by its leader's PID and start time, and by its marker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AttemptProcessId {
    leader: i32,
    start: u64,
    mark: String,
}

/// The attempts of this process that have not ended.
static LIVE_ATTEMPTS: Mutex<Vec<AttemptProcessId>> = Mutex::new(Vec::new());

fn live_attempts() -> MutexGuard<'static, Vec<AttemptProcessId>> {
    LIVE_ATTEMPTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The process groups that belong to no attempt. Lock it only while holding [`LIVE_ATTEMPTS`].
static UNRELATED_GROUPS: Mutex<Vec<i32>> = Mutex::new(Vec::new());

fn unrelated_groups() -> MutexGuard<'static, Vec<i32>> {
    UNRELATED_GROUPS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a process group that belongs to no attempt, and so is not killed with one.
pub fn start_unrelated_group(command: &mut Command) -> io::Result<Child> {
    // The lock keeps attempts from listing the process before it is registered.
    let _attempts = live_attempts();
    let child = command.process_group(0).spawn()?;
    let exists = |group: Pid| test_kill_process_group(group).is_ok();
    let mut groups = unrelated_groups();
    groups.retain(|group| Pid::from_raw(*group).is_some_and(exists));
    groups.extend(child.id().and_then(|pid| i32::try_from(pid).ok()));
    Ok(child)
}

#[derive(Debug)]
pub(super) struct ProcessTree {
    leader: Child,
    attempt: AttemptProcessId,
    killed: bool,
}

impl ProcessTracker for ProcessTree {
    fn start(command: &mut Command) -> io::Result<Self> {
        adopt_orphans();
        let mark = uuid::Uuid::now_v7().to_string();
        command.process_group(0).env(ATTEMPT_MARK, &mark).env(WORKER_MARK, own_process_mark());
        // The lock keeps other attempts from listing the process before it is registered.
        let mut attempts = live_attempts();
        let leader = command.spawn()?;
        let pid = leader.id().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
        let start = procfs::find_process(pid).map_or(0, |process| process.start);
        let attempt = AttemptProcessId { leader: pid, start, mark };
        attempts.push(attempt.clone());
        Ok(Self { leader, attempt, killed: false })
    }

    fn leader(&mut self) -> &mut Child {
        &mut self.leader
    }

    fn terminate(&mut self) {
        self.signal(Signal::TERM);
    }

    fn is_running(&mut self) -> bool {
        // Reaps the leader early. A zombie would not count as a member either way.
        let _ = self.leader.try_wait();
        let (members, _) = members(&self.attempt);
        !members.is_empty()
    }

    async fn kill(mut self) -> bool {
        self.killed = true;
        let attempt = self.attempt.clone();
        let killing = tokio::task::spawn_blocking(move || kill_all(&attempt));
        let (exited, _) = tokio::join!(killing, timeout(LEADER_WAIT_MAX, self.leader.wait()));
        exited.unwrap_or(false)
    }
}

impl ProcessTree {
    fn signal(&self, signal: Signal) {
        let (members, _) = members(&self.attempt);
        for process in &members {
            procfs::signal(process, signal);
        }
    }
}

impl Drop for ProcessTree {
    fn drop(&mut self) {
        if self.killed {
            return;
        }
        // The first SIGKILL is sent here, because the worker may be about to exit. The rest runs
        // on a thread, because dropping a future must not block.
        self.signal(Signal::KILL);
        let attempt = self.attempt.clone();
        thread::spawn(move || kill_all(&attempt));
    }
}

/// Kills the processes that dead workers of this data directory left behind, and returns their
/// number. Call it at start-up.
///
/// The processes of live workers are not affected, so several workers can share a directory.
pub fn reap_orphans(home_id: &str) -> usize {
    let started = Instant::now();
    let mut killed = BTreeSet::new();
    loop {
        let all = procfs::list_processes();
        let roots: BTreeSet<i32> = all
            .values()
            .filter(|process| !process.ended && is_orphan(process, home_id, &all))
            .map(|process| process.pid)
            .collect();
        // A killed process takes a moment to exit.
        let dying = |one: &ProcessInfo| !one.ended && killed.contains(&(one.pid, one.start));
        let done = roots.is_empty() && !all.values().any(dying);
        if done || started.elapsed() > KILL_WAIT_MAX {
            return killed.len();
        }
        let is_descendant = |process: &&ProcessInfo| {
            !process.ended && ancestry(process.pid, &all).any(|one| roots.contains(&one.pid))
        };
        for process in all.values().filter(is_descendant) {
            if procfs::signal(process, Signal::KILL) {
                killed.insert((process.pid, process.start));
            }
        }
        thread::sleep(Duration::from_millis(5));
    }
}

fn is_orphan(process: &ProcessInfo, home_id: &str, all: &BTreeMap<i32, ProcessInfo>) -> bool {
    if procfs::read_environment(process.pid, DATA_DIR_MARK).as_deref() != Some(home_id) {
        return false;
    }
    let Some(worker) = procfs::read_environment(process.pid, WORKER_MARK) else { return false };
    let Some((pid, start)) = worker.split_once('.') else { return false };
    let (Ok(pid), Ok(start)) = (pid.parse::<i32>(), start.parse::<u64>()) else { return false };
    !all.get(&pid).is_some_and(|worker| worker.start == start && !worker.ended)
}

/// Makes this process the subreaper of its descendants.
pub(super) fn adopt_orphans() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let own = rustix::process::getpid();
        if let Err(error) = rustix::process::set_child_subreaper(Some(own)) {
            tracing::warn!(%error, "failed to become the subreaper; orphans may escape");
        }
    });
}

fn own_pid() -> i32 {
    rustix::process::getpid().as_raw_nonzero().get()
}

fn own_process_mark() -> String {
    let start = procfs::find_process(own_pid()).map_or(0, |process| process.start);
    format!("{}.{start}", own_pid())
}

/// Kills and reaps in a loop, because a process may fork between the scan and the signal. Returns
/// whether all processes have exited. Blocks.
fn kill_all(attempt: &AttemptProcessId) -> bool {
    let started = Instant::now();
    let mut pause = KILL_PAUSE_MIN;
    let done = loop {
        let (members, zombies) = members(attempt);
        zombies.iter().for_each(procfs::reap);
        if members.is_empty() {
            break true;
        }
        if started.elapsed() > KILL_WAIT_MAX {
            tracing::error!(
                mark = attempt.mark,
                left = members.len(),
                "failed to terminate processes"
            );
            break false;
        }
        for process in &members {
            procfs::signal(process, Signal::KILL);
        }
        thread::sleep(pause);
        pause = (pause * 2).min(KILL_PAUSE_MAX);
    };
    live_attempts().retain(|one| one != attempt);
    done
}

/// Returns the attempt's live processes, and the adopted zombies, which nothing else reaps.
fn members(attempt: &AttemptProcessId) -> (Vec<ProcessInfo>, Vec<ProcessInfo>) {
    // The lock keeps the new leader of another attempt from being mistaken for an adopted process.
    let attempts = live_attempts();
    let unrelated = unrelated_groups();
    let all = procfs::list_processes();
    let own = own_pid();
    let marks = |pid: i32| procfs::read_environment(pid, ATTEMPT_MARK);
    let tree = ProcessSnapshot {
        own,
        all: &all,
        attempts: &attempts,
        unrelated: &unrelated,
        marks: &marks,
    };
    let members = all.values().filter(|p| !p.ended && tree.belongs(p, attempt)).copied();
    let zombies = all.values().filter(|p| p.ended && tree.is_adopted(p)).copied();
    (members.collect(), zombies.collect())
}

/// A snapshot of all processes, which assigns each to its attempt.
struct ProcessSnapshot<'a> {
    own: i32,
    all: &'a BTreeMap<i32, ProcessInfo>,
    attempts: &'a [AttemptProcessId],
    /// The process groups that belong to no attempt.
    unrelated: &'a [i32],
    /// Reads a process's attempt marker.
    marks: &'a dyn Fn(i32) -> Option<String>,
}

impl ProcessSnapshot<'_> {
    fn belongs(&self, process: &ProcessInfo, attempt: &AttemptProcessId) -> bool {
        let Some(lineage) = self.ancestors_within_worker(process) else { return false };
        if let Some(owner) = self.owner(&lineage) {
            return owner == attempt;
        }
        let Some(top) = lineage.last() else { return false };
        let mut others = self.attempts.iter().filter(|one| *one != attempt);
        self.is_adopted(top) && others.all(|other| top.start < other.start)
    }

    /// Returns a process and its ancestors below the worker, or `None` if it is not a descendant.
    fn ancestors_within_worker(&self, process: &ProcessInfo) -> Option<Vec<ProcessInfo>> {
        let mut lineage: Vec<ProcessInfo> = ancestry(process.pid, self.all).copied().collect();
        let at = lineage.iter().position(|one| one.pid == self.own)?;
        lineage.truncate(at);
        Some(lineage)
    }

    fn owner(&self, lineage: &[ProcessInfo]) -> Option<&AttemptProcessId> {
        let by = |fits: &dyn Fn(&ProcessInfo, &AttemptProcessId) -> bool| {
            lineage.iter().find_map(|one| self.attempts.iter().find(|attempt| fits(one, attempt)))
        };
        by(&|one, attempt| one.pid == attempt.leader && one.start == attempt.start)
            .or_else(|| by(&|one, attempt| (self.marks)(one.pid).as_ref() == Some(&attempt.mark)))
            .or_else(|| by(&|one, attempt| one.group == attempt.leader))
    }

    /// Returns whether a process was reparented to the worker. The worker's own children are
    /// attempt leaders, or are in its own group or an unrelated one.
    fn is_adopted(&self, process: &ProcessInfo) -> bool {
        let own_group = self.all.get(&self.own).map(|own| own.group);
        process.parent == self.own
            && Some(process.group) != own_group
            && !self.unrelated.contains(&process.group)
            && !self.attempts.iter().any(|one| one.leader == process.pid)
    }
}

/// Iterates over a process and its ancestors. A scan is not atomic and may contain a cycle, so the
/// length is bounded by the number of processes.
fn ancestry(pid: i32, all: &BTreeMap<i32, ProcessInfo>) -> impl Iterator<Item = &ProcessInfo> {
    std::iter::successors(all.get(&pid), |process| all.get(&process.parent)).take(all.len())
}

#[cfg(test)]
mod tests;
