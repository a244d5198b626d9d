//! Compares immutable records with their digests in the event log.

use standfast_domain::canonical::{digest_hex, digest_of};
use standfast_domain::digest::RecordsDigest;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::event::{
    Amendment, Change, CorrectedValue, EffectsSuperseded, Inheriting, InputChange, RepeatDecided,
    Rewinding,
};
use standfast_domain::state::record::{
    Definition, EffectStatus, Key, LIST_CHUNK, Record, StepVersion,
};
use standfast_domain::state::superseded::start_digest;

use super::stored::{FoundRecord, read_found, read_one};
use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// Definitions read at a time. Their needs and dependents are read afterwards.
const DEFINITIONS_PER_READ: usize = 100;

/// A record that does not match the digest in an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    /// The record's key, if it can be identified.
    pub record: Option<Key>,
    pub message: String,
    /// True if the log cannot be replayed without this record.
    pub is_plan: bool,
}

/// Returns the records that do not match the digests in an event.
pub(super) async fn mismatches(
    engine: &Engine,
    task: &TaskId,
    change: &Change,
) -> Result<Vec<Mismatch>, EngineError> {
    match change {
        Change::StepSucceeded { step, round, output_sha256, .. }
        | Change::ChildrenJoined { step, round, output_sha256, .. }
        | Change::StepAnswered { step, round, output_sha256, .. } => {
            let what = format!("the output of step `{step}`");
            payload(engine, task, Key::Output(step.clone(), *round), &what, output_sha256).await
        }
        Change::EffectConfirmed {
            step,
            name,
            generation,
            receipt_sha256,
            output_round: None,
            ..
        }
        | Change::RepeatDecided(RepeatDecided {
            step,
            name,
            generation,
            receipt_sha256: Some(receipt_sha256),
            ..
        }) => {
            let key = Key::Receipt(step.clone(), name.clone(), *generation);
            let what = format!("the receipt of step `{step}`");
            payload(engine, task, key, &what, receipt_sha256).await
        }
        Change::StepReady { step, round, with_sha256: Some(said), .. }
        | Change::PeopleAsked { step, round, with_sha256: Some(said), .. }
        | Change::ChildrenPlanned { step, round, with_sha256: Some(said), .. } => {
            let what = format!("the resolved input of step `{step}`");
            payload(engine, task, Key::Resolution(step.clone(), *round), &what, said).await
        }
        Change::InputModified(InputChange { step, number, input_sha256: said, .. }) => {
            let what = format!("the modified input of step `{step}`");
            payload(engine, task, Key::ModifiedInput(step.clone(), *number), &what, said).await
        }
        Change::ResultSet(set) => {
            payload(engine, task, Key::Result(set.number), "the result", &set.result_sha256).await
        }
        Change::TaskAmended(amendment) => amended(engine, task, amendment).await,
        Change::TaskRewound(Rewinding { round, corrected: Some(corrected), .. }) => {
            let (key, what, said) = match corrected {
                CorrectedValue::Output { step, output_sha256 } => {
                    let what = format!("the corrected output of step `{step}`");
                    (Key::Output(step.clone(), *round), what, output_sha256)
                }
                CorrectedValue::Input { input_sha256 } => {
                    (Key::Input(*round), "the corrected input of the task".to_owned(), input_sha256)
                }
            };
            payload(engine, task, key, &what, said).await
        }
        _ => plan_mismatches(engine, task, change).await,
    }
}

/// Checks the records that replaying an event depends on.
async fn plan_mismatches(
    engine: &Engine,
    task: &TaskId,
    change: &Change,
) -> Result<Vec<Mismatch>, EngineError> {
    let essential = |found: Vec<Mismatch>| {
        found.into_iter().map(|mismatch| Mismatch { is_plan: true, ..mismatch }).collect()
    };
    match change {
        Change::StepsRevised(revised) => {
            let (key, digest) = (Key::Revision(revised.round), &revised.revision_sha256);
            payload(engine, task, key, "the revision of added steps", digest).await.map(essential)
        }
        Change::EffectsSuperseded(EffectsSuperseded { inherited_sha256: Some(digest), .. }) => {
            let what = "the list of inherited effects";
            payload(engine, task, Key::InheritedEffects, what, digest).await.map(essential)
        }
        Change::StepInherited(inheriting) => inherited(engine, task, inheriting).await,
        Change::StepsAdded { by, steps, definitions_sha256 } => {
            let names: Vec<StepId> = steps.iter().map(|(step, _)| step.clone()).collect();
            let mut plan = PlanDigest::default();
            plan.add_definitions(engine, task, &names).await?;
            let names: Vec<&str> = names.iter().map(StepId::as_str).collect();
            let what = format!("a definition that `{by}` added (of {})", names.join(", "));
            Ok(plan.compare(&what, definitions_sha256))
        }
        Change::UndoAdded { step, definitions_sha256, .. } => {
            let mut plan = PlanDigest::default();
            plan.add_definitions(engine, task, std::slice::from_ref(step)).await?;
            Ok(plan.compare(&format!("the definition of `{step}`"), definitions_sha256))
        }
        Change::TaskSubmitted { records_sha256, .. } if !records_sha256.is_empty() => {
            let plan = submitted_plan(engine, task).await?;
            let mut found =
                plan.compare("the plan (`meta`, or a step's definition)", records_sha256);
            found.extend(large_input(engine, task).await?);
            Ok(found)
        }
        _ => Ok(Vec::new()),
    }
}

