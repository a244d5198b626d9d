//! Creates a task's definitions and header, and releases its first steps.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::digest::RecordsDigest;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{Principal, StepId};
use crate::plan::{OnFailure, Plan, StepPlan, graph};
use crate::rules::approvals::guards;
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::fork::Inheritance;
use crate::state::ceiling::Ceiling;
use crate::state::event::{Change, EffectsSuperseded, LineageChange};
use crate::state::record::{
    DEPENDENTS_CHUNK, Definition, Dependent, Key, LIST_CHUNK, Meta, Outgoing, ParentLink, Record,
    ResultQueue, StopMode,
};
use crate::state::superseded::{Superseded, start_digest};
use crate::state::view::View;
use crate::time::{Span, Time};

/// The number of root steps that one commit opens, at a few records each. A plan with at most this
/// many steps stores no list of roots, since the definitions suffice.
pub const ROOTS_CHUNK: usize = 50;

/// A parsed and validated plan, with the context of its submission.
#[derive(Clone, Debug, PartialEq)]
pub struct Submission {
    pub plan: Plan,
    /// Digest of the submitted body.
    pub sha256: String,
    /// The directory of the plan file.
    pub plan_dir: Option<String>,
    pub submitted_by: Principal,
    /// The link to the task's ancestors, if it is a child task.
    pub parent: Option<ParentLink>,
    /// The idempotency key, whether it came from the plan or the request.
    pub idempotency_key: Option<String>,
    /// The submitter's ceiling.
    pub ceiling: Ceiling,
    /// How long the ended task is kept, unless the plan sets `retention`.
    pub retention: Span,
    /// Steps whose `with` or `if` contains templates or an expression.
    pub templated: BTreeSet<StepId>,
    /// For each step with an `if`, the steps that the condition refers to.
    pub named_in_if: BTreeMap<StepId, BTreeSet<StepId>>,
    /// W3C trace context.
    pub traceparent: Option<String>,
    /// The state that it inherits from another task.
    pub inherited: Option<Box<Inheritance>>,
    /// Outbox messages to store with the task's creation, by their IDs within the task.
    pub outgoing: BTreeMap<String, Value>,
    /// The queue to which the task's result is published.
    pub result_to: Option<ResultQueue>,
    /// True if the records are too many for one commit, so all except those of
    /// [`is_written_at_creation`] were written in advance.
    pub prewritten: bool,
}

impl Submission {
    /// Returns the principal within whose keys its idempotency and singleton keys are unique.
    pub fn key_owner(&self) -> Principal {
        self.plan.flow.key_owner(&self.submitted_by)
    }

    /// Builds the record that reserves the task's ID while its records are prewritten.
    pub fn reservation(&self, at: Time) -> Value {
        let mut record = prewrite_record(&self.sha256, at);
        if let Some(digest) = self.fork_sha256() {
            record["fork_sha256"] = digest.into();
        }
        record
    }

    /// Returns true if a reservation was made for exactly the records of this submission.
    pub fn owns(&self, reservation: &Value) -> bool {
        reservation["sha256"] == self.sha256
            && reservation["fork_sha256"].as_str() == self.fork_sha256().as_deref()
    }

    /// Identifies what a fork inherits, which differs for a retry if the source has changed.
    fn fork_sha256(&self) -> Option<String> {
        let inherited = self.inherited.as_ref().filter(|it| it.forked_from.is_some())?;
        let mut hasher = Sha256::new();
        for (key, record) in inherited.records() {
            hasher.update(key.field());
            hasher.update(record.encode());
        }
        Some(hex::encode(hasher.finalize()))
    }
}

/// Returns true for the payloads that are never prewritten. List and outbox entries derive from
/// them, and must not refer to a task that does not exist yet.
pub fn is_written_at_creation(key: &Key) -> bool {
    matches!(key, Key::Meta | Key::Outgoing(_))
}

/// Builds the reservation of a task's ID for one request body.
pub fn prewrite_record(sha256: &str, at: Time) -> serde_json::Value {
    serde_json::json!({ "sha256": sha256, "at": at })
}

