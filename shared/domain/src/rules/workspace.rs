//! A task's workspace: a chain of snapshots, one for each success of a step that shares it.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::{Change, WorkspaceSaved};
use crate::state::outcome::Artifact;
use crate::state::record::{
    Definition, Key, MAIN_EFFECT, Record, StepGroup, StepStatus, WORKSPACE_DIFF, WorkspaceUpload,
};
use crate::state::view::{Attempt, View};

/// The `evidence` of an approval that stands for the latest changes to the workspace.
const EVIDENCE: &str = "workspace";

fn current(view: &View) -> Result<Option<&String>, DecideError> {
    Ok(view.header()?.workspace.as_ref().and_then(|head| head.snapshot.as_ref()))
}

fn upload<'v>(
    view: &'v View,
    step: &StepId,
    attempt: u32,
) -> Result<Option<&'v WorkspaceUpload>, DecideError> {
    Ok(match view.get(&Key::WorkspaceUpload(step.clone(), attempt))? {
        Some(Record::WorkspaceUpload(upload)) => Some(upload),
        _ => None,
    })
}

/// Returns true if an attempt's changes apply to a snapshot that is no longer the task's.
pub(super) fn is_outdated(view: &View, at: &Attempt) -> Result<bool, DecideError> {
    if !view.definition(&at.step)?.plan.workspace {
        return Ok(false);
    }
    let base = upload(view, &at.step, at.attempt)?.map(|upload| upload.base.as_ref());
    Ok(base.is_some() && base != Some(current(view)?))
}

/// Returns the event that advances the workspace for a successful attempt, and its diff.
pub(super) fn save(
    view: &View,
    at: &Attempt,
) -> Result<Option<(Change, Option<Artifact>)>, DecideError> {
    let (step, definition) = (&at.step, view.definition(&at.step)?);
    if !definition.plan.workspace || definition.step_group() != StepGroup::Main {
        return Ok(None);
    }
    let (base, mut saved) = (current(view)?, upload(view, step, at.attempt)?);
    if saved.is_none() && view.step(step)?.effects > 0 {
        // An attempt that reuses the receipt of a declared effect does not run the handler.
        for (name, effect) in view.effects(step)? {
            if effect.is_confirmed() && name.split('.').next() == Some(MAIN_EFFECT) {
                saved = upload(view, step, effect.attempt)?.filter(|it| it.base.as_ref() == base);
            }
        }
    }
    let snapshot = saved.map(|upload| &upload.snapshot).or(base).cloned();
    let diff = saved.and_then(|upload| upload.diff.clone());
    let event = WorkspaceSaved { step: step.clone(), snapshot, changed: diff.is_some() };
    Ok(Some((Change::WorkspaceSaved(event), diff)))
}

/// Returns the steps that have used files which a rewind of `affected` reverts.
pub(super) fn later_users(
    view: &View,
    affected: &BTreeSet<StepId>,
) -> Result<BTreeSet<StepId>, DecideError> {
    if view.header()?.workspace.is_none() {
        return Ok(BTreeSet::new());
    }
    let before = |step: &StepId| Some(view.step(step).ok()?.workspace.as_ref()?.before.number);
    view.require_steps(affected)?;
    let Some(restored) = affected.iter().filter_map(before).min() else {
        return Ok(BTreeSet::new());
    };
    let mut users = BTreeSet::new();
    for definition in view.definitions()?.into_iter().filter(|it| it.plan.workspace) {
        let (step, state) = (&definition.plan.id, view.step(&definition.plan.id)?);
        // A ready step may be running. Its claim would make the preview change too often.
        let is_user = matches!(state.status, StepStatus::Ready { .. })
            || state.workspace.as_ref().is_some_and(|own| own.last > restored);
        if is_user && definition.step_group() == StepGroup::Main && !affected.contains(step) {
            users.insert(step.clone());
        }
    }
    Ok(users)
}

/// Returns true if a step's approval applies to the content of the workspace.
pub(super) fn is_evidence(definition: &Definition) -> bool {
    let evidence =
        definition.plan.approval_request().and_then(|request| request.card["evidence"].as_array());
    evidence.is_some_and(|all| all.iter().any(|it| it == EVIDENCE))
}

/// Returns the digests of the snapshot and its latest diffs, if they are evidence for a step.
pub(super) fn evidence(
    view: &View,
    definition: &Definition,
) -> Result<BTreeMap<String, String>, DecideError> {
    let mut digests = BTreeMap::new();
    let head = view.header()?.workspace.as_ref().filter(|_| is_evidence(definition));
    let Some(head) = head else { return Ok(digests) };
    view.require(head.changed_by.iter().cloned().map(Key::Artifacts))?;
    for step in &head.changed_by {
        let diff = view.artifacts(step)?.iter().find(|it| it.name == WORKSPACE_DIFF);
        digests.extend(diff.map(|it| (format!("{step}/{}", it.name), it.sha256.clone())));
    }
    digests.extend(head.snapshot.clone().map(|snapshot| (EVIDENCE.to_owned(), snapshot)));
    Ok(digests)
}
