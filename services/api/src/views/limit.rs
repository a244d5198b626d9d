//! Renders a concurrency or rate limit.

use standfast_domain::flow::Holder;
use standfast_domain::time::Time;
use standfast_engine::LimitStatus;
use standfast_protocol::flow::LimitView;

/// The holders that a view names.
const HOLDERS_MAX: usize = 20;

pub(crate) fn view(LimitStatus { id, limit }: &LimitStatus, now: Time) -> LimitView {
    let mut view = LimitView::default();
    (view.kind, view.key) = (id.kind.as_str().to_owned(), id.key.clone());
    view.allows = limit.terms().map(|terms| terms.to_string()).unwrap_or_default();
    (view.overridden, view.used, view.waiting) =
        (limit.overridden.is_some(), limit.used(now), limit.waiting);
    let name = |Holder { ticket, .. }: &Holder| format!("{}/{}", ticket.task, ticket.step);
    view.holders = limit.holders.iter().take(HOLDERS_MAX).map(name).collect();
    view.backoff_until = limit.backoff_until.filter(|until| *until > now).map(Time::rfc3339);
    view
}
