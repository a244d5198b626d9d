//! Handles the requests of running functions.

mod calls;
mod trials;

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::commit::batch::claim_keys;
use standfast_domain::commit::stage::Wake;
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::{Build, Principal, StepId, TaskId};
use standfast_domain::queries::journal::JournalEntry;
use standfast_domain::rules::Command;
use standfast_domain::rules::flow::needs_permit;
use standfast_domain::rules::functions::offers::BuildMatch;
use standfast_domain::rules::functions::parent_builds::parent_call;
use standfast_domain::rules::functions::{Cleanup, FunctionAction, FunctionRequest, SdkSupport};
use standfast_domain::state::record::{ClaimRequestId, FunctionStart, Key, Runtime, StepStatus};
use standfast_domain::state::view::{Attempt, View};
use standfast_domain::time::Time;

pub use self::calls::{FunctionContext, RawCall, SharedArguments};
pub use self::trials::TrialState;
use super::{
    ClaimService, ClaimedAttempt, OutcomeReport, StepClaimRequest, effect_keys, lease_keys,
    view_error,
};
use crate::EngineError;
use crate::queries::journal;

/// Whether a function's attempt continues after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptStatus {
    /// The worker still holds it.
    Running,
    /// It has ended, and the worker may cache the function.
    Suspended,
    /// It has ended for another reason.
    Ended,
}

/// The state of a function after a request.
#[derive(Clone, Debug)]
pub struct Synced {
    /// Whether the attempt continues.
    pub status: AttemptStatus,
    /// Identifies the journal. Within one run, it is append-only.
    pub run: String,
    /// The length of the journal.
    pub length: u32,
    /// The next entries that the worker has not received.
    pub entries: Vec<JournalEntry<Value>>,
    /// The calls that have not settled.
    pub open: Vec<StepId>,
    /// The calls that were claimed for the worker. Input that it has just sent is null.
    pub claims: Vec<ClaimedAttempt>,
    /// The version of the replay rules that applies.
    pub runtime: Runtime,
    /// What its first call has stored for replays.
    pub start: Option<FunctionStart>,
    /// The number of entries that an earlier attempt is known to have passed to the code.
    pub delivered: u32,
    /// Set in a cleanup step.
    pub cleanup: Option<Cleanup>,
    /// The build of the attempt, while it runs.
    pub build: Build,
}

impl Synced {
    /// Describes a function after a request, without its entries and claims.
    fn of(view: &View, request: &FunctionRequest, suspends: bool) -> Result<Self, DecideError> {
        let at = &request.at;
        let (state, function) = (view.step(&at.step)?, view.function(&at.step)?);
        // A suspension that was turned into a hand-back must not leave the code cached.
        let is_current = request.received <= function.length
            && request.recorded as usize <= function.length as usize + function.open.len()
            && !has_mismatch(view, at)?;
        let status = match (state.attempt == at.attempt, suspends && is_current) {
            (true, _) => AttemptStatus::Running,
            (false, true) => AttemptStatus::Suspended,
            (false, false) => AttemptStatus::Ended,
        };
        Self::new(view, &at.step, &request.sdk, status)
    }

    fn new(
        view: &View,
        step: &StepId,
        sdk: &SdkSupport,
        status: AttemptStatus,
    ) -> Result<Self, DecideError> {
        let (state, function) = (view.step(step)?, view.function(step)?);
        let mut run = format!("{}.{}", view.header()?.created_at.0, state.round);
        if !function.build.is_default() {
            // Cached code of another build must replay, so that it makes the open calls again.
            run = format!("{run}.{}", function.build);
        }
        Ok(Self {
            status,
            run,
            length: function.length,
            entries: Vec::new(),
            open: function.open.clone(),
            claims: Vec::new(),
            runtime: sdk.runtime_of(view, step)?,
            start: view.function_start(step)?,
            delivered: function.delivered.max(function.replayed),
            cleanup: Cleanup::of(view, step)?,
            build: view.claim(step)?.map(|claim| claim.build.clone()).unwrap_or_default(),
        })
    }
}

/// Returns true if an attempt has ended because its build cannot replay the function.
fn has_mismatch(view: &View, at: &Attempt) -> Result<bool, DecideError> {
    let last = view.function(&at.step)?.incompatibility.as_ref();
    Ok(last.is_some_and(|it| it.attempt == at.attempt))
}

fn is_delayed(view: &View, step: &StepId) -> bool {
    view.step(step).is_ok_and(|state| matches!(state.status, StepStatus::Retrying { .. }))
}

