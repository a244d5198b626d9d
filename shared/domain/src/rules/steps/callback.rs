//! Completes a wait with the body that an outside system has posted to its callback URL.
//!
//! One call records the URL, and a later one, `CALL.wait`, waits for a signal. The URL names the
//! first call, so it is the same after a rewind. If it is then sent with another request, a body
//! completes the wait only if it cannot be the reply to an earlier one.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::signal::{self, Signal};
use super::transitions;
use crate::callback_urls::CallbackId;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::Uses;
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::permissions::Groups;
use crate::state::hold::SignalName;
use crate::state::outcome::FailureClass;
use crate::state::record::{
    CallKind, Definition, Effect, KeptSignal, Key, Payload, Phase, Record, StepState, StepStatus,
};
use crate::state::view::View;
use crate::time::{Span, Time};

/// Accepts the first body. Repeating it changes nothing.
pub(crate) fn receive(
    view: &View,
    id: &CallbackId,
    body: &Value,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let closed = |why| Err(CommandRejection::CallbackClosed(why).into());
    let header = view.header()?;
    let Some(wait) = id.wait().filter(|_| header.created_at == id.at) else {
        return closed("its task was deleted");
    };
    if header.lineage().superseded.is_some() {
        return closed("a rewind has replaced its task");
    }
    if view.gate()?.stop.is_some() {
        return closed("its task was cancelled");
    }
    let (signal, sends) = (id.signal(), Sends::of(view, &id.call)?);
    let earlier = match view.get(&Key::Step(wait.clone()))? {
        Some(Record::Step(state)) if state.is_settled() && !state.is_withdrawn() => {
            match state.status {
                StepStatus::Succeeded { .. } => Some(Key::Output(wait.clone(), state.round)),
                _ => return closed("its wait has timed out or was cancelled"),
            }
        }
        _ => sends.kept_reply(view, &signal)?.map(|it| Key::Signal(it.number)),
    };
    if let Some(key) = earlier {
        if inline(view, &key)? == Some(body) {
            return Ok(Decision::unchanged());
        }
        let why = "the callback has already received another body".to_owned();
        return Err(CommandRejection::SignalRefused(why).into());
    }
    if header.phase != Phase::Main {
        return closed("its task has ended");
    }
    if let Some(Record::Step(state)) = view.get(&Key::Step(wait.clone()))?
        && matches!(state.status, StepStatus::Held { .. })
        && let Some(why) = sends.why_ambiguous(view, view.definition(&wait)?, state, body)?
    {
        return fail(view, view.definition(&wait)?, state, &why, given);
    }
    let groups = Groups::Named([].into());
    let payload = body.clone();
    let sent = Signal { signal, id: None, payload, groups, may_answer: true, keep: true };
    signal::receive(view, &sent, given)
}

/// Settles a new wait if its body has arrived, or if none can.
pub(crate) fn begin_wait(
    view: &View,
    wait: &Definition,
    state: &StepState,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let Some(call) = wait.awaited_callback() else { return Ok(None) };
    let sends = Sends::of(view, &call)?;
    let why = if let Some(kept) = sends.kept_reply(view, &signal::awaited(&wait.plan.with))? {
        let body = inline(view, &Key::Signal(kept.number))?.unwrap_or(&Value::Null);
        match sends.why_ambiguous(view, wait, state, body)? {
            None => return signal::take(view, wait, state, &kept).map(Some),
            why => why,
        }
    } else if let Some(body) = sends.earlier_body(view, wait, state)? {
        match sends.why_outdated(view, state, body)? {
            None => {
                return Ok(Some(transitions::succeeded(
                    wait,
                    state,
                    Payload::Inline(body.clone()),
                )));
            }
            why => why,
        }
    } else {
        sends.why_unreachable(view, wait, &call)
    };
    why.map(|why| fail(view, wait, state, &why, given)).transpose()
}

fn fail(
    view: &View,
    wait: &Definition,
    state: &StepState,
    why: &str,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    end_attempt::fail_permanently(view, wait, state, FailureClass::Permanent, why, given)
}

