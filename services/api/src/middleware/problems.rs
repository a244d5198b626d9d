//! Converts errors to RFC 9457 problem responses with stable types.

use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::plan::Fault as PlanFault;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::rules::permissions::delegation::DelegationError;
use standfast_engine::blobs::BlobError;
use standfast_engine::commands::submission::PlanRejection;
use standfast_engine::ports::StoreError;
use standfast_engine::{EngineError, RequestError};
use standfast_protocol::headers::PROBLEM_JSON;
use standfast_protocol::problem::{Fault, Problem, ProblemKind};
use standfast_protocol::rewinds::RewindPlan;
use standfast_protocol::stops::StopPlan;

use crate::views::error_details::fault_views;
use crate::views::text::plain;

/// When to come back after the store or the blobs did not answer.
const RETRY_AFTER_MS: u64 = 1_000;

/// An error on its way out. Boxed: it is rare and large.
#[derive(Clone, Debug)]
pub(crate) struct ApiError(Box<ApiErrorInner>);

#[derive(Clone, Debug)]
struct ApiErrorInner {
    problem: Problem,
    /// The missing permission, for the log.
    right: Option<Permission>,
    /// The task that it was about.
    task: Option<TaskId>,
}

/// Attached to an error response, so that the guard can log it.
#[derive(Clone, Debug)]
pub(crate) struct RefusalDetails {
    pub kind: String,
    pub detail: String,
    /// The missing permission, which the response may hide.
    pub right: Option<Permission>,
    pub task: Option<TaskId>,
    /// Whether the request may succeed once a worker has connected.
    pub awaits_worker: bool,
}

impl ApiError {
    pub fn new(kind: ProblemKind, detail: impl Into<String>) -> Self {
        Self::of(Problem::new(kind, detail))
    }

    pub fn of(problem: Problem) -> Self {
        Self(Box::new(ApiErrorInner { problem, right: None, task: None }))
    }

    /// Adds field errors.
    pub fn with_errors(self, errors: Vec<Fault>) -> Self {
        let ApiErrorInner { problem, right, task } = *self.0;
        Self(Box::new(ApiErrorInner { problem: problem.with_errors(errors), right, task }))
    }

    /// Adds the current stop preview.
    pub fn with_stop_plan(self, plan: StopPlan) -> Self {
        let ApiErrorInner { problem, right, task } = *self.0;
        Self(Box::new(ApiErrorInner { problem: problem.with_stop_plan(plan), right, task }))
    }

    /// Adds the current rewind preview.
    pub fn with_rewind_plan(self, plan: RewindPlan) -> Self {
        let ApiErrorInner { problem, right, task } = *self.0;
        Self(Box::new(ApiErrorInner { problem: problem.with_rewind_plan(plan), right, task }))
    }

    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(ProblemKind::NotFound, detail)
    }

    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(ProblemKind::InvalidRequest, detail)
    }

    /// Rejects a cursor from another list.
    pub fn bad_cursor() -> Self {
        let detail = "use the cursor from the previous page, with the same path and filters";
        Self::new(ProblemKind::BadCursor, detail)
    }

    /// Rejects a caller that lacks a permission.
    pub fn forbidden(right: Permission, detail: impl Into<String>) -> Self {
        Self::new(ProblemKind::Forbidden, detail).with_missing_permission(right)
    }

    /// Records the missing permission for the log only.
    pub fn with_missing_permission(mut self, right: Permission) -> Self {
        self.0.right = Some(right);
        self
    }

    /// Notes for the log which task it was about.
    pub fn with_task(mut self, task: &TaskId) -> Self {
        self.0.task = Some(task.clone());
        self
    }

    /// Keeps the cause in the log, under an id that the answer names.
    pub fn internal(cause: &dyn std::fmt::Display) -> Self {
        let id = uuid::Uuid::new_v4();
        tracing::error!(%id, %cause, "request failed");
        let detail = format!("search the server's log for {id}");
        Self::new(ProblemKind::Internal, detail)
    }

    pub fn unavailable(detail: impl Into<String>) -> Self {
        let problem = Problem::new(ProblemKind::Unavailable, detail);
        Self::of(problem.with_retry_after_ms(RETRY_AFTER_MS))
    }

    pub fn too_many(detail: impl Into<String>) -> Self {
        let problem = Problem::new(ProblemKind::TooMany, detail);
        Self::of(problem.with_retry_after_ms(RETRY_AFTER_MS))
    }

    /// Returns the problem, for responses that carry several results.
    pub fn into_problem(self) -> Problem {
        self.0.problem
    }

    #[cfg(test)]
    pub fn detail(&self) -> String {
        self.0.problem.detail.clone()
    }

    /// Returns whether the problem is of a kind.
    pub fn is(&self, kind: ProblemKind) -> bool {
        self.0.problem.known() == Some(kind)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let ApiErrorInner { problem, right, task } = *self.0;
        let status =
            StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = serde_json::to_vec(&problem).expect("problems are plain data");
        let mut response = (status, body).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(ms) = problem.retry_after_ms {
            headers.insert(RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000)));
        }
        let kind = problem.known().map_or("", ProblemKind::slug).to_owned();
        let awaits_worker =
            !problem.errors.is_empty() && problem.errors.iter().all(Fault::is_unknown_handler);
        let refused = RefusalDetails { kind, detail: problem.detail, right, task, awaits_worker };
        response.extensions_mut().insert(refused);
        response
    }
}

