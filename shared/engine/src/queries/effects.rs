//! Reads a task's side effects with their requests and receipts.
//!
//! The header and each step count their side effects, so only records that exist are read.

mod generations;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::StepId;
use standfast_domain::rules::{hold_digest, in_flight_until, stored_request};
use standfast_domain::state::record::{
    Effect, EffectStatus, Effects, Key, Payload, Record, StepStatus,
};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use crate::ports::BATCH_MAX;
use crate::queries::effects::generations::Generations;
use crate::queries::records::{TaskRecords, read_definition, read_task_records};
use crate::{Engine, RequestError};

/// Chunks of step IDs read at a time. Dynamically added steps produce small chunks.
const CHUNKS_PER_READ: u32 = 16;

/// Steps read at a time, with two records each.
const STEPS_PER_READ: usize = BATCH_MAX / 2;

/// Steps scanned per page. The largest plan takes three pages.
const NAMES_PER_PAGE_MAX: usize = 4_000;

/// Bytes of requests and receipts after which a page ends.
const BYTES_PER_PAGE_MAX: usize = 4 * 1024 * 1024;

/// Pending side effects, and confirmed ones, that an explanation includes.
const EXPLAINED_MAX: usize = 200;

/// How many of each have their request and receipt loaded.
const EXCHANGES_MAX: usize = 20;

/// Where a page of side effects starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EffectPosition {
    chunk: u32,
    at: usize,
    /// The last effect of that step that was returned, if any.
    name: String,
    /// Its last generation that was returned; `None` means all.
    generation: Option<u32>,
}

impl EffectPosition {
    /// Encodes the position for a cursor.
    pub fn write(&self) -> String {
        let generation = self.generation.map(|number| format!("/{number}")).unwrap_or_default();
        format!("{}.{}.{}{generation}", self.chunk, self.at, self.name)
    }

    /// Decodes a position.
    pub fn read(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        let (chunk, at) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let rest = parts.next()?;
        let (name, generation) = match rest.split_once('/') {
            Some((name, generation)) => (name, Some(generation.parse().ok()?)),
            None => (rest, None),
        };
        Some(Self { chunk, at, name: name.to_owned(), generation })
    }

    /// Returns true if an earlier page has covered an effect of the step at `step`.
    fn is_past(&self, step: (u32, usize), name: &str, generation: u32) -> bool {
        let last = (self.name.as_str(), self.generation.unwrap_or(u32::MAX));
        step == (self.chunk, self.at) && (name, generation) <= last
    }
}

/// A step with its recorded side effects.
#[derive(Clone, Debug)]
pub struct StepEffects {
    pub step: StepId,
    /// Its side effects, by name.
    pub effects: Effects,
    /// Whether an attempt is running.
    pub running: bool,
    /// Whether the step will never run again.
    pub is_final: bool,
    /// The digest of the step's hold, if it is held.
    pub hold_digest: Option<String>,
    /// By name, the time until which the request of an uncertain effect may still arrive.
    pub in_flight_until: BTreeMap<String, Time>,
}

/// The data exchanged by a side effect.
#[derive(Clone, Debug, Default)]
pub struct EffectPayloads {
    /// The request, if known.
    pub request: Option<Payload>,
    /// The receipt, if confirmed.
    pub receipt: Option<Payload>,
}

/// One side effect of a step.
pub struct RecordedEffect {
    /// The step that performed it.
    pub source: Arc<StepEffects>,
    /// Its name within the step.
    pub name: String,
    pub effect: Effect,
    /// When a stop undid it.
    pub undone_at: Option<Time>,
    /// Its request and receipt, if loaded.
    pub payloads: EffectPayloads,
}

impl RecordedEffect {
    fn new(source: &Arc<StepEffects>, name: &str, effect: &Effect) -> Self {
        Self {
            source: source.clone(),
            name: name.to_owned(),
            effect: effect.clone(),
            undone_at: None,
            payloads: EffectPayloads::default(),
        }
    }
}

/// Returns up to `limit` generations of side effects, and the position of the next page.
#[boxed]
pub async fn list_effects(
    engine: &Engine,
    base: &TaskRecords,
    from: EffectPosition,
    limit: usize,
) -> Result<(Vec<RecordedEffect>, Option<EffectPosition>), RequestError> {
    let (mut effects, next) = read_page(engine, base, from, limit).await?;
    mark_undone(engine, base, &mut effects).await?;
    Ok((effects, next))
}

