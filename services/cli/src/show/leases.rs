//! A task's permissions, budget and spending.

use standfast_domain::amounts::{USD, show_amount};
use standfast_protocol::leases::{COUNTED_METERS, LeaseView, LimitView};
use standfast_protocol::tasks::TaskView;

use super::quantities::{dollars, when_both};
use super::table::Table;
use crate::output::OutputStyle;
use crate::text;

/// Shows a lease.
pub fn lines(lease: &LeaseView, look: &OutputStyle) -> Vec<String> {
    if !lease.leased {
        let mut lines = vec!["this task has no lease of its own".to_owned()];
        lines.extend(spent(lease));
        return lines;
    }
    let any = || "any".to_owned();
    let list = |names: &Option<Vec<String>>| names.as_ref().map_or_else(any, |all| all.join(", "));
    let ends = match (&lease.ends_at, lease.over) {
        (Some(at), true) => format!("expired {}", when_both(at, look)),
        (Some(at), false) => format!("until {}", when_both(at, look)),
        (None, _) => "until the task finishes".to_owned(),
    };
    let mut lines = vec![
        format!("validity {ends}"),
        format!("tools    {}", list(&lease.tools)),
        format!("effects  {}", list(&lease.effects)),
    ];
    lines.extend(lease.data.as_ref().map(|all| format!("data     {}", all.join(", "))));
    if !lease.standing.is_empty() {
        lines.push(format!("standing {}", lease.standing.join(", ")));
    }
    match lease.limits.is_empty() {
        true => lines.extend(spent(lease)),
        false => lines.extend(limits(&lease.limits).lines(look)),
    }
    lines
}

/// Says where to find the limits that apply besides the task's own lease.
pub fn other_limits(task: &TaskView) -> Option<String> {
    let turn = task.conversation.as_ref().map(|turn| {
        let name = text::plain(&turn.name);
        format!(
            "the conversation's budget also applies; see `standfast conversation show {name} KEY`"
        )
    });
    let parent = task.parent.as_ref().map(|parent| {
        format!("the parent's limits also apply; see `standfast lease show {}`", parent.id)
    });
    parent.or(turn)
}

/// Formats spending for a task without limits.
fn spent(lease: &LeaseView) -> Option<String> {
    let each = lease.spent_micros.iter();
    let parts: Vec<String> = each.map(|(meter, spent)| amount(meter, *spent)).collect();
    (!parts.is_empty()).then(|| format!("spent    {}", parts.join(", ")))
}

fn limits(limits: &[LimitView]) -> Table {
    let mut table = Table::new(&[
        ("METER", 20),
        ("SPENT", 20),
        ("RESERVED", 20),
        ("APPROVAL AT", 20),
        ("LIMIT", 20),
        ("AT LIMIT", 10),
    ]);
    for limit in limits {
        let shown = |micros: Option<u64>| micros.map(|micros| plain(&limit.meter, micros));
        table.row(vec![
            limit.meter.clone(),
            plain(&limit.meter, limit.spent_micros),
            plain(&limit.meter, limit.reserved_micros),
            shown(limit.ask_micros).unwrap_or_default(),
            shown(limit.limit_micros).unwrap_or_default(),
            limit.then.clone(),
        ]);
    }
    table
}

fn plain(meter: &str, micros: u64) -> String {
    if meter == USD { dollars(micros) } else { show_amount(micros) }
}

/// Formats an amount with its unit.
pub fn amount(meter: &str, micros: u64) -> String {
    let number = show_amount(micros);
    match meter {
        USD => dollars(micros),
        _ if number == "1" && COUNTED_METERS.contains(&meter) => {
            format!("1 {}", meter.trim_end_matches('s'))
        }
        _ => format!("{number} {meter}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::pipe;

    #[test]
    fn a_lease_reads_well() {
        let limit = LimitView {
            meter: USD.to_owned(),
            spent_micros: 120_000,
            reserved_micros: 400_000,
            ask_micros: Some(500_000),
            limit_micros: Some(2_000_000),
            then: "pause".to_owned(),
        };
        let lease = LeaseView {
            task: "t07-4k9v2mq8r5x1c".to_owned(),
            leased: true,
            over: false,
            ends_at: Some("2026-11-30T14:14:11.000Z".to_owned()),
            tools: Some(vec!["exec".to_owned(), "search.*".to_owned()]),
            effects: None,
            data: None,
            standing: Vec::new(),
            limits: vec![limit],
            spent_micros: Default::default(),
        };
        insta::assert_snapshot!(lines(&lease, &pipe()).join("\n"));
    }

    #[test]
    fn only_built_in_meters_have_a_singular() {
        assert_eq!(amount("failures", 1_000_000), "1 failure");
        assert_eq!(amount("failures", 2_000_000), "2 failures");
        assert_eq!(amount("sms", 1_000_000), "1 sms");
    }
}