impl From<EngineError> for ApiError {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::Refused(refusal) => refusal.into(),
            EngineError::Store(error) => error.into(),
        }
    }
}

impl From<DelegationError> for ApiError {
    fn from(error: DelegationError) -> Self {
        match error {
            DelegationError::Invalid(..) => Self::invalid(error.to_string()),
            _ => Self::forbidden(Permission::Delegate, error.to_string()),
        }
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unavailable(_) | StoreError::ReadOnly(_) => {
                tracing::debug!(%error, "request failed: storage is \
                    unavailable"); // the engine warns once
                Self::unavailable(format!("failed to {}", plain(&error.to_string())))
            }
            StoreError::Unreplicated(_) => Self::unavailable(format!(
                "failed to {error}; it may have taken effect, so repeat the request until it \
                 succeeds"
            )),
            StoreError::Corrupt(_) | StoreError::Unversioned(_) => Self::internal(&error),
        }
    }
}

impl From<BlobError> for ApiError {
    fn from(error: BlobError) -> Self {
        match error {
            BlobError::Unavailable(_) => {
                tracing::warn!(%error, "request failed: storage is unavailable");
                Self::unavailable("failed to reach the blob store")
            }
            BlobError::Missing(_) | BlobError::Url { .. } | BlobError::OtherInstallation { .. } => {
                Self::internal(&error)
            }
        }
    }
}

impl From<CommandRejection> for ApiError {
    fn from(refusal: CommandRejection) -> Self {
        let detail = format!("failed to {refusal}");
        let kind = match &refusal {
            CommandRejection::TaskNotFound(_) | CommandRejection::StepNotFound(_) => {
                ProblemKind::NotFound
            }
            CommandRejection::InvalidPlan(faults) => return invalid_plan(faults),
            CommandRejection::InvalidCall(_) => return Self::invalid(refusal.to_string()),
            CommandRejection::IdempotencyKeyReused(_) => ProblemKind::KeyReused,
            CommandRejection::CallbackClosed(_) => ProblemKind::Gone,
            CommandRejection::Fenced { .. } => ProblemKind::Fenced,
            CommandRejection::AlreadyRunning(task) => {
                let problem = Problem::new(ProblemKind::AlreadyRunning, detail);
                return Self::of(Problem { task: Some(task.to_string()), ..problem });
            }
            CommandRejection::QueueFull(..)
            | CommandRejection::StoreFull(_)
            | CommandRejection::MailboxFull(_) => {
                let problem = Problem::new(ProblemKind::QueueFull, detail);
                return Self::of(problem.with_retry_after_ms(RETRY_AFTER_MS));
            }
            CommandRejection::NotClaimable { .. }
            | CommandRejection::PermitRequired(_)
            | CommandRejection::OnceKeyRequired(_)
            | CommandRejection::LostEffectsRequired(_)
            | CommandRejection::Throttled(_)
            | CommandRejection::NotStoppable { .. }
            | CommandRejection::StepNotSteerable { .. }
            | CommandRejection::AnswerNotApplicable { .. }
            | CommandRejection::EffectRejected { .. }
            | CommandRejection::SignalRefused(_)
            | CommandRejection::LeaseRefused(_)
            | CommandRejection::RewindRefused(_)
            | CommandRejection::UndoRefused(_)
            | CommandRejection::ForkRefused(_)
            | CommandRejection::ConversationBusy(_)
            | CommandRejection::NothingFailed
            | CommandRejection::OwnerChanged(_)
            | CommandRejection::TaskEnded(_)
            | CommandRejection::Continued(_)
            | CommandRejection::AlreadyStopped
            | CommandRejection::NotStopped
            | CommandRejection::TaskEnding(_)
            | CommandRejection::ParentNotOpen(..)
            | CommandRejection::OutcomeDecided(_) => ProblemKind::NotApplicable,
            CommandRejection::StopPlanOutdated | CommandRejection::RewindNotConfirmed(_) => {
                ProblemKind::PlanMoved
            }
            CommandRejection::BudgetExhausted(_) => ProblemKind::LimitReached,
            CommandRejection::BeyondCeiling(_)
            | CommandRejection::NotApprover(_)
            | CommandRejection::Forbidden(_) => ProblemKind::Forbidden,
        };
        Self::new(kind, detail)
    }
}