/// Returns the first pending side effects in plan order, and the oldest confirmed ones.
pub(crate) async fn pending_and_confirmed(
    engine: &Engine,
    base: &TaskRecords,
) -> Result<(Vec<RecordedEffect>, Vec<RecordedEffect>), RequestError> {
    let (mut pending, mut confirmed, mut chunk) = (Vec::new(), Vec::new(), 0);
    while let Some(StepNames { names, next }) = read_names(engine, base, chunk).await? {
        for (_, step) in read_steps(engine, base, &names).await? {
            for (name, effect) in &step.effects {
                let recorded = RecordedEffect::new(&step, name, effect);
                match effect.status {
                    EffectStatus::InFlight | EffectStatus::Uncertain { .. } => {
                        pending.push(recorded)
                    }
                    EffectStatus::Confirmed { at, .. } => confirmed.push((at, recorded)),
                    EffectStatus::NotApplied { .. } => {}
                }
            }
        }
        confirmed.sort_by_key(|(at, _)| *at);
        confirmed.truncate(EXPLAINED_MAX);
        pending.truncate(EXPLAINED_MAX);
        chunk = next;
    }
    let mut confirmed = Vec::from_iter(confirmed.into_iter().map(|(_, effect)| effect));
    mark_undone(engine, base, &mut confirmed).await?;
    for list in [&mut pending, &mut confirmed] {
        for it in list.iter_mut().take(EXCHANGES_MAX) {
            it.payloads =
                read_payloads(engine, base, &it.source.step, &it.name, &it.effect).await?;
        }
    }
    Ok((pending, confirmed))
}

async fn mark_undone(
    engine: &Engine,
    base: &TaskRecords,
    effects: &mut [RecordedEffect],
) -> Result<(), RequestError> {
    if base.header.undos == 0 {
        return Ok(());
    }
    let named = Vec::from_iter(effects.iter().map(|it| (&it.source.step, &*it.name, &it.effect)));
    let times = engine.query(&base.task, |view| view.undo_times(&named)).await?;
    effects.iter_mut().zip(times).for_each(|(effect, at)| effect.undone_at = at);
    Ok(())
}

async fn read_page(
    engine: &Engine,
    base: &TaskRecords,
    from: EffectPosition,
    limit: usize,
) -> Result<(Vec<RecordedEffect>, Option<EffectPosition>), RequestError> {
    let (mut effects, mut scanned, mut bytes) = (Vec::new(), 0, 0);
    let (mut generations, mut last) = (Generations::default(), from.clone());
    let mut chunk = from.chunk;
    while let Some(StepNames { mut names, next }) = read_names(engine, base, chunk).await? {
        names.retain(|(position, _)| *position >= (from.chunk, from.at));
        for some in names.chunks(STEPS_PER_READ) {
            for (position, found) in read_steps(engine, base, some).await? {
                for (name, latest) in &found.effects {
                    let all = generations.of(engine, base, &found.step, name, latest).await?;
                    for effect in
                        all.iter().filter(|it| !from.is_past(position, name, it.generation))
                    {
                        if effects.len() == limit || bytes > BYTES_PER_PAGE_MAX {
                            return Ok((effects, Some(last)));
                        }
                        let payloads =
                            read_payloads(engine, base, &found.step, name, effect).await?;
                        bytes += size(&payloads.request) + size(&payloads.receipt);
                        effects.push(RecordedEffect {
                            payloads,
                            ..RecordedEffect::new(&found, name, effect)
                        });
                        let ((chunk, at), generation) = (position, Some(effect.generation));
                        last = EffectPosition { chunk, at, name: name.clone(), generation };
                    }
                }
            }
        }
        scanned += names.len();
        chunk = next;
        if scanned >= NAMES_PER_PAGE_MAX && chunk < base.header.order_chunks {
            return Ok((effects, Some(EffectPosition { chunk, ..EffectPosition::default() })));
        }
    }
    Ok((effects, None))
}

fn size(payload: &Option<Payload>) -> usize {
    match payload {
        Some(Payload::Inline(value)) => serde_json::to_vec(value).map_or(0, |bytes| bytes.len()),
        Some(Payload::Blob { .. }) | None => 0,
    }
}

/// Step IDs with their chunk and offset.
struct StepNames {
    names: Vec<((u32, usize), StepId)>,
    /// The next chunk to read.
    next: u32,
}