/// Compares an input that has its own record with the digest in `meta`.
async fn large_input(engine: &Engine, task: &TaskId) -> Result<Option<Mismatch>, EngineError> {
    let (meta, key) = (read_one(engine, task, &Key::Meta).await?, Key::Input(0));
    let Some(Record::Meta(meta)) = meta.record() else { return Ok(None) };
    let Some(said) = &meta.large_start_sha256 else { return Ok(None) };
    let is_intact = matches!(read_one(engine, task, &key).await?.record(),
        Some(Record::Value(input)) if start_digest(&meta.kind, input) == *said);
    let message = "the input of the task is missing or damaged".to_owned();
    Ok((!is_intact).then_some(Mismatch { record: Some(key), message, is_plan: false }))
}

/// Compares the data that a step inherited from another task with its recorded digests.
async fn inherited(
    engine: &Engine,
    task: &TaskId,
    inheriting: &Inheriting,
) -> Result<Vec<Mismatch>, EngineError> {
    let step = &inheriting.step;
    let key = Key::Inherited(step.clone());
    let found = read_one(engine, task, &key).await?;
    let record = match found.record() {
        Some(Record::Inherited(record)) if digest_of(record) == inheriting.inherited_sha256 => {
            record
        }
        _ => {
            let message =
                format!("the inherited data of step `{step}` does not match its recorded digest");
            return Ok(vec![Mismatch { record: Some(key), message, is_plan: true }]);
        }
    };
    let mut found = Vec::new();
    if let Some(result) = &record.result {
        if let Some((number, digest)) = &result.task_result {
            found.extend(payload(engine, task, Key::Result(*number), "the result", digest).await?);
        }
        let (with, output) = (Key::Resolution(step.clone(), 1), Key::Output(step.clone(), 1));
        for (key, what, said) in [
            (with, "resolved input", &result.with_sha256),
            (output, "output", &result.output_sha256),
        ] {
            if let Some(said) = said {
                let what = format!("the {what} of step `{step}`");
                found.extend(payload(engine, task, key, &what, said).await?);
            }
        }
    }
    for (name, effect) in &record.effects {
        if let EffectStatus::Confirmed { receipt_sha256, .. } = &effect.status {
            let key = Key::Receipt(step.clone(), name.clone(), effect.generation);
            let what = format!("the receipt of step `{step}`");
            found.extend(payload(engine, task, key, &what, receipt_sha256).await?);
        }
    }
    Ok(found)
}

/// Compares the inputs that an operator supplied with their recorded digests.
async fn amended(
    engine: &Engine,
    task: &TaskId,
    amendment: &Amendment,
) -> Result<Vec<Mismatch>, EngineError> {
    let mut found = Vec::new();
    for given in &amendment.inputs {
        let key = Key::ModifiedInput(given.step.clone(), given.number);
        let what = format!("the input given to step `{}`", given.step);
        found.extend(payload(engine, task, key, &what, &given.input_sha256).await?);
    }
    Ok(found)
}

async fn payload(
    engine: &Engine,
    task: &TaskId,
    key: Key,
    what: &str,
    said: &str,
) -> Result<Vec<Mismatch>, EngineError> {
    let value = match read_one(engine, task, &key).await?.content {
        Ok(Some(Record::Payload(payload))) => serde_json::to_value(&payload).ok(),
        Ok(Some(Record::Value(value))) => Some(value),
        Ok(Some(Record::Revision(revision))) => serde_json::to_value(revision).ok(),
        Ok(Some(Record::Superseded(work))) => serde_json::to_value(work).ok(),
        Ok(_) => None,
        Err(damage) => {
            let message = format!("{what} is damaged: {}", damage.reason);
            return Ok(vec![Mismatch { record: Some(key), message, is_plan: false }]);
        }
    };
    let message = match value {
        None => format!("{what} is missing"),
        Some(value) if digest_hex(&value) != said => {
            format!("{what} does not match its recorded digest")
        }
        Some(_) => return Ok(Vec::new()),
    };
    Ok(vec![Mismatch { record: Some(key), message, is_plan: false }])
}

/// The digest of a part of the plan, and its records that are missing or cannot be read.
#[derive(Default)]
struct PlanDigest {
    digest: RecordsDigest,
    damaged: Vec<Mismatch>,
}

