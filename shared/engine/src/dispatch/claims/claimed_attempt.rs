//! Assembles the data that a worker needs to run an attempt.

use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::plan::Uses;
use standfast_domain::plan::sensitive::ARGUMENTS;
use standfast_domain::queries::sensitive;
use standfast_domain::rules::leases::restricts_tools;
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{Key, LIST_CHUNK, Record};
use standfast_domain::state::view::{Attempt, View};

use super::{ClaimService, ClaimedAttempt, StepClaimRequest, view_error};
use crate::EngineError;
use crate::runtime::observation::trace::SpanKey;
use crate::runtime::resolve;
use crate::streams::append_chunks;

impl ClaimService {
    /// Assembles a claimed attempt with its full input.
    pub(super) async fn assemble_attempt(
        &self,
        request: &StepClaimRequest,
        view: View,
    ) -> Result<ClaimedAttempt, EngineError> {
        let step = &request.step;
        let call = &view.definition(step).map_err(view_error)?.call;
        let is_delta = call.as_ref().is_some_and(|call| call.deltas > 0)
            && view.step(step).map_err(view_error)?.input_key(step).is_none();
        let mut claimed = self.assemble_as_stored(request, view).await?;
        if step.undo_target().is_some() {
            self.refuse_finished_undo(request, &claimed).await?;
        }
        if is_delta {
            let expand = |view: &View| Ok(view.defined_input(view.definition(step)?)?.into_owned());
            claimed.with = Box::pin(self.engine.query(&request.task, expand)).await?;
        }
        Ok(claimed)
    }

    /// Returns true if a task's input has a field that a step of its app declares sensitive.
    async fn has_sensitive_input(&self, task: &TaskId) -> Result<bool, EngineError> {
        let declared = self.engine.declared_names().await?;
        let has_field = |view: &View| Ok(!sensitive::declared_input(view, &declared)?.is_empty());
        Ok(!declared.is_empty() && self.engine.query(task, has_field).await?)
    }

    /// Assembles an attempt without the arguments that a call shares with earlier ones.
    pub(super) async fn assemble_as_stored(
        &self,
        request: &StepClaimRequest,
        mut view: View,
    ) -> Result<ClaimedAttempt, EngineError> {
        let state = view.step(&request.step).map_err(view_error)?;
        let (round, input) = (state.round, state.input_key(&request.step));
        let needs_count = view.definition(&request.step).map_err(view_error)?.needs_count;
        let more = additional_keys(&request.step, needs_count, round, input);
        self.complete_view(&mut view, more).await?;
        let inputs = self.read_input_artifacts(&mut view, &request.step, needs_count).await?;
        let mut claimed = build_claimed_attempt(&view, request, inputs).map_err(view_error)?;
        let span = SpanKey::Attempt(request.step.clone(), claimed.attempt);
        let meta = view.meta().map_err(view_error)?;
        claimed.traceparent = self.engine.core.observers.traceparent(&request.task, meta, &span);
        let definition = view.definition(&request.step).map_err(view_error)?;
        if definition.plan.workspace {
            // A claim does not guard the header, so the view's may predate the last snapshot.
            let head = |view: &View| Ok(view.header()?.workspace.clone().unwrap_or_default());
            claimed.workspace = Some(Box::pin(self.engine.query(&request.task, head)).await?);
        }
        if definition.plan.is_sensitive() || view.header().is_ok_and(|it| it.sensitive_in.is_some())
        {
            let names = |view: &View| {
                let names = sensitive::names(view, view.definition(&request.step)?)?;
                Ok(Vec::from_iter(names.into_iter().map(str::to_owned)))
            };
            claimed.sensitive = Some(Box::pin(self.engine.query(&request.task, names)).await?);
        }
        if definition.plan.function && Box::pin(self.has_sensitive_input(&request.task)).await? {
            claimed.sensitive.get_or_insert_default().push(ARGUMENTS.to_owned());
        }
        let restricts = |view: &View| restricts_tools(view, &request.step);
        claimed.restricts_tools = match restricts(&view) {
            Ok(restricts) => restricts,
            Err(_) => Box::pin(self.engine.query(&request.task, restricts)).await?,
        };
        if claimed.attempt > 1 && !definition.plan.function {
            let at = Attempt {
                step: claimed.step.clone(),
                attempt: claimed.attempt,
                epoch: claimed.epoch,
                worker: request.worker.clone(),
            };
            // The attempt may emit nothing. If this fails, its first chunk marks the retry.
            let _ = append_chunks(&self.engine, &request.task, &at, 0, &[]).await;
        }
        if let Some(claim) = view.claim(&request.step).map_err(view_error)?
            && (definition.plan.once().is_some() || definition.is_claim_intent())
        {
            self.secure_claim(&request.task, definition, claim).await?;
        }
        if definition.plan.effect.is_some() {
            claimed.effect = Box::pin(self.declared_effect(&mut view, &request.step)).await?;
        }
        Ok(claimed)
    }

