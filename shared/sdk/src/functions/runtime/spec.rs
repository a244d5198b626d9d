//! The description of a call, and its wire form.

use std::sync::Arc;

use serde_json::Value;
use standfast_protocol::functions::{CallKind, FunctionCall};

use super::identity::fingerprint;
use super::sharing::{Difference, SHARED_BYTES_MIN, json_size};
use crate::handler::ErasedHandler;

pub(crate) enum Target {
    /// A step of the function's own app.
    Step,
    /// A handler that any worker may have.
    Handler,
    Inline(ErasedHandler),
    Value,
    /// A step that the server runs.
    BuiltIn,
    /// The successor of a root function, which receives the signals of these waits.
    Continuation {
        unread: Vec<String>,
    },
}

pub(crate) struct CallSpec {
    /// The name in the call's ID.
    pub name: String,
    pub target: Target,
    /// The step, without its ID and without the arguments of a handler.
    pub step: Value,
    pub args: Value,
    pub bytes: usize,
    pub fingerprint: String,
}

/// A delivered call with which later calls can share arguments.
pub(super) struct Base {
    pub id: String,
    pub spec: CallSpec,
}

impl CallSpec {
    /// Replay compares `identity` and `args`.
    pub fn new(name: &str, target: Target, step: Value, identity: &str, args: Value) -> Self {
        let (fingerprint, bytes) = (fingerprint(identity, &args), json_size(&args));
        Self { name: name.to_owned(), target, step, args, bytes, fingerprint }
    }

    pub(super) fn is_shareable(&self) -> bool {
        matches!(self.target, Target::Step | Target::Handler) && self.bytes >= SHARED_BYTES_MIN
    }

    /// Returns the call as it is sent, relative to the base that saves the most.
    pub(super) fn message(&self, id: &str, seen: u32, bases: &[Arc<Base>]) -> FunctionCall {
        let mut call = FunctionCall::default();
        (call.step, call.seen) = (self.step.clone(), seen);
        call.step["id"] = id.into();
        call.fingerprint.clone_from(&self.fingerprint);
        match &self.target {
            Target::Inline(_) => call.kind = CallKind::Inline,
            Target::Value => call.kind = CallKind::Value,
            Target::BuiltIn => {}
            Target::Continuation { unread } => {
                (call.kind, call.unread) = (CallKind::Continue, unread.clone());
            }
            Target::Step | Target::Handler => {
                let best = bases
                    .iter()
                    .map(|base| (base, Difference::new(&base.spec.args, &self.args)))
                    .filter(|(_, difference)| difference.saved_bytes > 0)
                    .max_by_key(|(_, difference)| difference.saved_bytes);
                call.step["args"] = match best {
                    Some((base, Difference { sent, shared, .. })) => {
                        (call.base, call.shared) = (Some(base.id.clone()), shared);
                        sent
                    }
                    None => self.args.clone(),
                };
            }
        }
        call
    }
}
