//! Progress signals from a handler, with optional details. An attempt is cancelled if its handler
//! sends none within the heartbeat timeout.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// Called on each signal, with true if it has new details.
type SignalListener = Arc<dyn Fn(bool) + Send + Sync>;

/// Receives the progress signals of one attempt. Cheap to clone. The default has no listener.
#[derive(Clone, Default)]
pub struct ProgressSignal {
    details: Arc<Mutex<Option<String>>>,
    listener: Option<SignalListener>,
}

impl ProgressSignal {
    /// Creates a handle that forwards each signal to `listener`.
    pub(crate) fn new(listener: impl Fn(bool) + Send + Sync + 'static) -> Self {
        Self { details: Arc::default(), listener: Some(Arc::new(listener)) }
    }

    /// Signals that the handler is alive.
    pub fn signal(&self) {
        self.pass_on(false);
    }

    /// Reports progress details, which also counts as a signal. They must not contain secrets.
    pub fn report_progress(&self, details: impl Into<String>) {
        let details = Some(details.into());
        let mut known = self.details.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = *known != details;
        *known = details;
        drop(known);
        self.pass_on(is_new);
    }

    /// Returns the latest progress details.
    pub(crate) fn details(&self) -> Option<String> {
        self.details.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn pass_on(&self, is_new: bool) {
        if let Some(listener) = &self.listener {
            listener(is_new);
        }
    }
}

impl fmt::Debug for ProgressSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProgressSignal").field("details", &self.details).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_details_are_reported_as_new() {
        let heard = Arc::new(Mutex::new(Vec::new()));
        let list = heard.clone();
        let progress = ProgressSignal::new(move |is_new| list.lock().unwrap().push(is_new));
        progress.report_progress("half");
        progress.report_progress("half");
        progress.signal();
        progress.report_progress("more");
        assert_eq!(*heard.lock().unwrap(), [true, false, false, true]);
        assert_eq!(progress.details().as_deref(), Some("more"));
    }
}
