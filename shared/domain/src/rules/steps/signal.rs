//! Delivers a signal to a waiting step, or buffers it so that an early signal is not lost.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{CommandRejection, DecideError};
use crate::ids::Principal;
use crate::ids::StepId;
use crate::plan::ApprovalRequestPlan;
use crate::rules::approvals::audience;
use crate::rules::approvals::audience::{is_approver, matches_actor};
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::permissions::Groups;
use crate::rules::steps::transitions;
use crate::state::event::{Change, ReceivedSignal, TakenSignal};
use crate::state::hold::{Hold, SignalName};
use crate::state::outcome::Payload;
use crate::state::record::MessageRef;
use crate::state::record::{
    CALLBACK_SIGNAL, Definition, KeptSignal, Key, Meta, Phase, Record, SIGNALS_KEPT_MAX, StepState,
    StepStatus,
};
use crate::state::view::View;
use crate::time::Time;

/// The callbacks that can arrive before their waits: as many as a function can wait for at once.
const CALLBACKS_KEPT_MAX: usize = 1_000;
/// The total size of a task's large buffered signals, which a continuation copies in one commit.
const LARGE_KEPT_BYTES_MAX: u64 = 64 << 20;

/// A signal and its sender's permissions.
#[derive(Clone, Debug, PartialEq)]
pub struct Signal {
    /// The name and key that a waiting step must match.
    pub signal: SignalName,
    /// The deduplication ID.
    pub id: Option<String>,
    /// Becomes the output of the waiting step.
    pub payload: Value,
    /// The sender's groups.
    pub groups: Groups,
    /// True if the sender has the `answer` permission on the task.
    pub may_answer: bool,
    /// Whether to buffer the signal if no step is waiting for it.
    pub keep: bool,
}

/// Reads the name and key of the awaited signal from a step's input.
pub fn awaited(with: &Value) -> SignalName {
    let text = |name: &str| match &with[name] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    };
    SignalName { name: text("name").unwrap_or_default(), key: text("key") }
}

/// Delivers a matching buffered signal to a step, if there is one.
pub(crate) fn take_kept(
    view: &View,
    definition: &Definition,
    state: &StepState,
    plan: &ApprovalRequestPlan,
    with: &Value,
) -> Result<Option<Decision>, DecideError> {
    view.require([Key::Signals, Key::Meta])?;
    let (wanted, signals) = (awaited(with), view.signals()?);
    let fits = |kept: &&KeptSignal| kept.signal == wanted && kept.is_from(&plan.by);
    signals.kept.iter().find(fits).map(|kept| take(view, definition, state, kept)).transpose()
}

pub(super) fn take(
    view: &View,
    definition: &Definition,
    state: &StepState,
    kept: &KeptSignal,
) -> Result<Decision, DecideError> {
    let output = match view.get(&Key::Signal(kept.number))? {
        Some(Record::Payload(payload)) => payload.clone(),
        _ => Payload::Inline(Value::Null),
    };
    let mut decision = transitions::succeeded(definition, state, output);
    let taken =
        Change::SignalTaken(TakenSignal { step: definition.plan.id.clone(), number: kept.number });
    decision.changes.insert(0, taken);
    Ok(decision)
}

/// Delivers or buffers an incoming signal.
pub(crate) fn receive(
    view: &View,
    sent: &Signal,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Signals, Key::Meta])?;
    let (header, signals) = (view.header()?, view.signals()?);
    if sent.id.as_ref().is_some_and(|id| signals.ids.contains(id)) {
        return Ok(Decision::unchanged());
    }
    let refuse = |why: String| Err(CommandRejection::SignalRefused(why).into());
    match header.phase {
        Phase::Main => {}
        Phase::Ended { .. } => return Err(CommandRejection::TaskEnded(header.state).into()),
        Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {
            return refuse("the task is ending".to_owned());
        }
    }
    let SignalName { name, key } = sent.signal.clone();
    let received = |kept, step| {
        Change::SignalReceived(ReceivedSignal {
            name,
            key,
            id: sent.id.clone(),
            payload_sha256: digest(&Payload::Inline(sent.payload.clone())),
            kept,
            step,
            message: None,
        })
    };
    let waits = signals.waits.iter().filter(|(wanted, _)| *wanted == sent.signal);
    let mut refused = None;
    for (_, step) in waits {
        view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
        let (definition, state) = (view.definition(step)?, view.step(step)?);
        let StepStatus::Held { hold } = &state.status else { continue };
        if !is_approver(hold, &sent.groups, sent.may_answer, given) {
            refused = Some(hold.clone());
            continue;
        }
        let output = Payload::Inline(sent.payload.clone());
        let mut decision = transitions::succeeded(definition, &state, output);
        decision.changes.insert(0, received(None, Some(step.clone())));
        return Ok(decision);
    }
    if let Some(hold) = refused {
        return Err(CommandRejection::NotApprover(only_from(&hold)).into());
    }
    if !sent.keep {
        return refuse("no step is waiting for it".to_owned());
    }
    let large_bytes = crate::json::large_bytes(&sent.payload);
    require_capacity(&signals.kept, &sent.signal, large_bytes)?;
    let from = names(view.meta()?, sent, given);
    if !sent.may_answer && from.is_empty() {
        let who = "signals are only buffered from the task's owner, operators and senders listed \
                   in `by`";
        return Err(CommandRejection::NotApprover(who.to_owned()).into());
    }
    let number = signals.last_number + 1;
    let payload = Record::Payload(Payload::Inline(sent.payload.clone()));
    let kept = KeptSignal {
        number,
        signal: sent.signal.clone(),
        from,
        may_answer: sent.may_answer,
        at: given.now,
        large_bytes,
    };
    Ok(Decision {
        changes: vec![received(Some(Box::new(kept)), None)],
        payloads: vec![(Key::Signal(number), payload)],
    })
}