impl ClaimService {
    /// Executes a function's request, and returns the journal entries that follow `from`.
    #[boxed]
    pub async fn sync(
        &self,
        task: &TaskId,
        request: FunctionRequest,
        from: u32,
        actor: Principal,
    ) -> Result<Synced, EngineError> {
        let (at, id, start) = (request.at.clone(), request.claim_request(), request.start.clone());
        let suspends = matches!(request.action, FunctionAction::Suspend(_));
        let has_raised = matches!(request.action, FunctionAction::Raised(..));
        let mut sent = BTreeMap::new();
        if let FunctionAction::Call(calls) = &request.action {
            sent.extend(calls.iter().map(|it| (it.plan.id.clone(), it.call.fingerprint.clone())));
        }
        let (ceiling, recorded) = (request.ceiling.clone(), request.recorded);
        let (action, is_queue_paused) = (FunctionAction::Call(Vec::new()), request.is_queue_paused);
        // The request without its calls, which may be large.
        let starter = FunctionRequest {
            at: at.clone(),
            action,
            start,
            ceiling,
            is_queue_paused,
            received: from,
            recorded,
            sdk: request.sdk.clone(),
            handlers: request.handlers.clone(),
            connected: request.connected.clone(),
        };
        let view = self.execute_request(task, request, actor).await?;
        let mut synced = Synced::of(&view, &starter, suspends).map_err(view_error)?;
        if has_mismatch(&view, &at).map_err(view_error)? {
            self.after_mismatch(&view, &at.step, has_raised).await?;
        } else if synced.status != AttemptStatus::Running && is_delayed(&view, &at.step) {
            self.replay_parent(task).await?;
        }
        let (limited, others): (Vec<_>, Vec<_>) =
            starter.start.iter().partition(|step| self.needs_own_claim(&view, step));
        let claims = limited.iter().map(|step| self.claim_limited_call(&view, &starter, step));
        let claimed = futures::future::join_all(Vec::from_iter(claims)).await;
        let claimed = limited.into_iter().zip(&claimed);
        let mut calls = Vec::from_iter(claimed.filter_map(|(step, it)| Some((step, it.as_ref()?))));
        calls.extend(others.into_iter().map(|step| (step, &view)));
        // Concurrently, so that the intents of parallel calls share one write of the recovery log.
        let attempts = calls.into_iter().map(|(step, view)| {
            self.claimed_call(view, step.clone(), &id, sent.get(step).map(String::as_str))
        });
        for attempt in futures::future::join_all(Vec::from_iter(attempts)).await {
            match attempt {
                Err(EngineError::Refused(CommandRejection::Fenced { .. })) => {} // it is held now
                claimed => synced.claims.extend(claimed?),
            }
        }
        if from < synced.length && synced.status == AttemptStatus::Running {
            let range = from..synced.length;
            let entries = journal::entries(&self.engine, &self.blobs, view, &at.step, range);
            match Box::pin(entries).await {
                Ok(entries) => synced.entries = entries,
                Err(error) => {
                    self.hold_for_lost_blob(task, &at.step, error).await?;
                    synced.status = AttemptStatus::Ended;
                }
            }
        }
        Ok(synced)
    }

    /// Lets the older build drain, and holds the function if no other build can replay it.
    #[boxed]
    async fn after_mismatch(
        &self,
        view: &View,
        step: &StepId,
        has_raised: bool,
    ) -> Result<(), EngineError> {
        let function = view.function(step).map_err(view_error)?;
        let failed = function.incompatibility.as_ref().map(|it| &it.build);
        // Code that raises an error may be broken, and must not get all new tasks. A child task
        // that follows its parent shows nothing new about the builds.
        let is_conflict = !has_raised && function.mismatch.as_ref() != Some(step);
        if let Some(failed) = failed.filter(|it| **it != function.build && is_conflict) {
            self.registry.note_conflict(failed, &function.build).await?;
        }
        let connected = self.registry.load_builds().await?;
        let request = BuildMatch { step: step.clone(), connected, follows_mismatch: true };
        self.registry.match_builds(view.task(), request).await
    }

    /// Offers the parent of a task to the newest build, since the task may be waiting for that.
    #[boxed]
    async fn replay_parent(&self, task: &TaskId) -> Result<(), EngineError> {
        let Some((parent, step)) = self.engine.query(task, parent_call).await? else {
            return Ok(());
        };
        let connected = self.registry.load_builds().await?;
        let request = BuildMatch { step, connected, follows_mismatch: false };
        self.registry.match_builds(&parent, request).await
    }