pub(crate) fn decide(
    view: &View,
    submission: &Submission,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    if view.get(&Key::Header)?.is_some() {
        let same = view.meta()?.body_sha256 == keyed_sha256(submission);
        return match same {
            true => Ok(Decision::unchanged()),
            false => Err(CommandRejection::IdempotencyKeyReused(view.task().clone()).into()),
        };
    }
    if submission.prewritten {
        let own = match view.get(&Key::Prewrite)? {
            Some(Record::Value(found)) => submission.owns(found),
            _ => false,
        };
        if !own {
            // Another request with the same idempotency key has since reserved the ID.
            return Err(CommandRejection::IdempotencyKeyReused(view.task().clone()).into());
        }
    }
    require_open_parents(view, submission)?;
    let plan = &submission.plan;
    let meta = meta(submission, given);
    let large_input = meta.large_start_sha256.as_ref().map(|_| Record::Value(plan.input.clone()));
    let mut payloads = vec![(Key::Meta, Record::Meta(Box::new(meta)))];
    payloads.extend(submission.outgoing.iter().map(|(id, message)| {
        let outgoing = Outgoing { at: given.now, message: message.clone() };
        (Key::Outgoing(id.clone()), Record::Outgoing(outgoing))
    }));
    payloads.extend(definitions(submission));
    let records_sha256 = RecordsDigest::of(&payloads);
    payloads.extend(large_input.map(|input| (Key::Input(0), input)));
    let names: Vec<StepId> =
        plan.steps.iter().chain(&plan.finally).map(|step| step.id.clone()).collect();
    payloads.extend(chunks(&names, LIST_CHUNK, Key::Order));
    if names.len() > ROOTS_CHUNK {
        let roots = plan.steps.iter().filter(|step| step.needs.is_empty());
        let roots: Vec<StepId> = roots.map(|step| step.id.clone()).collect();
        payloads.extend(chunks(&roots, ROOTS_CHUNK, Key::Roots));
    }
    payloads.extend(submission.inherited.iter().flat_map(|inherited| inherited.records()));
    let mut changes = vec![Change::TaskSubmitted {
        kind: plan.kind.clone(),
        owner: plan.owner.clone().unwrap_or_else(|| submission.submitted_by.account()),
        steps: u32::try_from(plan.steps.len()).expect("the step count is limited"),
        plan_sha256: submission.sha256.clone(),
        records_sha256,
    }];
    let is_sensitive = plan.steps.iter().chain(&plan.finally).any(StepPlan::is_sensitive);
    changes.extend(is_sensitive.then(|| LineageChange::MarkedSensitive.into()));
    changes.extend(submission.result_to.clone().map(Change::ResultRequested));
    changes.extend(submission.inherited.iter().flat_map(|it| it.lineage_changes()));
    changes.extend(inherited_work(submission).map(|work| {
        let inherited_sha256 = Some(digest(work));
        Change::EffectsSuperseded(EffectsSuperseded {
            inherited_sha256,
            ..EffectsSuperseded::default()
        })
    }));
    if let Some(reason) = submission.inherited.as_ref().and_then(|it| it.cancelled.clone()) {
        let (reason, mode) = (Some(reason), StopMode::Halt);
        changes.push(Change::StopRequested { reason, mode, plan_sha256: None });
    }
    Ok(Decision { changes, payloads })
}

fn inherited_work(submission: &Submission) -> Option<&Superseded> {
    submission.inherited.as_ref()?.superseded()
}

/// Rejects a child task if one of its ancestors is ending or held.
fn require_open_parents(view: &View, submission: &Submission) -> Result<(), DecideError> {
    let Some(parent) = &submission.parent else { return Ok(()) };
    view.require(parent.ancestors.iter().cloned().map(Key::AncestorGate))?;
    for task in &parent.ancestors {
        let why = match view.get(&Key::AncestorGate(task.clone()))? {
            Some(Record::Gate(gate)) if gate.closed => match parent.stops_parent(task) {
                true => "ending",
                false => continue,
            },
            Some(Record::Gate(gate)) if !gate.holds.is_empty() => "held",
            _ => continue,
        };
        return Err(CommandRejection::ParentNotOpen(task.clone(), why).into());
    }
    Ok(())
}

/// Returns the body's digest if there is an idempotency key, to detect reuse with another body.
fn keyed_sha256(submission: &Submission) -> Option<String> {
    submission.idempotency_key.as_ref().map(|_| submission.sha256.clone())
}

fn chunks(names: &[StepId], size: usize, key: fn(u32) -> Key) -> Vec<(Key, Record)> {
    (0..).zip(names.chunks(size)).map(|(n, part)| (key(n), Record::Names(part.to_vec()))).collect()
}

fn meta(submission: &Submission, given: &DecisionContext) -> Meta {
    let plan = &submission.plan;
    let is_large = crate::json::large_bytes(&plan.input) > 0;
    Meta {
        kind: plan.kind.clone(),
        goal: plan.goal.clone(),
        input: if is_large { Value::Null } else { plan.input.clone() },
        large_start_sha256: is_large.then(|| start_digest(&plan.kind, &plan.input)),
        owner: plan.owner.clone().unwrap_or_else(|| submission.submitted_by.account()),
        submitted_by: submission.submitted_by.clone(),
        viewers: viewers(plan),
        operators: plan.operators.clone(),
        approvers: plan.approvers.clone(),
        senders: senders(plan),
        ceiling: submission.ceiling.clone(),
        lease: plan.lease.clone(),
        approve: plan.approve.clone(),
        labels: plan.labels.clone(),
        parent: submission.parent.clone(),
        idempotency_key: submission.idempotency_key.clone(),
        body_sha256: keyed_sha256(submission),
        created_at: given.now,
        plan_dir: submission.plan_dir.clone(),
        complete_when: plan.complete_when.clone(),
        output: plan.output.clone(),
        wait_for_handlers: plan.wait_for_handlers,
        flow: plan.flow.clone(),
        inherited_results: submission.inherited.as_ref().map_or(0, |it| it.last_result()),
        artifacts: plan.artifacts.clone(),
        deadline: plan.deadline,
        retention: plan.retention.unwrap_or(submission.retention),
        finally: plan.finally.iter().map(|step| step.id.clone()).collect(),
        traceparent: submission.traceparent.clone(),
        forked_from: submission.inherited.as_ref().and_then(|it| it.forked_from.clone()),
        workspace: submission.inherited.as_ref().and_then(|it| it.workspace.clone()),
    }
}

