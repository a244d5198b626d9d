//! The state that a task shares with the other tasks of its job: its continuations, detached tasks
//! and the tasks that it replaces.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Header, Signals, Sources, StandingApproval, is_zero_u64};
use crate::amounts::Amounts;
use crate::flow::TaskPermit;
use crate::ids::{Principal, StepId, TaskId};
use crate::state::ledger::Job;
use crate::time::Time;

/// The field of the output with which a function names its successor.
pub const CONTINUED_AS: &str = "$continued_as";

/// A task's links to the other tasks of its job. Its size does not depend on their number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    /// Its position in a chain of continuations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chain: Option<Chain>,
    /// The chain from whose later generation it was forked, directly or through other forks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forked_chain: Option<TaskId>,
    /// Its successor, once its function has asked for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub continuation: Option<Continuation>,
    /// The tasks other than its ancestors whose limits it draws on, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub budgets: Vec<TaskId>,
    /// The first tasks of the chains whose later generations have started it, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub starters: Vec<TaskId>,
    /// Whether detached tasks draw on its own limits.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shares_budget: bool,
    /// Its job, if it is a fork or a later generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Job>,
    /// The task that it was forked from, if that has effects or may still send some.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<TaskId>,
    /// For a fork, the chains whose earlier generations it keeps, and the first that it does not.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_generations: BTreeMap<TaskId, u64>,
    /// The tasks, chains and conversations whose rewound effects it is expected to take.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reruns: Vec<TaskId>,
    /// The other tasks that list [cancellations](crate::state::superseded) which apply to it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ledgers: Vec<TaskId>,
    /// True until the tasks that it replaces have ended and their effects are listed. No
    /// step starts in the meantime, and the task does not end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_collecting: bool,
    /// Whether it has ever listed the effects of other tasks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_collected: bool,
    /// The task whose rewind has replaced it, and the round of that rewind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded: Option<(TaskId, u32)>,
    /// The latest rewind of it, or of an ancestor, that was more than a retry of failed steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
    /// When a rewind of it, or of an ancestor, last chose to leave open tasks running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_at: Option<Time>,
    /// Its place in a conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<Box<super::Turn>>,
    /// The mailbox of the conversation whose budget it draws on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation_budget: Option<TaskId>,
}

impl Lineage {
    /// Returns true if it shares a task's budget, or reads its cancellations.
    pub fn needs(&self, task: &TaskId) -> bool {
        self.budgets.contains(task) || self.ledgers.contains(task)
    }
}

impl Header {
    /// Returns the mailbox of its conversation, or the first generation of its chain.
    pub fn series(&self) -> Option<&TaskId> {
        let first = self.lineage().chain.as_ref().map(|chain| &chain.first);
        self.turn().map(|turn| &turn.mailbox).or(first)
    }

    /// Returns the first of the generations before it, or before the source of its fork. Its own
    /// records do not have their effects.
    pub fn earlier_generations(&self) -> Option<&TaskId> {
        let Lineage { chain, forked_chain, .. } = self.lineage();
        let own = chain.as_ref().filter(|it| it.generation > 1).map(|it| &it.first);
        forked_chain.as_ref().or(own)
    }

    /// Returns the owners of the budgets that it shares, other than its ancestors, nearest first.
    pub fn other_budgets(&self) -> impl Iterator<Item = &TaskId> + Clone {
        let Lineage { budgets, conversation_budget, .. } = self.lineage();
        budgets.iter().rev().chain(conversation_budget).chain(&self.tenant_budget)
    }
}

/// A task's position in a chain of continuations, and the totals of the earlier generations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The first generation, whose ID identifies the chain.
    pub first: TaskId,
    /// Counts from 1.
    pub generation: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<TaskId>,
    /// When the first generation was accepted.
    pub created_at: Time,
    /// The cost of the earlier generations, in micro-dollars.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub cost_usd_micros: u64,
    /// The nearest earlier generation with effects that can be undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_next: Option<TaskId>,
    /// For each rewind of this generation, the latest replaced one that may have effects to undo.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<TaskId>,
    /// How far a cancellation has undone the earlier generations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<Undone>,
}

/// The progress of undoing earlier generations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undone {
    /// The next one to undo is last. Each leads to [further ones](Chain::to_undo).
    pub pending: Vec<TaskId>,
}

impl Chain {
    /// Returns the generations that are undone after this one, the first of them last.
    pub fn to_undo(&self) -> Vec<TaskId> {
        self.undo_next.iter().chain(&self.replaced).cloned().collect()
    }

    /// Like [`Self::to_undo`], without those that a cancellation has undone already.
    pub fn pending(&self) -> Vec<TaskId> {
        self.undone.as_ref().map_or_else(|| self.to_undo(), |undone| undone.pending.clone())
    }

