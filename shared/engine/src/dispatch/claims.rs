//! Claims, renews, completes and hands back attempts, for built-in and SDK workers.

mod claimed_attempt;
pub mod effects;
pub mod functions;
mod intents;
mod log;
mod once;
mod once_keys;
mod outcome;
mod sending;
mod undos;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::amounts::Amounts;
use standfast_domain::commit::batch::claim_keys;
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::flow::{LimitKind, Permit, PermitRequest};
use standfast_domain::ids::{HandlerName, Meter, Partition, Principal, StepId, TaskId, WorkerId};
use standfast_domain::plan::LiteralInput;
use standfast_domain::plan::definition::HandlerSet;
use standfast_domain::rules::ClaimStep;
use standfast_domain::rules::Command;
use standfast_domain::rules::RecoveryCommand;
use standfast_domain::rules::leases::headroom::{self, Headroom};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{
    CLAIM_REQUESTS, claim_request_range, parse_claim_request_member,
};
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{Claim, ClaimRequestId, Key, WorkspaceHead};
use standfast_domain::state::view::{Attempt, View};
use standfast_domain::time::{Span, Time};

pub use standfast_domain::commit::batch::ChainedClaim;

pub(crate) use self::claimed_attempt::{effect_keys, lease_keys};
use self::effects::ClaimedEffect;
pub use self::outcome::OUTPUT_BYTES_MAX;
pub use self::outcome::OutcomeReport;
use crate::blobs::BlobStore;
use crate::commands::submission::HandlerCatalog;
use crate::dispatch::registry::WorkerRegistry;
use crate::ports::{IndexRange, StoreError};
use crate::{Engine, EngineError};

/// How long a claim lasts without renewal. Workers send a heartbeat every third of this duration.
pub const CLAIM_DURATION: Span = Span::from_secs(30);
/// Maximum bytes of a handler's progress details.
pub const DETAILS_BYTES_MAX: usize = 4 * 1024;

/// A worker's request to claim an attempt of a step.
#[derive(Clone, Debug)]
pub struct StepClaimRequest {
    pub task: TaskId,
    pub step: StepId,
    /// The attempt number from the step message, if the claim follows one.
    pub attempt: Option<u32>,
    pub worker: WorkerId,
    /// The principal that the worker acts as.
    pub principal: Principal,
    /// How long the claim lasts unless renewed.
    pub length: Span,
    /// The worker's handlers. `None` skips the handler check.
    pub handlers: Option<Arc<HandlerSet>>,
    /// Makes the claim idempotent: a retry after a lost response returns the same claim.
    pub request: Option<ClaimRequestId>,
}

impl StepClaimRequest {
    /// Describes a claim that exists already, to assemble its attempt.
    fn of(task: &TaskId, step: &StepId, claim: &Claim) -> Self {
        Self {
            task: task.clone(),
            step: step.clone(),
            attempt: None,
            worker: claim.worker.clone(),
            principal: claim.principal.clone(),
            length: claim.length,
            handlers: None,
            request: None,
        }
    }
}

/// A claimed attempt, with the data that its worker needs to run it.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimedAttempt {
    pub task: TaskId,
    pub step: StepId,
    pub handler: HandlerName,
    pub attempt: u32,
    pub epoch: u32,
    pub round: u32,
    /// The resolved input.
    pub with: Value,
    /// The step's `with` before evaluation, which names the secrets that it may use.
    pub defined_with: Value,
    /// The part of the input that came from `args`.
    pub literal: LiteralInput,
    /// The failure that opened this round, if any.
    pub failure: Option<Value>,
    pub started_at: Time,
    /// The attempt's deadline.
    pub ends_at: Time,
    /// When the claim expires unless it is renewed.
    pub expires_at: Time,
    /// How long a renewal lasts.
    pub length: Span,
    /// The interval at which the worker renews the claim.
    pub interval: Span,
    /// The heartbeat timeout: the longest time that the handler may go without reporting progress.
    pub heartbeat: Option<Span>,
    /// The last progress details of the previous attempt in the same round.
    pub last_details: Option<String>,
    /// The file or directory that a successful attempt must produce.
    pub artifact: Option<String>,
    /// The artifacts of the step's dependencies.
    pub inputs: Vec<(StepId, Artifact)>,
    /// The side effect that the step declares.
    pub effect: Option<ClaimedEffect>,
    /// W3C trace context of the attempt, or of the submission if tracing is off.
    pub traceparent: Option<String>,
    /// The meters that its leases limit.
    pub limited: Vec<Meter>,
    /// Whether its leases list the allowed tools.
    pub restricts_tools: bool,
    /// Whether the step has an approval of its own.
    pub is_approved: bool,
    /// The task's submitter, with its tenant and end user.
    pub submitted_by: Principal,
    /// The step's sensitive names, if any step of its task has some.
    pub sensitive: Option<Vec<String>>,
    /// The workspace to start from, if the step has one.
    pub workspace: Option<Box<WorkspaceHead>>,
    /// How an SDK encoded the input.
    pub encoding: Option<String>,
}

