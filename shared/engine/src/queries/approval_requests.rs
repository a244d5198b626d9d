//! Reads pending approval and input requests, and a caller's inbox.

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::ids::StepId;
use standfast_domain::queries::repeats::{EarlierEffects, earlier_effects};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::rules::{
    approval_request_content, holds_after_end, is_for_staff, names_approvers,
};
use standfast_domain::state::hold::{Hold, HoldReason};
use standfast_domain::state::record::{
    ApprovalRequestState, Definition, Key, Record, StepState, StepStatus, WORKSPACE_DIFF,
};
use standfast_domain::state::view::View;

use crate::blobs::BlobStore;
use crate::queries::access::may_see;
use crate::queries::children::blocked_descendants;
use crate::queries::listing::filter::{HoldFilter, TaskFilter};
use crate::queries::listing::holds::{held_page, is_for};
use crate::queries::records::{TaskRecords, read_definition, read_record, read_task_records};
use crate::queries::step_status::open_hold;
use crate::queries::summary::{BlockedChildren, TaskSummary};
use crate::{Engine, RequestError};

/// A step's pending approval or input request.
pub struct PendingApprovalRequest {
    /// The task with the request, which may be a descendant of the one that was queried.
    pub records: TaskRecords,
    pub definition: Definition,
    pub hold: Hold,
    /// The digest, quorum and votes.
    pub state: ApprovalRequestState,
    /// The content that the digest covers.
    pub content: Value,
    /// The keys of the step's side effects that an earlier run has confirmed.
    pub confirmed_effects: Vec<String>,
    /// Like a non-empty `confirmed_effects`, but false if their requests are known to differ.
    pub is_repeated: bool,
    /// The keys of abandoned effects that the step would retry, wait for or be held for.
    pub related_effects: Vec<String>,
    /// Whether it addresses the caller, who may then see its sensitive values.
    pub is_for_caller: bool,
}

impl PendingApprovalRequest {
    /// Identifies the request. Its digest alone is also that of an equal request in another task.
    pub fn id(&self) -> String {
        let TaskRecords { task, header, .. } = &self.records;
        let parts = (task, header.created_at, &self.definition.plan.id, &self.state.digest);
        standfast_domain::canonical::digest_of(&parts)
    }

    /// Returns true if the caller has yet to answer it, and may.
    pub async fn awaits(&self, engine: &Engine, caller: &Identity) -> Result<bool, RequestError> {
        let is_owner = |view: &View| {
            Ok(view.owner()?.all_owners(view.meta()?).any(|it| caller.is_addressed_by(it)))
        };
        Ok(self.is_for_caller
            && self.records.header.phase.allows(self.definition.step_group())
            && !self.state.has_vote_of(&caller.principal)
            && !(self.state.without_owner && engine.query(&self.records.task, is_owner).await?))
    }
}

/// A hold that the caller can answer.
pub struct InboxEntry {
    /// The step, unless the whole task is on hold.
    pub step: Option<StepId>,
    pub hold: Hold,
    /// The approval or input request, if the hold has one.
    pub approval_request: Option<PendingApprovalRequest>,
}

/// Reads the pending request of a step, or else the first one among its descendants.
#[boxed]
pub async fn step_approval_request(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    step: &StepId,
) -> Result<PendingApprovalRequest, RequestError> {
    let definition = read_definition(engine, &base.task, step).await?;
    let state = match read_record(engine, &base.task, Key::Step(step.clone())).await? {
        Some(Record::Step(state)) => state,
        _ => StepState::pending(0),
    };
    let found = match own_approval_request(engine, caller, base, &definition, &state).await? {
        None if state.children.is_some() => {
            let blocked = blocked_descendants(engine, &base.task, step).await?;
            descendant_approval_request(engine, caller, &blocked).await?
        }
        own => own,
    };
    found.ok_or_else(|| {
        RequestError::NotApplicable(format!("step `{step}` is not waiting for approval or input"))
    })
}

/// The workspace changes that are evidence for a request.
#[derive(Default)]
pub struct EvidenceDiffs {
    /// The diffs by step, oldest first.
    pub diffs: Vec<(StepId, String)>,
    /// Whether there are earlier changes that they omit.
    pub has_earlier_changes: bool,
}

/// Reads the workspace diffs that are evidence for a request.
#[boxed]
pub async fn evidence_diffs(
    engine: &Engine,
    blobs: &BlobStore,
    approval_request: &PendingApprovalRequest,
) -> Result<EvidenceDiffs, RequestError> {
    let (task, mut evidence) = (&approval_request.records.task, EvidenceDiffs::default());
    if approval_request.state.artifacts.is_empty() {
        return Ok(evidence);
    }
    // The request's task header was read before its step, and may lack the last change.
    let Some(Record::Header(header)) = read_record(engine, task, Key::Header).await? else {
        return Ok(evidence);
    };
    let head = header.workspace.unwrap_or_default();
    for step in head.changed_by {
        if let Some(sha256) =
            approval_request.state.artifacts.get(&format!("{step}/{WORKSPACE_DIFF}"))
        {
            let diff = blobs.get(&format!("{task}/{sha256}")).await?;
            evidence.diffs.push((step, String::from_utf8_lossy(&diff).into_owned()));
            evidence.has_earlier_changes = head.has_earlier_changes;
        }
    }
    Ok(evidence)
}

