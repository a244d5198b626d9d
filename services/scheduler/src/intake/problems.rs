//! Why a message is not accepted, as its publisher is told.

use standfast_domain::error::CommandRejection;
use standfast_domain::plan::Fault;
use standfast_engine::{EngineError, RequestError};
use standfast_protocol::problem::{self, Problem, ProblemKind};

use super::IntakeError;

pub(super) fn refused(kind: ProblemKind, detail: impl Into<String>) -> IntakeError {
    IntakeError::Problem(Box::new(Problem::new(kind, detail)))
}

pub(super) fn refused_with_faults(
    kind: ProblemKind,
    detail: impl Into<String>,
    faults: Vec<Fault>,
) -> IntakeError {
    let errors = faults
        .into_iter()
        .map(|fault| problem::Fault { pointer: fault.pointer, message: fault.message });
    IntakeError::Problem(Box::new(Problem::new(kind, detail).with_errors(errors.collect())))
}

pub(super) fn refusal_problem(refusal: &CommandRejection) -> IntakeError {
    if let CommandRejection::InvalidPlan(faults) = refusal {
        return refused_with_faults(ProblemKind::InvalidPlan, refusal.to_string(), faults.clone());
    }
    let kind = match refusal {
        CommandRejection::IdempotencyKeyReused(_) => ProblemKind::KeyReused,
        CommandRejection::InvalidPlan(_) => ProblemKind::InvalidPlan,
        CommandRejection::TaskNotFound(_) | CommandRejection::StepNotFound(_) => {
            ProblemKind::NotFound
        }
        CommandRejection::SignalRefused(_)
        | CommandRejection::CallbackClosed(_)
        | CommandRejection::LeaseRefused(_)
        | CommandRejection::RewindRefused(_)
        | CommandRejection::UndoRefused(_)
        | CommandRejection::ForkRefused(_)
        | CommandRejection::InvalidCall(_)
        | CommandRejection::ConversationBusy(_)
        | CommandRejection::NothingFailed => ProblemKind::NotApplicable,
        CommandRejection::NotApprover(_) | CommandRejection::Forbidden(_) => ProblemKind::Forbidden,
        CommandRejection::BudgetExhausted(_) => ProblemKind::LimitReached,
        CommandRejection::BeyondCeiling(_) => ProblemKind::Forbidden,
        CommandRejection::Fenced { .. } => ProblemKind::Fenced,
        CommandRejection::AlreadyRunning(task) => {
            let problem = Problem::new(ProblemKind::AlreadyRunning, refusal.to_string());
            return IntakeError::Problem(Box::new(Problem {
                task: Some(task.to_string()),
                ..problem
            }));
        }
        CommandRejection::QueueFull(..)
        | CommandRejection::StoreFull(_)
        | CommandRejection::MailboxFull(_) => ProblemKind::QueueFull,
        CommandRejection::NotClaimable { .. }
        | CommandRejection::PermitRequired(_)
        | CommandRejection::OnceKeyRequired(_)
        | CommandRejection::LostEffectsRequired(_)
        | CommandRejection::Throttled(_)
        | CommandRejection::NotStoppable { .. }
        | CommandRejection::StepNotSteerable { .. }
        | CommandRejection::AnswerNotApplicable { .. }
        | CommandRejection::EffectRejected { .. }
        | CommandRejection::OwnerChanged(_)
        | CommandRejection::TaskEnded(_)
        | CommandRejection::Continued(_)
        | CommandRejection::TaskEnding(_)
        | CommandRejection::ParentNotOpen(..)
        | CommandRejection::AlreadyStopped
        | CommandRejection::NotStopped
        | CommandRejection::OutcomeDecided(_) => ProblemKind::NotApplicable,
        CommandRejection::StopPlanOutdated | CommandRejection::RewindNotConfirmed(_) => {
            ProblemKind::PlanMoved
        }
    };
    refused(kind, refusal.to_string())
}

impl From<RequestError> for IntakeError {
    fn from(error: RequestError) -> Self {
        let kind = match error {
            RequestError::Engine(EngineError::Refused(rejection)) => {
                return refusal_problem(&rejection);
            }
            RequestError::Engine(error) => return Self::RetryLater(error),
            RequestError::TooLarge(_) => ProblemKind::TooLarge,
            _ => ProblemKind::InvalidRequest,
        };
        refused(kind, error.describe())
    }
}
