//! Reads processes from `/proc`, and signals them through a pidfd, which is safe from PID reuse.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, pidfd_open, pidfd_send_signal, waitpid,
};

/// A snapshot of one process. `pid` and `start` together identify it until the next boot, because
/// a PID is not reused within one clock tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessInfo {
    pub pid: i32,
    pub parent: i32,
    pub group: i32,
    /// The start time, in clock ticks since boot.
    pub start: u64,
    /// Whether it is a zombie: it has exited, but has not been reaped.
    pub ended: bool,
}

/// Returns all processes by PID, or none if `/proc` is not mounted.
pub(super) fn list_processes() -> BTreeMap<i32, ProcessInfo> {
    let Ok(entries) = fs::read_dir("/proc") else { return BTreeMap::new() };
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter_map(|pid| Some((pid, find_process(pid)?)))
        .collect()
}

pub(super) fn find_process(pid: i32) -> Option<ProcessInfo> {
    parse(pid, &fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// Parses `/proc/PID/stat` (see proc(5)). The command name may contain any character, so fields are
/// counted from its closing parenthesis, starting with the state.
fn parse(pid: i32, stat: &str) -> Option<ProcessInfo> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |at: usize| fields.get(at)?.parse::<i64>().ok();
    let small = |at: usize| number(at).and_then(|n| i32::try_from(n).ok());
    // A process whose main thread has exited shows as a zombie while its other threads still run.
    let ended = matches!(*fields.first()?, "Z" | "X" | "x") && number(17)? <= 1;
    let start = u64::try_from(number(19)?).ok()?;
    Some(ProcessInfo { pid, parent: small(1)?, group: small(2)?, start, ended })
}

/// Returns a variable from the environment that a process started with.
pub(super) fn read_environment(pid: i32, name: &str) -> Option<String> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    environment.split(|byte| *byte == 0).find_map(|entry| {
        let value = entry.strip_prefix(name.as_bytes())?.strip_prefix(b"=")?;
        String::from_utf8(value.to_vec()).ok()
    })
}

/// Signals a process from an earlier snapshot, and returns whether it was delivered. The start time
/// is checked after the pidfd is opened, so a process that reuses the PID is never signalled.
pub(super) fn signal(process: &ProcessInfo, signal: Signal) -> bool {
    let Some(pid) = Pid::from_raw(process.pid) else { return false };
    let Ok(descriptor) = pidfd_open(pid, PidfdFlags::empty()) else { return false };
    let same = find_process(process.pid).is_some_and(|now| now.start == process.start);
    same && pidfd_send_signal(&descriptor, signal).is_ok()
}

/// Reaps a zombie child, which frees its PID.
pub(super) fn reap(process: &ProcessInfo) {
    if let Some(pid) = Pid::from_raw(process.pid) {
        // Fails if another thread has already reaped it.
        let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_current_process_is_listed() {
        let own = i32::try_from(std::process::id()).unwrap();
        let seen = list_processes()[&own];
        assert!(!seen.ended && seen.start > 0);
        assert_eq!(find_process(own).map(|process| process.start), Some(seen.start));
    }

    #[test]
    fn names_may_contain_parentheses_and_spaces() {
        let rest = "S 7 8 9 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4321 0 0";
        let process = parse(5, &format!("5 (a) Z 1 (b) {rest}")).unwrap();
        let expected = ProcessInfo { pid: 5, parent: 7, group: 8, start: 4321, ended: false };
        assert_eq!(process, expected);
        assert_eq!(parse(5, "5 (a"), None);
    }

    #[test]
    fn a_process_that_reuses_a_pid_is_not_signalled() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let seen = find_process(i32::try_from(child.id()).unwrap()).unwrap();
        let other = ProcessInfo { start: seen.start - 1, ..seen };
        assert!(!signal(&other, Signal::KILL));
        assert_eq!(child.try_wait().unwrap(), None);
        assert!(signal(&seen, Signal::KILL));
        assert!(!child.wait().unwrap().success());
        assert!(!signal(&seen, Signal::KILL));
    }
}
