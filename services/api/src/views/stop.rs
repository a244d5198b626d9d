//! Renders stop previews and reports.

mod items;
mod lines;

use std::collections::BTreeMap;

use standfast_domain::queries::stop_plan::{self as domain, SettledItem};
use standfast_domain::state::record::StopMode as Mode;
use standfast_domain::time::Time;
use standfast_engine::commands::stopping::StopPlanSnapshot;
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::explain::StopModePreview;
use standfast_protocol::stops::{Settlement, StopItem, StopPlan};
use standfast_protocol::tasks::StopMode;

use super::task;

pub(crate) use items::label;
pub(crate) use lines::{below, result_lines};

/// Hex digits of the digest in a suggested command.
const DIGEST_CHARS: usize = 12;
/// Items of one kind that are listed.
const LISTED_MAX: usize = 200;

/// Converts a mode to the wire type.
pub(crate) fn mode(mode: Mode) -> StopMode {
    match mode {
        Mode::Drain => StopMode::Drain,
        Mode::Halt => StopMode::Halt,
        Mode::Undo => StopMode::Undo,
    }
}

/// Renders a stop preview.
pub(crate) fn plan(base: &TaskRecords, now: Time, planned: &StopPlanSnapshot) -> StopPlan {
    let plan = &planned.plan;
    let items: Vec<StopItem> = plan.items.iter().map(|item| items::item(base, item)).collect();
    StopPlan {
        id: base.task.to_string(),
        mode: mode(plan.mode),
        state: task::state(base.header.state),
        at: now.rfc3339(),
        digest: planned.digest().map(str::to_owned),
        covers_claims: plan.covers_claims,
        detached: plan.detached.iter().take(LISTED_MAX).map(ToString::to_string).collect(),
        counts: counts(&items),
        text: lines::plan(base, now, planned),
        items: listed(items),
    }
}

/// Renders a stop report.
pub(crate) fn settlement(
    base: &TaskRecords,
    now: Time,
    settlement: &domain::Settlement,
) -> Settlement {
    let shown = settlement.items.iter().map(|settled| items::settled(base, settled));
    let items: Vec<StopItem> = shown.collect();
    Settlement {
        id: base.task.to_string(),
        state: task::state(base.header.state),
        stop: task::stop(&settlement.stop),
        plan_digest: settlement.stop.plan_sha256.clone(),
        ended_at: settlement.ended_at.map(Time::rfc3339),
        took_ms: settlement.duration().map(|took| took.0),
        counts: counts(&items),
        waits_for: lines::waits_for(base, settlement),
        text: lines::settlement(base, now, settlement),
        items: listed(items),
    }
}

/// Summarises `halt` and each mode that differs from it, and returns the command for `halt`.
pub(crate) fn outlooks(
    base: &TaskRecords,
    plans: &[StopPlanSnapshot],
) -> (Vec<StopModePreview>, Option<String>) {
    let halt = plans.iter().find(|planned| planned.plan.mode == Mode::Halt);
    let shown = plans.iter().filter_map(|planned| {
        let text = lines::outlook(&planned.plan)?;
        let digest = planned.digest().map(str::to_owned);
        Some(StopModePreview { mode: mode(planned.plan.mode), digest, text })
    });
    (shown.collect(), halt.map(|planned| command(base, planned)))
}

/// Writes the command that stops by a plan.
fn command(base: &TaskRecords, planned: &StopPlanSnapshot) -> String {
    let digest = planned.digest().and_then(|digest| digest.get(..DIGEST_CHARS));
    let digest = digest.map_or_else(String::new, |digest| format!(" --digest {digest}"));
    format!("standfast cancel {} --mode {}{digest}", base.task, planned.plan.mode)
}

fn counts(items: &[StopItem]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for item in items {
        *counts.entry(item.kind.clone()).or_default() += 1;
    }
    counts
}

/// Keeps the first items of each kind.
fn listed(items: Vec<StopItem>) -> Vec<StopItem> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut room = |item: &StopItem| {
        let count = counts.entry(item.kind.clone()).or_default();
        *count += 1;
        *count <= LISTED_MAX
    };
    items.into_iter().filter(|item| room(item)).collect()
}

/// Returns whether an operator must still resolve an item.
fn is_unresolved(settled: &SettledItem) -> bool {
    matches!(settled.outcome, domain::ItemOutcome::NeedsAnswer | domain::ItemOutcome::UndoHeld)
        || settled.hold.is_some()
}
