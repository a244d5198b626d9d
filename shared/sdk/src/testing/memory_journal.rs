//! The calls and journal of one function under test.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::Value;
use standfast_protocol::functions::{CallKind, CallStatus, FunctionCall, JournalEntry};

use super::functions::{Decision, TestError};
use super::memory_task::World;
use crate::functions::runtime::identity::fingerprint;
use crate::functions::runtime::sharing::restore;
use crate::functions::{format_time, parse_time};

#[derive(Default)]
pub(super) struct MemoryJournal {
    pub calls: HashMap<String, StoredCall>,
    /// The IDs of the open calls, oldest first.
    pub open: Vec<String>,
    pub entries: Vec<JournalEntry>,
    /// The time since the start of the test.
    pub clock: Duration,
    /// Why the task cannot continue.
    pub error: Option<TestError>,
}

pub(super) struct StoredCall {
    /// The call with its whole arguments.
    pub sent: FunctionCall,
    pub state: CallState,
}

pub(super) enum CallState {
    /// It can run with this input.
    Ready(Value),
    Running,
    /// It settles at this time.
    Due(Duration, Box<JournalEntry>),
    /// Nothing more happens to it, unless it is cancelled.
    Idle,
}

pub(super) fn entry(status: CallStatus, output: Value) -> Box<JournalEntry> {
    let mut entry = JournalEntry::default();
    (entry.status, entry.output) = (status, output);
    Box::new(entry)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl MemoryJournal {
    pub fn add(&mut self, task: &str, mut sent: FunctionCall, world: &mut World) {
        let id = text(&sent.step["id"]).to_owned();
        if let Some(known) = self.calls.get(&id) {
            if known.sent.fingerprint != sent.fingerprint {
                self.error = Some(TestError::Mismatch(id));
            }
            return;
        }
        if let Some(base) = &sent.base {
            restore(&self.calls[base].sent.step["args"], &mut sent.step["args"], &sent.shared);
        }
        let handler = text(&sent.step["uses"]).to_owned();
        if sent.kind == CallKind::Step
            && let Some(step) = world.script.app.steps.get(&handler)
        {
            for (field, value) in step.step_defaults() {
                if matches!(sent.step[field.as_str()], Value::Null | Value::Bool(false)) {
                    sent.step[field.as_str()] = value;
                }
            }
        }
        world.called.extend([id.clone(), handler]);
        let state = match sent.kind {
            CallKind::Value => self.value(format!("{task}/{id}"), &sent, world),
            _ => self.initial_state(&sent.step, world),
        };
        let settled = match &state {
            CallState::Due(at, entry) if *at <= self.clock => Some(JournalEntry::clone(entry)),
            _ => None,
        };
        self.open.push(id.clone());
        self.calls.insert(id.clone(), StoredCall { sent, state });
        if let Some(entry) = settled {
            self.settle(&id, entry);
        }
    }

    fn value(&self, key: String, call: &FunctionCall, world: &mut World) -> CallState {
        let value = if call.fingerprint == fingerprint("value:now", &Value::Null) {
            format_time(world.script.started_at + self.clock).ok().into()
        } else {
            world.values.entry(key).or_insert_with(|| call.step["args"].clone()).clone()
        };
        CallState::Due(self.clock, entry(CallStatus::Succeeded, value))
    }

    fn initial_state(&self, step: &Value, world: &mut World) -> CallState {
        let (script, with) = (&mut world.script, &step["with"]);
        let after = |duration: &Value| {
            let millis = text(duration).strip_suffix("ms")?.parse().ok()?;
            Some(self.clock + Duration::from_millis(millis))
        };
        let wait = |answer: Option<Value>| match (answer, after(&with["expires"])) {
            (Some(answer), _) => CallState::Due(self.clock, entry(CallStatus::Succeeded, answer)),
            (None, Some(at)) => CallState::Due(at, entry(CallStatus::Expired, Value::Null)),
            (None, None) => CallState::Idle,
        };
        match text(&step["uses"]) {
            "timer" => {
                let until = parse_time(text(&with["until"])).ok();
                let until = until.and_then(|time| time.duration_since(script.started_at).ok());
                let at = after(&with["for"]).or(until).unwrap_or_default();
                CallState::Due(at, entry(CallStatus::Succeeded, Value::Null))
            }
            "signal" => {
                wait(script.signals.get_mut(text(&with["name"])).and_then(|it| it.pop_front()))
            }
            "input" => wait(script.inputs.pop_front()),
            _ if matches!(step["approval"], Value::Null | Value::Bool(false)) => {
                CallState::Ready(step["args"].clone())
            }
            name => match script.decisions.get(text(&step["id"])).or(script.decisions.get(name)) {
                None => CallState::Idle,
                Some(Decision::Approve) => CallState::Ready(step["args"].clone()),
                Some(Decision::Modify(input)) => CallState::Ready(input.clone()),
                Some(Decision::Expire) => {
                    CallState::Due(self.clock, entry(CallStatus::Expired, Value::Null))
                }
                Some(Decision::Reject(note)) => {
                    let mut entry = entry(CallStatus::Rejected, Value::Null);
                    (entry.by, entry.note) = (Some("user:test".to_owned()), Some(note.clone()));
                    CallState::Due(self.clock, entry)
                }
            },
        }
    }

    pub fn set_state(&mut self, id: &str, state: CallState) {
        if let Some(call) = self.calls.get_mut(id) {
            call.state = state;
        }
    }

    /// Starts a call if it is ready, and returns its input.
    pub fn claim(&mut self, id: &str) -> Option<Value> {
        let CallState::Ready(input) = &mut self.calls.get_mut(id)?.state else { return None };
        let input = input.take();
        self.set_state(id, CallState::Running);
        Some(input)
    }

    pub fn cancel(&mut self, id: &str) {
        if !matches!(self.calls[id].state, CallState::Running) {
            self.settle(id, *entry(CallStatus::Cancelled, Value::Null));
        }
    }

    pub fn settle(&mut self, id: &str, mut entry: JournalEntry) {
        let Some(index) = self.open.iter().position(|open| open == id) else { return };
        entry.step = self.open.remove(index);
        entry.fingerprint = Some(self.calls[id].sent.fingerprint.clone());
        self.entries.push(entry);
        self.set_state(id, CallState::Idle);
    }

    pub fn has_ready_closure(&self) -> bool {
        let mut open = self.open.iter().map(|id| &self.calls[id]);
        open.any(|it| it.sent.kind == CallKind::Inline && matches!(it.state, CallState::Ready(_)))
    }

    /// Advances the clock to the next calls that are due, and settles them.
    pub fn skip_time(&mut self) {
        let due = self.open.iter().filter_map(|id| match &self.calls[id].state {
            CallState::Due(at, entry) => Some((*at, id.clone(), entry.clone())),
            _ => None,
        });
        let due: Vec<_> = due.collect();
        let Some(next) = due.iter().map(|(at, ..)| *at).min() else {
            self.error.get_or_insert(TestError::Waiting(self.open.clone()));
            return;
        };
        self.clock = next;
        for (_, id, entry) in due.into_iter().filter(|(at, ..)| *at == next) {
            self.settle(&id, *entry);
        }
    }
}
