//! Notifies running attempts of a cancellation before their next heartbeat.
//!
//! A notice is a hint: it triggers a heartbeat or a read, and the store decides. A notice without a
//! local listener costs one lookup in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::stage::CancelNotice;
use standfast_domain::ids::{StepId, TaskId};
use tokio::sync::Notify;

/// Routes cancel notices to the listeners in this process.
#[derive(Default)]
pub struct CancelNoticeDispatcher(Mutex<BTreeMap<TaskId, Vec<CancelListenerEntry>>>);

struct CancelListenerEntry {
    /// The step and attempt, or `None` while a chained claim has not determined them yet.
    at: Option<(StepId, u32)>,
    notify: Arc<Notify>,
}

/// The wire format of a notice. It covers one attempt, or all attempts of a task.
#[derive(Debug, Serialize, Deserialize)]
struct CancelMessage {
    /// The reason, for operators who inspect the broker.
    #[serde(default)]
    what: String,
    task: TaskId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    step: Option<StepId>,
    #[serde(default)]
    epoch: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
}

impl CancelMessage {
    fn matches(&self, step: &StepId, attempt: u32) -> bool {
        self.step.as_ref().is_none_or(|said| said == step)
            && self.attempt.is_none_or(|said| said == attempt)
    }
}

/// Encodes a notice for broadcast.
pub(crate) fn message(notice: &CancelNotice) -> Bytes {
    let what = if notice.attempt.is_some() { "attempt_taken" } else { "task_ending" };
    let (step, attempt) = notice.attempt.clone().unzip();
    let (task, epoch) = (notice.task.clone(), notice.epoch);
    let word = CancelMessage { what: what.to_owned(), task, step, epoch, attempt };
    Bytes::from(serde_json::to_vec(&word).expect("names and numbers are JSON"))
}

/// An attempt's registration for cancel notices. Dropping it unregisters the attempt.
pub struct CancelListener<'r> {
    dispatcher: &'r CancelNoticeDispatcher,
    task: TaskId,
    /// Notified when the attempt may have been cancelled. A notice that arrives before the wait
    /// starts is not lost.
    pub notify: Arc<Notify>,
}

impl Drop for CancelListener<'_> {
    fn drop(&mut self) {
        let mut table = self.dispatcher.lock();
        let Some(of_task) = table.get_mut(&self.task) else { return };
        of_task.retain(|other| !Arc::ptr_eq(&other.notify, &self.notify));
        if of_task.is_empty() {
            table.remove(&self.task);
        }
    }
}

impl CancelListener<'_> {
    /// Narrows the listener to one attempt.
    pub fn set_attempt(&self, step: &StepId, attempt: u32) {
        let mut table = self.dispatcher.lock();
        for listening in table.get_mut(&self.task).into_iter().flatten() {
            if Arc::ptr_eq(&listening.notify, &self.notify) {
                listening.at = Some((step.clone(), attempt));
            }
        }
    }
}

