//! Replays a function against other code, without changing anything.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::batch::claim_keys;
use standfast_domain::commit::batch::trial::{Trial, TrialVerdict, replay};
use standfast_domain::ids::TaskId;
use standfast_domain::queries::journal::{CallIdentity, open_calls, page};
use standfast_domain::state::view::View;

use super::{AttemptStatus, Synced};
use crate::EngineError;
use crate::dispatch::claims::{ClaimService, ClaimedAttempt, StepClaimRequest, view_error};
use crate::queries::journal::load_outputs;
use crate::runtime::resolve::ExpressionEvaluator;

/// The state of a trial after its last request.
#[derive(Debug)]
pub struct TrialState {
    pub verdict: TrialVerdict,
    /// The length of the task's history. If it changes, the verdict may be out of date.
    pub version: u64,
    /// While it is undecided: the response to that request, and the open calls.
    pub response: Option<(Synced, Vec<CallIdentity>)>,
    /// Before the first request: the attempt to give the worker.
    pub claim: Option<ClaimedAttempt>,
}

impl ClaimService {
    /// Decides all requests of a trial from the stored state, so that any process can serve it.
    #[boxed]
    pub async fn try_replay(
        &self,
        task: &TaskId,
        trial: &Trial,
    ) -> Result<TrialState, EngineError> {
        let (now, step) = (self.engine.now().await?, &trial.step);
        let from = trial.actions.last().map(|(_, received)| *received);
        let run = |view: &View| {
            view.require(claim_keys(step))?;
            let (verdict, scratch) = replay(view, trial, now, &ExpressionEvaluator)?;
            let progress = match from.filter(|_| verdict == TrialVerdict::Undecided) {
                Some(from) => {
                    let length = scratch.function(step)?.length;
                    Some((
                        page(&scratch, step, from.min(length), length)?,
                        open_calls(&scratch, step)?,
                    ))
                }
                None => None,
            };
            Ok((verdict, view.header()?.next_event, scratch, progress))
        };
        let (verdict, version, scratch, progress) = self.engine.query(task, run).await?;
        let mut state = TrialState { verdict, version, response: None, claim: None };
        if let Some((entries, open)) = progress {
            let synced = Synced::new(&scratch, step, &trial.sdk, AttemptStatus::Running);
            let entries = load_outputs(&self.blobs, entries).await?;
            state.response = Some((Synced { entries, ..synced.map_err(view_error)? }, open));
        } else if state.verdict == TrialVerdict::Undecided
            && let Some(claim) = scratch.claim(step).map_err(view_error)?
        {
            let request = StepClaimRequest::of(task, step, claim);
            state.claim = Some(self.assemble_as_stored(&request, scratch).await?);
        }
        Ok(state)
    }
}
