//! Derives index entries from records. A commit writes only the entries that changed.
//!
//! Entries are hints: readers must check the record before acting.

mod functions;
mod lineage;

pub use self::functions::{build_range, function_entry, parse_function_member};
use crate::canonical::digest_hex;
use crate::ids::{Principal, Queue, StepId, TaskId, Tenant};
use crate::rules::TimerKind;
use crate::state::evolve::header_follow_up;
use crate::state::hold::{Hold, HoldReason, SignalName};
use crate::state::record::{
    ChildrenState, Claim, ClaimRequestId, Header, Key, Meta, Ownership, Phase, Record, StepState,
    StepStatus,
};
use crate::time::{Span, Time};

/// The index of timers, by due time.
pub const TIMERS: &str = "timers";
/// The index of steps and tasks that need a follow-up.
pub const WORK: &str = "work";
/// The index of live claims by task and step, each with its expiry. It is separate from the timers,
/// because expiring a claim takes more checks than the time.
pub const CLAIMS: &str = "claims";
/// The index of live claims by request ID, for claim requests that named no step.
pub const CLAIM_REQUESTS: &str = "claim-requests";
/// The index of steps that have open child tasks.
pub const CHILDREN: &str = "children";
/// The index of steps that wait for a signal, by the digest of its name and key.
pub const SIGNALS: &str = "signals";
/// The number of hex digits of a signal's digest in an entry. Readers check the step itself.
const SIGNAL_DIGEST_CHARS: usize = 32;
/// The index of child notices that the parent has not processed yet.
pub const INBOX: &str = "inbox";
/// The index of committed messages that are still to be sent, by age.
pub const OUTBOX: &str = "outbox";
/// The index of pending webhook deliveries, by the time of the next attempt.
pub const DELIVERIES: &str = "deliveries";
/// The index of all holds that need an answer.
pub const ANSWERABLE_HOLDS: &str = "asked";
/// The index of holds without an addressee, which a task's owner and operators answer.
pub const OPERATOR_HOLDS: &str = "asked-operators";
/// The index of the holds that name any group.
pub const GROUP_HOLDS: &str = "asked-groups";
/// The index of the current generation of each chain of continuations, by its first task.
pub const CHAINS: &str = "chains";
/// The index of all generations of each chain, including replaced ones. Members are as in
/// [`CHAINS`]. It also lists the turns of each conversation, by its mailbox.
pub const GENERATIONS: &str = "generations";
/// The index of open detached tasks by the chains whose later generations have started them.
pub const DETACHED: &str = "detached";
/// The index of open and failed tasks by the other tasks whose budgets and ledgers they use.
pub const DEPENDENTS: &str = "dependents";
/// The index of ready functions that only some builds may claim. Members are as in [`held_index`].
pub const RESTRICTED: &str = "restricted";
/// The index of open functions that have made a call, by build.
pub const FUNCTIONS: &str = "functions";
/// The index of tasks with sensitive values, by their conversation, chain or root.
pub const SENSITIVE: &str = "sensitive";
/// The index of all tasks by age.
pub const TASKS: &str = "tasks";
/// How long prewritten records are kept if their submission never creates the task.
pub const CREATION_GRACE: Span = Span::from_secs(60 * 60);
/// Separates the parts of a member; no name contains it.
pub const SEPARATOR: &str = "|";
/// How the name of every [`ready_index`] starts.
pub const READY_PREFIX: &str = "ready:";
/// How the name of every [`held_index`] starts.
pub const HELD_PREFIX: &str = "held:";

/// One entry: an index's name and a member.
pub type IndexEntry = (String, String);

/// Returns the index of ready steps of a queue.
pub fn ready_index(queue: &Queue) -> String {
    [READY_PREFIX, queue.as_str()].concat()
}

/// Returns the index of a queue's steps that are waiting for a limit. Members are as in
/// [`ready_index`].
pub fn throttled_index(queue: &Queue) -> String {
    ["throttled:", queue.as_str()].concat()
}

/// Returns the index of a queue's ready steps that may start out of order. A member is a
/// [group](crate::flow::Rank::group), a separator and a member of [`ready_index`].
pub fn ranked_index(queue: &Queue) -> String {
    ["ranked:", queue.as_str()].concat()
}

