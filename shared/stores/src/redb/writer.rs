//! The thread that writes. It takes every call that waits and makes one transaction of them, so
//! the disk is synced once for all; while it syncs, the next group gathers by itself, without a
//! delay that would have to be chosen.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use ::redb::{Database, Error, ReadableTable, Table, WriteTransaction};
use standfast_domain::commit::{Commit, CommitResult, Guard, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;
use standfast_ports::{ScopeContents, StoreError};
use tokio::sync::oneshot;

use super::MonotonicTime;
use super::file::{DatabaseFile, begin_write};
use super::read;
use super::tables::{
    self, EVENTS, INDEXES, META, RECORDS, SIZES, decode_scope, index_scope_name, scope_name,
};
use crate::limits::starts_with;

/// The most calls in one transaction: bounds how long the first of them waits.
const GROUP_MAX: usize = 128;
/// The record that makes a task exist for its claims; it is removed first.
const HEADER: &str = "header";

/// What the store says to a call, once it is on disk.
type WriteReply<T> = oneshot::Sender<Result<T, StoreError>>;

/// One call that writes.
pub(super) enum WriteJob {
    /// Commits, in order.
    Commit { commits: Vec<Commit>, reply: WriteReply<(Time, Vec<CommitResult>)> },
    /// A step of an erasure. With `only_remains`, a task that has a header is kept.
    Erase { task: TaskId, limit: usize, only_remains: bool, reply: WriteReply<bool> },
    /// The replacement of a scope, if a guard holds.
    Replace { replacement: Box<(Scope, Guard, ScopeContents)>, reply: WriteReply<bool> },
}

/// Whether a commit is stored, and the records it returns.
type EncodedCommitAnswer = (bool, Vec<Option<Vec<u8>>>);

/// An answer that waits for the transaction to be on disk.
enum WriteAnswer {
    Commit(Vec<EncodedCommitAnswer>),
    Flag(bool),
}

/// The way to the thread.
pub(super) struct WriterThread {
    jobs: Mutex<Option<Sender<WriteJob>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl WriterThread {
    /// Starts the thread.
    pub(super) fn start(
        file: Arc<DatabaseFile>,
        latest: Arc<MonotonicTime>,
    ) -> std::io::Result<Self> {
        let (sender, receiver) = channel();
        let thread = std::thread::Builder::new()
            .name("standfast-writer".into())
            .spawn(move || write_until_closed(&receiver, &file, &latest))?;
        Ok(Self { jobs: Mutex::new(Some(sender)), thread: Mutex::new(Some(thread)) })
    }

    /// Hands a job over and waits for its answer. A caller that gives up waiting changes
    /// nothing: the job is done all the same.
    pub(super) async fn run_job<T>(
        &self,
        job: impl FnOnce(WriteReply<T>) -> WriteJob,
    ) -> Result<T, StoreError> {
        let closed = || StoreError::Unavailable("the database is closed".into());
        let (reply, answer) = oneshot::channel();
        let sent = match &*self.jobs.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(jobs) => jobs.send(job(reply)).is_ok(),
            None => false,
        };
        if !sent {
            return Err(closed());
        }
        answer.await.unwrap_or_else(|_| Err(closed()))
    }

    /// Lets the thread finish what it was handed, and waits for it.
    pub(super) fn stop(&self) {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner).take();
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the thread that writes the database panicked");
        }
    }
}

fn write_until_closed(jobs: &Receiver<WriteJob>, file: &DatabaseFile, latest: &MonotonicTime) {
    while let Ok(first) = jobs.recv() {
        let group: Vec<WriteJob> =
            std::iter::once(first).chain(jobs.try_iter().take(GROUP_MAX - 1)).collect();
        let outcome = file.run(|database| write_group(database, &group, latest));
        answer(group, outcome);
    }
}

/// Hands out answers; a caller that stopped waiting misses its own, which loses nothing.
fn answer(group: Vec<WriteJob>, outcome: Result<(Time, Vec<WriteAnswer>), StoreError>) {
    let (time, answers) = match outcome {
        Ok(outcome) => outcome,
        Err(error) => return group.into_iter().for_each(|job| refuse(job, &error)),
    };
    for (job, answer) in group.into_iter().zip(answers) {
        match (job, answer) {
            (WriteJob::Commit { reply, .. }, WriteAnswer::Commit(answers)) => {
                let _ = reply.send(decode(answers).map(|answers| (time, answers)));
            }
            (
                WriteJob::Erase { reply, .. } | WriteJob::Replace { reply, .. },
                WriteAnswer::Flag(flag),
            ) => {
                let _ = reply.send(Ok(flag));
            }
            (WriteJob::Commit { .. }, WriteAnswer::Flag(_))
            | (WriteJob::Erase { .. } | WriteJob::Replace { .. }, WriteAnswer::Commit(_)) => {
                unreachable!("replies must match the order of jobs")
            }
        }
    }
}

