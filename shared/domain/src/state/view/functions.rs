//! Reads the journals of functions and the arguments of their calls.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::Value;

use super::View;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::patch::Patch;
use crate::plan::EffectClass;
use crate::state::record::TurnCall;
use crate::state::record::{Definition, Delta, FunctionState, JOURNAL_CHUNK, Key, Record};

impl View {
    /// Returns the progress of a function.
    pub fn function(&self, step: &StepId) -> Result<&FunctionState, DecideError> {
        self.function_of(self.task(), step)
    }

    /// Like [`Self::function`], in this task or another.
    pub(crate) fn function_of(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<&FunctionState, DecideError> {
        static NEW: LazyLock<FunctionState> = LazyLock::new(FunctionState::default);
        Ok(match self.get(&self.key_of(task, Key::Step(step.clone())))? {
            Some(Record::Step(state)) => state.function.as_deref().unwrap_or(&NEW),
            _ => &NEW,
        })
    }

    /// Returns the calls at some positions of a function's journal.
    pub fn journal(&self, step: &StepId, range: Range<u32>) -> Result<Vec<&StepId>, DecideError> {
        self.journal_of(self.task(), step, range)
    }

    /// Like [`Self::journal`], in this task or another.
    pub(crate) fn journal_of(
        &self,
        task: &TaskId,
        step: &StepId,
        range: Range<u32>,
    ) -> Result<Vec<&StepId>, DecideError> {
        let function = self.function_of(task, step)?;
        let range = range.start.min(function.length)..range.end.min(function.length);
        let end = range.end.div_ceil(JOURNAL_CHUNK).min(function.length / JOURNAL_CHUNK);
        let chunks = (range.start / JOURNAL_CHUNK..end).map(|n| {
            // A cleanup step shares the full chunks of its function.
            let owner = step.cleanup_target().filter(|_| n < function.replayed / JOURNAL_CHUNK);
            self.key_of(task, Key::Journal(owner.unwrap_or_else(|| step.clone()), n))
        });
        self.require(chunks.clone())?;
        let mut calls = Vec::new();
        for chunk in chunks {
            calls.extend(self.names(&chunk)?);
        }
        let calls = calls.into_iter().chain(&function.tail);
        Ok(calls.skip((range.start % JOURNAL_CHUNK) as usize).take(range.len()).collect())
    }

    /// Returns the fingerprint that a replayed call must have, or `None` if any is accepted.
    pub fn expected_fingerprint(&self, step: &StepId) -> Result<Option<&str>, DecideError> {
        let (definition, state) = (self.definition(step)?, self.step(step)?);
        let (Some(call), Some(function)) = (&definition.call, &definition.added_by) else {
            return Ok(None);
        };
        let kept_until = self.function(function)?.kept_until;
        let is_covered = state.position.is_some_and(|it| it < kept_until);
        let is_kept = state.is_kept || (is_covered && self.may_keep_result(step)?);
        Ok((!is_kept).then_some(&call.fingerprint))
    }

    /// Returns true for a call whose result can stand for other arguments, because it has no side
    /// effect and nobody decides about it, or because it has to be rewritten as a named step.
    pub fn may_keep_result(&self, step: &StepId) -> Result<bool, DecideError> {
        if self.definition(step)?.needs_rewrite() {
            return Ok(true);
        }
        let (plan, state) = (&self.definition(step)?.plan, self.step(step)?);
        Ok(plan.effect_class() == EffectClass::None
            && plan.approval_request().is_none()
            && plan.uses.children().is_none()
            && state.effects == 0)
    }

    /// Returns true for an open call that may still send a side effect. It cannot be kept after a
    /// change, because the new code may send the same request.
    pub fn may_still_send(&self, function: &StepId, call: &StepId) -> Result<bool, DecideError> {
        if !self.function(function)?.open.contains(call) {
            return Ok(false);
        }
        let plan = &self.definition(call)?.plan;
        Ok(plan.effect_class() != EffectClass::None || plan.uses.children().is_some())
    }

    /// Returns the input in a step's definition, including the parts shared with earlier calls.
    pub fn defined_input<'v>(
        &'v self,
        step: &'v Definition,
    ) -> Result<Cow<'v, Value>, DecideError> {
        match stored_delta(step) {
            Some(delta) => self.expand(delta).map(Cow::Owned),
            None => Ok(Cow::Borrowed(&step.plan.with)),
        }
    }

    /// Returns the whole arguments that a delta stands for.
    pub fn expand(&self, delta: Delta) -> Result<Value, DecideError> {
        let mut base = self.definition(&delta.base)?;
        let mut deltas = vec![delta];
        if let (Some(call), Some(function)) = (&base.call, &base.added_by)
            && call.deltas > 0
        {
            // Following the chain would take one round trip for each link.
            let earlier = self.journal(function, call.deltas_from..call.seen)?;
            self.require(earlier.into_iter().cloned().map(Key::Definition))?;
            for _ in 0..call.deltas {
                let Some(delta) = stored_delta(base) else { break };
                base = self.definition(&delta.base)?;
                deltas.push(delta);
            }
        }
        let whole = match base.turn_call() {
            Some(TurnCall::State) => self.turn_state()?.unwrap_or_default(),
            _ => base.plan.with.clone(),
        };
        deltas.into_iter().rev().try_fold(whole, apply)
    }
}

fn stored_delta(step: &Definition) -> Option<Delta> {
    step.call.as_ref().filter(|call| call.deltas > 0)?;
    Delta::deserialize(&step.plan.with).ok()
}

fn apply(mut base: Value, mut delta: Delta) -> Result<Value, DecideError> {
    for (pointer, length) in &delta.shared {
        let shared = base.pointer_mut(pointer).map(Value::take);
        match (shared, delta.args.pointer_mut(pointer), *length) {
            (Some(whole), Some(place), None) => *place = whole,
            (Some(Value::Array(mut items)), Some(Value::Array(rest)), Some(length))
                if length <= items.len() =>
            {
                items.truncate(length);
                items.append(rest);
                *rest = items;
            }
            (Some(Value::String(mut text)), Some(Value::String(rest)), Some(length))
                if text.is_char_boundary(length) =>
            {
                text.replace_range(length.., rest);
                *rest = text;
            }
            _ => {
                let why = format!("`shared` does not match `{pointer}` of call `{}`", delta.base);
                return Err(CommandRejection::InvalidCall(why).into());
            }
        }
    }
    let patch = Patch { value: delta.args, copies: delta.copies };
    patch.apply(base).map_err(|why| CommandRejection::InvalidCall(why).into())
}
