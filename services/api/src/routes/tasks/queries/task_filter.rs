//! Parses the task filter of lists, reports and bulk operations.

use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::record::TaskState;
use standfast_domain::time::Time;
use standfast_engine::queries::listing::filter::{HoldFilter, TaskFilter};
use standfast_protocol::problem::Fault;
use standfast_protocol::tasks::{TaskQuery, TaskState as WireState};

use crate::middleware::cursor::CursorScope;
use crate::middleware::problems::{ApiError, invalid_fields};

/// The `waiting` value for holds of any reason.
const ANY: &str = "any";
/// The error for a time that [`Time::parse`] rejects.
pub(crate) const EXPECTED_TIME: &str =
    "expected a date such as `2026-11-29` or a time such as `2026-11-29T16:20:00Z`";

/// Validates a query, and returns its filter and the scope of its cursors.
///
/// `list` distinguishes lists with the same filter. `prefix` precedes field names in errors.
pub(crate) fn parse_filter(
    query: TaskQuery,
    list: &Value,
    prefix: &str,
) -> Result<(TaskFilter, CursorScope), ApiError> {
    let mut faults = Vec::new();
    let mut bound = |name: &str, text: &Option<String>| match text.as_deref() {
        None => None,
        Some(text) => {
            let time = Time::parse(text);
            if time.is_none() {
                let message = EXPECTED_TIME.to_owned();
                faults.push(Fault { pointer: format!("{prefix}{name}"), message });
            }
            time
        }
    };
    let after = bound("created_after", &query.created_after);
    let before = bound("created_before", &query.created_before);
    let as_of = bound("as_of", &query.as_of);
    let reasons = parse_reasons(query.waiting.as_deref()).unwrap_or_else(|message| {
        faults.push(Fault { pointer: format!("{prefix}waiting"), message });
        Vec::new()
    });
    let owner = query.owner.as_deref().map(Principal::from_owner_input).transpose();
    let owner = owner.unwrap_or_else(|fault| {
        faults.push(Fault { pointer: format!("{prefix}owner"), message: fault.to_string() });
        None
    });
    if as_of.is_some() && !query.by_holds() {
        let message = "requires `waiting` or `older_ms`".to_owned();
        faults.push(Fault { pointer: format!("{prefix}as_of"), message });
    }
    if !faults.is_empty() {
        return Err(invalid_fields(faults));
    }
    let mut labels = query.labels.clone();
    labels.sort();
    let state = query.state.map(|state| state.as_str());
    let waits = (&query.waiting, query.older_ms, as_of);
    let known = json!([list, state, query.kind, owner, labels, after, before, waits]);
    let older_ms = query.older_ms.unwrap_or_default();
    let holds = query.by_holds().then_some(HoldFilter { reasons, older_ms, as_of });
    let filter = TaskFilter {
        state: query.state.map(domain_state),
        kind: query.kind,
        owner,
        labels,
        created_after: after,
        created_before: before,
        holds,
        ..TaskFilter::default()
    };
    Ok((filter, CursorScope::new(&known)))
}

pub(crate) fn domain_state(state: WireState) -> TaskState {
    match state {
        WireState::Queued => TaskState::Queued,
        WireState::Running => TaskState::Running,
        WireState::Waiting => TaskState::Waiting,
        WireState::Blocked => TaskState::Blocked,
        WireState::Cancelling => TaskState::Cancelling,
        WireState::Cancelled => TaskState::Cancelled,
        WireState::Completed => TaskState::Completed,
        WireState::Failed => TaskState::Failed,
    }
}

/// Returns the reasons that a `waiting` value selects, or an error message.
pub(crate) fn parse_reasons(word: Option<&str>) -> Result<Vec<HoldReason>, String> {
    let Some(word) = word.filter(|word| *word != ANY) else { return Ok(HoldReason::ALL.to_vec()) };
    let found = HoldReason::ALL.iter().find(|reason| reason.as_str() == word);
    found.map(|reason| vec![*reason]).ok_or_else(|| {
        let words: Vec<&str> = HoldReason::ALL.iter().map(|reason| reason.as_str()).collect();
        format!("expected `{ANY}` or one of {}", words.join(", "))
    })
}
