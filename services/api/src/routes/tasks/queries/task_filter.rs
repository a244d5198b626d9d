//! What tasks are looked for by, checked, and how much one page of them may cost.

use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::time_key;
use standfast_domain::state::record::{Header, TaskState};
use standfast_domain::time::Time;
use standfast_engine::ports::BATCH_MAX;
use standfast_protocol::problem::Fault;
use standfast_protocol::tasks::TaskQuery;

use crate::middleware::cursor::CursorScope;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::TaskRecords;
use crate::routes::tasks::queries::task_summary;
use crate::views;

/// The word for holds of any reason.
const ANY: &str = "any";
/// Candidates that one page looks at: rare tasks behind a common filter come in short pages.
pub(crate) const CANDIDATES_MAX: usize = 2_000;
/// Candidates that are read at a time: a page that is full soon reads few in vain.
pub(crate) const CANDIDATES_PER_READ: usize = 250;
/// Step records that one page reads for counts and holds; a page ends early beyond that.
pub(crate) const STEPS_MAX: usize = 5_000;

/// What is listed.
pub(crate) struct TaskFilter {
    pub query: TaskQuery,
    /// Members at or below this are older than `created_after`.
    pub after: String,
    /// Members at or above this are not older than `created_before`.
    pub before: Option<String>,
    /// Where tasks are looked for by their holds: which.
    pub holds: Option<HoldFilter>,
    /// A text that a task must contain, in small letters.
    text: Option<String>,
    /// Whether only tasks are taken that may have a failure to be taken back.
    only_failed: bool,
    /// The list as its cursors know it.
    pub list: CursorScope,
}

/// Which open holds are looked for.
pub(crate) struct HoldFilter {
    pub reasons: Vec<HoldReason>,
    /// They have been open for so long, in milliseconds, …
    pub older_ms: u64,
    /// … at this time; without it, now.
    pub as_of: Option<Time>,
}

impl TaskFilter {
    /// Checks what is filtered by; `what` tells the list from others with the same filters, and
    /// `place` is what names the filters' own names begin with in faults.
    pub fn new(mut query: TaskQuery, what: &Value, place: &str) -> Result<Self, ApiError> {
        let mut faults = Vec::new();
        let mut bound = |name: &str, text: &Option<String>| match text.as_deref() {
            None => None,
            Some(text) => {
                let time = Time::parse_rfc3339(text);
                if time.is_none() {
                    let message = "expected a time such as `2026-11-29T16:20:00Z`".to_owned();
                    faults.push(Fault { pointer: format!("{place}{name}"), message });
                }
                time
            }
        };
        let after = bound("created_after", &query.created_after).map(time_key).unwrap_or_default();
        let before = bound("created_before", &query.created_before).map(time_key);
        let as_of = bound("as_of", &query.as_of);
        let reasons = reasons(query.waiting.as_deref());
        if reasons.is_empty() {
            let words: Vec<&str> = HoldReason::ALL.iter().map(|reason| reason.as_str()).collect();
            let message = format!("expected `{ANY}` or one of {}", words.join(", "));
            faults.push(Fault { pointer: format!("{place}waiting"), message });
        }
        match query.owner.as_deref().map(Principal::from_input).transpose() {
            Ok(owner) => query.owner = owner.map(|owner| owner.to_string()),
            Err(fault) => {
                let pointer = format!("{place}owner");
                faults.push(Fault { pointer, message: fault.to_string() });
            }
        }
        if as_of.is_some() && !query.by_holds() {
            let message = "requires `waiting` or `older_ms`".to_owned();
            faults.push(Fault { pointer: format!("{place}as_of"), message });
        }
        if !faults.is_empty() {
            return Err(bad_query(faults));
        }
        let mut labels = query.labels.clone();
        labels.sort();
        let state = query.state.map(|state| state.as_str());
        let waits = (&query.waiting, query.older_ms, as_of.map(time_key));
        let known = json!([what, state, query.kind, query.owner, labels, after, before, waits]);
        let older_ms = query.older_ms.unwrap_or_default();
        let holds = query.by_holds().then_some(HoldFilter { reasons, older_ms, as_of });
        let list = CursorScope::new(&known);
        Ok(Self { query, after, before, holds, text: None, only_failed: false, list })
    }

    /// Lets only tasks through that contain a text.
    pub fn containing(self, text: &str) -> Self {
        Self { text: Some(text.to_lowercase()), ..self }
    }

    /// Lets only tasks through in which a step has failed or is held, and that were not stopped.
    pub fn with_failures(self) -> Self {
        Self { only_failed: true, ..self }
    }

    /// Says how many step records it takes to look at a task that was found.
    pub fn cost(&self, base: &TaskRecords) -> usize {
        match self.only_failed {
            true => base.header.steps as usize,
            false => task_summary::summary_cost(base),
        }
    }
}

/// Names the reasons that a word stands for; none where it is not known.
fn reasons(word: Option<&str>) -> Vec<HoldReason> {
    let word = word.unwrap_or(ANY);
    let meant = |reason: &HoldReason| word == ANY || reason.as_str() == word;
    HoldReason::ALL.iter().copied().filter(meant).collect()
}

/// Checks all filters against what is stored now.
pub(crate) fn matches(filter: &TaskFilter, base: &TaskRecords) -> bool {
    let query = &filter.query;
    let state = views::task::state(base.header.state);
    query.state.is_none_or(|wanted| wanted == state)
        && query.kind.as_ref().is_none_or(|kind| kind == base.meta.kind.as_str())
        && query.owner.as_ref().is_none_or(|owner| owner == base.meta.owner.as_str())
        && query.labels.iter().all(|(name, value)| base.meta.labels.get(name) == Some(value))
        && filter.text.as_ref().is_none_or(|text| contains(base, text))
        && (!filter.only_failed || may_have_failures(&base.header))
}

fn may_have_failures(header: &Header) -> bool {
    let is_stopped = matches!(header.state, TaskState::Cancelling | TaskState::Cancelled);
    header.failed + header.blocked > 0 && !is_stopped
}

fn contains(base: &TaskRecords, text: &str) -> bool {
    let (id, kind, goal) = (base.task.as_str(), base.meta.kind.as_str(), base.meta.goal.as_str());
    let labels = base.meta.labels.values().map(String::as_str);
    [id, kind, goal].into_iter().chain(labels).any(|part| part.to_lowercase().contains(text))
}

/// Says how many entries of each partition's index the first round reads.
pub(crate) fn first_round_size(limit: usize) -> usize {
    (limit / 16 + 4).min(BATCH_MAX)
}

/// Refuses a query with all its faults.
pub(crate) fn bad_query(faults: Vec<Fault>) -> ApiError {
    let each = faults.iter().map(|fault| format!("{}: {}", fault.pointer, fault.message));
    let detail = each.collect::<Vec<_>>().join("; ");
    ApiError::invalid(detail).with_errors(faults)
}