fn refuse(job: WriteJob, error: &StoreError) {
    match job {
        WriteJob::Commit { reply, .. } => drop(reply.send(Err(error.clone()))),
        WriteJob::Erase { reply, .. } | WriteJob::Replace { reply, .. } => {
            drop(reply.send(Err(error.clone())))
        }
    }
}

fn decode(answers: Vec<EncodedCommitAnswer>) -> Result<Vec<CommitResult>, StoreError> {
    let answer = |(applied, records)| Ok(CommitResult { applied, records: decode_scope(records)? });
    answers.into_iter().map(answer).collect()
}

/// Writes a group in one transaction; all of it is on disk when this returns, or none.
fn write_group(
    database: &Database,
    group: &[WriteJob],
    latest: &MonotonicTime,
) -> Result<(Time, Vec<WriteAnswer>), Error> {
    let transaction = begin_write(database)?;
    let time = latest.now();
    let mut changed = false;
    let mut answers = Vec::with_capacity(group.len());
    {
        let mut open = OpenTables::new(&transaction)?;
        for job in group {
            answers.push(match job {
                WriteJob::Commit { commits, .. } => {
                    WriteAnswer::Commit(open.commits(commits, &mut changed)?)
                }
                WriteJob::Erase { task, limit, only_remains: true, .. } => {
                    WriteAnswer::Flag(open.erase_remains(task, *limit, &mut changed)?)
                }
                WriteJob::Erase { task, limit, .. } => {
                    WriteAnswer::Flag(open.erase(task, *limit, &mut changed)?)
                }
                WriteJob::Replace { replacement, .. } => {
                    let (scope, guard, contents) = &**replacement;
                    let replaced = open.replace(&scope_name(scope), guard, contents)?;
                    changed |= replaced;
                    WriteAnswer::Flag(replaced)
                }
            });
        }
        if changed {
            let stored = u64::try_from(time.0).unwrap_or(0);
            transaction.open_table(META)?.insert("time", stored)?;
        }
    }
    // Nothing to sync: refusals and repeats speak of what is on disk already.
    if changed {
        transaction.commit()?;
    } else {
        transaction.abort()?;
    }
    Ok((time, answers))
}

/// The tables of one transaction.
struct OpenTables<'a> {
    records: Table<'a, (&'static str, &'static str), &'static [u8]>,
    events: Table<'a, (&'static str, u64), &'static [u8]>,
    indexes: Table<'a, (&'static str, &'static str, &'static str), ()>,
    sizes: Table<'a, (&'static str, &'static str), u64>,
}

impl<'a> OpenTables<'a> {
    fn new(transaction: &'a WriteTransaction) -> Result<Self, Error> {
        Ok(Self {
            records: transaction.open_table(RECORDS)?,
            events: transaction.open_table(EVENTS)?,
            indexes: transaction.open_table(INDEXES)?,
            sizes: transaction.open_table(SIZES)?,
        })
    }

    fn commits(
        &mut self,
        commits: &[Commit],
        changed: &mut bool,
    ) -> Result<Vec<EncodedCommitAnswer>, Error> {
        let mut answers = Vec::with_capacity(commits.len());
        for commit in commits {
            let stands = self.is_applied(commit)?;
            let writing = !stands && self.guards_hold(commit)?;
            if writing {
                self.write(commit)?;
                *changed = true;
            }
            let records = read::fields(&self.records, &commit.scope, &commit.returns)?;
            answers.push((stands || writing, records));
        }
        Ok(answers)
    }

    /// Says whether an earlier call applied the commit: its id stands where it would put it.
    fn is_applied(&self, commit: &Commit) -> Result<bool, Error> {
        let scope = scope_name(&commit.scope);
        if !commit.events.is_empty() {
            let found = self.events.get((&*scope, commit.first_event))?;
            return Ok(found.is_some_and(|event| starts_with(event.value(), commit.id)));
        }
        let Some((field, _)) = commit.writes.iter().find(|(_, bytes)| bytes.is_some()) else {
            return Ok(false);
        };
        let found = self.records.get((&*scope, field.as_str()))?;
        Ok(found.is_some_and(|record| tables::version(record.value()) == Some(commit.id)))
    }

    /// Says whether all guards hold and the events follow the last one without a gap.
    fn guards_hold(&self, commit: &Commit) -> Result<bool, Error> {
        let scope = scope_name(&commit.scope);
        for guard in &commit.guards {
            let of = guard.task.as_ref().map_or(&*scope, TaskId::as_str);
            let found = self.records.get((of, guard.field.as_str()))?;
            let version = found.and_then(|record| tables::version(record.value()));
            if version != guard.version {
                return Ok(false);
            }
        }
        if commit.events.is_empty() {
            return Ok(true);
        }
        let last = self.events.range((&*scope, 0)..=(&*scope, u64::MAX))?.next_back();
        let next = last.transpose()?.map_or(0, |(key, _)| key.value().1 + 1);
        Ok(next == commit.first_event)
    }

