//! Delivers a signal to a waiting step, or buffers it so that an early signal is not lost.

use serde_json::Value;

use crate::error::{CommandRejection, DecideError};
use crate::ids::Principal;
use crate::plan::AskPlan;
use crate::rules::approvals::ask::{self, is_asked, stands_for};
use crate::rules::permissions::Groups;
use crate::rules::{Decision, DecisionContext, digest};
use crate::state::event::{Change, ReceivedSignal, TakenSignal};
use crate::state::hold::{Hold, SignalName};
use crate::state::outcome::Payload;
use crate::state::record::{
    Definition, KeptSignal, Key, Meta, Phase, Record, SIGNALS_KEPT_MAX, StepState, StepStatus,
};
use crate::state::view::View;

/// A signal, and who sends it.
#[derive(Clone, Debug, PartialEq)]
pub struct Signal {
    /// What it is matched by.
    pub signal: SignalName,
    /// Tells a repeat from another one.
    pub id: Option<String>,
    /// What it says: the output of the step that waits for it.
    pub payload: Value,
    /// The groups that the sender is a member of.
    pub groups: Groups,
    /// True if the sender may answer for the task.
    pub may_answer: bool,
    /// False if it is only for a step that waits now.
    pub keep: bool,
}

/// Reads what a step waits for from its input.
pub fn awaited(with: &Value) -> SignalName {
    let text = |name: &str| match &with[name] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    };
    SignalName { name: text("name").unwrap_or_default(), key: text("key") }
}

/// Gives a step a signal that came before, if the task keeps one for it.
pub(crate) fn take_kept(
    view: &View,
    (definition, state): (&Definition, &StepState),
    plan: &AskPlan,
    with: &Value,
) -> Result<Option<Decision>, DecideError> {
    view.require([Key::Signals, Key::Meta])?;
    let (wanted, signals) = (awaited(with), view.signals()?);
    let asked = ask::people(view, plan)?;
    let fits = |kept: &&KeptSignal| kept.signal == wanted && kept.is_from(&asked);
    let Some(kept) = signals.kept.iter().find(fits) else { return Ok(None) };
    let output = match view.get(&Key::Signal(kept.number))? {
        Some(Record::Payload(payload)) => payload.clone(),
        _ => Payload::Inline(Value::Null),
    };
    let mut decision = ask::succeeded(definition, state, output);
    let taken =
        Change::SignalTaken(TakenSignal { step: definition.plan.id.clone(), number: kept.number });
    decision.changes.insert(0, taken);
    Ok(Some(decision))
}

/// Takes a signal from outside.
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
        })
    };
    let waits = signals.waits.iter().filter(|(wanted, _)| *wanted == sent.signal);
    let mut refused = None;
    for (_, step) in waits {
        view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
        let (definition, state) = (view.definition(step)?, view.step(step)?);
        let StepStatus::Held { hold } = &state.status else { continue };
        if !is_asked(hold, &sent.groups, sent.may_answer, given) {
            refused = Some(hold.clone());
            continue;
        }
        let output = Payload::Inline(sent.payload.clone());
        let mut decision = ask::succeeded(definition, &state, output);
        decision.changes.insert(0, received(None, Some(step.clone())));
        return Ok(decision);
    }
    if let Some(hold) = refused {
        return Err(CommandRejection::NotAsked(only_from(&hold)).into());
    }
    if !sent.keep {
        return refuse("no step is waiting for it".to_owned());
    }
    if signals.kept.len() >= SIGNALS_KEPT_MAX {
        return refuse(format!("the task already has {SIGNALS_KEPT_MAX} buffered signals"));
    }
    let from = names(view.meta()?, sent, given);
    if !sent.may_answer && from.is_empty() {
        let who = "signals are only buffered from the task's owner, operators and senders listed \
                   in `by`";
        return Err(CommandRejection::NotAsked(who.to_owned()).into());
    }
    let number = signals.last_number + 1;
    let payload = Record::Payload(Payload::Inline(sent.payload.clone()));
    let kept = KeptSignal {
        number,
        signal: sent.signal.clone(),
        from,
        may_answer: sent.may_answer,
        at: given.now,
    };
    Ok(Decision {
        changes: vec![received(Some(Box::new(kept)), None)],
        payloads: vec![(Key::Signal(number), payload)],
    })
}

fn only_from(hold: &Hold) -> String {
    let names: Vec<String> = hold.asked.iter().map(ToString::to_string).collect();
    match names.is_empty() {
        true => "only the task's owner and operators can send it".to_owned(),
        false => format!("only {} can send it", names.join(" or ")),
    }
}

/// Names as whom the sender is one of those that the task's steps take signals from.
fn names(meta: &Meta, sent: &Signal, given: &DecisionContext) -> Vec<Principal> {
    let names = meta.senders.iter().filter(|name| stands_for(name, &sent.groups, given));
    names.cloned().collect()
}
