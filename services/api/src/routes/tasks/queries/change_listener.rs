//! Waits for a task to change. Local changes wake the waiter; others are found by polling.

use std::time::Duration;

use futures::future::OptionFuture;
use standfast_domain::ids::TaskId;
use standfast_engine::runtime::result_notices::ResultWatch;
use tokio::sync::{OwnedSemaphorePermit, broadcast};
use tokio::time::{Instant, sleep_until};

use crate::Api;
use crate::middleware::problems::ApiError;

/// The initial poll interval.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The longest poll interval.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Counts a request as waiting. Fails if too many are waiting already.
pub(crate) fn wait_permit(api: &Api) -> Result<OwnedSemaphorePermit, ApiError> {
    let permit = api.waits.clone().try_acquire_owned();
    permit
        .map_err(|_| ApiError::too_many("too many requests are waiting; close some or retry later"))
}

/// Subscribes on creation, so that no change between a read and the next wait is missed.
pub(crate) struct ChangeListener {
    changed: broadcast::Receiver<TaskId>,
    poll_interval: Duration,
    until: Option<Instant>,
    /// Reports the changes that other processes make to a mailbox.
    mailbox: Option<ResultWatch>,
    _permit: OwnedSemaphorePermit,
}

impl ChangeListener {
    /// Starts to listen; `None` waits without end. Refused while too many wait already.
    pub fn begin(api: &Api, longest: Option<Duration>) -> Result<Self, ApiError> {
        Ok(Self {
            changed: api.engine().subscribe_changes(),
            poll_interval: POLL_INTERVAL_MIN,
            until: longest.map(|longest| Instant::now() + longest),
            mailbox: None,
            _permit: wait_permit(api)?,
        })
    }

    /// Also wakes when any process changes a conversation's mailbox.
    pub fn of_mailbox(api: &Api, id: &TaskId, longest: Option<Duration>) -> Result<Self, ApiError> {
        Ok(Self {
            mailbox: Some(api.engine().watch_results([id.clone()].into())),
            ..Self::begin(api, longest)?
        })
    }

    /// Restarts the polling backoff at a shorter interval.
    pub fn poll_every(&mut self, interval: Duration) {
        self.poll_interval = interval;
    }

    /// Waits until it is worth looking again; false once the time is over or the process ends.
    pub async fn next_change(&mut self, api: &Api, task: &TaskId) -> bool {
        let now = Instant::now();
        if self.until.is_some_and(|until| until <= now) {
            return false;
        }
        let next = now + self.poll_interval;
        let next = self.until.map_or(next, |until| until.min(next));
        let (changed, look) = (&mut self.changed, &mut self.poll_interval);
        tokio::select! {
            () = api.shutdown.cancelled() => false,
            Some(_) = OptionFuture::from(self.mailbox.as_mut().map(ResultWatch::changed)) => true,
            () = wait_for_event(changed, task) => {
                *look = POLL_INTERVAL_MIN.min(*look);
                true
            }
            () = sleep_until(next) => {
                *look = (*look * 2).min(POLL_INTERVAL_MAX);
                true
            }
        }
    }
}

/// Ends when the task has changed. Having missed some counts too.
async fn wait_for_event(changed: &mut broadcast::Receiver<TaskId>, task: &TaskId) {
    loop {
        match changed.recv().await {
            Ok(other) if *task == other => return,
            Ok(_) => {}
            Err(broadcast::error::RecvError::Lagged(_)) => return,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