impl CancelNoticeDispatcher {
    /// Registers a listener for an attempt. Call it before the claim, because a cancellation can
    /// follow immediately.
    pub fn listen(&self, task: &TaskId, step: &StepId, attempt: u32) -> CancelListener<'_> {
        self.add(task, Some((step.clone(), attempt)))
    }

    /// Registers a listener for a chained claim, whose attempt is not known yet. It receives all of
    /// the task's notices until [`CancelListener::set_attempt`] is called.
    pub fn listen_for_next(&self, task: &TaskId) -> CancelListener<'_> {
        self.add(task, None)
    }

    fn add(&self, task: &TaskId, at: Option<(StepId, u32)>) -> CancelListener<'_> {
        let beat = Arc::new(Notify::new());
        let listening = CancelListenerEntry { at, notify: beat.clone() };
        self.lock().entry(task.clone()).or_default().push(listening);
        CancelListener { dispatcher: self, task: task.clone(), notify: beat }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, Vec<CancelListenerEntry>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notifies the listeners that a message matches. An empty body notifies all of them.
    pub(crate) fn dispatch(&self, body: &[u8]) {
        let table = self.lock();
        if body.is_empty() {
            table.values().flatten().for_each(|listening| listening.notify.notify_one());
            return;
        }
        let Ok(word) = serde_json::from_slice::<CancelMessage>(body) else {
            tracing::debug!("failed to parse a control message");
            return;
        };
        for listening in table.get(&word.task).into_iter().flatten() {
            let at = listening.at.as_ref();
            if at.is_none_or(|(step, attempt)| word.matches(step, *attempt)) {
                listening.notify.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn id(byte: u8) -> TaskId {
        TaskId::random([byte; 16])
    }

    fn is_notified(listener: &CancelListener<'_>) -> bool {
        listener.notify.notified().now_or_never().is_some()
    }

    #[test]
    fn a_notice_reaches_matching_listeners_and_is_kept_until_polled() {
        let notices = CancelNoticeDispatcher::default();
        let (a, b) = (StepId::new("a").unwrap(), StepId::new("b").unwrap());
        let first = notices.listen(&id(1), &a, 1);
        let second = notices.listen(&id(1), &b, 2);
        let other = notices.listen(&id(2), &a, 1);
        let cases: [(String, [bool; 3]); 7] = [
            (format!(r#"{{"task": "{}"}}"#, id(1)), [true, true, false]),
            (format!(r#"{{"task": "{}", "step": "b"}}"#, id(1)), [false, true, false]),
            (format!(r#"{{"task": "{}", "step": "b", "attempt": 1}}"#, id(1)), [false; 3]),
            (format!(r#"{{"task": "{}", "more": [1]}}"#, id(2)), [false, false, true]),
            (format!(r#"{{"task": "{}"}}"#, id(3)), [false; 3]),
            ("{".to_owned(), [false; 3]),
            (String::new(), [true; 3]),
        ];
        for (body, expected) in cases {
            notices.dispatch(body.as_bytes());
            assert_eq!([&first, &second, &other].map(is_notified), expected, "{body}");
        }
        drop((first, second));
        assert_eq!(notices.lock().len(), 1, "a task without listeners is removed");
    }

    #[test]
    fn encoded_notices_round_trip() {
        let notices = CancelNoticeDispatcher::default();
        let step = StepId::new("a").unwrap();
        let (first, second) = (notices.listen(&id(1), &step, 1), notices.listen(&id(1), &step, 2));
        let (task, epoch) = (id(1), 7);
        for (attempt, text, expected) in [
            (None, r#"{"what":"task_ending","task":"TASK","epoch":7}"#, [true, true]),
            (
                Some((step.clone(), 2)),
                r#"{"what":"attempt_taken","task":"TASK","step":"a","epoch":7,"attempt":2}"#,
                [false, true],
            ),
        ] {
            let written = message(&CancelNotice { task: task.clone(), epoch, attempt });
            assert_eq!(written, text.replace("TASK", task.as_str()));
            notices.dispatch(&written);
            assert_eq!([&first, &second].map(is_notified), expected, "{text}");
        }
    }

    #[test]
    fn a_notice_before_the_attempt_is_known_is_kept() {
        let notices = CancelNoticeDispatcher::default();
        let step = StepId::new("b").unwrap();
        let ahead = notices.listen_for_next(&id(1));
        let word = |step| format!(r#"{{"task": "{}", "step": "{step}", "attempt": 1}}"#, id(1));
        notices.dispatch(word("b").as_bytes());
        ahead.set_attempt(&step, 1);
        assert!(is_notified(&ahead), "a notice can precede the claim's response");
        notices.dispatch(word("c").as_bytes());
        assert!(!is_notified(&ahead), "notices for other steps are now ignored");
        notices.dispatch(word("b").as_bytes());
        assert!(is_notified(&ahead));
    }
}
