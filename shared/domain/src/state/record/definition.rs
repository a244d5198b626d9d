//! The definitions of a task and its steps, and the task's ownership.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ApprovalGuard, Call, CallKind, ForkOrigin, ParentLink, is_zero};
use crate::ids::{Principal, StepId, TaskKind};
use crate::plan::flow::TaskFlow;
use crate::plan::{Deadline, EffectClass, StepPlan, present};
use crate::state::ceiling::Ceiling;
use crate::state::lease::Lease;
use crate::state::superseded::ParentStep;
use crate::time::{Span, Time};

/// What was submitted and never changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Meta {
    /// What the task is for.
    pub kind: TaskKind,
    /// The goal in the author's words.
    #[serde(default)]
    pub goal: String,
    /// Values that templates read as `input`.
    #[serde(default)]
    pub input: Value,
    /// Who owned the task at first; who does now, [`Ownership`] says.
    pub owner: Principal,
    /// Who submitted it.
    pub submitted_by: Principal,
    /// Who may see it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub viewers: Vec<Principal>,
    /// Who may act on it besides the owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<Principal>,
    /// Who decides its approvals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<Principal>,
    /// Whom its steps take signals from, besides those who may answer for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub senders: Vec<Principal>,
    /// What its submitter may not go beyond; steps that are added are held to it.
    #[serde(default, skip_serializing_if = "Ceiling::is_unlimited")]
    pub ceiling: Ceiling,
    /// What the task may do, as submitted; what it may do now, [`LeaseState`] says.
    ///
    /// [`LeaseState`]: crate::state::lease::LeaseState
    #[serde(default, skip_serializing_if = "Lease::is_empty")]
    pub lease: Lease,
    /// Classes of effects that a person must approve, also of steps that are added.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub approve: BTreeSet<EffectClass>,
    /// Names and values to filter by.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// What stands above it, if a step of another task runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentLink>,
    /// The key it was submitted under.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Digest of the body that it was submitted as, of a task under a key: what tells a repeat
    /// from another request. The id of a task without a key is random, so there is no other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_sha256: Option<String>,
    /// When it was accepted; the same as in the header.
    pub created_at: Time,
    /// The plan file's folder, for plans of the same machine.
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
    /// How long everything is kept after the end.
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

/// Who owns a task now, and what else of its submission people have changed since. What lists are
/// sorted and filtered by stands in it too, since its index entries follow from this record alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The owner.
    pub owner: Principal,
    /// Who submitted the task, and sees it whoever owns it.
    pub submitted_by: Principal,
    /// When the task was accepted.
    pub created_at: Time,
    /// Who sees it because somebody has put a question to them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asked: Vec<Principal>,
    /// Whether this is a child task that only its parent lists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unlisted: bool,
    /// The goal, if somebody has changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<String>,
    /// The owners between the first and the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<Principal>,
}

impl Ownership {
    /// Gives the first owner.
    pub fn initial(meta: &Meta) -> Self {
        Self {
            owner: meta.owner.clone(),
            submitted_by: meta.submitted_by.clone(),
            created_at: meta.created_at,
            asked: Vec::new(),
            is_unlisted: false,
            goal: None,
            former: Vec::new(),
        }
    }

    /// Returns the current owner and all former ones.
    pub fn all_owners<'a>(&'a self, meta: &'a Meta) -> impl Iterator<Item = &'a Principal> {
        let above = meta.parent.iter().flat_map(|parent| &parent.former_owners);
        [&self.owner, &meta.owner].into_iter().chain(&self.former).chain(above)
    }

    /// Gives the goal of now.
    pub fn goal<'a>(&'a self, meta: &'a Meta) -> &'a str {
        self.goal.as_ref().unwrap_or(&meta.goal)
    }
}

/// A step that waits for another, as the other's definition names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependent {
    /// The step that waits.
    pub step: StepId,
    /// How many needs it has in all: what is left when it has no state record yet.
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
    /// True for `finally` steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub finally: bool,
    /// The step whose outcome added this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_by: Option<StepId>,
    /// With `redo`: each step of a new round and how many of its needs belong to the round.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub redo: Vec<(StepId, u32)>,
    /// Of a run of an `undo`: what it undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_of: Option<UndoOf>,
    /// True if `with` or `if` must be evaluated when the step becomes ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub templated: bool,
    /// The classes of effects that its attempts may have; none: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effects_allowed: Option<BTreeSet<EffectClass>>,
    /// The classes of effects that its attempts may have only if a person has approved it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub approve: BTreeSet<EffectClass>,
    /// True if it takes something over from another task: a record of its own says what.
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
    /// Set if `added_by` is a function, which called this step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Call>,
}

/// What a run of an `undo` undoes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoOf {
    /// The effect's number in the order of confirmation.
    #[serde(rename = "landing")]
    pub confirmation: u32,
    /// The step whose effect it is.
    pub step: StepId,
    /// The effect's name.
    pub name: String,
    /// The confirmed generation.
    pub generation: u32,
    /// The round whose output is the receipt; none: it is a record of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_round: Option<u32>,
    /// True if it makes way for the step to run again; else a stop undoes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_rewind: bool,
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
            call: None,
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

    /// Returns the step whose dependents wait for this added step. Ancestors without dependents
    /// are bypassed, like tail calls, so the end of a loop does not update each of its turns.
    pub fn waiter(&self) -> Option<&StepId> {
        self.counted_by.as_ref().or(self.added_by.as_ref())
    }

    /// Says when in its task's life the step runs.
    pub fn step_group(&self) -> StepGroup {
        match (self.finally, &self.undo_of) {
            (true, _) => StepGroup::Finally,
            (false, Some(_)) => StepGroup::Undo,
            (false, None) => StepGroup::Main,
        }
    }
}

impl Meta {
    /// True if a step of another task has started it and waits for it, or did so at first.
    pub fn was_child(&self) -> bool {
        self.parent.as_ref().is_some_and(|parent| !parent.detached)
    }

    /// Gives what the entries of lists follow from, and nothing else.
    pub fn listing(&self) -> Self {
        Self {
            goal: String::new(),
            input: Value::Null,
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

    /// Says when in the task's life a step runs, without its definition.
    pub fn step_group(&self, step: &StepId) -> StepGroup {
        match (self.finally.contains(step), step.undo_target()) {
            (true, _) => StepGroup::Finally,
            (false, Some(_)) => StepGroup::Undo,
            (false, None) => StepGroup::Main,
        }
    }
}

/// When in its task's life a step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepGroup {
    /// As a step of the plan.
    Main,
    /// To undo what a step of the plan has done.
    Undo,
    /// At every end.
    Finally,
}
