//! What a task has changed outside, or may have: the list of its effects, and what the six
//! answers say of them.
//!
//! Effects stand in one record a step. The header counts them all, so that a task without any
//! costs no walk; each step counts its own, so that a walk reads only the records there are.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::StepId;
use standfast_domain::state::record::{Effect, EffectStatus, Key, Payload, Record};
use standfast_domain::time::Time;
use standfast_engine::ports::BATCH_MAX;
use standfast_protocol::paths;
use standfast_protocol::task_effects::{EffectPage, EffectQuery, EffectState, EffectView};

use crate::Api;
use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::{self, TaskRecords};
use crate::routes::tasks::queries::undone_effects::{NamedEffect, undone_at};
use crate::views::effect::{EffectDetails, EffectPayloads, StepEffects, effect_status, view};
use crate::views::explain::ExplainedEffects;

/// Chunks of names that are read at a time: outcomes that add one step each make short ones.
const CHUNKS_AT_ONCE: u32 = 16;
/// Steps that are read at a time: each has a record of its effects, and may have a claim.
const STEPS_AT_ONCE: usize = BATCH_MAX / 2;
/// Names that one page looks at: a walk over the largest task takes three pages, whatever it
/// finds.
const NAMES_PER_PAGE_MAX: usize = 4_000;
/// Bytes of requests and receipts on a page, after which it ends: an effect may have half a
/// mebibyte of them.
const BYTES_PER_PAGE_MAX: usize = 4 * 1024 * 1024;
/// Rounds in which the request of an effect is looked for, the newest first.
const ROUNDS_SEARCHED_MAX: u32 = 8;
/// Effects of each standing that the six answers take in.
const EXPLAINED_MAX: usize = 200;
/// Of each standing, effects whose requests and receipts the six answers read.
const EXCHANGES_MAX: usize = 20;

/// Where a page of effects begins: behind an effect of a step, by its place among the names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct EffectPosition {
    chunk: u32,
    at: usize,
    /// The last effect of that step that was shown; empty: none.
    name: String,
}

impl EffectPosition {
    fn write(&self) -> String {
        format!("{}.{}.{}", self.chunk, self.at, self.name)
    }

    fn read(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        let (chunk, at) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Self { chunk, at, name: parts.next()?.to_owned() })
    }
}

/// Lists the effects of a task, in the order of the plan and by name.
#[utoipa::path(get, path = paths::TASK_EFFECTS, tag = "tasks",
    params(("id" = String, Path, description = "The task ID"), EffectQuery),
    responses((status = 200, body = EffectPage, description = "A page of side effects")))]