/// Returns the index of the tasks that a principal owns.
pub fn owner_index(owner: &Principal) -> String {
    format!("owner:{owner}")
}

/// Returns the index of the tasks that a principal can see but does not own.
pub fn viewer_index(principal: &Principal) -> String {
    format!("sees:{principal}")
}

/// Returns the index of a tenant's tasks.
pub fn tenant_index(tenant: &Tenant) -> String {
    format!("tenant:{tenant}")
}

/// Formats a time so that string order is chronological: 15 digits, with negative times as zero.
pub fn time_key(time: Time) -> String {
    const DIGITS: usize = 15;
    let (mut digits, mut rest) = ([b'0'; DIGITS], time.0.max(0));
    for digit in digits.iter_mut().rev() {
        *digit += u8::try_from(rest % 10).expect("one digit");
        rest /= 10;
    }
    match rest {
        0 => digits.map(char::from).iter().collect(),
        _ => time.0.to_string(), // beyond the year 30,000
    }
}

/// Formats a member of [`TASKS`] and of the filters' indexes.
pub fn task_member(created_at: Time, task: &TaskId) -> String {
    [time_key(created_at).as_str(), task.as_str()].join(SEPARATOR)
}

/// Parses a member of [`TASKS`] and of the filters' indexes.
pub fn parse_task_member(member: &str) -> Option<(Time, TaskId)> {
    let (time, task) = member.split_once(SEPARATOR)?;
    Some((Time(time.parse().ok()?), TaskId::parse(task).ok()?))
}

/// An entry of [`TIMERS`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimerEntry {
    pub due: Time,
    pub task: TaskId,
    /// `None` for a timer of the task itself.
    pub step: Option<StepId>,
    pub kind: TimerKind,
}

impl TimerEntry {
    /// Formats the member.
    pub fn member(&self) -> String {
        let step = self.step.as_ref().map_or("", StepId::as_str);
        let (due, kind) = (time_key(self.due), self.kind.as_str());
        [due.as_str(), self.task.as_str(), step, kind].join(SEPARATOR)
    }

    /// Parses a member.
    pub fn parse(member: &str) -> Option<Self> {
        let mut parts = member.split(SEPARATOR);
        let due = Time(parts.next()?.parse().ok()?);
        let task = TaskId::parse(parts.next()?).ok()?;
        let step = match parts.next()? {
            "" => None,
            step => Some(StepId::new(step).ok()?),
        };
        let word = parts.next()?;
        let kind = TimerKind::ALL.into_iter().find(|kind| kind.as_str() == word)?;
        Some(Self { due, task, step, kind })
    }
}

/// Formats a member of a ready index.
pub fn ready_member(since: Time, task: &TaskId, step: &StepId) -> String {
    [time_key(since).as_str(), task.as_str(), step.as_str()].join(SEPARATOR)
}

/// Parses a member of a ready index.
pub fn parse_ready_member(member: &str) -> Option<(Time, TaskId, StepId)> {
    let (time, rest) = member.split_once(SEPARATOR)?;
    let (task, step) = rest.split_once(SEPARATOR)?;
    Some((Time(time.parse().ok()?), TaskId::parse(task).ok()?, StepId::new(step).ok()?))
}

/// An entry of [`CLAIMS`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimEntry {
    pub task: TaskId,
    pub step: StepId,
    /// When it expires unless renewed; a renewal writes another entry.
    pub expires_at: Time,
}

impl ClaimEntry {
    /// Formats the member. It sorts by task, then by step.
    pub fn member(&self) -> String {
        let Self { task, step, expires_at } = self;
        [task.as_str(), step.as_str(), time_key(*expires_at).as_str()].join(SEPARATOR)
    }

    /// Parses a member.
    pub fn parse(member: &str) -> Option<Self> {
        let mut parts = member.split(SEPARATOR);
        let task = TaskId::parse(parts.next()?).ok()?;
        let step = StepId::new(parts.next()?).ok()?;
        let expires_at = Time(parts.next()?.parse().ok()?);
        Some(Self { task, step, expires_at })
    }
}

/// Formats a member of [`CLAIM_REQUESTS`]. An ID never contains the separator.
pub fn claim_request_member(id: &str, task: &TaskId, step: &StepId) -> String {
    [id, task.as_str(), step.as_str()].join(SEPARATOR)
}

