//! Overrides a concurrency or rate limit.

use async_recursion::async_recursion as boxed;
use serde_json::{Value, json};
use standfast_domain::flow::{LimitId, LimitKind, check_key};
use standfast_domain::plan::flow::read_terms;

use crate::{Engine, LimitStatus, RequestError};

/// Applies new terms to a key, or `{key, reset: true}`. Returns the key's limits.
#[boxed]
pub async fn change_limit(
    engine: &Engine,
    key: &str,
    change: &Value,
) -> Result<Vec<LimitStatus>, RequestError> {
    check_key(key).map_err(|message| RequestError::invalid("/key", message))?;
    let id = |kind| LimitId { kind, key: key.to_owned() };
    let both = [id(LimitKind::Concurrency), id(LimitKind::Rate)];
    if *change == json!({ "key": key, "reset": true }) {
        for id in &both {
            engine.override_limit(id.clone(), None).await?;
        }
    } else {
        let terms = read_terms(change).map_err(RequestError::Invalid)?;
        engine.override_limit(id(terms.kind()), Some(terms)).await?;
    }
    Ok(engine.read_limits(&both).await?)
}
