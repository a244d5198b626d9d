//! Compares a task's records with its event log.
//!
//! Each read includes the header, and the log is replayed up to that header's event count. A
//! running task therefore causes no false findings.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::CommitId;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::outcome::{Artifact, ArtifactSummary};
use standfast_domain::state::record::{Header, Key, Record};

use super::expected::{expected_record, is_folded};
use super::log_fold::{LogFold, TaskFault};
use super::stored::{FoundRecord, read_found, read_one};
use crate::ports::BATCH_MAX;
use crate::{Engine, EngineError};

/// The number of characters by which the hash in a damaged header may differ from that of the last
/// event. The hashes of two different events differ in nearly all characters.
const HASH_CHARS_DAMAGED_MAX: usize = 2;

/// A task's log and records.
pub(crate) struct TaskCheck<'e> {
    pub(super) engine: &'e Engine,
    pub(super) task: TaskId,
    pub log: LogFold<'e>,
    /// The version of a damaged header, and its problem.
    damaged_header: Option<(Option<CommitId>, TaskFault)>,
    /// True if the last events may be missing, because no header identifies the last one.
    is_end_unknown: bool,
    faults: Vec<TaskFault>,
    /// Steps whose claims are missing or cannot be read.
    pub damaged_claims: Vec<StepId>,
}

/// A consistent snapshot of records, with the log replayed up to its header.
pub(crate) struct RecordsAtHeader {
    pub header: FoundRecord,
    /// The requested records, in request order.
    pub records: Vec<FoundRecord>,
}

impl<'e> TaskCheck<'e> {
    pub fn new(engine: &'e Engine, task: &TaskId) -> Self {
        Self {
            engine,
            task: task.clone(),
            log: LogFold::new(engine, task),
            damaged_header: None,
            is_end_unknown: false,
            faults: Vec::new(),
            damaged_claims: Vec::new(),
        }
    }

    /// Returns all problems found, with those in events first.
    pub fn faults(&self) -> Vec<TaskFault> {
        let header = self.damaged_header.iter().map(|(_, fault)| fault);
        self.log.faults.iter().chain(header).chain(&self.faults).cloned().collect()
    }

    /// Returns true if the expected records cannot be derived from the log.
    pub fn is_log_unusable(&self) -> bool {
        let is_bad_end = |(_, fault): &(_, TaskFault)| !fault.is_repairable;
        self.log.is_stuck || self.damaged_header.as_ref().is_some_and(is_bad_end)
    }

    /// Checks the header. Returns false if the task does not exist: it has no header and no events.
    pub async fn check_header(&mut self) -> Result<bool, EngineError> {
        let found = self.read(&[]).await?.header;
        if matches!(found.content, Ok(None)) && self.log.next == 0 && !self.log.is_stuck {
            return Ok(false);
        }
        let is_sound = self.damaged_header.is_none() && !self.log.is_stuck;
        if is_sound && self.log.has_more().await? && self.is_current(&found).await? {
            self.log.advance(None).await?;
            let fault = header_fault("is older than the last event".to_owned(), true);
            self.damaged_header = Some((found.version, fault));
        }
        Ok(true)
    }

    /// Compares all records that derive from the log with their replayed values.
    pub async fn check_records(&mut self) -> Result<(), EngineError> {
        let mut checked = BTreeSet::from([Key::Header]);
        if self.damaged_header.is_none() {
            checked.clear();
        }
        loop {
            let keys = self.folded_keys().into_iter().filter(|key| !checked.contains(key));
            // The log may advance while records are read, which adds more keys.
            let keys: Vec<Key> = keys.collect();
            if keys.is_empty() {
                break;
            }
            for keys in keys.chunks(BATCH_MAX - 1) {
                let found = self.read(keys).await?;
                for (key, found) in keys.iter().zip(&found.records) {
                    let fault = self.record_fault(key, found);
                    self.faults.extend(fault);
                }
            }
            checked.extend(keys);
        }
        self.refuse_unknown_end();
        if !self.is_log_unusable() {
            self.check_artifacts().await?;
            self.check_claims().await?;
            self.check_reserved().await?;
        }
        Ok(())
    }