    /// Returns the next generation that a cancellation has to undo.
    pub fn awaited(&self) -> Option<TaskId> {
        self.pending().pop()
    }
}

/// A function's request to continue as a new task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Continuation {
    /// The call that defines the successor.
    pub step: StepId,
    /// The successor's ID.
    pub task: TaskId,
    pub stage: ContinuationStage,
    /// The task's deadline when it was sealed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_at: Option<Time>,
    /// Whether later generations need this task's records, so that it is retained with the chain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pinned: bool,
}

/// The progress of a continuation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContinuationStage {
    /// The function has made the call, and has yet to return.
    Requested,
    /// The task's state is final, and commands belong to the successor, which may not exist yet.
    Sealed,
    /// The successor exists.
    Started,
}

/// The options of a call that continues as a new task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContinueOptions {
    /// The task options that the code has set. The successor inherits the others.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub explicit: BTreeSet<String>,
    /// The waits whose signals the code has not received, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<StepId>,
}

/// A rewind after which child tasks start over instead of resuming.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    #[serde(rename = "restarted_at")]
    pub at: Time,
    /// The step that the operator named. Its child tasks run again even if they were cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
}

/// The state that passes from one generation to another, besides the options of its submission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CarriedState {
    /// Usage to add to the lease.
    #[serde(skip_serializing_if = "Amounts::is_empty")]
    pub spent: Amounts,
    /// Cost to add to the chain's total, in micro-dollars.
    #[serde(skip_serializing_if = "is_zero_u64")]
    pub cost_usd_micros: u64,
    /// The counts of the lease's `repeats` limit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub calls: BTreeMap<String, u32>,
    /// Unread signals to append, and the IDs of recent ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signals: Option<Signals>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sources: Option<Sources>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub standing: Vec<StandingApproval>,
    /// Former owners, who cannot approve where the owner may not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_owners: Vec<Principal>,
    /// The values that earlier generations or turns have published.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub published: BTreeMap<String, serde_json::Value>,
    /// The permit of the previous generation, whose slots pass to this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permit: Option<TaskPermit>,
    /// An addition to [`Chain::replaced`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<TaskId>,
}

/// The lineage of a task that is alone in its job.
static ALONE: Lineage = Lineage {
    chain: None,
    forked_chain: None,
    continuation: None,
    budgets: Vec::new(),
    starters: Vec::new(),
    shares_budget: false,
    job: None,
    source: None,
    kept_generations: BTreeMap::new(),
    reruns: Vec::new(),
    ledgers: Vec::new(),
    is_collecting: false,
    has_collected: false,
    superseded: None,
    restart: None,
    kept_at: None,
    turn: None,
    conversation_budget: None,
};

impl Header {
    /// Returns the task's links to the other tasks of its job.
    pub fn lineage(&self) -> &Lineage {
        self.lineage.as_deref().unwrap_or(&ALONE)
    }

    /// Returns true if it runs work again, or belongs to a task that does.
    pub fn is_rerun(&self) -> bool {
        let Lineage { reruns, ledgers, .. } = self.lineage();
        self.has_superseded || !reruns.is_empty() || !ledgers.is_empty()
    }

    /// Returns the continuation that has taken over from this task, if any.
    pub fn continued(&self) -> Option<&Continuation> {
        self.lineage().continuation.as_ref().filter(|it| it.stage >= ContinuationStage::Sealed)
    }

    /// Returns false for a generation that has a successor, or that a rewind has replaced.
    pub fn is_current_generation(&self) -> bool {
        let Lineage { chain, continuation, superseded, .. } = self.lineage();
        let has_successor =
            continuation.as_ref().is_some_and(|it| it.stage == ContinuationStage::Started);
        chain.is_none() || (!has_successor && superseded.is_none())
    }

    /// Returns false if a generation, its child tasks and those that it has replaced have nothing
    /// to undo.
    pub fn may_have_undo(&self) -> bool {
        let chain = self.lineage().chain.as_ref();
        self.undo_top > 0 || self.children > 0 || chain.is_some_and(|it| !it.replaced.is_empty())
    }

    /// Returns true if the current generation of its chain needs the task's records.
    pub fn is_pinned(&self) -> bool {
        match self.lineage().superseded {
            Some(_) => self.lineage().chain.is_some() && self.may_have_undo(),
            None => self.continued().is_some_and(|it| it.is_pinned),
        }
    }

    /// Returns the cost of the task and of its earlier generations, in micro-dollars.
    pub fn chain_cost_usd_micros(&self) -> u64 {
        let earlier = self.lineage().chain.as_ref().map_or(0, |chain| chain.cost_usd_micros);
        self.cost_usd_micros.saturating_add(earlier)
    }
}