/// Returns the exclusive bounds of a request's members.
pub fn claim_request_range(id: &str) -> (String, String) {
    let next = char::from(SEPARATOR.as_bytes()[0] + 1);
    ([id, SEPARATOR].concat(), format!("{id}{next}"))
}

/// Parses a member of [`CLAIM_REQUESTS`], if it belongs to the request `id`.
pub fn parse_claim_request_member(member: &str, id: &str) -> Option<(TaskId, StepId)> {
    let (task, step) = member.strip_prefix(id)?.strip_prefix(SEPARATOR)?.split_once(SEPARATOR)?;
    Some((TaskId::parse(task).ok()?, StepId::new(step).ok()?))
}

/// Formats a member of [`WORK`].
pub fn step_member(task: &TaskId, step: Option<&StepId>) -> String {
    [task.as_str(), step.map_or("", StepId::as_str)].join(SEPARATOR)
}

/// Parses a member of [`WORK`].
pub fn parse_step_member(member: &str) -> Option<(TaskId, Option<StepId>)> {
    let (task, step) = member.split_once(SEPARATOR)?;
    let step = match step {
        "" => None,
        step => Some(StepId::new(step).ok()?),
    };
    Some((TaskId::parse(task).ok()?, step))
}

/// Formats a member of [`INBOX`]. It sorts by parent.
pub fn notice_member(parent: &TaskId, child: &TaskId) -> String {
    [parent.as_str(), child.as_str()].join(SEPARATOR)
}

/// Parses a member of [`INBOX`] into the parent and the child.
pub fn parse_notice_member(member: &str) -> Option<(TaskId, TaskId)> {
    let (parent, child) = member.split_once(SEPARATOR)?;
    Some((TaskId::parse(parent).ok()?, TaskId::parse(child).ok()?))
}

/// Returns the exclusive bounds of the members whose first part is `prefix`.
pub fn prefix_range(prefix: &str) -> (String, String) {
    let next = char::from(SEPARATOR.as_bytes()[0] + 1);
    (format!("{prefix}{SEPARATOR}"), format!("{prefix}{next}"))
}

/// Parses the linked task, which is the last part, from a member of an index such as [`CHAINS`].
pub fn parse_linked_task(member: &str) -> Option<TaskId> {
    TaskId::parse(member.rsplit(SEPARATOR).next()?).ok()
}

/// Formats a member of [`OUTBOX`] and of [`DELIVERIES`].
pub fn outbox_member(at: Time, task: &TaskId, id: &str) -> String {
    [time_key(at).as_str(), task.as_str(), id].join(SEPARATOR)
}

/// Parses a member of [`OUTBOX`] or [`DELIVERIES`] into its time, task and message ID.
pub fn parse_outbox_member(member: &str) -> Option<(Time, TaskId, String)> {
    let (time, rest) = member.split_once(SEPARATOR)?;
    let (task, id) = rest.split_once(SEPARATOR)?;
    Some((Time(time.parse().ok()?), TaskId::parse(task).ok()?, id.to_owned()))
}

/// Formats a member of [`SIGNALS`]: the signal's prefix, the task and the step.
pub fn signal_member(signal: &SignalName, task: &TaskId, step: &StepId) -> String {
    [signal_prefix(signal).as_str(), task.as_str(), step.as_str()].join(SEPARATOR)
}

/// Returns the member prefix shared by all steps that wait for the same signal.
pub fn signal_prefix(signal: &SignalName) -> String {
    digest_hex(&serde_json::json!(signal))[..SIGNAL_DIGEST_CHARS].to_owned()
}

/// Parses the task from a member of [`SIGNALS`].
pub fn parse_signal_member(member: &str) -> Option<TaskId> {
    TaskId::parse(member.split(SEPARATOR).nth(1)?).ok()
}

/// Returns the index of open holds of a reason.
pub fn held_index(reason: HoldReason) -> String {
    format!("{HELD_PREFIX}{reason}")
}

/// Formats a member of a [`held_index`]. `step` is `None` for a task-level hold.
pub fn held_member(since: Time, task: &TaskId, step: Option<&StepId>) -> String {
    let step = step.map_or("", StepId::as_str);
    [time_key(since).as_str(), task.as_str(), step].join(SEPARATOR)
}

