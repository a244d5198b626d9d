//! Runs the state machine of an attempt (`standfast-attempt`) on Tokio. The driver supplies time
//! and inputs, and distributes the resulting actions. It sends no requests itself.
//!
//! The components that serve one attempt share an [`AttemptDriver`]. Each waits for its own actions
//! with [`AttemptDriver::next`], and reports their results with [`AttemptDriver::handle`].

mod step;

use std::convert::Infallible;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use standfast_attempt::{Action, AttemptMachine, AttemptSettings, ClaimTerms, Input};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use step::AttemptStep;

/// A monotonic clock with an arbitrary origin.
pub type MonotonicClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// One attempt while it runs, shared by its handler, its heartbeats and its effects.
pub struct AttemptDriver {
    clock: MonotonicClock,
    /// Cancelled when the handler must stop.
    cancellation: CancellationToken,
    state: Mutex<DriverState>,
    /// Notified when actions are queued.
    new_actions: Notify,
    /// Notified when the machine's next wake-up moves earlier.
    earlier_wake: Notify,
}

struct DriverState {
    machine: AttemptMachine,
    /// Actions that have not been taken yet.
    actions: Vec<Action>,
}

impl fmt::Debug for AttemptDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AttemptDriver")
            .field("machine", &self.lock().machine)
            .finish_non_exhaustive()
    }
}

impl AttemptDriver {
    /// Creates the driver for a claim that has just been granted. The times in `terms` refer to
    /// `clock`.
    pub fn new(terms: &ClaimTerms, settings: AttemptSettings, clock: MonotonicClock) -> Self {
        let machine = AttemptMachine::new(terms, settings, clock());
        Self {
            clock,
            cancellation: CancellationToken::new(),
            state: Mutex::new(DriverState { machine, actions: Vec::new() }),
            new_actions: Notify::new(),
            earlier_wake: Notify::new(),
        }
    }

    /// Returns the current time of the driver's clock.
    pub fn now(&self) -> Duration {
        (self.clock)()
    }

    /// Returns the token that is cancelled when the handler must stop.
    pub fn cancellation(&self) -> &CancellationToken {
        &self.cancellation
    }

    /// Returns true if the claim is certainly still valid.
    pub fn holds_claim(&self) -> bool {
        self.lock().machine.holds_claim(self.now())
    }

    /// Passes an input to the machine at the current time, and queues the resulting actions.
    pub fn handle(&self, input: Input) {
        let mut state = self.lock();
        let before = state.machine.next_wake();
        let actions = state.machine.handle(self.now(), input);
        let wake = state.machine.next_wake();
        let has_actions = !actions.is_empty();
        if actions.iter().any(|action| matches!(action, Action::CancelHandler { .. })) {
            self.cancellation.cancel();
        }
        state.actions.extend(actions);
        drop(state);
        if has_actions {
            self.new_actions.notify_waiters();
        }
        if wake.is_some_and(|wake| before.is_none_or(|before| wake < before)) {
            self.earlier_wake.notify_one();
        }
    }

    /// Takes the first queued action for which `pick` returns `Some`, without waiting.
    pub fn take<T>(&self, pick: impl Fn(&Action) -> Option<T>) -> Option<T> {
        let mut state = self.lock();
        let mut known = state.actions.iter().enumerate();
        let (place, taken) = known.find_map(|(place, action)| Some((place, pick(action)?)))?;
        state.actions.remove(place);
        Some(taken)
    }

    /// Waits for an action for which `pick` returns `Some`. Returns `None` once the attempt has
    /// ended.
    pub async fn next<T>(&self, pick: impl Fn(&Action) -> Option<T>) -> Option<T> {
        loop {
            let mut changed = pin!(self.new_actions.notified());
            changed.as_mut().enable();
            if let Some(taken) = self.take(&pick) {
                return Some(taken);
            }
            if self.lock().machine.is_over() {
                return None;
            }
            changed.await;
        }
    }

    /// Waits until the attempt has ended.
    pub async fn ended(&self) {
        self.next(|_| None::<Infallible>).await;
    }

    /// Forwards timer ticks, cancel notices and a forced shutdown to the machine. Never returns.
    pub async fn pass_on(
        &self,
        cancel_notice: &Notify,
        force_shutdown: &CancellationToken,
    ) -> Infallible {
        let mut is_forced = false;
        loop {
            let wake = self.lock().machine.next_wake();
            let due = async {
                match wake {
                    Some(at) => tokio::time::sleep(at.saturating_sub(self.now())).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = force_shutdown.cancelled(), if !is_forced => {
                    is_forced = true;
                    self.handle(Input::ForceShutdown);
                }
                () = cancel_notice.notified() => self.handle(Input::CancelNotice),
                () = self.earlier_wake.notified() => {}
                () = due => self.handle(Input::TimePassed),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, DriverState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
