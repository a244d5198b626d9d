//! Retries a read-modify-write after a version conflict.

use crate::EngineError;
use crate::ports::StoreError;

/// Maximum attempts before the change fails with `Unavailable`.
const TRIES_MAX: usize = 32;

/// Retries `change` until it commits without a conflict. `change` must read, decide and commit, and
/// return `None` if a guard failed.
pub async fn retry_on_conflict<T, E, F>(mut change: impl FnMut() -> F) -> Result<T, E>
where
    E: From<EngineError>,
    F: Future<Output = Result<Option<T>, E>>,
{
    for _ in 0..TRIES_MAX {
        if let Some(done) = change().await? {
            return Ok(done);
        }
    }
    let text = "too many concurrent changes to the same records; try again".to_owned();
    Err(EngineError::from(StoreError::Unavailable(text)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_change_is_retried_until_it_applies_or_reaches_the_limit() {
        let mut tries = 0;
        let applied: Result<usize, EngineError> = retry_on_conflict(|| {
            tries += 1;
            std::future::ready(Ok((tries == 3).then_some(tries)))
        })
        .await;
        assert_eq!(applied, Ok(3));
        let refused: Result<(), EngineError> =
            retry_on_conflict(|| std::future::ready(Ok(None))).await;
        assert!(refused.is_err_and(|error| error.is_outage()));
    }
}