impl ClaimedAttempt {
    /// Returns the identity of this attempt, for the worker's later commands.
    pub fn at(&self, worker: &WorkerId) -> Attempt {
        Attempt {
            step: self.step.clone(),
            attempt: self.attempt,
            epoch: self.epoch,
            worker: worker.clone(),
        }
    }
}

/// A handler's progress since the last renewal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProgressUpdate {
    /// The progress details, if they have changed.
    pub details: Option<String>,
    /// True if the handler sent a heartbeat.
    pub is_alive: bool,
    /// The attempt's total cost so far, if the worker reports it.
    pub cost: Option<Amounts>,
}

/// The response to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimRenewal {
    /// When the claim expires unless it is renewed again.
    pub expires_at: Time,
    /// True if the attempt must stop because its task is ending.
    pub should_stop: bool,
}

/// Claims attempts for workers and stores their results.
pub struct ClaimService {
    engine: Engine,
    blobs: BlobStore,
    handlers: Arc<dyn HandlerCatalog>,
    registry: Arc<WorkerRegistry>,
}

impl ClaimService {
    /// Creates the service, and attaches `blobs` to the engine for large records and archives.
    pub fn new(
        engine: Engine,
        blobs: BlobStore,
        handlers: Arc<dyn HandlerCatalog>,
        registry: Arc<WorkerRegistry>,
    ) -> Self {
        engine.core.archives.attach(&blobs);
        Self { engine, blobs, handlers, registry }
    }

    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    pub fn blobs(&self) -> &BlobStore {
        &self.blobs
    }

    /// Claims an attempt. A second claim is rejected, even from the same worker, because it could
    /// start the step twice. Retries with the same request ID return the same claim.
    #[boxed]
    pub async fn claim(&self, request: &StepClaimRequest) -> Result<ClaimedAttempt, EngineError> {
        let claimed =
            async { self.assemble_attempt(request, self.store_claim(request).await?).await };
        match claimed.await {
            Ok(claimed) => return Ok(claimed),
            Err(error) => self.hold_for_lost_blob(&request.task, &request.step, error).await?,
        }
        let (step, why) = (request.step.clone(), "has lost a blob");
        Err(CommandRejection::NotClaimable { step, why }.into())
    }

    /// Holds a step if an error means that one of its blobs is lost, and otherwise returns the
    /// error.
    #[boxed]
    async fn hold_for_lost_blob(
        &self,
        task: &TaskId,
        step: &StepId,
        error: EngineError,
    ) -> Result<(), EngineError> {
        match error {
            EngineError::Store(StoreError::Corrupt(why)) if why.contains("blob `") => {
                let command = Command::Recovery(Box::new(RecoveryCommand::HoldUnreadable {
                    step: step.clone(),
                    why,
                }));
                self.engine()
                    .execute(task, command, Principal::system(), Vec::new())
                    .await
                    .map(drop)
            }
            error => Err(error),
        }
    }

    /// Stores a claim, and returns the step's records.
    async fn store_claim(&self, claim_request: &StepClaimRequest) -> Result<View, EngineError> {
        match self.claim_keyed(claim_request, None).await {
            Err(EngineError::Refused(CommandRejection::PermitRequired(request))) => {
                Box::pin(self.claim_limited(claim_request, *request)).await
            }
            result => result,
        }
    }