    async fn execute_request(
        &self,
        task: &TaskId,
        request: FunctionRequest,
        actor: Principal,
    ) -> Result<View, EngineError> {
        let execute = |request: FunctionRequest| {
            let function = || request.at.step.clone();
            let mut wants = vec![Key::Header, Key::Step(function()), Key::Claim(function())];
            if !request.start.is_empty() {
                wants.extend([Key::Gate, Key::Definition(function())]);
            }
            self.engine.execute(task, Command::Function(Box::new(request)), actor.clone(), wants)
        };
        let suspension =
            matches!(request.action, FunctionAction::Suspend(_)).then(|| request.clone());
        match (execute(request).await, suspension) {
            // An ancestor's lease blocks an inline call. The next suspension finds its hold.
            (Err(EngineError::Refused(CommandRejection::NotClaimable { .. })), Some(request)) => {
                let action = FunctionAction::Cancel(Vec::new());
                Ok(Box::pin(execute(FunctionRequest { action, ..request })).await?.records)
            }
            (result, _) => Ok(result?.records),
        }
    }

    /// Returns true if a call cannot be claimed in the commit of its function's request.
    fn needs_own_claim(&self, view: &View, step: &StepId) -> bool {
        needs_permit(view, step)
            || (self.engine.core.recovery.has_lost_work()
                && view.definition(step).is_ok_and(|it| it.is_claim_intent())
                && view.claim(step).is_ok_and(|claim| claim.is_none()))
    }

    /// Acquires a call's limits and claims it for the function's worker. The call has no message,
    /// so one is sent unless it is claimed or throttled. After a crash, the ready sweep sends it.
    async fn claim_limited_call(
        &self,
        view: &View,
        request: &FunctionRequest,
        step: &StepId,
    ) -> Option<View> {
        let (task, function) = (view.task().clone(), view.claim(&request.at.step).ok().flatten());
        if let Some(function) = function.filter(|_| request.may_claim(view, step)) {
            let claim_request = StepClaimRequest {
                task: task.clone(),
                step: step.clone(),
                attempt: None,
                worker: function.worker.clone(),
                principal: function.principal.clone(),
                length: function.length,
                handlers: request.handlers_of(function),
                request: Some(request.claim_request()),
            };
            match self.store_claim(&claim_request).await {
                Ok(records) => return Some(records),
                Err(EngineError::Refused(CommandRejection::Throttled(_))) => return None,
                Err(_) => {}
            }
        }
        let (queue, epoch) = (view.definition(step).ok()?.plan.queue.clone(), request.at.epoch);
        let attempt = view.step(step).ok()?.attempt;
        self.engine.resend_wakes(&[Wake { queue, task, step: step.clone(), epoch, attempt }]).await;
        None
    }

    /// Assembles the attempt of a call, if this request holds its claim.
    async fn claimed_call(
        &self,
        view: &View,
        step: StepId,
        request: &ClaimRequestId,
        sent_fingerprint: Option<&str>,
    ) -> Result<Option<ClaimedAttempt>, EngineError> {
        let claim = view.claim(&step).ok().flatten();
        let Some(claim) = claim.filter(|claim| claim.request.as_ref() == Some(request)) else {
            return Ok(None);
        };
        let definition = view.definition(&step).map_err(view_error)?;
        // An approved step runs from its stored input. A fingerprint may omit parts of that.
        let has_input = definition.plan.approval.is_none()
            && definition.call.as_ref().map(|call| call.fingerprint.as_str()) == sent_fingerprint
            && view.step(&step).map_err(view_error)?.input_key(&step).is_none();
        let keys = claim_keys(&step).into_iter().chain(effect_keys(view, &step));
        let records = view.subset(keys.chain(lease_keys(view)));
        let claim_request = StepClaimRequest::of(view.task(), &step, claim);
        Ok(Some(match has_input {
            true => ClaimedAttempt {
                with: Value::Null,
                ..self.assemble_as_stored(&claim_request, records).await?
            },
            false => Box::pin(self.assemble_attempt(&claim_request, records)).await?,
        }))
    }

    /// Completes the attempt of a call. If this attempt succeeded, returns the position and time
    /// of its journal entry.
    #[boxed]
    pub async fn complete_call(
        &self,
        task: &TaskId,
        at: Attempt,
        report: OutcomeReport,
        actor: Principal,
    ) -> Result<Option<(u32, Time)>, EngineError> {
        let (step, attempt) = (at.step.clone(), at.attempt);
        let done = self.store_report(task, at, report, actor, None).await?;
        let state = done.records.step(&step).map_err(view_error)?;
        let entry = state.position.zip(state.journaled_at());
        Ok(entry.filter(|_| done.changed && state.attempt == attempt))
    }
}
