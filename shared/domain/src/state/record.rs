//! The stored records of a task and their keys.
//!
//! Immutable records (meta, definitions, needs, dependents, resolutions, outputs) are written
//! once. The header, the gate and the step states change; a claim changes without the header.

mod approval_request;
mod attempt;
mod children;
mod codec;
mod definition;
mod effect;
mod flow;
mod function;
mod gate;
mod header;
mod inherited;
mod key;
mod lineage;
mod outgoing;
mod policy;
mod published;
mod revision;
mod signal;
mod source;
mod step;
mod tree;
mod turn;
mod workspace;

pub use approval_request::ApprovalRequestState;
pub use approval_request::{ApprovalGuard, ApprovalRequestedAt, Renewal, StandingApproval, Vote};
pub use attempt::AttemptLog;
pub use attempt::Claim;
pub use attempt::ClaimRequestId;
pub use attempt::INTERVAL_MIN;
pub use attempt::OVERRUN;
pub use attempt::RoundFailure;
pub use attempt::UploadTotals;
pub use children::CHILDREN_CHUNK;
pub use children::CHILDREN_STARTED_MAX;
pub use children::ChildNotice;
pub use children::ChildOutcomes;
pub use children::ChildPosition;
pub use children::ChildrenState;
pub use children::JoinStatus;
pub use children::ParentLink;
pub use children::RewoundChildren;
pub use codec::Record;
pub use definition::Definition;
pub use definition::Dependent;
pub use definition::Meta;
pub use definition::Ownership;
pub use definition::StepGroup;
pub use definition::UndoOf;
pub use effect::Confirmation;
pub use effect::EFFECTS_MAX;
pub use effect::Effect;
pub use effect::EffectCounts;
pub use effect::EffectStatus;
pub use effect::Effects;
pub use effect::SentRequest;
pub use effect::effect_key;
pub use effect::{HANDLER_EFFECT, MAIN_EFFECT};
pub(crate) use effect::{is_declared, sender_of};
pub use flow::{OnceAnswer, StepFlow};
pub use function::FunctionStart;
pub use function::{
    Call, CallKind, Delta, FunctionState, Incompatibility, JOURNAL_CHUNK, Rejection, RepeatedCalls,
    Runtime,
};
pub use gate::{Gate, Stop, StopMode};
pub use header::FIRST_HASH;
pub use header::Header;
pub use header::Phase;
pub use header::TaskOutcome;
pub use header::TaskState;
pub use inherited::FORKS_KEPT_MAX;
pub use inherited::Fork;
pub use inherited::ForkOrigin;
pub use inherited::InheritedDefinition;
pub use inherited::InheritedJournal;
pub use inherited::InheritedResult;
pub use inherited::InheritedStep;
pub use key::Key;
pub use lineage::{
    CONTINUED_AS, CarriedState, Chain, Continuation, ContinuationStage, ContinueOptions, Lineage,
    Restart, Undone,
};
pub use outgoing::Outgoing;
pub use outgoing::RESULT_QUEUES_MAX;
pub use outgoing::ResultDelivery;
pub use outgoing::ResultQueue;
pub use outgoing::ResultRecipient;
pub use policy::{Binds, Covered, StepPolicy};
pub use published::{Publication, Published};
pub use revision::{AddedStepsReset, Revision, StepVersion};
pub use signal::SIGNAL_IDS_MAX;
pub use signal::SIGNALS_KEPT_MAX;
pub use signal::Signals;
pub use signal::{CALLBACK_SIGNAL, KeptSignal};
pub use source::{Announcement, SourceUse, Sources};
pub use step::GivenInput;
pub use step::LastAttempt;
pub use step::LastFailure;
pub use step::RoundResult;
pub use step::SkipReason;
pub use step::StepState;
pub use step::StepStatus;
pub use tree::Cascade;
pub use turn::{MessageRef, StateVersion, Turn, TurnCall};
pub use workspace::{StepWorkspace, WORKSPACE_DIFF, WorkspaceHead, WorkspaceUpload};

pub use crate::plan::EffectClass;
pub use crate::state::format::DecodeError;
pub use crate::state::outcome::NotAppliedReason;
pub use crate::state::outcome::Payload;

/// The maximum number of guards that a step stores. The nearest ones are kept.
pub const GUARDS_MAX: usize = 16;
/// The number of dependents stored in a step's definition. The rest are stored in chunks of this
/// size, so that notifying one chunk fits into a batch.
pub const DEPENDENTS_CHUNK: usize = 200;
/// The number of names in one chunk of a list record, which keeps each record small to load.
pub const LIST_CHUNK: usize = 400;

/// The serde default for counters that start at 1.
fn one() -> u32 {
    1
}

/// Omits the default of 1 from the stored form.
fn is_one(number: &u32) -> bool {
    *number == 1
}

/// Omits zeros from the stored form.
pub(crate) fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Omits zeros from the stored form.
pub(crate) fn is_zero_u64(number: &u64) -> bool {
    *number == 0
}