    /// Acquires a permit for a step's limits and claims the step. If the claim is rejected, its
    /// concurrency slot is freed.
    async fn claim_limited(
        &self,
        claim_request: &StepClaimRequest,
        request: PermitRequest,
    ) -> Result<View, EngineError> {
        let ticket = request.ticket.clone();
        let permit = self.engine.acquire_permit(request).await?;
        let slot = permit.limit(LimitKind::Concurrency).cloned();
        let claimed = self.claim_keyed(claim_request, Some(Box::new(permit))).await;
        if let (Err(EngineError::Refused(_)), Some(limit)) = (&claimed, slot) {
            self.engine.revoke_permit(&limit, &ticket).await?;
        }
        claimed
    }

    async fn claim_with(
        &self,
        request: &StepClaimRequest,
        permit: Option<Box<Permit>>,
    ) -> Result<View, EngineError> {
        let connected = match request.handlers.as_ref().is_some_and(|it| !it.build().is_default()) {
            true => Some(self.registry.connected_builds().await?),
            false => None,
        };
        let claim = ClaimStep {
            permit,
            connected,
            attempt: request.attempt,
            handlers: request.handlers.clone(),
            request: request.request.clone(),
            ..ClaimStep::new(request.step.clone(), request.worker.clone(), request.length)
        };
        let again = self.engine.core.recovery.has_lost_work().then(|| claim.clone());
        match (self.execute_claim(request, Command::ClaimStep(claim)).await, again) {
            (Err(EngineError::Refused(CommandRejection::LostEffectsRequired(_))), Some(again)) => {
                self.claim_after_recovery(request, again).await
            }
            (result, _) => result,
        }
    }

    async fn execute_claim(
        &self,
        request: &StepClaimRequest,
        command: Command,
    ) -> Result<View, EngineError> {
        let wants = claim_keys(&request.step);
        let done =
            self.engine.execute(&request.task, command, request.principal.clone(), wants).await?;
        Ok(done.records)
    }

    /// Finds the step that was claimed under a request ID, for a request that named no step.
    #[boxed]
    pub async fn find_claimed(
        &self,
        request: &ClaimRequestId,
    ) -> Result<Option<(TaskId, StepId)>, EngineError> {
        let range = |partition| IndexRange {
            limit: 1,
            ..IndexRange::first_page(partition, CLAIM_REQUESTS)
                .between(claim_request_range(&request.id))
        };
        let ranges = Vec::from_iter(Partition::all().map(range));
        let pages = self.engine.store().read_ranges(&ranges).await?;
        for member in pages.iter().flatten() {
            let Some((task, step)) = parse_claim_request_member(member, &request.id) else {
                continue;
            };
            let claim = self.engine.read_claim(&task, &step).await?;
            if claim.is_some_and(|claim| claim.request.as_ref() == Some(request)) {
                return Ok(Some((task, step)));
            }
        }
        Ok(None)
    }

    /// Renews a claim, and returns whether the attempt must stop.
    #[boxed]
    pub async fn renew(
        &self,
        task: &TaskId,
        at: Attempt,
        news: ProgressUpdate,
        actor: Principal,
    ) -> Result<ClaimRenewal, EngineError> {
        let step = at.step.clone();
        let (details, alive) = (news.details.map(|text| truncate_details(&text)), news.is_alive);
        let command = Command::RenewClaim { at, details, alive, cost: news.cost };
        let wants = vec![Key::Gate, Key::Claim(step.clone()), Key::Definition(step.clone())];
        let done = self.engine.execute(task, command, actor, wants).await?;
        let view = done.records;
        let claim = view.claim(&step).map_err(view_error)?;
        let expires_at = claim.map_or(done.now, |claim| claim.expires_at);
        Ok(ClaimRenewal { expires_at, should_stop: view.must_end(&step).map_err(view_error)? })
    }