/// Returns a page of matching tasks with the holds that the caller can answer, and the next
/// position.
#[boxed]
pub async fn read_inbox(
    engine: &Engine,
    caller: &Identity,
    filter: &TaskFilter,
    reasons: &[HoldReason],
    from: Option<String>,
    limit: usize,
) -> Result<(Vec<(TaskRecords, Vec<InboxEntry>)>, Option<String>), RequestError> {
    let answerable = reasons.iter().copied().filter(|reason| reason.facts().ended_by.is_none());
    let holds = HoldFilter { reasons: answerable.collect(), older_ms: 0, as_of: None };
    let from = from.unwrap_or_default();
    let (tasks, next) =
        held_page(engine, caller, filter, &holds, Some(caller), from, limit).await?;
    let mut page = Vec::new();
    for summary in tasks {
        let mut entries = inbox_entries(engine, caller, &summary).await?;
        entries.retain(|entry| reasons.contains(&entry.hold.reason));
        page.push((summary.records, entries));
    }
    Ok((page, next))
}

async fn inbox_entries(
    engine: &Engine,
    caller: &Identity,
    summary: &TaskSummary,
) -> Result<Vec<InboxEntry>, RequestError> {
    let base = &summary.records;
    let mut items = Vec::new();
    let item = |step: Option<&StepId>, hold: &Hold, approval_request| InboxEntry {
        step: step.cloned(),
        hold: hold.clone(),
        approval_request,
    };
    if base.header.state.is_final() {
        let holds = engine.query(&base.task, holds_after_end).await?;
        return Ok(holds.iter().map(|(step, hold)| item(Some(step), hold, None)).collect());
    }
    let own = base.gate.holds.iter().filter(|hold| is_for(caller, base, hold));
    items.extend(own.map(|hold| item(None, hold, None)));
    for live in &summary.active_steps {
        let open = open_hold(&base.header.phase, live.step_group, &live.state);
        let Some(hold) = open.filter(|hold| is_for(caller, base, hold)) else { continue };
        let approval_request = match live.state.ask {
            Some(_) => {
                let definition = read_definition(engine, &base.task, &live.step).await?;
                own_approval_request(engine, caller, base, &definition, &live.state).await?
            }
            None => None,
        };
        if approval_request.as_ref().is_none_or(|it| it.is_for_caller) {
            items.push(item(Some(&live.step), hold, approval_request));
        }
    }
    Ok(items)
}

/// Reads the first request among a step's descendants that the caller may see.
pub(crate) async fn descendant_approval_request(
    engine: &Engine,
    caller: &Identity,

    below: &BlockedChildren,
) -> Result<Option<PendingApprovalRequest>, RequestError> {
    let Some(first) = below.approval_requests.iter().find(|it| may_see(caller, &it.records.meta))
    else {
        return Ok(None);
    };
    let definition = read_definition(engine, &first.records.task, &first.step).await?;
    own_approval_request(engine, caller, &first.records, &definition, &first.state).await
}

/// Reads a step's own pending request, if any.
pub(crate) async fn own_approval_request(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,

    definition: &Definition,
    state: &StepState,
) -> Result<Option<PendingApprovalRequest>, RequestError> {
    let (StepStatus::Held { hold }, Some(request)) = (&state.status, &state.ask) else {
        return Ok(None);
    };
    if !matches!(hold.reason, HoldReason::Approval | HoldReason::Input) {
        return Ok(None);
    }
    let step = &definition.plan.id;
    let (description, input) = (Key::Description(step.clone(), state.round), state.input_key(step));
    let keys = [description.clone()].into_iter().chain(input.clone()).collect();
    let mut found = read_task_records(engine, &base.task, keys).await?;
    let mut value = |key: &Key| match found.remove(key) {
        Some(Record::Value(value)) => Some(value),
        _ => None,
    };
    let input = input.and_then(|key| value(&key));
    let input = input.as_ref().unwrap_or(&definition.plan.with);
    let has_earlier_effects = state.effects > 0 || definition.plan.effect.is_some();
    let mut earlier = match has_earlier_effects {
        true => engine.query(&base.task, |view| earlier_effects(view, definition, input)).await?,
        false => EarlierEffects::default(),
    };
    if definition.plan.once().is_some() {
        earlier.add_once(engine.once_verdict(&base.task, step).await?);
    }
    let own =
        definition.plan.approval_request().map(|request| request.card.clone()).unwrap_or_default();
    let description = value(&description).unwrap_or(own);
    let content = approval_request_content(
        definition,
        request,
        input,
        &description,
        state.input_modified_by(),
    );
    let is_named = names_approvers(definition, request, hold, &base.meta);
    let may_decide = caller.has_link || !is_for_staff(&caller.principal, hold.reason, is_named);
    Ok(Some(PendingApprovalRequest {
        is_for_caller: may_decide && may_see(caller, &base.meta) && is_for(caller, base, hold),
        records: base.clone(),
        definition: definition.clone(),
        hold: Hold::clone(hold),
        state: ApprovalRequestState::clone(request),
        content,
        confirmed_effects: earlier.keys,
        is_repeated: earlier.is_repeated,
        related_effects: earlier.related,
    }))
}
