//! The stored records of a task and their keys.
//!
//! Immutable records (meta, definitions, needs, dependents, resolutions, outputs) are written
//! once. The header, the gate and the step states change; a claim changes without the header.

mod agent_format;
mod approval_request;
mod attempt;
mod children;
mod codec;
mod definition;
mod effect;
mod floor_format;
mod flow;
mod function;
mod gate;
mod header;
mod inherited;
mod key;
mod lineage;
mod lineage_format;
mod outgoing;
mod policy;
mod published;
mod retry_key;
mod revision;
mod signal;
mod source;
mod step;
mod tenant_format;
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
pub use codec::DecodeError;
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
pub(crate) use effect::sender_of;
pub use effect::{HANDLER_EFFECT, MAIN_EFFECT};
pub use flow::StepFlow;
pub use function::CancellingCall;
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
    RepeatedStart, Restart, Undone,
};
pub use outgoing::Outgoing;
pub use outgoing::RESULT_QUEUES_MAX;
pub use outgoing::ResultDelivery;
pub use outgoing::ResultQueue;
pub use outgoing::ResultRecipient;
pub use policy::{Binds, Covered, StepPolicy};
pub use published::{Publication, Published};
pub(crate) use retry_key::{CARRIED_KEY_AGE_MAX, CARRIED_KEYS_MAX, CallEnd};
pub use retry_key::{CallSummary, FailedCall, KeyHolder, KeySource, RequestId, RetryKey};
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
pub use crate::state::outcome::NotAppliedReason;
pub use crate::state::outcome::Payload;

/// The highest format version that this program reads. A higher one fails with an error naming it.
pub const FORMAT: u32 = 25;
/// The format that the first release can read and write back without loss.
pub const FIRST_FORMAT: u32 = 1;
/// The format of timers that a pause has suspended: an older program would never resume them.
pub const SUSPENDED_TIMERS_FORMAT: u32 = 2;
/// The format of parent and child tasks. An older program would keep running a child whose parent
/// is stopped.
pub const CHILDREN_FORMAT: u32 = 3;
/// The format of detached tasks and of approval and input requests. An older program would stop a
/// detached task with its parent, and run steps without approval.
pub const APPROVALS_FORMAT: u32 = 4;
/// The format of leases and rewinds. An older program would exceed the lease, and resend effects
/// that were undone.
pub const LEASE_FORMAT: u32 = 5;
/// The format of inherited results and effects. An older program would repeat the inherited work.
pub const FORK_FORMAT: u32 = 6;
/// The format of task results, literal input and error details. An older program would evaluate
/// literal input and drop the rest.
pub const RESULTS_FORMAT: u32 = 7;
/// The format of approval guards, withdrawn steps, superseded effects and shared budgets. An older
/// program would run steps without approval, repeat effects and exceed limits.
pub const GUARDS_FORMAT: u32 = 8;
/// The format of durable functions. An older program would not journal their calls.
pub const FUNCTIONS_FORMAT: u32 = 9;
/// The format of flow control. An older program would ignore limits and start times.
pub const FLOW_FORMAT: u32 = 10;
/// The format of workspaces, data sources and standing approvals. An older program would run steps
/// without their files, and send effects that rely on outdated data.
pub const AGENTS_FORMAT: u32 = 11;
/// The format of replay versions, cleanup steps and error data. An older program would replay a
/// journal under the wrong rules, and skip its cleanup. Format 12 introduced archives.
pub const CLEANUP_FORMAT: u32 = 13;
/// The format of lineages and of policies that change with the code. An older program would run a
/// step under an approval that no longer covers it.
pub const LINEAGE_FORMAT: u32 = 14;
/// The format of builds. An older program would send an effect on a build that has not replayed its
/// function.
pub const BUILDS_FORMAT: u32 = 15;
/// The format of mailboxes, turns and the keys of tasks. An older program would not continue a
/// conversation, and would ignore its budget.
pub const MAILBOX_FORMAT: u32 = 16;
/// The format of tenants, end users, published values, callbacks and sensitive values. An older
/// program would ignore a tenant's budget, and show sensitive values.
pub const TENANT_FORMAT: u32 = 17;
/// The format of recovery mode, and of steps that wait for the store.
pub const RECOVERY_FORMAT: u32 = 18;
/// The format of retry keys. An older program would resend the effect of a failed call under a new
/// key. Format 19 introduced compressed tasks.
pub const RETRY_KEYS_FORMAT: u32 = 20;
/// The format of retry keys that child tasks share, or that need a decision. An older program would
/// miss the former, and reuse the latter. It also introduced guessed replacements of added steps.
pub const SHARED_KEYS_FORMAT: u32 = 21;
/// The format of abandoned calls, and of the keys of an unsuccessful child task's successful calls.
pub const REPEATED_CALLS_FORMAT: u32 = 22;
/// The format of turns that have ended without saving their state.
pub const UNSAVED_TURN_FORMAT: u32 = 23;
/// The format of detached tasks that may repeat an earlier one: an older program would not wait.
pub const REPEATED_START_FORMAT: u32 = 24;
/// The format of local calls, the contexts of tools, conditional approvals, apps and the slots of
/// tasks. An older program would run a step in another process, or without its approval or slot.
pub const FLOOR_FORMAT: u32 = 25;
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
