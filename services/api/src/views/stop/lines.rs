//! The text of stop previews and reports.

use standfast_domain::ids::TaskId;
use standfast_domain::plan::OnStop;
use standfast_domain::queries::stop_plan::{
    self as domain, ItemOutcome, ItemState, PlanItem, PlannedAction, SettledItem, StopSubject,
};
use standfast_domain::state::record::{EffectClass, HANDLER_EFFECT, MAIN_EFFECT, StopMode};
use standfast_domain::time::Time;
use standfast_engine::commands::children::DescendantSummary;
use standfast_engine::commands::stopping::StopPlanSnapshot;
use standfast_engine::queries::records::TaskRecords;

use super::items::{label, to_settle};
use super::{command, is_unresolved};
use crate::views::text::{self, clock, line, names, plain, span};

/// Characters of an author's words within a line.
const DESCRIPTION_CHARS_MAX: usize = 80;
/// The same for the failure of a cleanup step.
const FAILURE_CHARS_MAX: usize = 400;
/// Columns of the name of a line.
const NAME_WIDTH: usize = 11;
/// Items of one kind that have a line of their own.
const SHOWN_MAX: usize = 20;

/// Summarises a mode in one line, unless it only repeats `halt`.
pub(super) fn outlook(plan: &domain::StopPlan) -> Option<String> {
    let text = match plan.mode {
        StopMode::Halt => halt(plan),
        StopMode::Drain => {
            let running = labels(plan, |item| item.action == PlannedAction::MayFinish);
            if running.is_empty() {
                return None;
            }
            format!("like halt, but lets running steps finish: {}", names(&running))
        }
        StopMode::Undo => {
            let forks = forks_warning(plan).map(|warning| format!(" · {warning}"));
            undo(plan)? + &forks.unwrap_or_default()
        }
    };
    Some(format!("{}: {text}", plan.mode))
}

/// Names the forks that would still treat an undone side effect as confirmed.
fn forks_warning(plan: &domain::StopPlan) -> Option<String> {
    let forks: Vec<&str> = plan.forks.iter().map(|fork| fork.as_str()).collect();
    (!forks.is_empty())
        .then(|| format!("other tasks keep the receipts of undone side effects: {}", names(&forks)))
}

fn undo(plan: &domain::StopPlan) -> Option<String> {
    let undone = undo_order_labels(&plan.items);
    let may_land: Vec<String> = labels(plan, |item| {
        item.action == PlannedAction::MayBeConfirmed && item.own_undo().is_some()
    });
    match (undone.is_empty(), may_land.is_empty()) {
        (true, true) => None,
        (false, true) => Some(format!("like halt, then undoes {}", undone.join(", then "))),
        (true, false) => Some(format!("like halt, and undoes {} if confirmed", names(&may_land))),
        (false, false) => Some(format!(
            "like halt, then undoes {}, and also {} if confirmed",
            undone.join(", then "),
            names(&may_land)
        )),
    }
}

/// Lists side effects in the order in which they are undone.
fn undo_order_labels(items: &[PlanItem]) -> Vec<String> {
    let mut undone: Vec<(u32, String)> = items
        .iter()
        .filter_map(|item| match item.action {
            PlannedAction::Undone { position } => Some((position, label(item))),
            _ => None,
        })
        .collect();
    undone.sort();
    let more = undone.len().saturating_sub(SHOWN_MAX);
    let shown = undone.into_iter().take(SHOWN_MAX).map(|(_, label)| label);
    shown.chain((more > 0).then(|| format!("{more} more"))).collect()
}

fn halt(plan: &domain::StopPlan) -> String {
    let with_action = |action| labels(plan, |item| item.action == action);
    let groups = [
        ("interrupts", with_action(PlannedAction::AskedToEnd)),
        ("will not run", with_action(PlannedAction::WillNotHappen)),
        ("remains in effect", labels(plan, is_confirmed)),
        ("may still take effect", with_action(PlannedAction::MayBeConfirmed)),
        ("to resolve", with_action(PlannedAction::NeedsAnswer)),
        ("finally", with_action(PlannedAction::Runs)),
    ];
    let groups = groups.iter().filter(|(_, list)| !list.is_empty());
    let mut parts = vec!["cancels the task".to_owned()];
    parts.extend(groups.map(|(label, list)| format!("{label}: {}", names(list))));
    parts.join(" · ")
}

fn is_confirmed(item: &PlanItem) -> bool {
    item.state == ItemState::Confirmed
}

fn labels(plan: &domain::StopPlan, wanted: impl Fn(&PlanItem) -> bool) -> Vec<String> {
    let found = plan.items.iter().filter(|item| wanted(item));
    found.map(label).collect()
}

