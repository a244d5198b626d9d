//! The section with the preview or outcome of a stop.

use standfast_domain::queries::stop_plan::{
    ItemOutcome, ItemState, PlanItem, PlannedAction, Settlement,
};
use standfast_engine::commands::stopping::StopPlanSnapshot;
use standfast_engine::queries::explanation::StopStatus;
use standfast_protocol::explain::StopPreview;

use super::super::stop;
use super::{ExplainContext, SHOWN_MAX, effects};
use crate::views::text::names;

/// Answers from the stop plan, or from the settlement.
pub(super) fn stop_now(facts: &ExplainContext<'_>) -> StopPreview {
    match facts.stop {
        StopStatus::Planned(plans) => planned(facts, plans),
        StopStatus::Stopped(settlement) => stopped(facts, settlement),
        StopStatus::Decided => decided(facts),
    }
}

fn planned(facts: &ExplainContext<'_>, plans: &[StopPlanSnapshot]) -> StopPreview {
    let base = &facts.summary.records;
    let (modes, command) = stop::outlooks(base, plans);
    let items: &[PlanItem] = plans.first().map_or(&[], |planned| &planned.plan.items);
    let named = |wanted: fn(&PlanItem) -> bool| {
        let found = items.iter().filter(|item| wanted(item)).take(SHOWN_MAX);
        found.map(stop::label).collect()
    };
    let mut text: Vec<String> = modes.iter().map(|outlook| outlook.text.clone()).collect();
    text.extend(command.clone());
    StopPreview {
        told_to_end: named(|item| item.state == ItemState::Running),
        will_not_happen: named(|item| item.action == PlannedAction::WillNotHappen),
        stays: named(|item| item.state == ItemState::Confirmed),
        to_settle: named(|item| item.action == PlannedAction::NeedsAnswer),
        finally: named(|item| item.action == PlannedAction::Runs),
        modes,
        command,
        text,
    }
}

fn stopped(facts: &ExplainContext<'_>, settlement: &Settlement) -> StopPreview {
    let named = |wanted: fn(ItemOutcome) -> bool| {
        let found = settlement.items.iter().filter(|settled| wanted(settled.outcome));
        found.map(|settled| stop::label(&settled.item)).take(SHOWN_MAX).collect()
    };
    StopPreview {
        told_to_end: named(|became| became == ItemOutcome::Running),
        stays: named(|became| {
            matches!(
                became,
                ItemOutcome::Stays | ItemOutcome::ConfirmedLate | ItemOutcome::LeftByAnswer
            )
        }),
        to_settle: named(|became| {
            matches!(became, ItemOutcome::NeedsAnswer | ItemOutcome::UndoHeld)
        }),
        text: stop::result_lines(&facts.summary.records, facts.now(), settlement),
        ..nothing()
    }
}

fn decided(facts: &ExplainContext<'_>) -> StopPreview {
    let ended = facts.summary.records.header.state.is_final();
    let stays = effects::labels(facts.effects.confirmed.iter());
    let to_settle = effects::labels(effects::unresolved_effects(facts));
    let mut text = Vec::new();
    if !ended {
        text.push("no effect: the outcome is decided and the task is cleaning up".to_owned());
        text.extend(remaining_effects_line(&stays, &to_settle));
    }
    StopPreview { stays, to_settle, text, ..nothing() }
}

fn nothing() -> StopPreview {
    StopPreview {
        told_to_end: Vec::new(),
        will_not_happen: Vec::new(),
        stays: Vec::new(),
        to_settle: Vec::new(),
        modes: Vec::new(),
        finally: Vec::new(),
        command: None,
        text: Vec::new(),
    }
}

/// Lists the side effects that remain and those that need resolving.
fn remaining_effects_line(stays: &[String], to_settle: &[String]) -> Option<String> {
    let landed = format!("side effects that remain: {}", names(stays));
    let left = format!("uncertain side effects for an operator to resolve: {}", names(to_settle));
    match (stays.is_empty(), to_settle.is_empty()) {
        (true, true) => None,
        (false, true) => Some(landed),
        (true, false) => Some(left),
        (false, false) => Some(format!("{landed} · {left}")),
    }
}
