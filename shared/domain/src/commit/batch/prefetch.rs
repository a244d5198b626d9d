//! Selects records to prefetch, which saves later commands a round trip to the store.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::Command;
use crate::state::event::{Change, Event};
use crate::state::outcome::Outcome;
use crate::state::record::{Dependent, Key};
use crate::state::view::{FollowUp, View};

/// The maximum number of a step's dependents to prefetch. Most steps have one or two, and a step
/// with hundreds may release none of them.
const PREFETCH_DEPENDENTS_MAX: usize = 8;

/// The maximum number of records that a commit returns for later commands.
const PREFETCH_RECORDS_MAX: usize = 64;

/// The maximum number of needs for which a claim also loads artifacts. They fit into one chunk.
const PREFETCH_NEEDS_MAX: u32 = 50;

/// Returns the keys of the records that a claim response includes.
pub fn claim_keys(step: &StepId) -> Vec<Key> {
    vec![
        Key::Definition(step.clone()),
        Key::Step(step.clone()),
        Key::Claim(step.clone()),
        Key::Resolution(step.clone(), 1),
        Key::Needs(step.clone(), 0),
        Key::Meta,
        Key::Header,
    ]
}

/// Returns the keys of the steps that a success may release, if its definition is loaded. This lets
/// one call load records that would otherwise be requested one by one.
pub(super) fn dependent_keys<'v>(
    view: &'v View,
    command: &Command,
) -> impl Iterator<Item = Key> + use<'v> {
    let succeeded = match command {
        Command::CompleteAttempt { at, outcome, .. } => {
            matches!(**outcome, Outcome::Succeeded(_)).then_some(&at.step)
        }
        _ => None,
    };
    let definition = succeeded.and_then(|step| view.definition(step).ok());
    let dependents = definition.map_or(&[][..], |definition| &definition.dependents);
    dependents
        .iter()
        .take(PREFETCH_DEPENDENTS_MAX)
        .flat_map(|Dependent { step, .. }| [Key::Step(step.clone()), Key::Definition(step.clone())])
}

/// Returns the artifact keys of a claimed step's needs, if the needs are loaded, to include in the
/// claim response. A step with many needs reads its artifacts separately.
pub fn input_keys<'v>(view: &'v View, command: &Command) -> impl Iterator<Item = Key> + use<'v> {
    let step = match command {
        Command::ClaimStep(claim) => Some(&claim.step),
        _ => None,
    };
    let few = |step: &&StepId| match view.definition(step) {
        Ok(definition) => (1..=PREFETCH_NEEDS_MAX).contains(&definition.needs_count),
        Err(_) => false,
    };
    let names = step.filter(few).and_then(|step| view.names(&Key::Needs(step.clone(), 0)).ok());
    names.unwrap_or_default().iter().cloned().map(Key::Artifacts)
}

/// Returns the keys of records that are not loaded and that the next commands will need. Only
/// logged changes prefetch: their commit guards the header, so the returned records match the
/// view's version.
pub(super) fn records_to_return(view: &View, events: &[Event]) -> Vec<Key> {
    let mut keys = Vec::new();
    if view.is_complete() {
        return keys;
    }
    for key in events.iter().flat_map(|event| keys_needed_after(view, &event.change)) {
        if keys.len() == PREFETCH_RECORDS_MAX {
            break;
        }
        if !view.knows(&key) && !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

/// Returns the keys to prefetch after a change: for a ready step, those that its claim and
/// completion read; for the task's first attempt, those that its completion reads; for a success,
/// the artifacts that dependents receive.
fn keys_needed_after(view: &View, change: &Change) -> Vec<Key> {
    let dependents = |step| view.definition(step).map_or(&[][..], |found| &found.dependents);
    let of_dependents = |step| {
        let some = dependents(step).iter().take(PREFETCH_DEPENDENTS_MAX);
        some.flat_map(|dependent| first_claim_keys(&dependent.step))
    };
    match change {
        Change::StepReady { step, .. } => {
            first_claim_keys(step).into_iter().chain(of_dependents(step)).collect()
        }
        Change::TaskStarted { step, .. } => of_dependents(step).collect(),
        Change::StepSucceeded { step, .. } => {
            let is_given =
                dependents(step).iter().any(|dependent| dependent.needs <= PREFETCH_NEEDS_MAX);
            is_given.then(|| Key::Artifacts(step.clone())).into_iter().collect()
        }
        _ => Vec::new(),
    }
}

/// Adds the records of the next steps to be released to a request for missing records. Otherwise
/// the batch would be decided again for each of those steps.
pub(super) fn with_releases(view: &View, halt: DecideError) -> DecideError {
    let DecideError::MissingRecords(mut keys) = halt else { return halt };
    for follow_up in view.follow_ups.iter().take(super::BATCH_CHANGES_MAX) {
        if let FollowUp::Release(step) = follow_up {
            let next = [
                Key::Definition(step.clone()),
                Key::Step(step.clone()),
                Key::Needs(step.clone(), 0),
            ];
            keys.extend(next.into_iter().filter(|key| !view.knows(key)));
        }
    }
    DecideError::MissingRecords(keys)
}

/// Returns the keys needed to release a step and claim it for the first time.
fn first_claim_keys(step: &StepId) -> [Key; 4] {
    let (needs, resolution) = (Key::Needs(step.clone(), 0), Key::Resolution(step.clone(), 1));
    [Key::Definition(step.clone()), Key::Step(step.clone()), resolution, needs]
}