/// Parses a member of a [`held_index`].
pub fn parse_held_member(member: &str) -> Option<(Time, TaskId, Option<StepId>)> {
    let (time, rest) = member.split_once(SEPARATOR)?;
    let (task, step) = parse_step_member(rest)?;
    Some((Time(time.parse().ok()?), task, step))
}

/// Returns the index of the holds that name a principal.
pub fn approver_index(principal: &Principal) -> String {
    format!("asked:{principal}")
}

fn held_entries(task: &TaskId, step: Option<&StepId>, hold: &Hold, entries: &mut Vec<IndexEntry>) {
    let member = held_member(hold.since, task, step);
    let mut indexes = vec![held_index(hold.reason)];
    if hold.reason.facts().ended_by.is_none() {
        indexes.push(ANSWERABLE_HOLDS.to_owned());
        indexes.extend(hold.asked.iter().map(approver_index));
        indexes.extend(hold.asked.is_empty().then(|| OPERATOR_HOLDS.to_owned()));
        indexes.extend(hold.asked.iter().any(Principal::is_group).then(|| GROUP_HOLDS.to_owned()));
    }
    for entry in indexes.into_iter().map(|index| (index, member.clone())) {
        if !entries.contains(&entry) {
            entries.push(entry);
        }
    }
}

/// Returns all index entries of a record. A claimed step must not be in a ready index; staging the
/// claim removes it (see [`crate::commit::stage`]).
pub fn entries(task: &TaskId, key: &Key, record: &Record) -> Vec<IndexEntry> {
    let mut entries = Vec::new();
    match record {
        Record::Header(header) => header_entries(task, header, &mut entries),
        Record::Meta(meta) => meta_entries(task, meta, &mut entries),
        Record::Owner(owner) => owner_entries(task, owner, &mut entries),
        Record::Step(state) if let Key::Step(step) = key => {
            step_entries(task, step, state, &mut entries);
        }
        Record::Claim(claim) if let Key::Claim(step) = key => {
            claim_entries(task, step, claim, &mut entries);
        }
        Record::Value(value) if *key == Key::Prewrite => {
            let at = Time(value["at"].as_i64().unwrap_or(0));
            timer(task, None, TimerKind::Creation, at.after(CREATION_GRACE), &mut entries);
        }
        Record::Outgoing(outgoing) => match key {
            Key::Outgoing(id) => {
                entries.push((OUTBOX.to_owned(), outbox_member(outgoing.at, task, id)));
            }
            Key::Delivery(id) => {
                entries.push((DELIVERIES.to_owned(), outbox_member(outgoing.at, task, id)));
            }
            _ => {}
        },
        Record::Notice(notice) => {
            entries.push((INBOX.to_owned(), notice_member(&notice.parent, task)));
        }
        Record::Gate(gate) => {
            gate.holds.iter().for_each(|hold| held_entries(task, None, hold, &mut entries));
        }
        Record::Lease(lease) => {
            if let Some(due) = lease.strikes_at() {
                timer(task, None, TimerKind::Lease, due, &mut entries);
            }
        }
        Record::Names(_)
        | Record::Step(_)
        | Record::Claim(_)
        | Record::Definition(_)
        | Record::Dependents(_)
        | Record::Value(_)
        | Record::Payload(_)
        | Record::Blob(_)
        | Record::Artifacts(_)
        | Record::Failure(_)
        | Record::Log(_)
        | Record::Effects(_)
        | Record::Confirmation(_)
        | Record::Children(_)
        | Record::Inherited(_)
        | Record::Forks(_)
        | Record::Published(_)
        | Record::Sources(_)
        | Record::Announcement(_)
        | Record::WorkspaceUpload(_)
        | Record::ResultQueues(_)
        | Record::Signals(_)
        | Record::ArtifactUpload(_)
        | Record::Superseded(_)
        | Record::Matched(_)
        | Record::Rewound(_)
        | Record::Ledger(_)
        | Record::Revision(_)
        | Record::UploadTotals(_) => {}
    }
    entries
}

fn claim_entries(task: &TaskId, step: &StepId, claim: &Claim, entries: &mut Vec<IndexEntry>) {
    if let Some(ClaimRequestId { id, indexed: true }) = &claim.request {
        entries.push((CLAIM_REQUESTS.to_owned(), claim_request_member(id, task, step)));
    }
    let entry = ClaimEntry { task: task.clone(), step: step.clone(), expires_at: claim.expires_at };
    entries.push((CLAIMS.to_owned(), entry.member()));
}

