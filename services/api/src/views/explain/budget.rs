//! Flags the limits that nothing is metering.

use standfast_domain::amounts::is_counted;
use standfast_domain::ids::Meter;

use super::ExplainContext;

/// Returns a warning for each limit that no finished step has been charged against, and for which
/// no upcoming step declares a cost.
pub(super) fn unmetered_lines(facts: &ExplainContext<'_>) -> Vec<String> {
    let summary = facts.summary;
    if summary.records.meta.forked_from.is_some() {
        return Vec::new(); // it may have inherited the results of the steps that spend
    }
    let Some(lease) = summary.lease.as_ref().filter(|_| summary.records.header.attempts > 0) else {
        return Vec::new();
    };
    let is_metered = |meter: &Meter| {
        // A child task shares its ancestors' limits, which its siblings may be metering.
        let mut leases = summary.ancestor_leases.iter().chain([lease]);
        let mut estimates = facts.definitions.values().filter_map(|it| it.plan.estimate.get(meter));
        is_counted(meter.as_str())
            || leases.any(|lease| lease.total_spent(meter.as_str()) > 0)
            || estimates.any(|estimate| *estimate > 0)
    };
    let warning = |meter| {
        format!(
            "warning: nothing is metering the `{meter}` limit; declare a `cost` on the steps that \
             spend it, or report their spending"
        )
    };
    lease.terms.limits.keys().filter(|meter| !is_metered(meter)).map(warning).collect()
}
