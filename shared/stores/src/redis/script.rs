//! Speaks the commit script's language: lays commits out as one flat argument buffer, and reads
//! the answers.

use std::io::Write;

use ::redis::{Cmd, RedisWrite, Value};
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexChange, IndexScope, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_ports::{BATCH_MAX, StoreError};

use super::keys::RedisKeyPrefix;
use super::reply_parser::{array, integer, records};

/// The source; see there for the layout of keys and arguments.
pub(super) const SOURCE: &str = concat!(include_str!("snapshot.lua"), include_str!("commit.lua"));
/// Outcomes of a commit in the script's reply.
const REJECTED: i64 = 0;
const REPEATED: i64 = 2;

/// How the script is named in a call.
#[derive(Clone, Copy)]
pub(super) enum ScriptReference<'a> {
    /// By its digest, as Redis gave it: usual, and short.
    Digest(&'a str),
    /// By its source, for a Redis that has forgotten it; Redis then knows it again.
    Source,
}

/// Cuts a call's commits into scripts that each name at most [`BATCH_MAX`] things, so that no
/// script keeps other clients waiting; a commit is never cut, since it is atomic.
pub(super) fn split_commits<'a, 'c>(
    commits: &'a [&'c Commit],
) -> impl Iterator<Item = &'a [&'c Commit]> {
    let mut rest = commits;
    std::iter::from_fn(move || {
        let mut sum = weight(rest.first()?);
        let mut taken = 1;
        for commit in &rest[1..] {
            sum += weight(commit);
            if sum > BATCH_MAX {
                break;
            }
            taken += 1;
        }
        let (unit, after) = rest.split_at(taken);
        rest = after;
        Some(unit)
    })
}

fn weight(commit: &Commit) -> usize {
    commit.guards.len()
        + commit.writes.len()
        + commit.events.len()
        + commit.indexes.len()
        + commit.returns.len()
}

/// The clock of a script.
#[derive(Clone, Copy)]
pub(super) struct ScriptClock {
    /// The scope whose clock key it updates.
    pub(super) home: IndexScope,
    /// The latest time that this process knows.
    pub(super) latest: Time,
    /// Whether the server's own clock may advance the time.
    pub(super) trusts_server: bool,
}

/// Builds the call that applies a unit.
pub(super) fn command(
    call: ScriptReference<'_>,
    prefix: &RedisKeyPrefix,
    clock: ScriptClock,
    unit: &[&Commit],
) -> Cmd {
    let commits = || unit.iter().copied();
    let payload: usize = commits().map(payload).sum();
    let names: usize = commits().map(weight).sum();
    let mut cmd = Cmd::with_capacity(16 + 12 * unit.len() + 3 * names, payload + 96 * names + 512);
    match call {
        ScriptReference::Digest(digest) => cmd.arg("EVALSHA").arg(digest),
        ScriptReference::Source => cmd.arg("EVAL").arg(SOURCE),
    };
    let keys = |commit: &Commit| 2 + other_guards(commit).count() + index_runs(commit).count();
    let keys: usize = commits().map(keys).sum();
    let changes_version = clock.home == IndexScope::Installation
        && commits().any(|it| !it.indexes.is_empty() && it.scope != Scope::Installation);
    cmd.arg(2 + keys + usize::from(changes_version));
    cmd.write_arg_fmt(prefix.clock(clock.home));
    for commit in unit {
        cmd.write_arg_fmt(prefix.records(&commit.scope));
        cmd.write_arg_fmt(prefix.events(&commit.scope));
        for (task, _) in other_guards(commit) {
            cmd.write_arg_fmt(prefix.records(&Scope::Task(task.clone())));
        }
        for run in index_runs(commit) {
            cmd.write_arg_fmt(prefix.index(commit.scope.index_scope(), &run[0].index));
        }
    }
    if changes_version {
        cmd.write_arg_fmt(prefix.index_version());
    }
    cmd.write_arg_fmt(prefix.snapshot(clock.home));
    let may_exceed_limit = commits().all(|commit| commit.may_exceed_limit || only_removes(commit));
    let flags = u8::from(clock.trusts_server) + 2 * u8::from(may_exceed_limit);
    cmd.arg(clock.latest.0).arg(unit.len()).arg(flags);
    for commit in unit {
        write_commit(&mut cmd, commit);
    }
    cmd
}

fn only_removes(commit: &Commit) -> bool {
    commit.writes.iter().all(|(_, bytes)| bytes.is_none())
        && commit.events.is_empty()
        && commit.indexes.iter().all(|change| !change.add)
        && commit.replacements().next().is_none()
}

fn payload(commit: &Commit) -> usize {
    let records = commit.writes.iter().filter_map(|(_, bytes)| bytes.as_ref().map(Vec::len));
    records.chain(commit.events.iter().map(Vec::len)).sum()
}

/// Gives the guards over records of the commit's own scope.
fn own_guards(commit: &Commit) -> impl Iterator<Item = &Guard> {
    commit.guards.iter().filter(|guard| guard.task.is_none())
}

/// Gives the guards over records of other tasks, each with its task.
fn other_guards(commit: &Commit) -> impl Iterator<Item = (&TaskId, &Guard)> {
    commit.guards.iter().filter_map(|guard| Some((guard.task.as_ref()?, guard)))
}