/// Formats a preview: a heading, one line per item, and the command that confirms it.
pub(super) fn plan(base: &TaskRecords, now: Time, planned: &StopPlanSnapshot) -> Vec<String> {
    let plan = &planned.plan;
    let digest =
        planned.digest().map_or("unavailable (the task is changing too quickly)", |digest| digest);
    let mut lines =
        vec![format!("cancellation preview for {} · {} · digest {digest}", base.task, plan.mode)];
    for (name, wanted) in SECTIONS {
        let found: Vec<&PlanItem> = plan.items.iter().filter(|item| wanted(item)).collect();
        section(name, &found, |item| planned_line(base, item, plan.mode, now), &mut lines);
    }
    let unresolved =
        plan.items.iter().filter(|item| item.action == PlannedAction::NeedsAnswer).count();
    if unresolved > 0 {
        let by = super::super::hold::ends_by(
            base,
            standfast_domain::state::hold::HoldReason::UncertainEffect,
        );
        lines.push(named("To resolve", &format!("{unresolved} by {}", by.join(" or "))));
    }
    lines.extend(forks_warning(plan).map(|warning| named("Warning", &warning)));
    if base.header.turn().is_some() && base.header.mismatched > 0 {
        let why = "this turn's changes to the state are lost unless a compatible build connects";
        lines.push(named("Warning", why));
    }
    lines.extend(detached_line(&plan.detached));
    lines.extend(plan.omits_generations.then(omitted_generations_line));
    if !plan.covers_claims {
        let why = "the digest does not cover running attempts, because too many steps are active";
        lines.push(named("", why));
    }
    lines.push(named("To confirm", &command(base, planned)));
    lines
}

fn omitted_generations_line() -> String {
    named("Warning", "older generations have effects that are not listed; `undo` includes them")
}

fn detached_line(tasks: &[TaskId]) -> Option<String> {
    let tasks = Vec::from_iter(tasks.iter().map(TaskId::as_str));
    (!tasks.is_empty()).then(|| named("Detached", &format!("keep running: {}", names(&tasks))))
}

/// Sums up the tasks below the one that is stopped.
pub(crate) fn below(below: DescendantSummary) -> String {
    let DescendantSummary { tasks, open, attempts, effects_confirmed, effects_unresolved, .. } =
        below;
    let effects = text::count(effects_confirmed, "side effect");
    let mut summary = format!(
        "{}, {open} unfinished; running: {}; confirmed: {effects}",
        text::count(tasks, "task"),
        text::count(attempts, "attempt")
    );
    if effects_unresolved > 0 {
        summary.push_str(&format!("; in flight or uncertain: {effects_unresolved}"));
    }
    named("Children", &summary)
}

