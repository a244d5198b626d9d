//! Explains waits for a limit or a start time.

use standfast_domain::flow::{LimitId, LimitKind, SingletonKey};
use standfast_domain::state::record::Header;
use standfast_protocol::flow::LimitView;

use super::ExplainContext;
use crate::views::limit;
use crate::views::text::{clock, count, plain, shell_word};

/// The holders that a line names.
const HOLDERS_NAMED_MAX: usize = 5;

pub(super) fn limit_view(facts: &ExplainContext<'_>, id: &LimitId) -> Option<LimitView> {
    let status = facts.flow.limits.iter().find(|status| status.id == *id)?;
    let mut view = limit::view(status, facts.now());
    let visible = &facts.flow.visible_holders;
    view.holders
        .retain(|holder| visible.iter().any(|task| holder.starts_with(&format!("{task}/"))));
    Some(view)
}

/// Describes the limit that a step is waiting for, and how to change it.
pub(super) fn limit_lines(facts: &ExplainContext<'_>, step: &str, id: &LimitId) -> Vec<String> {
    let mut lines = vec![plain(&format!("`{step}` is waiting for {id}"))];
    let status = facts.flow.limits.iter().find(|status| status.id == *id);
    let Some((status, view)) = status.zip(limit_view(facts, id)) else { return lines };
    let now = facts.now();
    let source = if view.overridden { ", set by an operator" } else { "" };
    lines[0] += &format!(" ({}{source}); {} in line", view.allows, count(view.waiting, "step"));
    if !view.holders.is_empty() {
        let named = &view.holders[..view.holders.len().min(HOLDERS_NAMED_MAX)];
        let more = view.used.saturating_sub(named.len() as u64);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        lines.push(format!("held by {}{more}", named.join(", ")));
    } else if !status.limit.holders.is_empty() {
        lines.push(format!("held by {} of other tasks", count(view.used, "step")));
    }
    if id.kind == LimitKind::Rate {
        lines.push(format!("{} used within the last period", view.used));
    }
    lines.extend(status.limit.backoff_until.filter(|until| *until > now).map(|until| {
        format!("a step was rate limited, so none starts before {}", clock(until, now))
    }));
    let terms = match id.kind {
        LimitKind::Concurrency => "--max N",
        LimitKind::Rate => "--limit N --per DURATION",
    };
    lines.push(format!("to change the limit: standfast limit set {} {terms}", shell_word(&id.key)));
    lines
}

/// Describes the start time and expiry of a task that has not started.
pub(super) fn start_lines(facts: &ExplainContext<'_>, header: &Header) -> Vec<String> {
    let (now, key) = (facts.now(), facts.summary.records.meta.flow.singleton.as_ref());
    let describe = |kind: &str, key: &SingletonKey| match key.is_by_arguments {
        true => "the same arguments".to_owned(),
        false => format!("{kind} key `{}`", key.key),
    };
    let start = header.pending_start().map(|at| match key {
        Some(key) if key.exclusion.is_debounce() => plain(&format!(
            "starts at {}, unless a newer task with {} replaces it",
            clock(at, now),
            describe("debounce", key)
        )),
        Some(key) if at <= now => plain(&format!(
            "starts once the previous task with {} has ended",
            describe("singleton", key)
        )),
        Some(_) | None => format!("starts at {}", clock(at, now)),
    });
    let expiry = header
        .expires_at()
        .map(|at| format!("is cancelled unless a step starts by {}", clock(at, now)));
    start.into_iter().chain(expiry).collect()
}