/// A call after a callback, with its definitions from before each rewind.
struct LaterCall<'v> {
    current: &'v Definition,
    former: Vec<&'v Definition>,
    /// Whether the URL is in the arguments of any of them. Code can also encode it, or send it
    /// separately from its request.
    has_url: bool,
    has_effect: bool,
    withdrawn_at: Option<Time>,
}

impl LaterCall<'_> {
    fn id(&self) -> &StepId {
        &self.current.plan.id
    }

    /// Counts the other requests that it has made.
    fn replaced(&self, view: &View) -> Result<usize, DecideError> {
        let request = |it: &Definition| {
            json!([it.call.as_ref().map(|it| &it.fingerprint), context(it)]).to_string()
        };
        let versions = self.former.iter().chain([&self.current]).map(|it| request(it));
        let changes = BTreeSet::from_iter(versions).len() - 1;
        if self.current.plan.uses.children().is_some() && view.header()?.lineage().restart.is_some()
        {
            // A child task that starts over can send another request from the same input.
            return Ok(changes.max(view.child_outcomes(self.id(), 0)?.start(0) as usize - 1));
        }
        let resends = view.effects(self.id())?.into_values().map(|it| {
            let resends = it.generation.saturating_sub(it.inherited + 1) as usize;
            // A request that the step builds itself can change without its arguments.
            if it.request_attempt.is_some() { resends } else { resends.min(changes) }
        });
        Ok(resends.max().unwrap_or(changes))
    }
}

fn context(call: &Definition) -> Value {
    json!(call.context().map(|(_, values)| values))
}

/// Returns a step's arguments and context as JSON.
pub(crate) fn arguments(step: &Definition) -> String {
    json!([step.plan.with, context(step)]).to_string()
}

/// Returns true if a step runs code or child tasks, and so can send a request.
pub(crate) fn can_send(step: &Definition) -> bool {
    let runs_code = matches!(step.plan.uses, Uses::Handler(_)) && !step.is_call(CallKind::Value);
    runs_code || step.plan.uses.children().is_some()
}

/// Lists the calls that may have asked an outside system for a reply, in any round.
fn possible_requests<'v>(view: &'v View, call: &StepId) -> Result<Vec<LaterCall<'v>>, DecideError> {
    let output = inline(view, &Key::Output(call.clone(), view.step(call)?.round))?;
    // The signature is the same in a percent-encoded URL.
    let Some((_, signature)) = output.and_then(|it| it["path"].as_str()?.rsplit_once('.')) else {
        return Ok(Vec::new());
    };
    let (function, mut calls) = (view.definition(call)?.called_by(), view.definitions()?);
    calls.retain(|it| it.called_by() == function);
    let versions = |of: &'v Definition| -> Result<Vec<&'v Definition>, DecideError> {
        let former = view.former_versions(&of.plan.id)?.into_iter().map(|it| &it.definition);
        Ok(former.chain([of]).collect())
    };
    let seen = |it: &Definition| it.call.as_ref().map(|it| it.seen);
    let first = versions(view.definition(call)?)?.into_iter().filter_map(seen).min();
    let last = match calls.iter().find(|it| it.awaited_callback().as_ref() == Some(call)) {
        Some(wait) if view.step(&wait.plan.id)?.called_back.is_some() => {
            versions(wait)?.into_iter().filter_map(seen).max()
        }
        _ => Some(u32::MAX),
    };
    let is_between = |it: &&Definition| can_send(it) && first < seen(it) && seen(it) <= last;
    let mut found = Vec::new();
    for current in calls.into_iter().filter(|it| it.plan.id != *call) {
        let (mut former, state) = (versions(current)?, view.step(&current.plan.id)?);
        let has_url = former.iter().any(|it| arguments(it).contains(signature));
        if has_url || former.iter().any(is_between) {
            former.pop();
            let has_effect = state.effects > 0 || state.children.is_some();
            let withdrawn_at = state.status.settled_at().filter(|_| state.is_withdrawn());
            found.push(LaterCall { current, former, has_url, has_effect, withdrawn_at });
        }
    }
    // Code that declares the effect with the URL has no undeclared requests.
    if found.iter().any(|it| it.has_url && it.has_effect) {
        found.retain(|it| it.has_url || it.has_effect);
    }
    view.require(found.iter().map(|it| Key::Effects(it.id().clone())))?;
    Ok(found)
}