    /// Compares the artifact lists with the success events. An event may not say which artifacts
    /// are directory archives, so the lists cannot be repaired.
    async fn check_artifacts(&mut self) -> Result<(), EngineError> {
        let logged: Vec<StepId> = self.log.artifacts.keys().cloned().collect();
        for steps in logged.chunks(BATCH_MAX - 1) {
            let keys: Vec<Key> = steps.iter().cloned().map(Key::Artifacts).collect();
            let found = self.read(&keys).await?.records;
            for ((step, key), found) in steps.iter().zip(&keys).zip(found) {
                let logged = self.log.artifacts.get(step).map_or(&[][..], Vec::as_slice);
                let message = match &found.content {
                    Ok(Some(Record::Artifacts(kept))) if self.matches_log(kept, logged) => continue,
                    Ok(Some(_)) => "does not match the event log".to_owned(),
                    Ok(None) => "is missing".to_owned(),
                    Err(damage) => damage.reason.clone(),
                };
                self.add_fault(key, message, false);
            }
        }
        Ok(())
    }

    fn matches_log(&self, kept: &[Artifact], logged: &[ArtifactSummary]) -> bool {
        let is_logged = |(kept, logged): (&Artifact, &ArtifactSummary)| {
            let same = (&kept.name, kept.bytes, &kept.sha256)
                == (&logged.name, logged.bytes, &logged.sha256);
            same && kept.blob == format!("{}/{}", self.task, logged.sha256)
        };
        kept.len() == logged.len() && kept.iter().zip(logged).all(is_logged)
    }

    /// Checks for unreadable records. Used when the log cannot be replayed.
    pub async fn check_readable(&mut self) -> Result<(), EngineError> {
        let mut keys = vec![Key::Header, Key::Gate, Key::Meta, Key::Owner, Key::Listing];
        keys.extend([Key::Signals, Key::Notice, Key::Lease, Key::ResultQueues, Key::Sources]);
        keys.push(Key::Published);
        for chunk in 0.. {
            let order = read_one(self.engine, &self.task, &Key::Order(chunk)).await?;
            let Some(Record::Names(names)) = order.record() else { break };
            for step in names {
                let step = || step.clone();
                keys.extend([Key::Definition(step()), Key::Step(step()), Key::Effects(step())]);
                keys.push(Key::Claim(step()));
            }
        }
        for (key, found) in keys.iter().zip(read_found(self.engine, &self.task, &keys).await?) {
            if let Err(damage) = found.content {
                self.add_fault(key, damage.reason, false);
            }
        }
        Ok(())
    }

    /// Returns the keys of all records derived from the log so far.
    pub fn folded_keys(&self) -> BTreeSet<Key> {
        let changed = self.log.view.changes().map(|(key, _, _)| key);
        changed.filter(|key| is_folded(key)).cloned().collect()
    }

    /// Reads records, and replays the log up to the header's event count.
    #[boxed]
    pub async fn read(&mut self, keys: &[Key]) -> Result<RecordsAtHeader, EngineError> {
        let all: Vec<Key> = std::iter::once(Key::Header).chain(keys.iter().cloned()).collect();
        loop {
            let mut records = read_found(self.engine, &self.task, &all).await?;
            let is_of_one_moment = !records.iter().any(FoundRecord::is_unversioned);
            let header = records.remove(0);
            if self.follow(&header).await? && (is_of_one_moment || self.is_current(&header).await?)
            {
                return Ok(RecordsAtHeader { header, records });
            }
        }
    }

    /// Replays the log up to a header's event count, or to its end if the header is unreadable or
    /// does not match. Returns false if the header has changed meanwhile.
    async fn follow(&mut self, found: &FoundRecord) -> Result<bool, EngineError> {
        if self.damaged_header.as_ref().is_some_and(|(version, _)| *version == found.version) {
            return Ok(true);
        }
        self.damaged_header = None;
        if let Some(Record::Header(header)) = found.record() {
            self.log.advance(Some(header.next_event)).await?;
            let is_end = (header.next_event, &header.hash) == (self.log.next, &self.log.hash);
            if is_end || self.log.is_stuck {
                return Ok(true);
            }
        }
        self.log.advance(None).await?;
        if !self.is_current(found).await? {
            return Ok(false);
        }
        if !self.log.is_stuck {
            let is_readable = found.record().is_some();
            self.is_end_unknown = !is_readable && !names_last_event(found, &self.log.hash);
            self.damaged_header = Some((found.version, damage_of_header(found, &self.log)));
        }
        Ok(true)
    }