    /// Loads the records of `keys` that the view lacks.
    pub(super) async fn complete_view(
        &self,
        view: &mut View,
        keys: Vec<Key>,
    ) -> Result<(), EngineError> {
        let missing: Vec<Key> = keys.into_iter().filter(|key| !view.knows(key)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        for (key, record) in Box::pin(self.engine.read(view.task(), &missing)).await? {
            view.load(key, record, None);
        }
        Ok(())
    }

    /// Returns the artifacts of a step's dependencies.
    async fn read_input_artifacts(
        &self,
        view: &mut View,
        step: &StepId,
        needs_count: u32,
    ) -> Result<Vec<(StepId, Artifact)>, EngineError> {
        let chunks = needs_count.div_ceil(LIST_CHUNK as u32);
        let mut needs = Vec::new();
        for chunk in 0..chunks {
            let names = view.names(&Key::Needs(step.clone(), chunk)).map_err(view_error)?;
            needs.extend(names.iter().cloned());
        }
        needs.sort();
        let keys = needs.iter().cloned().map(Key::Artifacts).collect();
        self.complete_view(view, keys).await?;
        let mut inputs = Vec::new();
        for step in needs {
            let artifacts = view.artifacts(&step).map_err(view_error)?;
            inputs.extend(artifacts.iter().cloned().map(|artifact| (step.clone(), artifact)));
        }
        Ok(inputs)
    }
}

/// Returns the keys of a task's leases. A claim returns them, so that it needs no further read.
pub(crate) fn lease_keys(view: &View) -> impl Iterator<Item = Key> {
    let link = view.meta().ok().and_then(|meta| meta.parent.as_ref());
    let ancestors = link.into_iter().flat_map(|link| &link.ancestors);
    let keys = |task: &TaskId| [Key::AncestorGate(task.clone()), Key::AncestorLease(task.clone())];
    [Key::Gate, Key::Lease].into_iter().chain(ancestors.flat_map(keys))
}

/// Returns the keys of the records that describe a step's declared effect, if it has one.
pub(crate) fn effect_keys(view: &View, step: &StepId) -> Vec<Key> {
    match (view.definition(step), view.step(step)) {
        (Ok(definition), Ok(state)) if definition.plan.effect.is_some() => {
            vec![Key::Check(step.clone(), state.round), Key::Description(step.clone(), state.round)]
        }
        _ => Vec::new(),
    }
}

/// Returns the keys that an attempt needs in addition to those that every claim returns.
fn additional_keys(step: &StepId, needs_count: u32, round: u32, input: Option<Key>) -> Vec<Key> {
    let mut keys: Vec<Key> = input.into_iter().collect();
    if round > 1 {
        keys.push(Key::Failure(round));
    }
    let chunks = needs_count.div_ceil(LIST_CHUNK as u32);
    keys.extend((0..chunks).map(|chunk| Key::Needs(step.clone(), chunk)));
    keys
}

/// Builds the attempt that `request` has claimed.
fn build_claimed_attempt(
    view: &View,
    request: &StepClaimRequest,
    inputs: Vec<(StepId, Artifact)>,
) -> Result<ClaimedAttempt, DecideError> {
    let step = &request.step;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    // Another command in the same commit may have reassigned the step.
    let claim = view.claim(step)?.filter(|claim| claim.worker == request.worker).cloned();
    let fenced = CommandRejection::Fenced { step: step.clone(), attempt: state.attempt };
    let claim = claim.ok_or(fenced)?;
    let resolved = state.input_key(step).map(|key| view.get(&key)).transpose()?.flatten();
    let with = match resolved {
        Some(Record::Value(with)) => with.clone(),
        _ => definition.plan.with.clone(),
    };
    let failure = match state.round {
        1 => None,
        round => resolve::failure_value(view, round)?,
    };
    let Uses::Handler(handler) = definition.plan.uses.clone() else {
        return Err(CommandRejection::StepNotFound(step.clone()).into());
    };
    Ok(ClaimedAttempt {
        task: view.task().clone(),
        step: step.clone(),
        handler,
        attempt: claim.attempt,
        epoch: claim.epoch,
        round: state.round,
        with,
        defined_with: definition.plan.templates().into_owned(),
        literal: definition.plan.literal.clone(),
        failure,
        started_at: claim.started_at,
        ends_at: claim.ends_at,
        expires_at: claim.expires_at,
        length: claim.length,
        interval: claim.heartbeat_interval(),
        heartbeat: claim.heartbeat,
        last_details: state.details.clone(),
        artifact: definition.plan.artifact.clone(),
        inputs,
        effect: None,
        traceparent: None,
        limited: claim.limited,
        restricts_tools: false,
        submitted_by: view.meta()?.submitted_by.clone(),
        sensitive: None,
        is_approved: state.ask.is_some(),
        workspace: None,
        encoding: definition.plan.encoding.clone(),
    })
}