/// How a URL has been sent. Empty in a task that has no earlier work.
#[derive(Default)]
struct Sends {
    /// The calls that have the URL in their arguments, or else all that may have sent it.
    senders: Vec<StepId>,
    /// How many of them have kept an effect that was sent with another URL.
    kept: usize,
    /// How many other requests may have been made with it before a rewind.
    replaced: usize,
    /// The calls that replace those requests.
    replacements: Vec<StepId>,
    /// When the first of those was sent, if it is an effect.
    resent_at: Option<Time>,
}

impl Sends {
    fn of(view: &View, call: &StepId) -> Result<Self, DecideError> {
        let (mut sends, header) = (Self::default(), view.header()?);
        let is_first = header.round <= 1 && !header.is_rerun();
        if (is_first && view.meta()?.forked_from.is_none())
            || view.get(&Key::Definition(call.clone()))?.is_none()
        {
            return Ok(sends);
        }
        let (withdrawn, calls): (Vec<_>, Vec<_>) =
            possible_requests(view, call)?.into_iter().partition(|it| it.withdrawn_at.is_some());
        let is_known = calls.iter().any(|it| it.has_url);
        for call in &calls {
            let mut replaced = call.replaced(view)?;
            // A call that is new since a rewind may be a withdrawn one under another name.
            for old in withdrawn.iter().filter(|_| call.current.follows_rerun) {
                if has_run_since(view, call.id(), old.withdrawn_at.unwrap_or(Time(0)))? {
                    replaced += 1 + old.replaced(view)?;
                }
            }
            sends.add(view, call.id(), call.has_url || !is_known, replaced)?;
        }
        Ok(sends)
    }

    fn add(
        &mut self,
        view: &View,
        step: &StepId,
        is_sender: bool,
        replaced: usize,
    ) -> Result<(), DecideError> {
        self.replaced = self.replaced.max(replaced);
        self.replacements.extend((replaced > 0).then(|| step.clone()));
        if !is_sender {
            return Ok(());
        }
        self.senders.push(step.clone());
        if let Some((name, effect)) = view.effects(step)?.iter().max_by_key(|(_, it)| it.generation)
        {
            let resent_at = (replaced > 0).then_some(effect.intended_at);
            self.resent_at = self.resent_at.into_iter().chain(resent_at).min();
            let is_own = effect.key(view.task(), step, name).starts_with(view.task().as_str());
            self.kept += usize::from(effect.sent_request.is_some() && !is_own);
        }
        Ok(())
    }

    fn is_stale(&self, body: &KeptSignal) -> bool {
        Some(body.at) < self.resent_at
    }

    /// Returns the body that has arrived before the wait, but not before the request.
    fn kept_reply(
        &self,
        view: &View,
        signal: &SignalName,
    ) -> Result<Option<KeptSignal>, DecideError> {
        Ok(view.signals()?.kept.into_iter().find(|it| it.signal == *signal && !self.is_stale(it)))
    }

    /// A body is the new reply only if each earlier request has had another one.
    fn why_ambiguous(
        &self,
        view: &View,
        wait: &Definition,
        state: &StepState,
        body: &Value,
    ) -> Result<Option<String>, DecideError> {
        if self.replaced == 0 {
            return Ok(None);
        }
        let (signal, mut stale) = (signal::awaited(&wait.plan.with), view.signals()?.kept);
        stale.retain(|it| it.signal == signal && self.is_stale(it));
        let outputs = (1..state.round).map(|round| Key::Output(wait.plan.id.clone(), round));
        let (mut replies, body) = (BTreeSet::new(), body.to_string());
        for key in outputs.chain(stale.iter().map(|it| Key::Signal(it.number))) {
            replies.extend(inline(view, &key)?.map(Value::to_string));
        }
        Ok((replies.len() < self.replaced || replies.contains(&body)).then(|| {
            format!(
                "a rewind has rerun `{}`, and this reply may belong to the earlier request; set \
                 the right one with `standfast correct`. It was: {body:.500}",
                self.replacements[0]
            )
        }))
    }