    async fn is_current(&self, header: &FoundRecord) -> Result<bool, EngineError> {
        let now = read_one(self.engine, &self.task, &Key::Header).await?;
        Ok(now.version == header.version)
    }

    fn record_fault(&self, key: &Key, found: &FoundRecord) -> Option<TaskFault> {
        let (message, is_replaceable) = match (&found.content, self.expected(key, found)) {
            (Ok(found), expected) if *found == expected => return None,
            (Ok(None), _) => ("is missing".to_owned(), true),
            (Ok(Some(_)), _) => ("does not match the event log".to_owned(), true),
            (Err(damage), _) => (damage.reason.clone(), damage.is_replaceable),
        };
        // Claims change the lease in commits that are not in the log.
        let is_logged = |version| *key == Key::Lease || self.log.commits.contains(&version);
        if self.is_end_unknown && !found.version.is_none_or(is_logged) {
            let message = format!("{message}, and no event in the log created it");
            return Some(record_fault(key, message, false));
        }
        Some(record_fault(key, message, is_replaceable))
    }

    /// Returns the expected record for a key at the current replay position. A record that does not
    /// derive from the log is returned as stored.
    pub fn expected(&self, key: &Key, found: &FoundRecord) -> Option<Record> {
        match is_folded(key) {
            true => expected_record(&self.log, key, found.record()),
            false => found.record().cloned(),
        }
    }

    /// Without a header, a record that no event wrote may come from an event that is missing at the
    /// end of the log. In that case nothing is repairable.
    fn refuse_unknown_end(&mut self) {
        let is_beyond = self.is_end_unknown && self.faults.iter().any(|fault| !fault.is_repairable);
        if let Some((_, header)) = self.damaged_header.as_mut().filter(|_| is_beyond) {
            header.message.push_str(", and the last events may be missing too");
            header.is_repairable = false;
            self.faults.iter_mut().for_each(|fault| fault.is_repairable = false);
        }
    }

    /// Records a problem in a record, unless that record already has one.
    pub(super) fn add_fault(&mut self, key: &Key, message: String, is_repairable: bool) {
        let record = Some(key.field());
        if !self.faults().iter().any(|fault| fault.record == record) {
            self.faults.push(record_fault(key, message, is_repairable));
        }
    }
}

fn record_fault(key: &Key, message: String, is_repairable: bool) -> TaskFault {
    TaskFault { sequence: None, record: Some(key.field()), message, is_repairable }
}

fn header_fault(message: String, is_repairable: bool) -> TaskFault {
    record_fault(&Key::Header, message, is_repairable)
}

/// Describes the problem with a header that does not refer to the log's last event.
fn damage_of_header(found: &FoundRecord, log: &LogFold<'_>) -> TaskFault {
    let of_event = |number, message: &str| TaskFault {
        sequence: Some(number),
        record: None,
        message: message.to_owned(),
        is_repairable: false,
    };
    match &found.content {
        Ok(Some(Record::Header(Header { next_event, hash, .. }))) => {
            if is_nearly(hash, &log.hash) {
                header_fault("does not refer to the last event".to_owned(), true)
            } else if *next_event > log.next {
                of_event(log.next + 1, "is missing")
            } else {
                of_event(*next_event, "does not match the hash in the task's header")
            }
        }
        Ok(_) => header_fault("is missing".to_owned(), true),
        Err(damage) => header_fault(damage.reason.clone(), damage.is_replaceable),
    }
}

/// Returns true if two hashes are equal except for a few damaged characters.
fn is_nearly(hash: &str, other: &str) -> bool {
    let differing = hash.bytes().zip(other.bytes()).filter(|(one, other)| one != other).count();
    hash.len() == other.len() && differing <= HASH_CHARS_DAMAGED_MAX
}

/// Returns true if a header contains the last event's hash, even if it cannot be decoded.
fn names_last_event(found: &FoundRecord, hash: &str) -> bool {
    let bytes = found.bytes.as_deref().unwrap_or_default();
    bytes.windows(hash.len()).any(|part| part == hash.as_bytes())
}
