//! The future of a durable call.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use standfast_protocol::functions::{CallStatus, JournalEntry};

use super::CallError;
use super::runtime::{CallSpec, Journal, Scope};
use crate::lock;

/// Converts a call's entry to its result.
type Read<O> = fn(JournalEntry) -> Result<O, CallError>;

/// A durable call. It is made when it is first polled, and cancelled when it is dropped. An attempt
/// that is already running still finishes.
#[must_use = "the call is not made until it is awaited"]
pub struct Call<O> {
    state: State,
    read: Read<O>,
}

enum State {
    New(Result<Box<CallSpec>, CallError>),
    Made { journal: Arc<Mutex<Journal>>, id: String },
    Done,
}

impl<O> Call<O> {
    pub(super) fn new(spec: Result<CallSpec, CallError>, read: Read<O>) -> Self {
        Self { state: State::New(spec.map(Box::new)), read }
    }
}

impl<O> Future for Call<O> {
    type Output = Result<O, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.state = match std::mem::replace(&mut self.state, State::Done) {
            State::New(spec) => {
                let spec = *spec?;
                let Scope { journal, prefix, .. } = Scope::current(&spec.name)?;
                let id = lock(&journal).call(&prefix, spec, context.waker());
                State::Made { journal, id }
            }
            state => state,
        };
        let State::Made { journal, id } = &self.state else {
            panic!("a call was polled after it completed");
        };
        let entry = ready!(lock(journal).poll_result(id, context.waker()));
        self.state = State::Done;
        Poll::Ready((self.read)(entry))
    }
}

impl<O> futures::future::FusedFuture for Call<O> {
    fn is_terminated(&self) -> bool {
        matches!(self.state, State::Done)
    }
}

impl<O> Drop for Call<O> {
    fn drop(&mut self) {
        if let State::Made { journal, id } = &self.state {
            lock(journal).cancel(id);
        }
    }
}

impl<O> fmt::Debug for Call<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}

pub(super) fn encode_input(name: &str, input: impl Serialize) -> Result<Value, CallError> {
    serde_path_to_error::serialize(&input, serde_json::value::Serializer).map_err(|error| {
        CallError::Invalid(format!("the input of `{name}` is not JSON-serializable: {error}"))
    })
}

pub(super) fn read_output<O: DeserializeOwned>(entry: JournalEntry) -> Result<O, CallError> {
    match entry.status {
        CallStatus::Succeeded => decode_output(&entry.step, entry.output),
        _ => Err(CallError::from_entry(entry)),
    }
}

pub(super) fn decode_output<O: DeserializeOwned>(
    step: &str,
    output: Value,
) -> Result<O, CallError> {
    serde_path_to_error::deserialize(output).map_err(|error| {
        CallError::Invalid(format!("the result of {step} does not have the expected type: {error}"))
    })
}
