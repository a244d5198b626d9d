//! Data sources: steps declare the versions that they read, and outdated ones block side effects.
//!
//! Announcements are read when an effect is about to be sent. Announcing a version therefore
//! touches no task, and cannot miss one.

use std::collections::{BTreeMap, BTreeSet};

use super::{leases, rewind};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, SourceChange};
use crate::state::hold::{Answer, Hold, HoldReason, StaleSource};
use crate::state::record::{Definition, Key, Phase, Record, SourceUse, Sources, StepGroup};
use crate::state::view::{Attempt, View};
use crate::time::Time;

/// The maximum number of versions of sources in a task. Each effect reads their announcements.
pub const SOURCES_MAX: usize = 500;
/// The maximum number of outdated sources in one hold. Others cause the next one.
const STALE_LISTED_MAX: usize = 20;

/// A step's report that it reads a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    pub at: Attempt,
    pub name: String,
    pub version: String,
}

/// Records a declaration, or holds the task if its lease does not allow the source. Idempotent.
pub(super) fn declare(
    view: &View,
    Declaration { at, name, version }: &Declaration,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let ((header, state), step) = (view.attempt(at)?, at.step.clone());
    let leases = leases::leases_of_step(view, view.definition(&step)?)?;
    if leases.iter().any(|(_, lease)| !lease.terms.allows_source(name)) {
        if header.phase != Phase::Main || refusal(view, &step)?.is_some() {
            return Ok(Decision::unchanged());
        }
        let message =
            format!("step `{step}` needs source `{name}`, which its lease does not allow");
        let hold = Hold::new(HoldReason::LeaseData, message, given.now);
        let hold = Hold { by: Some(step), source: Some(name.clone()), ..hold };
        return Ok(Change::TaskHeld { hold }.into());
    }
    if state.sources.get(name) == Some(version) {
        return Ok(Decision::unchanged());
    }
    if let Some(Sources { used, .. }) = view.sources()?
        && used.get(name).is_none_or(|versions| !versions.contains_key(version))
        && used.values().map(BTreeMap::len).sum::<usize>() >= SOURCES_MAX
    {
        let why = format!(
            "a task can use {SOURCES_MAX} versions of data sources; declare a larger unit, such as \
             a collection instead of each document"
        );
        return Err(CommandRejection::StepNotSteerable { step, why }.into());
    }
    let (name, version, since) =
        (name.clone(), version.clone(), running::held_claim(view, at)?.started_at);
    Ok(Change::SourcesChanged(SourceChange::Read { step, name, version, since }).into())
}

/// Returns the release of the hold that a step's forbidden declaration caused, if any.
pub(super) fn refusal(view: &View, step: &StepId) -> Result<Option<Change>, DecideError> {
    let is_own =
        |hold: &Hold| hold.reason == HoldReason::LeaseData && hold.by.as_ref() == Some(step);
    let hold = view.gate()?.holds.into_iter().find(is_own);
    Ok(hold.map(|hold| Change::TaskReleased { reason: hold.reason, by: hold.by }))
}

/// Returns the hold that must precede a step's side effect, if the task has used outdated data.
pub(super) fn hold_if_stale(
    view: &View,
    definition: &Definition,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    if definition.step_group() != StepGroup::Main {
        return Ok(None);
    }
    let found = stale(view)?;
    let Some((StaleSource { name, used, current, task }, reader)) = found.first() else {
        return Ok(None);
    };
    let reader = match (task, reader) {
        (Some(task), _) => format!("parent task {task}"),
        (None, Some(step)) => format!("step `{step}`"),
        (None, None) => "a step".to_owned(),
    };
    let others = match found.len() - 1 {
        0 => String::new(),
        count => format!(" ({count} more outdated)"),
    };
    let message = format!(
        "step `{}` would send a side effect, but {reader} read version `{used}` of `{name}`, which \
         is now at `{current}`{others}",
        definition.plan.id
    );
    let stale = found.into_iter().take(STALE_LISTED_MAX).map(|(source, _)| source).collect();
    Ok(Some(Hold { stale, ..Hold::new(HoldReason::StaleData, message, now) }))
}

/// Lists the outdated versions that a task or its ancestors have read, with their first readers.
fn stale(view: &View) -> Result<Vec<(StaleSource, Option<StepId>)>, DecideError> {
    let own = view.sources()?;
    let above = view.ancestor_sources()?.into_iter().map(|(task, sources)| (Some(task), sources));
    let lists: Vec<(Option<TaskId>, &Sources)> =
        own.map(|it| (None, it)).into_iter().chain(above).collect();
    view.require(lists.iter().flat_map(|it| it.1.used.keys().cloned().map(Key::Announcement)))?;
    let mut found = Vec::new();
    for (task, sources) in &lists {
        for (name, versions) in &sources.used {
            let Some(Record::Announcement(latest)) = view.get(&Key::Announcement(name.clone()))?
            else {
                continue;
            };
            if own.iter().chain([sources]).any(|it| it.accepted.get(name) == Some(&latest.version))
            {
                continue;
            }
            for (version, SourceUse { first, since, .. }) in versions {
                if latest.outdates(version, *since) {
                    let (name, used, current) =
                        (name.clone(), version.clone(), latest.version.clone());
                    found.push((
                        StaleSource { name, used, current, task: task.clone() },
                        first.clone(),
                    ));
                }
            }
        }
    }
    Ok(found)
}

/// Applies `keep` or `retry` to a hold for outdated data. `answered` records the answer.
pub(super) fn answer(
    view: &View,
    hold: &Hold,
    answer: Answer,
    answered: Change,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let released = Change::TaskReleased { reason: hold.reason, by: None };
    if answer == Answer::Keep {
        let versions = hold.stale.iter().map(|it| (it.name.clone(), it.current.clone())).collect();
        let accepted = Change::SourcesChanged(SourceChange::Accepted { versions });
        return Ok(vec![answered, accepted, released].into());
    }
    if let Some(task) = hold.stale.iter().find_map(|source| source.task.as_ref()) {
        let why = format!("parent task {task} read the old version; rewind it, or answer `keep`");
        return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
    }
    let mut readers = BTreeSet::new();
    for step in view.definitions()?.into_iter().map(|definition| &definition.plan.id) {
        let state = view.step(step)?;
        if hold.stale.iter().any(|it| state.sources.get(&it.name) == Some(&it.used)) {
            readers.insert(step.clone());
        }
    }
    if readers.is_empty() && view.header()?.lineage().chain.is_some() {
        let why = "an earlier generation read the old version; rewind that task, or answer `keep`";
        return Err(CommandRejection::AnswerNotApplicable { answer, why: why.to_owned() }.into());
    }
    if readers.is_empty() {
        return Ok(vec![answered, released].into());
    }
    let mut decision = rewind::without_preview(view, readers, None, given)?;
    decision.changes.insert(0, answered);
    Ok(decision)
}
