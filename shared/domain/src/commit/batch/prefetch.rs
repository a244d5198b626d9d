//! Selects records to prefetch, which saves later commands a round trip to the store.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::Command;
use crate::state::event::{Change, Event};
use crate::state::outcome::Outcome;
use crate::state::record::{Dependent, Key};
use crate::state::view::{FollowUp, View};

/// Dependents of a step that are read ahead: most have one or two, and one that has hundreds may
/// release none of them.
const PREFETCH_DEPENDENTS_MAX: usize = 8;

/// Records that one commit gives back for the commands that will follow.
const PREFETCH_RECORDS_MAX: usize = 64;

/// Needs of a step whose artifacts are looked up with its claim: they lie in one chunk.
const PREFETCH_NEEDS_MAX: u32 = 50;

/// Names the records that the answer to a claim of a step is to hold.
pub fn claim_keys(step: &StepId) -> Vec<Key> {
    vec![
        Key::Definition(step.clone()),
        Key::Step(step.clone()),
        Key::Claim(step.clone()),
        Key::Resolution(step.clone(), 1),
        Key::Needs(step.clone(), 0),
        Key::Meta,
    ]
}

/// Names records that will be asked for one after the other, so that they are read in one call:
/// those of the steps that a success releases, as far as the view knows who they are.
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

/// Names what the answer to a claim is to hold besides the records asked for: what the step's
/// needs have left, as far as the view knows who they are. A step of many needs reads those by
/// itself.
pub fn input_keys<'v>(view: &'v View, command: &Command) -> impl Iterator<Item = Key> + use<'v> {
    let step = match command {
        Command::ClaimStep { step, .. } => Some(step),
        _ => None,
    };
    let few = |step: &&StepId| match view.definition(step) {
        Ok(definition) => (1..=PREFETCH_NEEDS_MAX).contains(&definition.needs_count),
        Err(_) => false,
    };
    let names = step.filter(few).and_then(|step| view.names(&Key::Needs(step.clone(), 0)).ok());
    names.unwrap_or_default().iter().cloned().map(Key::Artifacts)
}

/// Names what the next commands will need and the view does not know. Only changes that are logged
/// ask for it: their commit guards the header, so what comes back is of the view's own version.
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

/// Names, with a step that may start, what its claim and its end read; with the first that starts,
/// what its end does; with one that succeeded, what those after it are given.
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

/// Names the records by which a step is released, and claimed for the first time.
fn first_claim_keys(step: &StepId) -> [Key; 4] {
    let (needs, resolution) = (Key::Needs(step.clone(), 0), Key::Resolution(step.clone(), 1));
    [Key::Definition(step.clone()), Key::Step(step.clone()), resolution, needs]
}