fn require_capacity(kept: &[KeptSignal], new: &SignalName, bytes: u64) -> Result<(), DecideError> {
    let is_callback = |signal: &SignalName| signal.name == CALLBACK_SIGNAL;
    let alike = kept.iter().filter(|it| is_callback(&it.signal) == is_callback(new));
    let most = if is_callback(new) { CALLBACKS_KEPT_MAX } else { SIGNALS_KEPT_MAX };
    if alike.count() >= most {
        let why = format!("the task already has {most} buffered signals");
        return Err(CommandRejection::SignalRefused(why).into());
    }
    if bytes + kept.iter().map(|it| it.large_bytes).sum::<u64>() > LARGE_KEPT_BYTES_MAX {
        let why = format!("a task can buffer {} MiB of signals", LARGE_KEPT_BYTES_MAX >> 20);
        return Err(CommandRejection::SignalRefused(why).into());
    }
    Ok(())
}

/// One wait of a step. Once it has ended, no later one is equal to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub since: Time,
    pub step: StepId,
    pub round: u32,
}

/// A message that its mailbox has assigned to a wait, after checking its sender.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageDelivery {
    pub message: MessageRef,
    pub signal: SignalName,
    pub payload: Value,
    pub wait: Wait,
}

/// Completes the wait. Idempotent. A rejection is final, so the mailbox can assign the message
/// again.
pub(crate) fn deliver(view: &View, sent: &MessageDelivery) -> Result<Decision, DecideError> {
    let MessageDelivery { message, wait, .. } = sent;
    view.require_steps([&wait.step])?;
    let (header, state) = (view.header()?, view.step(&wait.step)?);
    // A rewind resets the step, but not the task's recent IDs.
    let id = format!("{}/{}/{}", message.mailbox, message.number, message.sent_at.0);
    if state.message.as_deref() == Some(message) || view.signals()?.ids.contains(&id) {
        return Ok(Decision::unchanged());
    }
    let is_waiting = matches!(&state.status, StepStatus::Held { hold }
        if hold.signal.is_some() && (hold.since, state.round) == (wait.since, wait.round));
    if header.phase != Phase::Main || !is_waiting {
        return Err(CommandRejection::SignalRefused("the wait has ended".to_owned()).into());
    }
    let (output, SignalName { name, key }) =
        (Payload::Inline(sent.payload.clone()), sent.signal.clone());
    let received = ReceivedSignal {
        name,
        key,
        id: Some(id),
        payload_sha256: digest(&output),
        kept: None,
        step: Some(wait.step.clone()),
        message: Some(Box::new(message.clone())),
    };
    let mut decision = transitions::succeeded(view.definition(&wait.step)?, &state, output);
    decision.changes.insert(0, Change::SignalReceived(received));
    Ok(decision)
}

fn only_from(hold: &Hold) -> String {
    let names: Vec<String> = hold.asked.iter().map(ToString::to_string).collect();
    match names.is_empty() {
        true => "only the task's owner and operators can send it".to_owned(),
        false => format!("only {} can send it", names.join(" or ")),
    }
}

/// Returns the task's allowed senders that match the actor or one of its groups.
fn names(meta: &Meta, sent: &Signal, given: &DecisionContext) -> Vec<Principal> {
    let is_actor = |name| matches_actor(&audience::resolve(name, meta), &sent.groups, given);
    meta.senders.iter().filter(|name| is_actor(name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_buffer_of_large_signals_still_takes_small_ones() {
        let signal = SignalName { name: "go".to_owned(), key: None };
        let kept = [KeptSignal {
            number: 1,
            signal: signal.clone(),
            from: Vec::new(),
            may_answer: true,
            at: Time(0),
            large_bytes: LARGE_KEPT_BYTES_MAX - 300_000,
        }];
        for (bytes, fits) in [(0, true), (300_000, true), (300_001, false)] {
            assert_eq!(require_capacity(&kept, &signal, bytes).is_ok(), fits, "{bytes}");
        }
    }
}
