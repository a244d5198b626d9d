//! Events that link a task to the other tasks of its job.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::IntentRecord;
use crate::ids::{StepId, TaskId};
use crate::state::ledger::RewoundEntry;
use crate::state::record::{CarriedState, Lineage, Restart};
use crate::state::superseded::{CancelledTask, ParentStep, ReplacedTasks};
use crate::time::Time;

/// A change of a task's [`Lineage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "lineage")]
pub enum LineageChange {
    /// A new task joins the job of the task that started it.
    Joined(Box<Lineage>),
    /// The task takes over state from another generation.
    StateCarried(Box<CarriedState>),
    /// Its function has asked to continue as a new task.
    ContinuationRequested { step: StepId, task: TaskId },
    /// Its work is done, and it accepts no more commands.
    Sealed,
    /// Its successor exists.
    Continued { is_pinned: bool },
    /// A rewind has withdrawn its continuation.
    ContinuationWithdrawn,
    /// Detached tasks draw on its limits.
    BudgetShared,
    /// An operator has given it a budget of its own.
    LeftBudgets,
    /// A rewind has replaced tasks that it started.
    TasksReplaced { tasks: Vec<ReplacedTasks> },
    /// The rerun is expected to take these effects of replaced tasks.
    EffectsCollected(Collected),
    /// Nothing is left to collect.
    CollectionFinished,
    /// A rewind of another task has replaced this one.
    Superseded { by: TaskId, round: u32 },
    /// Its child tasks start over.
    Restarted(Restart),
    /// A rewind leaves open tasks running beside their replacements.
    TasksKept { kept_at: Time },
    /// A call differs from the one whose child tasks a rewind has adopted, and starts its own.
    AdoptionWithdrawn { call: StepId },
    /// A call takes over an uncertain effect, to resend it under the same key.
    KeyReused(Box<KeyReused>),
    /// Another call has taken over this step's uncertain effect.
    EffectMoved {
        step: StepId,
        name: String,
        /// The task of that call, if it has notified this one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<TaskId>,
    },
    /// An earlier generation is undone.
    GenerationUndone { pending: Vec<TaskId> },
    /// The turn stops once its code has received the message.
    TurnStopDeferred { reason: String },
    /// The turn runs again, without these calls to its conversation.
    TurnRewound { withdrawn: Vec<StepId> },
    /// The conversation has refused the rewind of this finished turn, so none of its code runs.
    TurnAbandoned,
    /// The turn ends without saving its state, which therefore lacks the results of all its calls.
    TurnUnsaved,
    /// An operator has raised a limit of the conversation's budget.
    ConversationBudgetRaised { meter: crate::ids::Meter, limit: crate::state::lease::Limit },
    /// A step has sensitive values, which are masked in all tasks of the job.
    MarkedSensitive,
    /// Other tasks still need its records.
    RetentionExtended { until: Time },
    /// The child tasks of a step have read these versions of data sources, since these times.
    ChildSourcesRead { step: StepId, sources: BTreeMap<String, (String, Time)> },
    /// Bookkeeping of formats before 28, which the ledger has replaced.
    #[serde(alias = "call_removed", alias = "failed_call_listed", alias = "key_taken")]
    #[serde(alias = "child_keys_listed", alias = "start_checked")]
    KeysListed {},
}

/// An effect that continues under the idempotency key of an earlier call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReused {
    pub step: StepId,
    pub name: String,
    pub intent: IntentRecord,
    pub key: String,
    /// The other task of the job, and its step, that no longer owns the effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<(TaskId, StepId)>,
}

/// Some effects of replaced tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rewound: Vec<RewoundEntry>,
    /// The steps whose tasks have no more effects to collect. Each names its latest child task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub finished: Vec<ParentStep>,
    /// Those of their tasks that a person had cancelled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancelled: Vec<CancelledTask>,
}