/// Reads the next step IDs. Returns `None` at the end, or if the task has no side effects.
async fn read_names(
    engine: &Engine,
    base: &TaskRecords,
    chunk: u32,
) -> Result<Option<StepNames>, RequestError> {
    let next = base.header.order_chunks.min(chunk.saturating_add(CHUNKS_PER_READ));
    let keys: Vec<Key> = (chunk..next).map(Key::Order).collect();
    if base.header.effects == 0 || keys.is_empty() {
        return Ok(None);
    }
    let mut found = read_task_records(engine, &base.task, keys.clone()).await?;
    let mut names = Vec::new();
    for (number, key) in (chunk..next).zip(keys) {
        let Some(Record::Names(part)) = found.remove(&key) else { continue };
        names.extend(part.into_iter().enumerate().map(|(at, name)| ((number, at), name)));
    }
    Ok(Some(StepNames { names, next }))
}

/// Reads the steps that have side effects.
async fn read_steps(
    engine: &Engine,
    base: &TaskRecords,
    names: &[((u32, usize), StepId)],
) -> Result<Vec<((u32, usize), Arc<StepEffects>)>, RequestError> {
    let keys = names.iter().map(|(_, step)| Key::Step(step.clone())).collect();
    let states = read_task_records(engine, &base.task, keys).await?;
    let touched =
        names.iter().filter_map(|(position, step)| match states.get(&Key::Step(step.clone())) {
            Some(Record::Step(state)) if state.effects > 0 => Some((*position, step, state)),
            _ => None,
        });
    let touched: Vec<_> = touched.collect();
    let keys = |step: &StepId| [Key::Effects(step.clone()), Key::Claim(step.clone())];
    let wants = touched.iter().flat_map(|(_, step, _)| keys(step)).collect();
    let mut found = read_task_records(engine, &base.task, wants).await?;
    let mut steps = Vec::with_capacity(touched.len());
    for (position, step, state) in touched {
        let [effects, claim] = keys(step);
        let running = found.remove(&claim).is_some();
        let Some(Record::Effects(effects)) = found.remove(&effects) else { continue };
        let past = base.header.phase.is_past(base.meta.step_group(step));
        let is_final = past || state.is_settled();
        let hold_digest = match &state.status {
            StepStatus::Held { hold } if !past => hold_digest(&base.task, Some(step), hold),
            _ => None,
        };
        let mut until = BTreeMap::new();
        if effects.values().any(Effect::is_open) {
            let definition = read_definition(engine, &base.task, step).await?;
            until.extend(effects.iter().filter_map(|(name, effect)| {
                Some((name.clone(), in_flight_until(&definition, state, effect)?))
            }));
        }
        let (step, in_flight_until) = (step.clone(), until);
        let read = StepEffects { step, effects, running, is_final, hold_digest, in_flight_until };
        steps.push((position, Arc::new(read)));
    }
    Ok(steps)
}

async fn read_payloads(
    engine: &Engine,
    base: &TaskRecords,
    step: &StepId,
    name: &str,
    effect: &Effect,
) -> Result<EffectPayloads, RequestError> {
    let receipt = effect.receipt_key(step, name);
    let stored =
        effect.request_attempt.map(|attempt| Key::Request(step.clone(), name.to_owned(), attempt));
    let wants = receipt.iter().chain(&stored).cloned().collect();
    let mut records = read_task_records(engine, &base.task, wants).await?;
    let mut take = |key: Option<Key>| match records.remove(&key?) {
        Some(Record::Payload(payload)) => Some(payload),
        _ => None,
    };
    let receipt = take(receipt);
    let request = match stored {
        Some(stored) => take(Some(stored)),
        None => {
            let find = |view: &View| stored_request(view, None, step, name, effect.sent_sha256());
            engine.query(&base.task, find).await?.map(Payload::Inline)
        }
    };
    Ok(EffectPayloads { request, receipt })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_round_trip() {
        for (chunk, at, name) in [(0, 0, ""), (12, 399, "main"), (1, 2, "a.b.c")] {
            for generation in [None, Some(2)] {
                let from = EffectPosition { chunk, at, name: name.to_owned(), generation };
                assert_eq!(EffectPosition::read(&from.write()), Some(from));
            }
        }
        for text in ["", "1", "1.2", "x.1.a", "1.-1.a"] {
            assert_eq!(EffectPosition::read(text), None, "{text}");
        }
    }
}
