//! The definitions of a task and its steps, and the task's ownership.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ApprovalGuard, Call, CallKind, ForkOrigin, Gate, ParentLink, effect_key, is_zero};
use crate::ids::{Principal, StepId, TaskId, TaskKind};
use crate::plan::flow::TaskFlow;
use crate::plan::{Deadline, EffectClass, StepPlan, present};
use crate::state::ceiling::Ceiling;
use crate::state::lease::Lease;
use crate::state::superseded::{ParentStep, start_digest};
use crate::time::{Span, Time};

/// The immutable data of a submission.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Meta {
    pub kind: TaskKind,
    /// The author's description of the goal.
    #[serde(default)]
    pub goal: String,
    /// Values that templates read as `input`. Null if they are large.
    #[serde(default)]
    pub input: Value,
    /// Set if the input is large: the [`Self::start_digest`]. The input then has its own record,
    /// because most requests read this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub large_start_sha256: Option<String>,
    /// The first owner. [`Ownership`] has the current one.
    pub owner: Principal,
    /// Who submitted it.
    pub submitted_by: Principal,
    /// Who may see it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub viewers: Vec<Principal>,
    /// Who may act on it besides the owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<Principal>,
    /// Who decides its approval requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<Principal>,
    /// Who may send it signals, besides those who may answer its holds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub senders: Vec<Principal>,
    /// The submitter's ceiling, which also applies to added steps.
    #[serde(default, skip_serializing_if = "Ceiling::is_unlimited")]
    pub ceiling: Ceiling,
    /// The lease as submitted. [`LeaseState`] has the current terms.
    ///
    /// [`LeaseState`]: crate::state::lease::LeaseState
    #[serde(default, skip_serializing_if = "Lease::is_empty")]
    pub lease: Lease,
    /// Effect classes that need approval, including in added steps.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub approve: BTreeSet<EffectClass>,
    /// Names and values to filter by.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Set for a child task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentLink>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Digest of the submitted body, if the task has an idempotency key. It distinguishes a retry
    /// from a different request. Without a key the task ID is random, so requests cannot collide.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_sha256: Option<String>,
    /// When it was accepted; the same as in the header.
    pub created_at: Time,
    /// The directory of the plan file, if it was submitted from the same machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_dir: Option<String>,
    /// The condition of completion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_when: Option<String>,
    /// The template of the task's result, which may be `null`.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Whether steps may use handlers that no worker has announced yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait_for_handlers: bool,
    /// Its priority and the conditions of its start, with templates evaluated.
    #[serde(default, skip_serializing_if = "TaskFlow::is_empty")]
    pub flow: TaskFlow,
    /// In a fork: the highest number of an inherited result. Its own results follow that number.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub inherited_results: u32,
    /// Artifacts that must exist at the end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<String>,
    /// The deadline as submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Deadline>,
    /// How long the task's data is kept after it ends.
    pub retention: Span,
    /// Names of the `finally` steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub finally: Vec<StepId>,
    /// W3C trace context of the submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The task that it was forked from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forked_from: Option<ForkOrigin>,
    /// In a fork: the workspace at the checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<Box<super::WorkspaceHead>>,
}

/// A task's current owner, and other changes to its submission. It also duplicates the fields that
/// lists sort and filter by, because its index entries derive from this record alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    pub owner: Principal,
    /// The submitter, who can see the task regardless of its owner.
    pub submitted_by: Principal,
    /// When the task was accepted.
    pub created_at: Time,
    /// Principals who can see the task because they were added to an approval or input request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asked: Vec<Principal>,
    /// Whether this is a child task that only its parent lists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unlisted: bool,
    /// The amended goal, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<String>,
    /// The owners between the first and the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<Principal>,
    /// The labels that differ from the submitted ones. `None` removes one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Option<String>>,
}

impl Ownership {
    /// Returns the ownership as submitted.
    pub fn initial(meta: &Meta) -> Self {
        Self {
            owner: meta.owner.clone(),
            submitted_by: meta.submitted_by.account(),
            created_at: meta.created_at,
            asked: Vec::new(),
            is_unlisted: false,
            goal: None,
            former: Vec::new(),
            labels: BTreeMap::new(),
        }
    }