/// Like [`entries`], but omits the entries that a step has only while it is unclaimed.
pub fn entries_beside_claim(
    task: &TaskId,
    key: &Key,
    record: &Record,
    is_claimed: bool,
) -> Vec<IndexEntry> {
    let mut entries = entries(task, key, record);
    if let (Key::Step(step), Record::Step(state), true) = (key, record, is_claimed) {
        let startable = startable_entries(task, step, state);
        entries.retain(|entry| !startable.contains(entry));
    }
    entries
}

/// True if two versions of a header have the same entries, checked without formatting them. A
/// header changes with every event, but its entries rarely do. False for other records.
pub(crate) fn has_same_entries(before: Option<&Record>, now: Option<&Record>) -> bool {
    let (Some(Record::Header(before)), Some(Record::Header(now))) = (before, now) else {
        return false;
    };
    before.state == now.state
        && before.is_child == now.is_child
        && before.lineage == now.lineage
        && before.sensitive_in == now.sensitive_in
        && before.created_at == now.created_at
        && before.remove_at == now.remove_at
        && deadline_due(before) == deadline_due(now)
        && before.unresolved_since() == now.unresolved_since()
        && before.pending_start() == now.pending_start()
        && before.expires_at() == now.expires_at()
        && needs_follow_up(before) == needs_follow_up(now)
}

fn timer(
    task: &TaskId,
    step: Option<StepId>,
    kind: TimerKind,
    due: Time,
    entries: &mut Vec<IndexEntry>,
) {
    let entry = TimerEntry { due, task: task.clone(), step, kind };
    entries.push((TIMERS.to_owned(), entry.member()));
}

fn needs_follow_up(header: &Header) -> bool {
    let ended = matches!(header.phase, Phase::Ended { .. });
    header_follow_up(header).is_some()
        || (ended && header.has_stale_entries)
        || header.cascade.is_some()
        || (header.lineage().is_collecting && !ended)
}

/// Returns when a task's deadline timer fires. A paused task has none.
fn deadline_due(header: &Header) -> Option<Time> {
    header.deadline_at.filter(|_| !header.paused)
}

fn header_entries(task: &TaskId, header: &Header, entries: &mut Vec<IndexEntry>) {
    lineage::lineage_entries(task, header, entries);
    if !header.is_child && header.is_current_generation() {
        let state = format!("state:{}", header.state);
        entries.push((state, task_member(header.created_at, task)));
    }
    if let Some(since) = header.unresolved_since() {
        held_entries(task, None, &Hold::new(HoldReason::UncertainEffect, "", since), entries);
    }
    if needs_follow_up(header) {
        entries.push((WORK.to_owned(), step_member(task, None)));
    }
    if let Some(due) = deadline_due(header) {
        timer(task, None, TimerKind::Deadline, due, entries);
    }
    if let Some(due) = header.pending_start() {
        timer(task, None, TimerKind::Start, due, entries);
    }
    if let Some(due) = header.expires_at() {
        timer(task, None, TimerKind::Expiry, due, entries);
    }
    if let Some(due) = header.remove_at.filter(|_| !header.is_child) {
        timer(task, None, TimerKind::Remove, due, entries);
    }
}

fn meta_entries(task: &TaskId, meta: &Meta, entries: &mut Vec<IndexEntry>) {
    if meta.was_child() {
        return; // listed by its parent, or by its `Listing` record once detached
    }
    let member = task_member(meta.created_at, task);
    entries.push((TASKS.to_owned(), member.clone()));
    entries.push((format!("kind:{}", meta.kind), member.clone()));
    entries.extend(meta.submitted_by.tenant().map(|it| (tenant_index(&it), member.clone())));
    for named in meta.operators.iter().chain(&meta.approvers).chain(&meta.viewers) {
        entries.push((viewer_index(named), member.clone()));
    }
    for (name, value) in &meta.labels {
        entries.push((format!("label:{name}={value}"), member.clone()));
    }
}