    /// Returns the body of a rewound wait, unless its URL may have been sent again. The outside
    /// system will not post a second time.
    fn earlier_body<'v>(
        &self,
        view: &'v View,
        wait: &Definition,
        state: &StepState,
    ) -> Result<Option<&'v Value>, DecideError> {
        let received = state.called_back.filter(|_| !self.senders.is_empty());
        let Some((round, received_at)) = received else { return Ok(None) };
        for step in &self.senders {
            if has_run_since(view, step, received_at.after(Span(1)))? {
                return Ok(None);
            }
        }
        inline(view, &Key::Output(wait.plan.id.clone(), round))
    }

    /// Explains why the earlier body may not answer the request, although the URL was sent once.
    fn why_outdated(
        &self,
        view: &View,
        state: &StepState,
        body: &Value,
    ) -> Result<Option<String>, DecideError> {
        let received_at = state.called_back.map_or(Time(0), |it| it.1);
        let why = |step: &StepId, what: &str| {
            Ok(Some(format!(
                "`{step}` {what} since the reply arrived, so another may be due; set the right \
                 one with `standfast correct`. It was: {:.500}",
                body.to_string()
            )))
        };
        for step in &self.replacements {
            if has_run_since(view, step, received_at)? {
                return why(step, "has changed");
            }
        }
        // A sender can have the same timestamp as the reply, especially if the store's clock was
        // set back. It is known to have come first only if it has not sent the URL again.
        for step in &self.senders {
            if has_run_since(view, step, received_at)? && may_have_resent(view, step)? {
                return why(step, "may have run again");
            }
        }
        Ok(None)
    }

    /// Explains why no POST can complete a wait in a fork or a replacement.
    fn why_unreachable(&self, view: &View, wait: &Definition, call: &StepId) -> Option<String> {
        if self.kept > 0 && self.kept == self.senders.len() {
            return Some(format!(
                "the URL of `{call}` was never sent, because another task's request was kept; \
                 rerun the request and answer `send_also`, or, unless this is a child task, set \
                 the reply with `standfast correct`"
            ));
        }
        let (task, _) = wait.plan.with["key"].as_str()?.split_once('/')?;
        (task != view.task().as_str()).then(|| {
            format!("the URL of `{call}` belongs to task {task}; rewind to `{call}` for a new one")
        })
    }
}

/// Returns false for a step that had settled by then, or has only reused older receipts.
fn has_run_since(view: &View, step: &StepId, time: Time) -> Result<bool, DecideError> {
    let Some(settled_at) = view.step(step)?.status.settled_at() else { return Ok(true) };
    let has_reused_receipt = |it: &Effect| it.reused_key.is_some() && it.origin.is_some();
    Ok(match view.get(&Key::Effects(step.clone()))? {
        Some(Record::Effects(effects)) if !effects.is_empty() => effects
            .values()
            .any(|it| !it.is_confirmed() || (it.intended_at >= time && !has_reused_receipt(it))),
        _ => settled_at >= time,
    })
}

/// Returns false if a step has sent its request only once, and is not new since a rewind.
fn may_have_resent(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let effects = view.effects(step)?;
    let is_repeated = match effects.is_empty() {
        true => view.step(step)?.round > 1,
        false => effects.values().any(|it| it.generation > it.inherited + 1),
    };
    Ok(is_repeated || view.definition(step)?.follows_rerun)
}

pub(crate) fn inline<'v>(view: &'v View, key: &Key) -> Result<Option<&'v Value>, DecideError> {
    Ok(match view.get(key)? {
        Some(Record::Payload(Payload::Inline(value))) => Some(value),
        _ => None,
    })
}
