//! Tracks the claim's expiry and schedules heartbeats.

use std::time::Duration;

use crate::action::ProgressNews;
use crate::settings::{AttemptSettings, ClaimTerms, RetryPause};

/// The minimum heartbeat interval, so that invalid claim terms cannot cause a flood of requests.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The worker's view of a claim, timed by its own monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct HeldClaim {
    interval: Duration,
    /// No other worker can take over the attempt before this time, regardless of the API's clock.
    expires_at: Duration,
    /// When the heartbeat in flight was sent.
    sent_at: Option<Duration>,
    /// When the last heartbeat that renewed the claim was sent.
    renewed_at: Option<Duration>,
    due_at: Duration,
    retry: RetryPause,
    /// The end of the retry backoff. Heartbeats requested ahead of schedule wait until then.
    retry_at: Duration,
    /// Whether a cancel notice awaits a heartbeat. `notice_sent` is the same for the heartbeat in
    /// flight.
    notice: bool,
    notice_sent: bool,
    /// The progress not yet sent. `progress_sent` is the progress in the heartbeat in flight.
    progress: ProgressNews,
    progress_sent: ProgressNews,
    is_lost: bool,
}

impl HeldClaim {
    pub(crate) fn new(terms: &ClaimTerms, now: Duration) -> Self {
        let interval = terms.heartbeat.max(INTERVAL_MIN);
        Self {
            interval,
            expires_at: terms.requested_at + terms.expires,
            sent_at: None,
            renewed_at: None,
            due_at: now + interval,
            retry: RetryPause::default(),
            retry_at: Duration::ZERO,
            notice: false,
            notice_sent: false,
            progress: ProgressNews::None,
            progress_sent: ProgressNews::None,
            is_lost: false,
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    pub(crate) fn lose(&mut self) {
        self.is_lost = true;
    }

    pub(crate) fn expires_at(&self) -> Duration {
        self.expires_at
    }

    /// Returns true if no other worker can hold the attempt yet.
    pub(crate) fn is_certainly_held(&self, now: Duration) -> bool {
        !self.is_lost && now < self.expires_at
    }

    /// Returns true if the claim is valid for long enough to start an effect: for another heartbeat
    /// interval, or it was renewed at or after `since`. The latter is enough because the attempt's
    /// deadline may cap a renewal.
    pub(crate) fn holds_for_effect(&self, now: Duration, since: Duration) -> bool {
        let is_renewed = self.renewed_at.is_some_and(|renewed| renewed >= since);
        self.is_certainly_held(now) && (is_renewed || now + self.interval < self.expires_at)
    }

    pub(crate) fn notice(&mut self) {
        self.notice = true;
    }

    pub(crate) fn progress(&mut self, details: bool) {
        let news = if details { ProgressNews::Details } else { ProgressNews::Alive };
        self.progress = self.progress.max(news);
    }

    /// Returns true if there are undelivered progress details that the next attempt could resume
    /// from.
    pub(crate) fn has_details(&self) -> bool {
        self.progress.max(self.progress_sent) == ProgressNews::Details
    }

    /// Returns when the next heartbeat is due. `wanted` requests one ahead of schedule.
    pub(crate) fn next_heartbeat(&self, wanted: bool) -> Option<Duration> {
        if self.is_lost || self.sent_at.is_some() {
            return None;
        }
        let wanted = wanted || self.notice;
        Some(if wanted { self.retry_at.min(self.due_at) } else { self.due_at })
    }

    /// Records that a heartbeat is being sent, and returns the progress that it carries.
    pub(crate) fn send(&mut self, now: Duration) -> ProgressNews {
        self.sent_at = Some(now);
        self.due_at = now + self.interval;
        self.notice_sent = std::mem::take(&mut self.notice);
        self.progress_sent = std::mem::replace(&mut self.progress, ProgressNews::None);
        self.progress_sent
    }

    /// Applies a renewal. Returns false, and ignores it, if no heartbeat was in flight.
    pub(crate) fn renewed(
        &mut self,
        now: Duration,
        expires: Duration,
        settings: &AttemptSettings,
    ) -> bool {
        let Some(sent_at) = self.sent_at.take() else { return false };
        self.expires_at = sent_at + expires;
        self.renewed_at = Some(sent_at);
        self.progress_sent = ProgressNews::None;
        self.notice_sent = false;
        if self.is_certainly_held(now) {
            self.retry = RetryPause::default();
            self.retry_at = Duration::ZERO;
        } else {
            self.retry_at = self.retry.next(now, settings); // the renewal has already expired
        }
        true
    }

    /// Records a failed heartbeat. Its progress and cancel notice carry over to the next one.
    pub(crate) fn heartbeat_failed(&mut self, now: Duration, settings: &AttemptSettings) {
        if self.sent_at.take().is_none() {
            return;
        }
        self.notice |= std::mem::take(&mut self.notice_sent);
        let sent = std::mem::replace(&mut self.progress_sent, ProgressNews::None);
        self.progress = self.progress.max(sent);
        self.retry_at = self.retry.next(now, settings);
    }
}