    /// Reserves the total cost that an attempt will have reached after its next call. The inner
    /// error explains why the lease's budget does not cover it.
    #[boxed]
    pub async fn reserve(
        &self,
        task: &TaskId,
        at: Attempt,
        cost: Amounts,
        actor: Principal,
    ) -> Result<Result<ClaimRenewal, String>, EngineError> {
        let step = at.step.clone();
        let wants = vec![Key::Gate, Key::Claim(step.clone()), Key::Definition(step.clone())];
        let command = Command::ReserveCost { at, cost: cost.clone() };
        let done = match self.engine.execute(task, command, actor, wants).await {
            Err(EngineError::Refused(CommandRejection::BudgetExhausted(shortfall))) => {
                return Ok(Err(shortfall.message()));
            }
            other => other?,
        };
        let view = done.records;
        let claim = view.claim(&step).map_err(view_error)?;
        let reported = claim.and_then(|claim| claim.cost.as_ref());
        if reported.is_some_and(|reported| {
            cost.iter().all(|(meter, amount)| reported.get(meter) >= amount)
        }) {
            let expires_at = claim.map_or(done.now, |claim| claim.expires_at);
            let should_stop = view.must_end(&step).map_err(view_error)?;
            return Ok(Ok(ClaimRenewal { expires_at, should_stop }));
        }
        let holds = view.gate().map_err(view_error)?.holds;
        let held = holds.into_iter().find(|hold| hold.reason == HoldReason::Limit);
        let others =
            || "running attempts have reserved the remaining budget; try again later".to_owned();
        Ok(Err(held.map_or_else(others, |hold| hold.message)))
    }

    /// Reserves as much of a total cost as is free. Returns the headroom on each limited meter,
    /// and whether the attempt should stop.
    #[boxed]
    pub async fn reserve_headroom(
        &self,
        task: &TaskId,
        at: Attempt,
        most: Amounts,
        actor: Principal,
    ) -> Result<(BTreeMap<Meter, Headroom>, bool), EngineError> {
        let wants = vec![Key::Gate, Key::Claim(at.step.clone()), Key::Definition(at.step.clone())];
        let command = Command::ReserveHeadroom { at: at.clone(), most };
        let mut view = self.engine.execute(task, command, actor, wants).await?.records;
        let read = |view: &View| Ok((headroom::of(view, &at)?, view.must_end(&at.step)?));
        self.engine.query_view(&mut view, read).await
    }

    /// Returns whether an attempt should stop, like a renewal but without writing. Fails with
    /// `Fenced` unless the attempt holds the claim as `principal`. `None` accepts any principal.
    #[boxed]
    pub async fn should_stop(
        &self,
        task: &TaskId,
        at: &Attempt,
        principal: Option<&Principal>,
    ) -> Result<bool, EngineError> {
        let step = &at.step;
        let keys = [Key::Gate, Key::Claim(step.clone()), Key::Definition(step.clone())];
        let mut view = View::new(task.clone());
        for (key, record) in self.engine.read(task, &keys).await? {
            view.load(key, record, None);
        }
        let holds = view.claim(step).map_err(view_error)?.is_some_and(|claim| {
            claim.worker == at.worker
                && (claim.attempt, claim.epoch) == (at.attempt, at.epoch)
                && principal.is_none_or(|principal| claim.principal == *principal)
        });
        if !holds {
            return Err(CommandRejection::Fenced { step: step.clone(), attempt: at.attempt }.into());
        }
        view.must_end(step).map_err(view_error)
    }

    /// Releases a claim without charging the attempt. Another worker may start the step
    /// immediately.
    #[boxed]
    pub async fn hand_back(
        &self,
        task: &TaskId,
        at: Attempt,
        why: String,
        actor: Principal,
    ) -> Result<(), EngineError> {
        self.engine.execute(task, Command::HandBack { at, why }, actor, Vec::new()).await?;
        Ok(())
    }
}

/// Truncates progress details at a character boundary. No truncation marker is added, because the
/// next attempt may read them.
fn truncate_details(text: &str) -> String {
    text[..text.floor_char_boundary(DETAILS_BYTES_MAX)].to_owned()
}

pub(crate) fn view_error(halt: DecideError) -> EngineError {
    match halt {
        DecideError::Rejected(refusal) => refusal.into(),
        DecideError::MissingRecords(keys) => {
            let names: Vec<String> = keys.iter().map(Key::field).collect();
            StoreError::Corrupt(format!("records {} are not loaded", names.join(", "))).into()
        }
    }
}