/// Indexes a task for its owner. A submitter who is not the owner, and added approvers, are indexed
/// as viewers.
fn owner_entries(task: &TaskId, owner: &Ownership, entries: &mut Vec<IndexEntry>) {
    if owner.is_unlisted {
        return;
    }
    let member = task_member(owner.created_at, task);
    entries.push((owner_index(&owner.owner), member.clone()));
    if owner.submitted_by != owner.owner {
        entries.push((viewer_index(&owner.submitted_by), member.clone()));
    }
    for (name, value) in &owner.labels {
        entries.extend(value.iter().map(|value| (format!("label:{name}={value}"), member.clone())));
    }
    entries.extend(owner.asked.iter().map(|named| (viewer_index(named), member.clone())));
}

/// Returns the entries that a ready step has only while it is unclaimed: its position in the queue
/// and its queue timeout.
pub(crate) fn startable_entries(
    task: &TaskId,
    step: &StepId,
    state: &StepState,
) -> Vec<IndexEntry> {
    let StepStatus::Ready { since, queue } = &state.status else { return Vec::new() };
    let member = ready_member(*since, task, step);
    let mut entries = match state.flow.as_deref() {
        Some(flow) if flow.throttled_by.is_some() => vec![(throttled_index(queue), member)],
        // A step that a limit has woken has waited for a worker once already.
        Some(flow) if flow.resumed_by.is_some() || !flow.rank.is_default() => {
            let ranked = [flow.rank.group().as_str(), &member].join(SEPARATOR);
            vec![(ready_index(queue), member), (ranked_index(queue), ranked)]
        }
        Some(_) | None => vec![(ready_index(queue), member)],
    };
    entries.extend(state.start_by.filter(|_| !state.timer_suspended).map(|due| {
        let (step, kind) = (Some(step.clone()), TimerKind::Queue);
        (TIMERS.to_owned(), TimerEntry { due, task: task.clone(), step, kind }.member())
    }));
    entries
}

fn step_entries(task: &TaskId, step: &StepId, state: &StepState, entries: &mut Vec<IndexEntry>) {
    let own = Some(step.clone());
    entries.extend(startable_entries(task, step, state));
    entries.extend(function_entry(task, step, state));
    match &state.status {
        StepStatus::Ready { since, .. } => {
            if state.function.as_ref().is_some_and(|it| it.is_restricted()) {
                entries.push((RESTRICTED.to_owned(), held_member(*since, task, Some(step))));
            }
        }
        StepStatus::Retrying { at } => timer(task, own.clone(), TimerKind::Retry, *at, entries),
        StepStatus::Held { hold } => {
            held_entries(task, Some(step), hold, entries);
            if let Some(mut signal) = hold.signal.clone() {
                entries.push((SIGNALS.to_owned(), signal_member(&signal, task, step)));
                if hold.task_key.is_some() {
                    signal.key.clone_from(&hold.task_key);
                    entries.push((SIGNALS.to_owned(), signal_member(&signal, task, step)));
                }
            }
            if let Some(due) = hold.remind_at {
                timer(task, own.clone(), TimerKind::Remind, due, entries);
            }
            if let Some(due) = hold.due.filter(|_| !state.timer_suspended) {
                let due = state.recheck_at.map_or(due, |recheck_at| recheck_at.max(due));
                timer(task, own.clone(), TimerKind::Hold, due, entries);
            }
        }
        StepStatus::Pending if state.remaining == 0 => {
            entries.push((WORK.to_owned(), step_member(task, Some(step))));
        }
        StepStatus::Pending
        | StepStatus::Succeeded { .. }
        | StepStatus::Failed { .. }
        | StepStatus::Skipped { .. } => {}
    }
    let children = state.children.as_deref();
    if state.notifying_chunk.is_some() || children.is_some_and(ChildrenState::needs_work) {
        entries.push((WORK.to_owned(), step_member(task, Some(step))));
    }
    if children.is_some_and(|children| children.open() > 0) {
        entries.push((CHILDREN.to_owned(), step_member(task, Some(step))));
    }
    if let Some(give_up_at) = state.give_up_at.filter(|_| !state.timer_suspended)
        && matches!(state.status, StepStatus::Ready { .. } | StepStatus::Retrying { .. })
    {
        let due = state.recheck_at.map_or(give_up_at, |look_at| look_at.max(give_up_at));
        timer(task, own, TimerKind::GiveUp, due, entries);
    }
}

#[cfg(test)]
mod tests;
