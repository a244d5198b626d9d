//! Renders leases.

use standfast_domain::amounts::{ATTEMPTS, Amounts, ONE, USD};
use standfast_domain::ids::TaskId;
use standfast_domain::state::lease::{LeaseState, LimitAction};
use standfast_domain::state::record::Header;
use standfast_domain::time::Time;
use standfast_protocol::leases::{LeaseView, LimitView};

/// Renders a task's permissions, budget and spending.
pub(crate) fn view(task: &TaskId, header: &Header, lease: Option<&LeaseState>) -> LeaseView {
    let mut spent = match lease {
        // A lease also has the costs of earlier generations, but none from before it was set.
        Some(lease) => lease.spent.with_usd(header.cost_usd_micros.max(lease.spent.get(USD))),
        None => Amounts::of(ATTEMPTS, header.attempts * ONE).with_usd(header.cost_usd_micros),
    };
    if let Some(lease) = lease {
        spent.add(&lease.below.spent);
    }
    let terms = lease.map(|lease| &lease.terms);
    LeaseView {
        task: task.to_string(),
        leased: lease.is_some(),
        over: lease.is_some_and(|lease| lease.is_over),
        ends_at: terms.and_then(|terms| terms.ends_at).map(Time::rfc3339),
        tools: terms
            .and_then(|terms| terms.tools.as_ref())
            .map(|tools| tools.iter().map(|tool| tool.as_str().to_owned()).collect()),
        effects: terms
            .and_then(|terms| terms.effects.as_ref())
            .map(|effects| effects.iter().map(ToString::to_string).collect()),
        data: terms.and_then(|it| it.data.clone()).map(|it| it.0.into_iter().collect()),
        standing: terms
            .and_then(|it| it.standing.clone())
            .into_iter()
            .flat_map(|it| it.0)
            .collect(),
        limits: lease.map(limits).unwrap_or_default(),
        spent_micros: spent.iter().map(|(meter, amount)| (meter.to_owned(), amount)).collect(),
    }
}

/// Renders the limits of a lease.
pub(crate) fn limits(lease: &LeaseState) -> Vec<LimitView> {
    let each = lease.terms.limits.iter().filter(|(_, it)| it.limit.or(it.ask).is_some());
    each.map(|(meter, limit)| LimitView {
        meter: meter.to_string(),
        spent_micros: lease.total_spent(meter.as_str()),
        reserved_micros: lease.total_reserved(meter.as_str()),
        ask_micros: limit.ask,
        limit_micros: limit.limit,
        then: match limit.then.unwrap_or_default() {
            LimitAction::Pause => "pause",
            LimitAction::Fail => "fail",
            LimitAction::Stop => "stop",
        }
        .to_owned(),
    })
    .collect()
}
