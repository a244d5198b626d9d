//! Records the state behind a stop plan and checks that it is unchanged.

use super::affected_steps::{AffectedSteps, StepRecords};
use crate::commit::CommitId;
use crate::error::DecideError;
use crate::ids::{StepId, WorkerId};
use crate::state::record::{Key, StepGroup, StepStatus};
use crate::state::view::View;

/// The maximum number of ready steps whose claims a digest covers. The cancellation's commit guards
/// each of those claims, and a commit can check only one batch of records.
pub const CLAIMS_COVERED_MAX: usize = 400;

/// The state from which a stop plan was computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopPlanBasis {
    /// The plan's digest, for the log.
    pub digest: String,
    /// The header's version, which changes with every logged event.
    pub header: CommitId,
    /// Each ready step, with the attempt and worker of its claim. Empty if there are too many.
    pub claims: Vec<(StepId, Option<(u32, WorkerId)>)>,
}

/// Returns the basis of the plan with this digest, or `None` if the view has no record versions.
pub fn basis(view: &View, digest: &str) -> Result<Option<StopPlanBasis>, DecideError> {
    Ok(of(view, &super::affected_steps(view)?, digest))
}

/// Like [`basis`], but reuses a traversal.
pub(super) fn of(view: &View, walk: &AffectedSteps<'_>, digest: &str) -> Option<StopPlanBasis> {
    let header = view.version(&Key::Header)?;
    let claims = match covers_claims(walk) {
        true => walk.steps.iter().filter(|seen| may_run(seen)).map(claim_holder).collect(),
        false => Vec::new(),
    };
    Some(StopPlanBasis { digest: digest.to_owned(), header, claims })
}

pub(super) fn covers_claims(walk: &AffectedSteps<'_>) -> bool {
    walk.steps.iter().filter(|seen| may_run(seen)).count() <= CLAIMS_COVERED_MAX
}

fn may_run(seen: &StepRecords<'_>) -> bool {
    seen.definition.step_group() == StepGroup::Main
        && seen.state.is_some_and(|state| matches!(state.status, StepStatus::Ready { .. }))
}

fn claim_holder(seen: &StepRecords<'_>) -> (StepId, Option<(u32, WorkerId)>) {
    let claim = seen.claim.map(|claim| (claim.attempt, claim.worker.clone()));
    (seen.step.clone(), claim)
}

/// Returns true if the basis is unchanged: no event was logged since, including in this batch, and
/// the same workers hold the same attempts.
pub(crate) fn is_current(view: &View, basis: &StopPlanBasis) -> Result<bool, DecideError> {
    view.require([Key::Header])?;
    view.require(basis.claims.iter().map(|(step, _)| Key::Claim(step.clone())))?;
    let moved = view.changes().any(|(key, _, _)| *key == Key::Header);
    if moved || view.version(&Key::Header) != Some(basis.header) {
        return Ok(false);
    }
    for (step, held) in &basis.claims {
        let claim = view.claim(step)?.map(|claim| (claim.attempt, &claim.worker));
        if claim != held.as_ref().map(|(attempt, worker)| (*attempt, worker)) {
            return Ok(false);
        }
    }
    Ok(true)
}
