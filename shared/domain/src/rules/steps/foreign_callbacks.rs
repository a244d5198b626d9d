//! Stops a task from sending a second request with the callback URL of another task.
//!
//! The owner of a URL sees only its own rewinds. It would take the reply to the first request for
//! the reply to the second.

use std::collections::{BTreeMap, BTreeSet};

use super::callback::{arguments, can_send, inline};
use crate::callback_urls::{CallbackId, tokens};
use crate::canonical::digest_of;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::plan::Uses;
use crate::state::record::{Key, Phase, Record, StepState, StepStatus};
use crate::state::view::View;

/// Bounds the search for owners, because tasks that start each other can go on for ever.
const DETACHED_LINKS_MAX: usize = 32;

/// Rejects a rewind of steps that may have sent such a request. The `retried` steps run again with
/// the same arguments, which is allowed if they have failed.
pub(crate) fn check_rewind(
    view: &View,
    retried: &BTreeSet<StepId>,
    affected: &[&StepId],
) -> Result<(), DecideError> {
    let mut senders = Vec::new();
    for &step in affected {
        let (definition, state) = (view.definition(step)?, view.step(step)?);
        let has_sent = match state.status {
            _ if state.is_withdrawn() || !can_send(definition) || definition.plan.function => false,
            StepStatus::Failed { .. } | StepStatus::Held { .. } if retried.contains(step) => {
                view.effects(step)?.values().any(|it| it.is_confirmed()) || state.children.is_some()
            }
            _ => has_effect(view, step)? || state.attempts > 0 || view.claim(step)?.is_some(),
        };
        senders.extend(has_sent.then_some(definition));
    }
    if senders.is_empty() {
        return Ok(()); // so retrying many failed children does not read their parent's calls
    }
    for (signature, id) in awaited(view)? {
        // Code that declares the effect with the URL has no undeclared requests.
        let mut is_declared = is_sent_by_owner(view, &id, &signature)?;
        for step in view.definitions()? {
            is_declared |= has_effect(view, &step.plan.id)? && arguments(step).contains(&signature);
        }
        for sender in &senders {
            let step = &sender.plan.id;
            if !is_declared || has_effect(view, step)? || arguments(sender).contains(&signature) {
                let why = format!("`{step}` may have sent a request with {}", describe(&id));
                return Err(CommandRejection::RewindRefused(why).into());
            }
        }
    }
    Ok(())
}

/// Rejects a fork, because it and its source could each send a request.
pub fn require_no_foreign_callback(source: &View) -> Result<(), DecideError> {
    match awaited(source)?.values().next() {
        Some(id) => {
            Err(CommandRejection::ForkRefused(format!("it may have {}", describe(id))).into())
        }
        None => Ok(()),
    }
}

fn describe(CallbackId { task, .. }: &CallbackId) -> String {
    format!(
        "a callback URL of task {task}, which could not tell the replies to two requests apart; \
         wait for the reply, or rewind or cancel that task instead"
    )
}

fn has_effect(view: &View, step: &StepId) -> Result<bool, DecideError> {
    view.step(step).map(|state| state.effects > 0 || state.children.is_some())
}

/// Returns true if the owner has sent the URL in a declared effect, and passed it to no child.
fn is_sent_by_owner(view: &View, id: &CallbackId, signature: &str) -> Result<bool, DecideError> {
    let mut calls = view.definitions_of(&id.task)?;
    calls.retain(|it| arguments(it).contains(signature));
    let mut is_sent = false;
    for call in &calls {
        is_sent |= state_of(view, &id.task, &call.plan.id)?.is_some_and(|it| it.effects > 0);
    }
    Ok(is_sent && calls.iter().all(|it| it.plan.uses.children().is_none()))
}

/// Lists a task's ancestors, including those above a detached task or a chain's first generation.
fn ancestors(view: &View) -> Result<BTreeSet<&TaskId>, DecideError> {
    let (mut found, mut task) = (BTreeSet::new(), view.task());
    for _ in 0..DETACHED_LINKS_MAX {
        if let Some(Record::Header(header)) = view.get(&view.key_of(task, Key::Header))?
            && let Some(chain) = &header.lineage().chain
        {
            task = &chain.first;
        }
        let Some(Record::Meta(meta)) = view.get(&view.key_of(task, Key::Meta))? else { break };
        let Some(parent) = &meta.parent else { break };
        found.extend(&parent.ancestors);
        task = &parent.ancestors[0];
    }
    Ok(found)
}

