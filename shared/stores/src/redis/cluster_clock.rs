//! The time of a cluster: the median of its primaries' clocks.
//!
//! Stored times never go back, so one fast clock would otherwise move every partition ahead.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use standfast_domain::time::{Span, Time};
use standfast_ports::StoreError;
use tokio::time::Instant;

use super::primaries::Primary;
use super::reply_parser;

/// How long a sample is extrapolated before the clocks are read again.
const SAMPLE_TTL: Duration = Duration::from_secs(1);
/// How long a primary may take to report its time.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct ClusterClock {
    sample: Mutex<Option<(Time, Instant)>>,
    /// When the clocks were last asked. Held while they are.
    sampled_at: tokio::sync::Mutex<Option<Instant>>,
}

impl ClusterClock {
    /// Returns the time. At most one caller waits for a new sample, unless there is none yet.
    pub(super) async fn now(
        &self,
        primaries: impl Future<Output = Result<Vec<Primary>, StoreError>>,
    ) -> Result<Time, StoreError> {
        let mut sampled_at = match (self.sampled_at.try_lock(), self.extrapolate()) {
            (Ok(guard), _) => guard,
            (Err(_), Some(now)) => return Ok(now),
            (Err(_), None) => self.sampled_at.lock().await,
        };
        let known = self.extrapolate();
        if let Some(now) = known.filter(|_| sampled_at.is_some_and(|at| at.elapsed() < SAMPLE_TTL))
        {
            return Ok(now);
        }
        let sampled = async { sample(&primaries.await?).await }.await;
        *sampled_at = Some(Instant::now());
        match sampled {
            Ok(now) => {
                *self.sample.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some((now, Instant::now()));
                Ok(now)
            }
            Err(error) => self.extrapolate().ok_or(error),
        }
    }

    fn extrapolate(&self) -> Option<Time> {
        let sample = *self.sample.lock().unwrap_or_else(PoisonError::into_inner);
        sample.map(advance)
    }
}

fn advance((time, at): (Time, Instant)) -> Time {
    time.after(Span::from_millis(u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX)))
}

async fn sample(primaries: &[Primary]) -> Result<Time, StoreError> {
    let read = |primary: Primary| async move {
        let cmd = ::redis::cmd("TIME");
        let reply = tokio::time::timeout(SAMPLE_TIMEOUT, primary.query(&cmd)).await.ok()?.ok()?;
        Some((reply_parser::time(reply).ok()?, Instant::now()))
    };
    let samples = join_all(primaries.iter().cloned().map(read)).await;
    let times = samples.into_iter().flatten().map(advance).collect();
    median(times, primaries.len()).ok_or_else(|| {
        StoreError::Unavailable("most primaries of the Redis cluster are unreachable".to_owned())
    })
}

/// Returns the lower median, if most primaries have responded.
fn median(mut times: Vec<Time>, primaries: usize) -> Option<Time> {
    times.sort();
    (2 * times.len() > primaries).then(|| times[(times.len() - 1) / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_fast_clock_never_sets_the_time() {
        let (fast, right) = (Time(9_000_000), Time(1_000));
        assert_eq!(median(vec![fast, right, Time(990)], 3), Some(right));
        assert_eq!(median(vec![fast, right], 3), Some(right));
        assert_eq!(median(vec![fast], 3), None);
        assert_eq!(median(vec![right], 1), Some(right));
    }
}
