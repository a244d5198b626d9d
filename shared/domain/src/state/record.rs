//! The stored records of a task and their keys.
//!
//! Immutable records (meta, definitions, needs, dependents, resolutions, outputs) are written
//! once. The header, the gate and the step states change; a claim changes without the header.

mod agent_format;
mod ask;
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
mod outgoing;
mod revision;
mod signal;
mod source;
mod step;
mod tree;
mod workspace;

pub use ask::AskState;
pub use ask::{ApprovalGuard, AskedAt, Renewal, StandingApproval, Vote};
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
pub use effect::MAIN_EFFECT;
pub use effect::effect_key;
pub use flow::StepFlow;
pub use function::{Call, CallKind, Delta, FunctionState, JOURNAL_CHUNK, Rejection};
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
pub use outgoing::Outgoing;
pub use outgoing::RESULT_QUEUES_MAX;
pub use outgoing::ResultDelivery;
pub use outgoing::ResultQueue;
pub use outgoing::ResultRecipient;
pub use revision::{AddedStepsReset, Revision, StepVersion};
pub use signal::KeptSignal;
pub use signal::SIGNAL_IDS_MAX;
pub use signal::SIGNALS_KEPT_MAX;
pub use signal::Signals;
pub use source::{Announcement, SourceUse, Sources};
pub use step::GivenInput;
pub use step::LastAttempt;
pub use step::LastFailure;
pub use step::RoundResult;
pub use step::SkipReason;
pub use step::StepState;
pub use step::StepStatus;
pub use tree::Cascade;
pub use workspace::{StepWorkspace, WORKSPACE_DIFF, WorkspaceHead, WorkspaceUpload};

pub use crate::plan::EffectClass;
pub use crate::state::outcome::NotAppliedReason;
pub use crate::state::outcome::Payload;

/// The highest format this program reads; it refuses a higher one by name.
pub const FORMAT: u32 = 11;
/// The format of all that the first release can read and write back without losing anything.
pub const FIRST_FORMAT: u32 = 1;
/// The format of timers that a pause has suspended: an older program would never resume them.
pub const SUSPENDED_TIMERS_FORMAT: u32 = 2;
/// The format of parents and children: an older program would let a child go on whose parent is
/// stopped.
pub const CHILDREN_FORMAT: u32 = 3;
/// The format of tasks that go on without the one that started them, and of steps that ask people:
/// an older program would stop the ones with it, and run the others unasked.
pub const PEOPLE_FORMAT: u32 = 4;
/// The format of tasks with a lease, and of those that were taken back: an older program would let
/// them go beyond it, and send again what was undone.
pub const LEASE_FORMAT: u32 = 5;
/// The format of tasks that take over what another one has done: an older program would do it all
/// again.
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
/// The maximum number of guards that a step stores. The nearest ones are kept.
pub const GUARDS_MAX: usize = 16;
/// Dependents kept within a step's definition; more stand in chunks of this size, so that no
/// commit over them grows beyond a batch.
pub const DEPENDENTS_CHUNK: usize = 200;
/// Names a chunk of a list record holds: a load of one chunk stays one small record.
pub const LIST_CHUNK: usize = 400;

/// What a count that begins with one is if it is not stored.
fn one() -> u32 {
    1
}

/// Leaves out of what is stored what most records have.
fn is_one(number: &u32) -> bool {
    *number == 1
}

/// Leaves zeros out of what is stored.
pub(crate) fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Leaves zeros out of what is stored.
pub(crate) fn is_zero_u64(number: &u64) -> bool {
    *number == 0
}