/// A section's name, and which items it shows.
type StopSection = (&'static str, fn(&PlanItem) -> bool);

/// The sections of previews and reports.
const SECTIONS: [StopSection; 7] = [
    ("Confirmed", |item| item.state == ItemState::Confirmed),
    ("Running", |item| item.state == ItemState::Running),
    ("In flight", |item| item.state == ItemState::InFlight),
    ("Uncertain", |item| item.state == ItemState::Uncertain),
    ("Pending", |item| matches!(item.subject, StopSubject::Step { .. })),
    ("Cleared", |item| item.action == PlannedAction::Lapses),
    ("Finally", |item| item.action == PlannedAction::Runs),
];

fn section<T>(name: &str, found: &[T], show: impl Fn(&T) -> String, lines: &mut Vec<String>) {
    for (at, item) in found.iter().take(SHOWN_MAX).enumerate() {
        let name = if at == 0 { name } else { "" };
        lines.push(named(name, &show(item)));
    }
    if let Some(more) = found.len().checked_sub(SHOWN_MAX).filter(|more| *more > 0) {
        lines.push(named("", &format!("and {more} more")));
    }
}

fn named(name: &str, text: &str) -> String {
    format!("{name:NAME_WIDTH$}{text}")
}

fn planned_line(base: &TaskRecords, item: &PlanItem, mode: StopMode, now: Time) -> String {
    let what = item_text(item, now);
    let outcome = match item.action {
        PlannedAction::Stays if let (Some(sender), Some(_)) = (&item.sent_by, &item.undo) => {
            match *sender == base.task {
                true => "remains; only the sender of the earlier request can undo it".to_owned(),
                false => format!("remains; only task {sender}, which sent it, can undo it"),
            }
        }
        PlannedAction::Stays if item.undo.is_some() => {
            "remains (`--mode undo` would undo it)".to_owned()
        }
        PlannedAction::Stays => "remains; the plan defines no `undo`".to_owned(),
        PlannedAction::MayBeConfirmed if mode == StopMode::Undo && item.own_undo().is_some() => {
            "the request is allowed to finish, and is then undone".to_owned()
        }
        PlannedAction::MayBeConfirmed if mode != StopMode::Drain && is_whole_handler(item) => {
            "its handler is interrupted, so the outcome may remain uncertain".to_owned()
        }
        PlannedAction::MayBeConfirmed => {
            "the request is allowed to finish, and its outcome is recorded".to_owned()
        }
        PlannedAction::Undone { position: 1 } => "will be undone first".to_owned(),
        PlannedAction::Undone { position } => format!("will be undone in position {position}"),
        PlannedAction::NeedsAnswer => "an operator must resolve it".to_owned(),
        PlannedAction::MayBeUndone => "its undo is running and may still succeed".to_owned(),
        PlannedAction::StaysUncertain => stays_uncertain(item),
        PlannedAction::AskedToEnd => "will be interrupted".to_owned(),
        PlannedAction::MayFinish => "may finish".to_owned(),
        PlannedAction::WillNotHappen => "will not run".to_owned(),
        PlannedAction::Lapses => "will be cleared".to_owned(),
        PlannedAction::Runs => "runs at the end".to_owned(),
    };
    format!("{what}: {outcome}")
}

/// Returns true for an effect that is not one request, but everything that a handler does.
fn is_whole_handler(item: &PlanItem) -> bool {
    matches!(&item.subject, StopSubject::Effect { name, .. } if name == HANDLER_EFFECT
        || (name == MAIN_EFFECT && item.class == Some(EffectClass::Idempotent)))
}

fn stays_uncertain(item: &PlanItem) -> String {
    if item.own_undo().is_none() {
        return "remains uncertain; no action needed".to_owned();
    }
    // A task that has been undone does not visit the other tasks again.
    let task = item.task.as_ref().map_or_else(String::new, |task| format!(" task {task}"));
    format!("remains uncertain; to undo it, answer `happened` and cancel{task} with `--mode undo`")
}

/// Describes an item.
fn item_text(item: &PlanItem, now: Time) -> String {
    let label = label(item);
    let words: Vec<&str> = item.says.iter().chain(&item.target).map(String::as_str).collect();
    let words = match words.is_empty() {
        true => String::new(),
        // The failure of a cleanup ends with its advice.
        false if item.step().is_some_and(|step| step.is_cleanup()) => {
            format!(" ({})", line(&words.join(", "), FAILURE_CHARS_MAX))
        }
        false => format!(" ({})", line(&words.join(", "), DESCRIPTION_CHARS_MAX)),
    };
    let since = item.since.map(|since| clock(since, now)).unwrap_or_default();
    match (&item.subject, item.state) {
        (StopSubject::Attempt { attempt, .. }, _) => {
            let worker = item.worker.as_ref().map(ToString::to_string).unwrap_or_default();
            format!("{label}, attempt {attempt} on worker {} since {since}", plain(&worker))
        }
        (StopSubject::Effect { .. }, ItemState::Confirmed) if item.since.is_some() => {
            format!("{label}{words} at {since}")
        }
        (StopSubject::Effect { .. }, ItemState::InFlight | ItemState::Uncertain) => {
            format!("{label}{words} since {since}")
        }
        (StopSubject::Step { .. }, ItemState::Held) => {
            let reason = item.reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
            let children = item.open_children.map(|count| open_children(count, item.on_stop));
            let children = children.unwrap_or_default();
            format!("{label}, on hold{reason}{children}{}", effect_of(item))
        }
        (StopSubject::Step { .. }, stands) => {
            format!("{label}, {}{}", stands.as_str(), effect_of(item))
        }
        (StopSubject::Deadline, _) => {
            format!("deadline {}", item.due.map(|due| clock(due, now)).unwrap_or_default())
        }
        (StopSubject::Hold { .. }, _) => format!("hold {label}"),
        (StopSubject::Effect { .. } | StopSubject::Finally { .. }, _) => format!("{label}{words}"),
    }
}

/// Describes how a stop treats a step's child tasks.
fn open_children(open: u32, on_stop: OnStop) -> String {
    let what = match on_stop {
        OnStop::Stop => "to cancel",
        OnStop::Wait => "to wait for",
        OnStop::Detach => "to detach",
    };
    format!(", with {} {what}", text::count(open.into(), "child task"))
}

/// Describes a step's declared side effect.
fn effect_of(item: &PlanItem) -> String {
    item.class.map_or_else(String::new, |class| format!(", with its {class} side effect"))
}

/// Summarises the outcome of a stop for `explain`.
pub(crate) fn result_lines(
    base: &TaskRecords,
    now: Time,
    settlement: &domain::Settlement,
) -> Vec<String> {
    let stop = &settlement.stop;
    let when = clock(stop.at, now);
    let mut lines = vec![match settlement.duration() {
        Some(took) => {
            format!(
                "cancelled by {} at {when} ({}), finished in {}",
                stop.by,
                stop.mode,
                span(took)
            )
        }
        None => format!("cancelled by {} at {when} ({}), in progress", stop.by, stop.mode),
    }];
    let counted = [
        (
            "still in effect",
            count(settlement, |outcome| {
                matches!(
                    outcome,
                    ItemOutcome::Stays | ItemOutcome::ConfirmedLate | ItemOutcome::LeftByAnswer
                )
            }),
        ),
        ("undone", count(settlement, |outcome| outcome == ItemOutcome::Undone)),
        ("cancelled", count(settlement, |outcome| outcome == ItemOutcome::Cancelled)),
        ("finished", count_attempts(settlement)),
        ("to resolve", settlement.items.iter().filter(|settled| is_unresolved(settled)).count()),
    ];
    let shown = counted.iter().filter(|(_, count)| *count > 0);
    let shown: Vec<String> = shown.map(|(name, count)| format!("{count} {name}")).collect();
    if !shown.is_empty() {
        lines.push(shown.join(" · "));
    }
    lines.extend(
        waits_for(base, settlement)
            .into_iter()
            .take(SHOWN_MAX)
            .map(|wait| format!("waiting for {wait}")),
    );
    lines.extend(settlement.items.iter().filter_map(failed_finally_line).take(SHOWN_MAX));
    lines.extend(unresolved_lines(base, settlement));
    lines.push(format!("details: standfast cancel {} --report", base.task));
    lines
}

fn failed_finally_line(settled: &SettledItem) -> Option<String> {
    let (StopSubject::Finally { .. }, ItemOutcome::Failed(_)) =
        (&settled.item.subject, settled.outcome)
    else {
        return None;
    };
    let why = settled.item.says.as_deref().map(|why| format!(": {}", plain(why)));
    Some(format!("`{}` failed{}", label(&settled.item), why.unwrap_or_default()))
}

fn count(settlement: &domain::Settlement, wanted: impl Fn(ItemOutcome) -> bool) -> usize {
    settlement.items.iter().filter(|settled| wanted(settled.outcome)).count()
}

fn count_attempts(settlement: &domain::Settlement) -> usize {
    let finished = |settled: &&SettledItem| {
        matches!(settled.item.subject, StopSubject::Attempt { .. })
            && settled.outcome == ItemOutcome::Succeeded
    };
    settlement.items.iter().filter(finished).count()
}

/// Lists everything that a stop is still waiting for.
pub(super) fn waits_for(base: &TaskRecords, settlement: &domain::Settlement) -> Vec<String> {
    if settlement.ended_at.is_some() {
        return Vec::new();
    }
    let below = base.header.children_open;
    let below = (below > 0).then(|| text::count(below.into(), "child task"));
    let each = settlement.items.iter().filter_map(|settled| {
        let label = label(&settled.item);
        match (&settled.item.subject, settled.outcome) {
            (StopSubject::Attempt { attempt, .. }, ItemOutcome::Running) => {
                let worker = settled.item.worker.as_ref().map(ToString::to_string);
                let worker = plain(&worker.unwrap_or_default());
                Some(format!("attempt {attempt} of `{label}` on worker {worker}"))
            }
            (_, ItemOutcome::UndoHeld) => {
                let (by, _) = to_settle(base, settled);
                Some(format!("{} to resolve the undo of `{label}`", by.join(" or ")))
            }
            (_, ItemOutcome::Undoing | ItemOutcome::ToUndo) => {
                Some(format!("the undo of `{label}`"))
            }
            (StopSubject::Finally { .. }, ItemOutcome::Waiting | ItemOutcome::Running) => {
                match &settled.hold {
                    Some(_) => {
                        let (by, _) = to_settle(base, settled);
                        Some(format!("{} to resolve `{label}`", by.join(" or ")))
                    }
                    None => Some(format!("finally step `{label}`")),
                }
            }
            _ => None,
        }
    });
    let replaced =
        base.header.lineage().is_collecting.then_some("the tasks that a rewind replaced");
    below.into_iter().chain(replaced.map(str::to_owned)).chain(each).collect()
}

/// Lists unresolved items with the commands that resolve them.
fn unresolved_lines(base: &TaskRecords, settlement: &domain::Settlement) -> Vec<String> {
    let mut lines = Vec::new();
    for settled in settlement.items.iter().filter(|settled| is_unresolved(settled)).take(SHOWN_MAX)
    {
        let (by, answers) = to_settle(base, settled);
        if let Some((_, hold)) = settled.hold.as_ref().filter(|_| answers.is_empty()) {
            lines.push(format!("{}: {}", label(&settled.item), hold.message));
            continue;
        }
        lines.push(format!("{} must be resolved by {}:", label(&settled.item), by.join(" or ")));
        let width = answers.iter().map(|answer| answer.command.chars().count()).max().unwrap_or(0);
        lines.extend(
            answers
                .iter()
                .map(|answer| format!("  {:width$}  ({})", answer.command, answer.effect)),
        );
    }
    lines
}

/// Formats a report: a heading, each item's outcome, and anything outstanding.
pub(super) fn settlement(
    base: &TaskRecords,
    now: Time,
    settlement: &domain::Settlement,
) -> Vec<String> {
    let stop = &settlement.stop;
    let head = format!(
        "{} · cancelled by {} at {} ({})",
        base.task,
        stop.by,
        clock(stop.at, now),
        stop.mode
    );
    let end = match settlement.duration() {
        Some(took) => format!(" · {} {} later", base.header.state, span(took)),
        None => " · in progress".to_owned(),
    };
    let mut lines = vec![format!("{head}{end}")];
    lines.extend(
        stop.reason
            .as_ref()
            .map(|reason| named("Reason", &line(reason, DESCRIPTION_CHARS_MAX * 2))),
    );
    for (name, wanted) in SECTIONS {
        let found: Vec<&SettledItem> =
            settlement.items.iter().filter(|one| wanted(&one.item)).collect();
        section(name, &found, |settled| settled_line(settled, now), &mut lines);
    }
    lines.extend(detached_line(&settlement.detached));
    lines.extend(settlement.omits_generations.then(omitted_generations_line));
    let waits = waits_for(base, settlement);
    section("Awaiting", &waits, |wait| wait.to_string(), &mut lines);
    let unresolved = unresolved_lines(base, settlement);
    lines.extend(
        unresolved
            .iter()
            .enumerate()
            .map(|(at, text)| named(if at == 0 { "To resolve" } else { "" }, text)),
    );
    lines
}

fn settled_line(settled: &SettledItem, now: Time) -> String {
    let what = item_text(&settled.item, now);
    let at = settled.at.map(|at| format!(" at {}", clock(at, now))).unwrap_or_default();
    let outcome = match settled.outcome {
        ItemOutcome::Stays => "remains".to_owned(),
        ItemOutcome::ConfirmedLate => format!("confirmed{at}, after cancellation was requested"),
        ItemOutcome::NotApplied(how) => format!("did not happen ({})", how.as_str()),
        ItemOutcome::Resent => format!("resent{at} by a later call, which records its outcome"),
        ItemOutcome::Undone => format!("undone{at}"),
        ItemOutcome::Undoing => "undo in progress".to_owned(),
        ItemOutcome::ToUndo => "undo pending".to_owned(),
        ItemOutcome::UndoHeld => format!("undo on hold since{}", at.replace(" at", "")),
        ItemOutcome::LeftByAnswer => format!("left in place by an operator{at}"),
        ItemOutcome::InFlight => "its attempt is still running".to_owned(),
        ItemOutcome::NeedsAnswer => "uncertain; an operator must resolve it".to_owned(),
        ItemOutcome::StaysUncertain => stays_uncertain(&settled.item),
        ItemOutcome::Running => "still running".to_owned(),
        ItemOutcome::Cancelled => format!("cancelled{at}"),
        ItemOutcome::Succeeded => format!("succeeded{at}"),
        ItemOutcome::Failed(class) => {
            let class = class.map(|class| format!(" ({})", class.as_str())).unwrap_or_default();
            format!("failed{class}{at}")
        }
        ItemOutcome::Skipped => "skipped".to_owned(),
        ItemOutcome::Lapsed => "cleared by the cancellation".to_owned(),
        ItemOutcome::Waiting => "not started".to_owned(),
    };
    let late = if settled.reported_late { "; the worker reported its result too late" } else { "" };
    let is_unsaid = settled.since_stop && settled.outcome != ItemOutcome::ConfirmedLate;
    let since = if is_unsaid { " (after cancellation was requested)" } else { "" };
    format!("{what}: {outcome}{late}{since}")
}
