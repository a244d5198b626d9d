//! A function's running code. It outlives attempts while it is cached.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Wake, Waker};

use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::Notify;

use super::Journal;
use super::identity::root_prefix;
use super::sharing::json_size;
use crate::functions::{CallError, Definition};
use crate::{Context, HandlerError, lock};

tokio::task_local! {
    static SCOPE: Scope;
}

/// The function whose code is being polled.
#[derive(Clone)]
pub(crate) struct Scope {
    pub journal: Arc<Mutex<Journal>>,
    pub definition: Arc<Definition>,
    pub task: Arc<str>,
    /// The prefix of call IDs.
    pub prefix: String,
}

impl Scope {
    pub fn current(callee: &str) -> Result<Self, CallError> {
        SCOPE.try_with(Self::clone).map_err(|_| {
            CallError::Invalid(format!(
                "`{callee}` was called outside a task's own code, such as in a step or in \
                 `tokio::spawn`; call it from the task, and use `join!` for concurrency"
            ))
        })
    }

    pub fn enter<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        SCOPE.scope(self, future)
    }
}

pub(crate) struct Execution {
    pub journal: Arc<Mutex<Journal>>,
    /// Changes when the task is rewound.
    pub(super) run: Option<String>,
    /// The most calls that the server has reported, by which it detects lost writes.
    pub(super) recorded: u32,
    pub(super) wakeup: Arc<Wakeup>,
    code: Option<BoxFuture<'static, Result<Value, HandlerError>>>,
    input_bytes: usize,
}

/// The code has its own waker, so that it is polled equally often on every replay.
pub(super) struct Wakeup {
    is_woken: AtomicBool,
    pub notify: Notify,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.notify.notify_one();
    }
}

/// The reason why the code is not running.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiting {
    /// Only a journal entry can wake it.
    Calls,
    /// It awaits calls through a combinator with its own wakers, which hides any other futures.
    Unknown,
    /// It awaits calls and also something else, such as I/O or a channel.
    Mixed,
    /// It awaits no call, or is about to run.
    Other,
}

impl Execution {
    pub(super) fn new(definition: &Definition, context: &Context) -> Self {
        let (journal, input) = (Arc::default(), &context.claim().input);
        let scope = Scope {
            journal: Arc::clone(&journal),
            definition: Arc::new(definition.clone()),
            task: context.task().into(),
            prefix: root_prefix(context.step()),
        };
        let code = scope.enter((definition.body)(context.clone(), input.clone()));
        Self {
            journal,
            run: None,
            recorded: 0,
            wakeup: Arc::new(Wakeup { is_woken: AtomicBool::new(true), notify: Notify::new() }),
            // Tokio's cooperative yields would occur at other points during replay.
            code: Some(Box::pin(tokio::task::unconstrained(code))),
            input_bytes: json_size(input),
        }
    }

    /// Polls the code if it has been woken, and returns whether it did.
    pub(super) fn poll(&mut self) -> bool {
        let Some(code) = &mut self.code else { return false };
        if !self.wakeup.is_woken.swap(false, Ordering::SeqCst) {
            return false;
        }
        let waker = Waker::from(Arc::clone(&self.wakeup));
        if let Poll::Ready(ending) = code.as_mut().poll(&mut std::task::Context::from_waker(&waker))
        {
            lock(&self.journal).ending.get_or_insert(ending);
        }
        if lock(&self.journal).ending.is_some() {
            self.code = None;
        }
        true
    }

    /// Anything that can wake the code holds a clone of its waker, so this counts the clones.
    pub(super) fn waiting(&self, journal: &Journal) -> Waiting {
        let clones = Arc::strong_count(&self.wakeup) - 1;
        // A waker sets `is_woken` before it is released.
        fence(Ordering::Acquire);
        let own = Arc::as_ptr(&self.wakeup).cast::<()>();
        let wakers = || journal.pending.values().filter_map(|call| call.waker.as_ref());
        let (calls, direct) = (wakers().count(), wakers().filter(|it| it.data() == own).count());
        if self.code.is_none() {
            Waiting::Calls
        } else if calls == 0 || self.wakeup.is_woken.load(Ordering::SeqCst) {
            Waiting::Other
        } else if clones == direct {
            Waiting::Calls
        } else if calls > direct {
            Waiting::Unknown
        } else {
            Waiting::Mixed
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.input_bytes + lock(&self.journal).bytes()
    }
}