/// Lists the URL paths that ancestors created before this task ended. They may have passed one on
/// in any encoding, or through storage that a step reads.
fn paths_of_ancestors(view: &View) -> Result<Vec<&str>, DecideError> {
    let (header, mut paths) = (view.header()?, Vec::new());
    let ended_at = if let Phase::Ended { at, .. } = header.phase { Some(at) } else { None };
    for task in ancestors(view)? {
        for call in view.definitions_of(task)?.into_iter().filter(|it| it.creates_callback()) {
            // A later round records the same URL again.
            let first = state_of(view, task, &call.plan.id)?.filter(|it| it.round <= 1);
            if ended_at.is_none() || first.and_then(|it| it.status.settled_at()) <= ended_at {
                paths.extend(path_of(view, task, &call.plan.id)?);
            }
        }
    }
    Ok(paths)
}

/// Finds the URLs that this task may have and whose owners still expect a reply, by signature.
fn awaited(view: &View) -> Result<BTreeMap<String, CallbackId>, DecideError> {
    let (steps, mut found) = (view.definitions()?, BTreeMap::new());
    let mut scan = |text: String| {
        let foreign = tokens(&text).filter(|(id, _)| id.task != *view.task());
        found.extend(foreign.map(|(id, signature)| (text[signature].to_owned(), id)));
    };
    let mut signals = Vec::new();
    for step in steps.iter().filter(|it| matches!(it.plan.uses, Uses::Signal(_))) {
        signals.push(Key::Output(step.plan.id.clone(), view.step(&step.plan.id)?.round));
    }
    view.require(signals.iter().cloned())?;
    scan(view.input()?.to_string());
    for key in &signals {
        inline(view, key)?.into_iter().for_each(|it| scan(it.to_string()));
    }
    steps.iter().for_each(|step| scan(arguments(step)));
    paths_of_ancestors(view)?.into_iter().for_each(|it| scan(it.to_owned()));
    let mut open = BTreeMap::new();
    for (signature, id) in found {
        // A fork keeps the callbacks of its source as its own calls.
        let is_own = has_signature(view, view.task(), &id.call, &signature)?;
        if !is_own && has_signature(view, &id.task, &id.call, &signature)? && is_open(view, &id)? {
            open.insert(signature, id);
        }
    }
    Ok(open)
}

/// Checks that a call has recorded a URL. A forged one must reveal nothing about the task it names.
fn has_signature(
    view: &View,
    task: &TaskId,
    call: &StepId,
    signature: &str,
) -> Result<bool, DecideError> {
    let path = path_of(view, task, call)?.and_then(|it| it.rsplit_once('.'));
    // Comparing digests takes a time that is independent of the secret.
    Ok(path.is_some_and(|(_, recorded)| digest_of(&recorded) == digest_of(&signature)))
}

fn state_of<'v>(
    view: &'v View,
    task: &TaskId,
    step: &StepId,
) -> Result<Option<&'v StepState>, DecideError> {
    Ok(match view.get(&view.key_of(task, Key::Step(step.clone())))? {
        Some(Record::Step(state)) => Some(state),
        _ => None,
    })
}

fn path_of<'v>(
    view: &'v View,
    task: &TaskId,
    call: &StepId,
) -> Result<Option<&'v str>, DecideError> {
    let Some(state) = state_of(view, task, call)? else { return Ok(None) };
    let output = inline(view, &view.key_of(task, Key::Output(call.clone(), state.round)))?;
    Ok(output.and_then(|it| it["path"].as_str()))
}

fn is_open(view: &View, id: &CallbackId) -> Result<bool, DecideError> {
    let Some(wait) = id.wait() else { return Ok(false) };
    let [header, wait] = [Key::Header, Key::Step(wait)].map(|key| view.key_of(&id.task, key));
    Ok(match (view.get(&header)?, view.get(&wait)?) {
        (_, Some(Record::Step(wait))) if wait.is_settled() && !wait.is_withdrawn() => false,
        (Some(Record::Header(header)), _) => header.phase == Phase::Main,
        _ => false,
    })
}