pub(crate) async fn effects(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<EffectPage>, ApiError> {
    let query: EffectQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let list = CursorScope::new(&json!(["effects", records.task]));
    let from = match &query.cursor {
        Some(cursor) => {
            EffectPosition::read(&list.position(cursor)?).ok_or_else(ApiError::bad_cursor)?
        }
        None => EffectPosition::default(),
    };
    let (effects, next) = page(&api, &records, from, limit).await?;
    let next_cursor = next.map(|next| list.cursor(&next.write()));
    Ok(Json(EffectPage { effects, next_cursor }))
}

/// Reads up to `limit` effects behind a place, and where to go on.
async fn page(
    api: &Api,
    base: &TaskRecords,
    from: EffectPosition,
    limit: usize,
) -> Result<(Vec<EffectView>, Option<EffectPosition>), ApiError> {
    let (listed, next) = read_page(api, base, from, limit).await?;
    let named: Vec<NamedEffect<'_>> =
        listed.iter().map(|one| (&one.step, one.name.as_str(), &one.effect)).collect();
    let undone = undone_at(api, base, &named).await?.into_iter();
    let effects = listed
        .into_iter()
        .zip(undone)
        .map(|(one, undone_at)| EffectView { undone_at: undone_at.map(Time::rfc3339), ..one.view });
    Ok((effects.collect(), next))
}

/// An effect of a page, and how it is shown.
struct ListedEffect {
    step: StepId,
    name: String,
    effect: Effect,
    view: EffectView,
}

async fn read_page(
    api: &Api,
    base: &TaskRecords,
    from: EffectPosition,
    limit: usize,
) -> Result<(Vec<ListedEffect>, Option<EffectPosition>), ApiError> {
    let (mut effects, mut looked, mut bytes) = (Vec::new(), 0, 0);
    let now = api.engine().now().await?;
    let mut chunk = from.chunk;
    while let Some(StepNames { mut names, next }) = read_names(api, base, chunk).await? {
        names.retain(|(place, _)| *place >= (from.chunk, from.at));
        for some in names.chunks(STEPS_AT_ONCE) {
            for (place, found) in read_steps(api, base, some).await? {
                let after = if place == (from.chunk, from.at) { from.name.as_str() } else { "" };
                for (name, effect) in found.effects.iter().filter(|(name, _)| name.as_str() > after)
                {
                    if effects.len() == limit || bytes > BYTES_PER_PAGE_MAX {
                        return Ok((effects, Some(position_before(place, &found, name))));
                    }
                    let exchanged = read_payloads(api, base, &found.step, name, effect).await?;
                    bytes += size(&exchanged.request) + size(&exchanged.receipt);
                    let view = view(base, now, &found, name, effect, exchanged);
                    let (step, name, effect) = (found.step.clone(), name.clone(), effect.clone());
                    effects.push(ListedEffect { step, name, effect, view });
                }
            }
        }
        looked += names.len();
        chunk = next;
        if looked >= NAMES_PER_PAGE_MAX && chunk < base.header.order_chunks {
            return Ok((effects, Some(EffectPosition { chunk, ..EffectPosition::default() })));
        }
    }
    Ok((effects, None))
}

/// Gives the place just before an effect.
fn position_before((chunk, at): (u32, usize), found: &StepEffects, name: &str) -> EffectPosition {
    let before = found.effects.keys().map(String::as_str).rfind(|other| *other < name);
    EffectPosition { chunk, at, name: before.unwrap_or_default().to_owned() }
}

fn size(payload: &Option<Payload>) -> usize {
    match payload {
        Some(Payload::Inline(value)) => serde_json::to_vec(value).map_or(0, |bytes| bytes.len()),
        Some(Payload::Blob { .. }) | None => 0,
    }
}

/// Names of steps, each by its chunk and its place in it.
struct StepNames {
    names: Vec<((u32, usize), StepId)>,
    /// The chunk to go on with.
    next: u32,
}

/// Reads the names of some chunks; nothing behind the last, or if the task has no effects.
async fn read_names(
    api: &Api,
    base: &TaskRecords,
    chunk: u32,
) -> Result<Option<StepNames>, ApiError> {
    let next = base.header.order_chunks.min(chunk.saturating_add(CHUNKS_AT_ONCE));
    let keys: Vec<Key> = (chunk..next).map(Key::Order).collect();
    if base.header.effects == 0 || keys.is_empty() {
        return Ok(None);
    }
    let mut found = task_records::read_task_records(api.engine(), &base.task, keys.clone()).await?;
    let mut names = Vec::new();
    for (number, key) in (chunk..next).zip(keys) {
        let Some(Record::Names(part)) = found.remove(&key) else { continue };
        names.extend(part.into_iter().enumerate().map(|(at, name)| ((number, at), name)));
    }
    Ok(Some(StepNames { names, next }))
}

/// Reads those of some steps that have effects.
async fn read_steps(
    api: &Api,
    base: &TaskRecords,
    names: &[((u32, usize), StepId)],
) -> Result<Vec<((u32, usize), StepEffects)>, ApiError> {
    let keys = names.iter().map(|(_, step)| Key::Step(step.clone())).collect();
    let states = task_records::read_task_records(api.engine(), &base.task, keys).await?;
    let touched =
        names.iter().filter_map(|(place, step)| match states.get(&Key::Step(step.clone())) {
            Some(Record::Step(state)) if state.effects > 0 => Some((*place, step, state)),
            _ => None,
        });
    let touched: Vec<_> = touched.collect();
    let keys = |step: &StepId| [Key::Effects(step.clone()), Key::Claim(step.clone())];
    let wants = touched.iter().flat_map(|(_, step, _)| keys(step)).collect();
    let mut found = task_records::read_task_records(api.engine(), &base.task, wants).await?;
    let mut steps = Vec::with_capacity(touched.len());
    for (place, step, state) in touched {
        let [effects, claim] = keys(step);
        let running = found.remove(&claim).is_some();
        let Some(Record::Effects(effects)) = found.remove(&effects) else { continue };
        let past = base.header.phase.is_past(base.meta.step_group(step));
        let is_final = past || state.is_settled();
        steps.push((place, StepEffects { step: step.clone(), effects, running, is_final }));
    }
    Ok(steps)
}

/// Reads what was sent, and what came back.
async fn read_payloads(
    api: &Api,
    base: &TaskRecords,
    step: &StepId,
    name: &str,
    effect: &Effect,
) -> Result<EffectPayloads, ApiError> {
    let receipt = match &effect.status {
        EffectStatus::Confirmed { output_round: Some(round), .. } => {
            Some(Key::Output(step.clone(), *round))
        }
        EffectStatus::Confirmed { output_round: None, .. } => {
            Some(Key::Receipt(step.clone(), name.to_owned(), effect.generation))
        }
        EffectStatus::InFlight
        | EffectStatus::Uncertain { .. }
        | EffectStatus::NotApplied { .. } => None,
    };
    let stored =
        effect.request_attempt.map(|attempt| Key::Request(step.clone(), name.to_owned(), attempt));
    let wants = receipt.iter().chain(&stored).cloned().collect();
    let mut records = task_records::read_task_records(api.engine(), &base.task, wants).await?;
    let mut take = |key: Option<Key>| match records.remove(&key?) {
        Some(Record::Payload(payload)) => Some(payload),
        _ => None,
    };
    let receipt = take(receipt);
    let request = match stored {
        Some(stored) => take(Some(stored)),
        None => input(api, base, step, &effect.request_sha256).await?.map(Payload::Inline),
    };
    Ok(EffectPayloads { request, receipt })
}

/// Finds the resolved input that was the request, by its digest: a `redo` may have made others.
async fn input(
    api: &Api,
    base: &TaskRecords,
    step: &StepId,
    sha256: &str,
) -> Result<Option<serde_json::Value>, ApiError> {
    let keys = vec![Key::Definition(step.clone()), Key::Step(step.clone())];
    let mut records = task_records::read_task_records(api.engine(), &base.task, keys).await?;
    let plain = match records.remove(&Key::Definition(step.clone())) {
        Some(Record::Definition(definition)) => Some(definition.plan.with.clone()),
        _ => None,
    };
    let round = match records.remove(&Key::Step(step.clone())) {
        Some(Record::Step(state)) => state.round,
        _ => 1,
    };
    let rounds = (1..=round).rev().take(ROUNDS_SEARCHED_MAX as usize);
    let keys: Vec<Key> = rounds.map(|round| Key::Resolution(step.clone(), round)).collect();
    let mut records =
        task_records::read_task_records(api.engine(), &base.task, keys.clone()).await?;
    let resolved = keys.iter().filter_map(|key| match records.remove(key) {
        Some(Record::Value(with)) => Some(with),
        _ => None,
    });
    Ok(resolved.chain(plain).find(|with| digest_hex(with) == sha256))
}

/// Gathers what the six answers say of a task's effects: the open ones, and the confirmed ones
/// oldest first; the first of each with what was sent and what came back.
pub(crate) async fn explained_effects(
    api: &Api,
    base: &TaskRecords,
    now: Time,
) -> Result<ExplainedEffects, ApiError> {
    let (mut open, mut confirmed) = (Vec::new(), Vec::new());
    let mut chunk = 0;
    while let Some(StepNames { names, next }) = read_names(api, base, chunk).await? {
        for (_, found) in read_steps(api, base, &names).await? {
            for (name, effect) in &found.effects {
                let answers = found.answers(base, now, name, effect);
                let (step, name, effect) = (found.step.clone(), name.clone(), effect.clone());
                let known = effect_status(&effect);
                let (undone_at, payloads) = (None, EffectPayloads::default());
                let seen = EffectDetails { step, name, effect, undone_at, answers, payloads };
                match known {
                    (EffectState::InFlight | EffectState::Uncertain, _) => open.push(seen),
                    (EffectState::Landed, at) => confirmed.push((at, seen)),
                    (EffectState::NotLanded, _) => {}
                }
            }
        }
        confirmed.sort_by_key(|(at, _)| *at);
        confirmed.truncate(EXPLAINED_MAX);
        open.truncate(EXPLAINED_MAX);
        chunk = next;
    }
    let mut confirmed: Vec<EffectDetails> = confirmed.into_iter().map(|(_, seen)| seen).collect();
    let named: Vec<NamedEffect<'_>> =
        confirmed.iter().map(|seen| (&seen.step, seen.name.as_str(), &seen.effect)).collect();
    let undone = undone_at(api, base, &named).await?;
    confirmed.iter_mut().zip(undone).for_each(|(seen, at)| seen.undone_at = at);
    let mut outside = ExplainedEffects { open, confirmed };
    let ExplainedEffects { open, confirmed } = &mut outside;
    let first = open.iter_mut().take(EXCHANGES_MAX).chain(confirmed.iter_mut().take(EXCHANGES_MAX));
    for seen in first {
        seen.payloads = read_payloads(api, base, &seen.step, &seen.name, &seen.effect).await?;
    }
    Ok(outside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_read_back() {
        for (chunk, at, name) in [(0, 0, ""), (12, 399, "main"), (1, 2, "a.b.c")] {
            let from = EffectPosition { chunk, at, name: name.to_owned() };
            assert_eq!(EffectPosition::read(&from.write()), Some(from));
        }
        for text in ["", "1", "1.2", "x.1.a", "1.-1.a"] {
            assert_eq!(EffectPosition::read(text), None, "{text}");
        }
    }
}