    /// Returns the current owner, all former ones, and the end user who started the task.
    pub fn all_owners<'a>(&'a self, meta: &'a Meta) -> impl Iterator<Item = &'a Principal> {
        let above = meta.parent.iter().flat_map(|parent| &parent.former_owners);
        let user = Some(&meta.submitted_by).filter(|it| it.user().is_some());
        [&self.owner, &meta.owner].into_iter().chain(&self.former).chain(above).chain(user)
    }

    /// Returns the current labels.
    pub fn labels(&self, meta: &Meta) -> BTreeMap<String, String> {
        let kept = meta.labels.iter().filter(|(name, _)| !self.labels.contains_key(*name));
        let set = self.labels.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        kept.chain(set).map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Returns the current goal.
    pub fn goal<'a>(&'a self, meta: &'a Meta) -> &'a str {
        self.goal.as_ref().unwrap_or(&meta.goal)
    }
}

/// A step that needs another, as listed in the other's definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependent {
    /// The step that waits.
    pub step: StepId,
    /// Its total number of needs, which is the initial value of its `remaining`.
    pub needs: u32,
    /// True if its `if` names this step, so that a skip here does not skip it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tolerant: bool,
}

/// A step's definition. Only a [`Revision`](super::Revision) replaces it. Its needs are stored in
/// separate records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    /// The step as planned; its `needs` are left empty here.
    #[serde(flatten)]
    pub plan: StepPlan,
    /// How many needs it has.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub needs_count: u32,
    /// The first [`DEPENDENTS_CHUNK`](super::DEPENDENTS_CHUNK) dependents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<Dependent>,
    /// How many chunks of further dependents there are.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub dependents_chunks: u32,
    /// True for `finally` steps, and for cleanup steps and their calls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub finally: bool,
    /// The step whose outcome added this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_by: Option<StepId>,
    /// With `redo`: each step of a new round and how many of its needs belong to the round.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub redo: Vec<(StepId, u32)>,
    /// For an undo step, the effect that it undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_of: Option<UndoOf>,
    /// True if `with` or `if` must be evaluated when the step becomes ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub templated: bool,
    /// The effect classes that its attempts may have; `None` allows any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effects_allowed: Option<BTreeSet<EffectClass>>,
    /// The effect classes that its attempts may have only after approval.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub approve: BTreeSet<EffectClass>,
    /// True if it inherits state from another task, which is stored in a separate record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherits: bool,
    /// The nearest approvals upstream, one for each set of approvers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<ApprovalGuard>,
    /// The step that counts this one as open, if that is not `added_by`. See [`Self::waiter`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counted_by: Option<StepId>,
    /// Whether it is an added approval that no step needs. It guards its waiter's dependents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub guards_waiter: bool,
    /// The round of the revision that wrote this definition; 0 for the original.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revised: u32,
    /// Whether it descends from a step that ran again, so that it may repeat a superseded effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_rerun: bool,
    /// The superseded step from whose child tasks its own inherit effects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<ParentStep>,
    /// Whether that step had another ID and child plan. Its true replacement may still follow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_guessed_replacement: bool,
    /// Set if `added_by` is a function, which called this step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Call>,
    /// The policy with which it was added, if deployed code has changed that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_policy: Option<Box<super::StepPolicy>>,
}

/// The effect that an undo step undoes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoOf {
    /// The effect's number in the order of confirmation.
    #[serde(rename = "landing")]
    pub confirmation: u32,
    /// The step whose effect it is.
    pub step: StepId,
    pub name: String,
    /// The confirmed generation.
    pub generation: u32,
    /// The round whose output is the receipt; `None` if the receipt has its own record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_round: Option<u32>,
    /// True if a rewind added the undo so that the step can run again; false if a stop did.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_rewind: bool,
    /// Its idempotency key, if that names another task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_key: Option<String>,
}

