//! Tracks online schedulers through entries that they renew periodically.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, IndexScope};
use standfast_domain::time::Time;

use crate::ports::IndexRange;
use crate::{Engine, EngineError};

const INDEX: &str = "schedulers";

/// Formats a scheduler's index entry: `ID|UNTIL`.
pub fn entry(id: &str, until: Time) -> String {
    format!("{id}|{:015}", until.0)
}

/// Parses an entry into the scheduler's ID and the time until which it counts as online.
pub fn parse(entry: &str) -> Option<(&str, Time)> {
    let (name, until) = entry.rsplit_once('|')?;
    Some((name, Time(until.parse().ok()?)))
}

/// Returns the index change that adds or removes an entry.
pub fn change(member: String, add: bool) -> IndexChange {
    let entry = (INDEX, member);
    if add { IndexChange::add(entry) } else { IndexChange::remove(entry) }
}

/// Reads the entries, including expired ones.
#[boxed]
pub async fn entries(engine: &Engine) -> Result<Vec<String>, EngineError> {
    engine.read_page(&IndexRange::of(IndexScope::Installation, INDEX)).await
}

/// Counts the online schedulers.
#[boxed]
pub async fn count_live(engine: &Engine) -> Result<usize, EngineError> {
    let now = engine.now().await?;
    let entries = entries(engine).await?;
    Ok(entries.iter().filter_map(|entry| parse(entry)).filter(|(_, until)| *until > now).count())
}