fn write_version(cmd: &mut Cmd, guard: &Guard) {
    match guard.version {
        Some(version) => cmd.write_arg_fmt(version),
        None => cmd.write_arg(b""),
    }
}

/// Index changes in a row that go the same way in the same index become one command.
fn index_runs(commit: &Commit) -> impl Iterator<Item = &[IndexChange]> {
    commit.indexes.chunk_by(|one, next| one.index == next.index && one.add == next.add)
}

fn write_commit(cmd: &mut Cmd, commit: &Commit) {
    cmd.write_arg_fmt(commit.id);
    cmd.write_arg(&commit_header(commit));
    for guard in own_guards(commit) {
        cmd.write_arg(guard.field.as_bytes());
    }
    for guard in own_guards(commit) {
        write_version(cmd, guard);
    }
    for (_, guard) in other_guards(commit) {
        cmd.write_arg(guard.field.as_bytes());
        write_version(cmd, guard);
        match &guard.replacement {
            Some(bytes) => cmd.write_arg(&[&commit.id.text()[..], bytes].concat()),
            None => cmd.write_arg(b""),
        }
    }
    for (field, bytes) in &commit.writes {
        if let Some(bytes) = bytes {
            cmd.write_arg(field.as_bytes());
            let mut record = cmd.writer_for_next_arg();
            write!(record, "{}", commit.id).expect("a command's buffer takes any bytes");
            record.write_all(bytes).expect("a command's buffer takes any bytes");
        }
    }
    for (field, _) in commit.writes.iter().filter(|(_, bytes)| bytes.is_none()) {
        cmd.write_arg(field.as_bytes());
    }
    if !commit.events.is_empty() {
        cmd.arg(commit.first_event);
        for event in &commit.events {
            cmd.write_arg(event);
        }
    }
    for run in index_runs(commit) {
        write_run(cmd, run);
    }
    for field in &commit.returns {
        cmd.write_arg(field.as_bytes());
    }
}

/// Seven counts as little-endian 16-bit numbers: one argument instead of seven.
fn commit_header(commit: &Commit) -> [u8; 14] {
    let puts = commit.writes.iter().filter(|(_, bytes)| bytes.is_some()).count();
    let counts = [
        own_guards(commit).count(),
        other_guards(commit).count(),
        puts,
        commit.writes.len() - puts,
        commit.events.len(),
        index_runs(commit).count(),
        commit.returns.len(),
    ];
    let mut head = [0; 14];
    for (pair, count) in head.as_chunks_mut().0.iter_mut().zip(counts) {
        let count = u16::try_from(count).expect("counts were checked to be at most BATCH_MAX");
        *pair = count.to_le_bytes();
    }
    head
}

fn write_run(cmd: &mut Cmd, run: &[IndexChange]) {
    if run[0].add {
        cmd.write_arg_fmt(format_args!("+{}", run.len()));
    } else {
        cmd.write_arg_fmt(format_args!("-{}", run.len()));
    }
    for change in run {
        if change.add {
            cmd.write_arg(b"0");
        }
        cmd.write_arg(change.member.as_bytes());
    }
}

/// Parses the script's time and results. A connection that resends requests by itself hides from
/// the caller that a repeated commit may return newer records, so those are dropped.
pub(super) fn answers(
    value: Value,
    unit: &[&Commit],
    is_resent_silently: bool,
    into: &mut Vec<CommitResult>,
) -> Result<Time, StoreError> {
    let mut parts = array(value)?.into_iter();
    let time = Time(integer(parts.next())?);
    for commit in unit {
        let mut fields = array(parts.next().unwrap_or_default())?.into_iter();
        let outcome = integer(fields.next())?;
        let mut records = records(fields, commit.returns.len())?;
        if outcome == REPEATED && is_resent_silently {
            records.clear();
        }
        into.push(CommitResult { applied: outcome != REJECTED, records });
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use standfast_domain::commit::CommitId;

    use super::*;

    fn commit(id: u64, records: usize) -> Commit {
        let commit = Commit::new(CommitId(id), Scope::Installation);
        (0..records).fold(commit, |commit, field| commit.put(field.to_string(), ""))
    }

    #[test]
    fn many_commits_become_units_of_bounded_size_in_order() {
        let commits = [commit(1, 300), commit(2, 200), commit(3, 1), commit(4, 500), commit(5, 0)];
        let ids: Vec<Vec<u64>> = split_commits(&commits.each_ref())
            .map(|unit| unit.iter().map(|commit| commit.id.0).collect())
            .collect();
        assert_eq!(ids, [vec![1, 2], vec![3], vec![4, 5]]);
        assert_eq!(split_commits(&[]).count(), 0);
    }

    #[test]
    fn changes_in_a_row_share_a_command() {
        let mut changes = commit(1, 0);
        for (index, member, add) in
            [("a", "1", true), ("a", "2", true), ("a", "1", false), ("b", "1", false)]
        {
            let (index, member) = (index.to_owned(), member.to_owned());
            changes.indexes.push(IndexChange { index, member, add });
        }
        assert_eq!(index_runs(&changes).map(<[_]>::len).collect::<Vec<_>>(), [2, 1, 1]);
    }
}