/// Lists all errors in a plan.
pub(crate) fn invalid_plan(faults: &[PlanFault]) -> ApiError {
    let count = faults.len();
    let detail = format!("the plan has {count} error{}", if count == 1 { "" } else { "s" });
    ApiError::new(ProblemKind::InvalidPlan, detail).with_errors(fault_views(faults))
}

/// Lists a plan's errors and permission violations.
pub(crate) fn rejected_plan(unfit: &PlanRejection) -> ApiError {
    if !unfit.forbidden {
        return invalid_plan(&unfit.faults);
    }
    let count = unfit.faults.len();
    let places = if count == 1 { "one place" } else { "several places" };
    let detail = format!("the plan exceeds your token's permissions in {places}");
    ApiError::forbidden(Permission::Submit, detail).with_errors(fault_views(&unfit.faults))
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Engine(error) => error.into(),
            RequestError::Blobs(error) => error.into(),
            RequestError::Invalid(faults) => invalid_fields(fault_views(&faults)),
            RequestError::Plan(rejection) => rejected_plan(&rejection),
            RequestError::BadCursor => Self::bad_cursor(),
            RequestError::NotFound(detail) => Self::not_found(plain(&detail)),
            RequestError::Hidden(ref task) => Self::not_found(error.to_string())
                .with_missing_permission(Permission::View)
                .with_task(task),
            RequestError::Forbidden(permission, task, detail) => {
                Self::forbidden(permission, detail).with_task(&task)
            }
            RequestError::NotApplicable(detail) => Self::new(ProblemKind::NotApplicable, detail),
            RequestError::NotReady(detail) => Self::unavailable(detail),
            RequestError::TooLarge(detail) => Self::new(ProblemKind::TooLarge, detail),
        }
    }
}

/// Tells a worker that it does not hold an attempt.
pub(crate) fn fenced(step: StepId, attempt: u32) -> ApiError {
    CommandRejection::Fenced { step, attempt }.into()
}

/// Rejects a request, listing all invalid fields.
pub(crate) fn invalid_fields(faults: Vec<Fault>) -> ApiError {
    let each = faults.iter().map(|fault| format!("{}: {}", fault.pointer, fault.message));
    let detail = each.collect::<Vec<_>>().join("; ");
    ApiError::invalid(detail).with_errors(faults)
}

#[cfg(test)]
mod tests {
    use standfast_domain::state::record::TaskState;

    use super::*;

    #[test]
    fn refusals_map_to_their_statuses() {
        let task = TaskId::random([1; 16]);
        for (refusal, kind) in [
            (CommandRejection::TaskNotFound(task.clone()), ProblemKind::NotFound),
            (CommandRejection::IdempotencyKeyReused(task), ProblemKind::KeyReused),
            (CommandRejection::TaskEnded(TaskState::Failed), ProblemKind::NotApplicable),
            (CommandRejection::Forbidden("the owner"), ProblemKind::Forbidden),
            (CommandRejection::InvalidPlan(Vec::new()), ProblemKind::InvalidPlan),
        ] {
            assert!(ApiError::from(refusal.clone()).is(kind), "{refusal}");
        }
    }

    #[test]
    fn a_store_that_is_away_says_when_to_come_back() {
        let response = ApiError::from(StoreError::Unavailable("gone".into())).into_response();
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
    }
}