impl PlanDigest {
    /// Compares the digest with the recorded one. A mismatch identifies a record only if that
    /// record is missing or unreadable.
    fn compare(self, what: &str, said: &str) -> Vec<Mismatch> {
        if self.digest.finish() == said {
            return Vec::new();
        }
        if !self.damaged.is_empty() {
            return self.damaged;
        }
        let message = format!("{what} does not match its recorded digest");
        vec![Mismatch { record: None, message, is_plan: true }]
    }

    /// Adds a record to the digest, and returns it if it exists and is readable.
    fn add<'f>(&mut self, key: &Key, found: &'f FoundRecord) -> Option<&'f Record> {
        let message = match &found.content {
            Ok(Some(record)) => {
                self.digest.add(key, record);
                return Some(record);
            }
            Ok(None) => "is missing".to_owned(),
            Err(damage) => damage.reason.clone(),
        };
        self.damaged.push(Mismatch { record: Some(key.clone()), message, is_plan: true });
        None
    }

    async fn add_definitions(
        &mut self,
        engine: &Engine,
        task: &TaskId,
        names: &[StepId],
    ) -> Result<(), EngineError> {
        for names in names.chunks(DEFINITIONS_PER_READ) {
            let keys: Vec<Key> = names.iter().cloned().map(Key::Definition).collect();
            let definitions = read_found(engine, task, &keys).await?;
            let mut all = Vec::new();
            for (key, found) in keys.into_iter().zip(definitions) {
                all.push(key);
                let Some(Record::Definition(found)) = found.record() else { continue };
                let step = &found.plan.id;
                let needs = found.needs_count.div_ceil(LIST_CHUNK as u32);
                all.extend((0..needs).map(|chunk| Key::Needs(step.clone(), chunk)));
                let lists = found.dependents_chunks;
                all.extend((0..lists).map(|chunk| Key::Dependents(step.clone(), chunk)));
            }
            let mut original = None;
            for (key, found) in all.iter().zip(read_found(engine, task, &all).await?) {
                if let Key::Definition(_) = key {
                    original = match found.record() {
                        Some(Record::Definition(it)) => original_version(engine, task, it).await?,
                        _ => None,
                    };
                    let records = original.iter().flat_map(StepVersion::records);
                    records.for_each(|(key, record)| self.digest.add(&key, &record));
                }
                if original.is_none() {
                    self.add(key, &found);
                }
            }
        }
        Ok(())
    }
}

/// Returns the version with which a revised step was first added.
async fn original_version(
    engine: &Engine,
    task: &TaskId,
    current: &Definition,
) -> Result<Option<StepVersion>, EngineError> {
    if current.revised == 0 {
        return Ok(None);
    }
    let step = &current.plan.id;
    match engine.query(task, |view| Ok(view.former_versions(step)?.pop().cloned())).await {
        Err(EngineError::Refused(_) | EngineError::Store(StoreError::Corrupt(_))) => Ok(None),
        found => found,
    }
}

/// Computes the digest of the stored submission: `meta`, then each step in plan order.
async fn submitted_plan(engine: &Engine, task: &TaskId) -> Result<PlanDigest, EngineError> {
    let mut plan = PlanDigest::default();
    plan.add(&Key::Meta, &read_one(engine, task, &Key::Meta).await?);
    let chunks = match read_one(engine, task, &Key::Header).await?.record() {
        Some(Record::Header(header)) => Some(header.order_chunks),
        _ => None,
    };
    for chunk in 0..chunks.unwrap_or(u32::MAX) {
        let key = Key::Order(chunk);
        let found = read_one(engine, task, &key).await?;
        if chunks.is_none() && matches!(found.content, Ok(None)) {
            break; // without a header, the first missing chunk marks the end
        }
        if let Some(Record::Names(names)) = plan.add(&key, &found) {
            let names = submitted_steps(engine, task, names).await?;
            if names.is_empty() {
                break; // the remaining chunks list added steps
            }
            plan.add_definitions(engine, task, &names).await?;
        }
    }
    Ok(plan)
}

/// Filters out dynamically added steps and undo steps.
async fn submitted_steps(
    engine: &Engine,
    task: &TaskId,
    names: &[StepId],
) -> Result<Vec<StepId>, EngineError> {
    let keys: Vec<Key> = names.iter().cloned().map(Key::Definition).collect();
    let found = read_found(engine, task, &keys).await?;
    let is_added = |found: &FoundRecord| match found.record() {
        Some(Record::Definition(definition)) => {
            definition.added_by.is_some() || definition.undo_of.is_some()
        }
        _ => false,
    };
    let named = names.iter().zip(found);
    Ok(named.filter(|(_, found)| !is_added(found)).map(|(step, _)| step.clone()).collect())
}