impl UndoOf {
    /// Returns the effect's idempotency key.
    pub fn key(&self, task: &TaskId) -> String {
        let own = || effect_key(task, &self.step, &self.name, self.generation);
        self.inherited_key.clone().unwrap_or_else(own)
    }
}

impl Definition {
    /// Creates the definition of a planned step without needs or dependents.
    pub fn new(plan: StepPlan) -> Self {
        Self {
            plan: StepPlan { needs: Vec::new(), ..plan },
            needs_count: 0,
            dependents: Vec::new(),
            dependents_chunks: 0,
            finally: false,
            added_by: None,
            redo: Vec::new(),
            undo_of: None,
            templated: false,
            effects_allowed: None,
            approve: BTreeSet::new(),
            inherits: false,
            guards: Vec::new(),
            counted_by: None,
            guards_waiter: false,
            revised: 0,
            follows_rerun: false,
            replaces: None,
            is_guessed_replacement: false,
            call: None,
            original_policy: None,
        }
    }

    /// Returns the function that called this step, if any.
    pub fn called_by(&self) -> Option<&StepId> {
        self.call.as_ref().and(self.added_by.as_ref())
    }

    /// Returns true for a call of this kind.
    pub fn is_call(&self, kind: CallKind) -> bool {
        self.call.as_ref().is_some_and(|call| call.kind == kind)
    }

    /// Returns true for a call that only its function's process can run.
    pub fn is_in_process(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.kind.is_in_process())
    }

    /// Returns true for a call of a step that was declared with `cleanup`.
    pub fn is_cleanup_call(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.is_cleanup)
    }

    /// Returns true if the step's running attempt must end. Cleanup that has begun finishes even if
    /// the task is ending.
    pub fn is_cancelled_by(&self, gate: &Gate) -> bool {
        gate.cancels(self.step_group()) && !(gate.closed && self.is_cleanup_call())
    }

    pub fn turn_call(&self) -> Option<super::TurnCall> {
        self.call.as_ref()?.turn
    }

    /// Returns the step whose dependents wait for this added step. Ancestors without dependents
    /// are bypassed, like tail calls, so the end of a loop does not update each of its turns.
    pub fn waiter(&self) -> Option<&StepId> {
        self.counted_by.as_ref().or(self.added_by.as_ref())
    }

    /// Returns the phase of the task in which the step runs.
    pub fn step_group(&self) -> StepGroup {
        match (self.finally, &self.undo_of) {
            (true, _) => StepGroup::Finally,
            (false, Some(_)) => StepGroup::Undo,
            (false, None) => StepGroup::Main,
        }
    }
}

impl Meta {
    /// True if it was created as an attached child task, even if it was detached later.
    pub fn was_child(&self) -> bool {
        self.parent.as_ref().is_some_and(|parent| !parent.detached)
    }

    /// Returns the digest of its kind and its submitted input.
    pub fn start_digest(&self) -> String {
        self.large_start_sha256.clone().unwrap_or_else(|| start_digest(&self.kind, &self.input))
    }

    /// Returns a copy with only the fields that listing needs.
    pub fn listing(&self) -> Self {
        Self {
            goal: String::new(),
            input: Value::Null,
            large_start_sha256: None,
            ceiling: Ceiling::default(),
            lease: Lease::default(),
            parent: None,
            plan_dir: None,
            complete_when: None,
            output: None,
            artifacts: Vec::new(),
            finally: Vec::new(),
            forked_from: None,
            workspace: None,
            ..self.clone()
        }
    }

    /// Returns the phase in which a step runs, without loading its definition.
    pub fn step_group(&self, step: &StepId) -> StepGroup {
        match (self.finally.contains(step) || step.is_cleanup(), step.undo_target()) {
            (true, _) => StepGroup::Finally,
            (false, Some(_)) => StepGroup::Undo,
            (false, None) => StepGroup::Main,
        }
    }
}

/// The phase of its task in which a step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepGroup {
    /// An ordinary step of the plan.
    Main,
    /// A step that undoes an effect.
    Undo,
    /// A `finally` step, which runs whenever the task ends.
    Finally,
}