    fn write(&mut self, commit: &Commit) -> Result<(), Error> {
        let scope = scope_name(&commit.scope);
        for (field, bytes) in &commit.writes {
            let key = (&*scope, field.as_str());
            match bytes {
                Some(bytes) => {
                    self.records.insert(key, tables::encode(commit.id, bytes).as_slice())?;
                }
                None => {
                    self.records.remove(key)?;
                }
            }
        }
        for (task, field, bytes) in commit.replacements() {
            self.records
                .insert((task.as_str(), field), tables::encode(commit.id, bytes).as_slice())?;
        }
        for (number, event) in (commit.first_event..).zip(&commit.events) {
            self.events.insert((&*scope, number), event.as_slice())?;
        }
        let index_scope = index_scope_name(commit.scope.index_scope());
        for change in &commit.indexes {
            self.change_index(&index_scope, &change.index, &change.member, change.add)?;
        }
        Ok(())
    }

    fn change_index(
        &mut self,
        index_scope: &str,
        index: &str,
        member: &str,
        add: bool,
    ) -> Result<(), Error> {
        let size = self.sizes.get((index_scope, index))?.map_or(0, |size| size.value());
        let key = (index_scope, index, member);
        let size = match add {
            true if self.indexes.insert(key, ())?.is_none() => size + 1,
            false if self.indexes.remove(key)?.is_some() => size - 1,
            true | false => return Ok(()),
        };
        if size == 0 {
            self.sizes.remove((index_scope, index))?;
        } else {
            self.sizes.insert((index_scope, index), size)?;
        }
        Ok(())
    }

    /// Removes the header, other records, then events, up to `limit`; says whether any is left.
    fn erase(&mut self, task: &TaskId, limit: usize, changed: &mut bool) -> Result<bool, Error> {
        let scope = Scope::Task(task.clone());
        let scope = scope_name(&scope);
        let mut room = limit.max(1);
        if self.records.remove((&*scope, HEADER))?.is_some() {
            room -= 1;
        }
        let fields = self.fields_from(&scope, room)?;
        for field in &fields {
            self.records.remove((&*scope, field.as_str()))?;
        }
        room -= fields.len();
        let numbers = self.numbers_from(&scope, room)?;
        for number in &numbers {
            self.events.remove((&*scope, *number))?;
        }
        *changed = *changed || room < limit.max(1) || !numbers.is_empty();
        Ok(!self.fields_from(&scope, 1)?.is_empty() || !self.numbers_from(&scope, 1)?.is_empty())
    }

    fn erase_remains(
        &mut self,
        task: &TaskId,
        limit: usize,
        changed: &mut bool,
    ) -> Result<bool, Error> {
        let scope = Scope::Task(task.clone());
        let scope = scope_name(&scope);
        if self.records.get((&*scope, HEADER))?.is_some() {
            return Ok(false);
        }
        // The ID is free once its reservation is gone, so the prewritten records go with that.
        let is_reserved = self.records.get((&*scope, Key::Prewrite.field().as_str()))?.is_some();
        self.erase(task, if is_reserved { usize::MAX } else { limit }, changed)
    }

    fn replace(
        &mut self,
        scope: &str,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, Error> {
        let found = self.records.get((scope, guard.field.as_str()))?;
        if found.and_then(|record| tables::version(record.value())) != guard.version {
            return Ok(false);
        }
        for field in self.fields_from(scope, usize::MAX)? {
            self.records.remove((scope, field.as_str()))?;
        }
        for number in self.numbers_from(scope, usize::MAX)? {
            self.events.remove((scope, number))?;
        }
        for (field, record) in &contents.records {
            let stored = tables::encode(record.version, &record.bytes);
            self.records.insert((scope, field.as_str()), stored.as_slice())?;
        }
        for (number, event) in (0..).zip(&contents.events) {
            self.events.insert((scope, number), event.as_slice())?;
        }
        Ok(true)
    }

    fn fields_from(&self, scope: &str, limit: usize) -> Result<Vec<String>, Error> {
        // Scope names hold no zero byte, so nothing lies between this one and its successor.
        let next = format!("{scope}\0");
        let found = self.records.range((scope, "")..(next.as_str(), ""))?.take(limit);
        found.map(|entry| Ok(entry?.0.value().1.to_owned())).collect()
    }

    fn numbers_from(&self, scope: &str, limit: usize) -> Result<Vec<u64>, Error> {
        let found = self.events.range((scope, 0)..=(scope, u64::MAX))?.take(limit);
        found.map(|entry| Ok(entry?.0.value().1)).collect()
    }
}