/// Returns the task's viewers, including the approvers of its steps, who must see what they
/// approve.
fn viewers(plan: &Plan) -> Vec<Principal> {
    let mut viewers = plan.viewers.clone();
    for approver in plan
        .steps
        .iter()
        .filter_map(StepPlan::approval_request)
        .flat_map(|request| request.approvers())
    {
        let named = [&viewers, &plan.operators, &plan.approvers];
        if !approver.is_end_user() && !named.into_iter().any(|named| named.contains(approver)) {
            viewers.push(approver.clone());
        }
    }
    viewers
}

fn senders(plan: &Plan) -> Vec<Principal> {
    let signal_waits = plan
        .steps
        .iter()
        .filter_map(StepPlan::approval_request)
        .filter(|request| request.is_signal);
    let senders: BTreeSet<&Principal> =
        signal_waits.flat_map(|request| request.approvers()).collect();
    senders.into_iter().cloned().collect()
}

/// Turns planned steps into definitions, needs and dependents.
fn definitions(submission: &Submission) -> Vec<(Key, Record)> {
    let plan = &submission.plan;
    let outer = submission.parent.as_ref().map_or(&[][..], |parent| &parent.guards);
    let mut guards = guards::guards_of(&plan.steps, outer, |_| None);
    let mut records = Vec::new();
    for (steps, finally) in [(&plan.steps, false), (&plan.finally, true)] {
        let counts: BTreeMap<&StepId, u32> =
            steps.iter().map(|step| (&step.id, count(step.needs.len()))).collect();
        let dependents = graph::dependents(steps);
        for step in steps {
            let waiting: Vec<Dependent> = dependents
                .get(&step.id)
                .into_iter()
                .flatten()
                .map(|id| Dependent {
                    step: id.clone(),
                    needs: counts.get(id).copied().unwrap_or(0),
                    tolerant: submission
                        .named_in_if
                        .get(id)
                        .is_some_and(|named| named.contains(&step.id)),
                })
                .collect();
            let templated = submission.templated.contains(&step.id);
            let redo = redo_set(steps, step);
            let base = Definition {
                needs_count: count(step.needs.len()),
                finally,
                redo,
                templated,
                effects_allowed: submission.ceiling.effects.clone(),
                approve: plan.approve.clone(),
                inherits: submission.inherited.as_deref().is_some_and(|it| it.knows(&step.id)),
                guards: guards.remove(&step.id).unwrap_or_default(),
                follows_rerun: inherited_work(submission).is_some(),
                ..Definition::new(step.clone())
            };
            records.extend(definition_records(base, &step.needs, waiting));
        }
    }
    records
}

/// Returns a step's records: its definition, its needs and any dependents that do not fit inline.
pub(crate) fn definition_records(
    mut definition: Definition,
    needs: &[StepId],
    mut dependents: Vec<Dependent>,
) -> Vec<(Key, Record)> {
    let id = definition.plan.id.clone();
    let further = dependents.split_off(dependents.len().min(DEPENDENTS_CHUNK));
    definition.dependents = dependents;
    definition.dependents_chunks = count(further.len().div_ceil(DEPENDENTS_CHUNK));
    let mut records = vec![(Key::Definition(id.clone()), Record::Definition(Box::new(definition)))];
    for (chunk, part) in (0..).zip(needs.chunks(LIST_CHUNK)) {
        records.push((Key::Needs(id.clone(), chunk), Record::Names(part.to_vec())));
    }
    for (chunk, part) in (0..).zip(further.chunks(DEPENDENTS_CHUNK)) {
        let key = Key::Dependents(id.clone(), chunk);
        records.push((key, Record::Dependents(part.to_vec())));
    }
    records
}

/// Returns the steps that a `redo` reruns, each with the number of its needs among them.
pub(crate) fn redo_set(steps: &[StepPlan], step: &StepPlan) -> Vec<(StepId, u32)> {
    let Some(OnFailure::Redo { step: from, .. }) = &step.on_failure else {
        return Vec::new();
    };
    let set = graph::between(steps, from, &step.id);
    let within: BTreeSet<&StepId> = set.iter().collect();
    let needs: BTreeMap<&StepId, &Vec<StepId>> =
        steps.iter().map(|step| (&step.id, &step.needs)).collect();
    set.iter()
        .map(|id| {
            let inner = needs
                .get(id)
                .map_or(0, |needs| needs.iter().filter(|need| within.contains(need)).count());
            (id.clone(), count(inner))
        })
        .collect()
}

fn count(number: usize) -> u32 {
    u32::try_from(number).expect("the step count is limited")
}
