//! Renders a task's explanation as structured fields and lines of text.

mod budget;
mod children;
mod effects;
mod flow;
mod next;
mod questions;
mod result;
mod stop;
mod why;

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::amounts::{USD, show_amount, show_dollars};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::repeats::EarlierOutcome;
use standfast_domain::queries::stop_plan::{ItemOutcome, PlanItem, StopSubject};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::record::{Definition, Fork, Phase};
use standfast_domain::time::Time;
use standfast_engine::dispatch::registry::WorkerInfo;
use standfast_engine::queries::approvals::Reapprovals;
use standfast_engine::queries::effects::RecordedEffect;
use standfast_engine::queries::explanation::{Explanation, FlowStatus, StopStatus};
use standfast_engine::queries::step_status::last_attempt;
use standfast_engine::queries::summary::{ActiveStep, TaskSummary};
use standfast_protocol::artifacts::ArtifactView;
use standfast_protocol::explain::{
    CurrentStep, ExplainedTask, MissingProcess, TaskExplanation, TaskOverview,
};
use standfast_protocol::forks::ForkView;
use standfast_protocol::holds::{HoldClass, HoldView};
use standfast_protocol::questions::Question;
use standfast_protocol::steps::StepState;
use standfast_protocol::tasks::{StepCounts, TaskState, TaskView};

use self::children::add_tasks_below;
use super::effect::EffectDetails;
use super::{step, task};
use crate::views::text::{clock, count, line, names, span};

/// Forks that the head names.
const FORKS_NAMED_MAX: usize = 5;
/// Items listed per section.
pub(crate) const SHOWN_MAX: usize = 20;

/// The side effects that an explanation covers.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExplainedEffects {
    /// In flight or uncertain, in the order of the plan.
    pub open: Vec<EffectDetails>,
    /// Confirmed, oldest first.
    pub confirmed: Vec<EffectDetails>,
}

/// The inputs of all sections.
pub(crate) struct ExplainContext<'a> {
    pub summary: &'a TaskSummary,
    /// The definitions of the active steps and their dependents.
    pub definitions: &'a BTreeMap<StepId, Definition>,
    pub reapprovals: &'a Reapprovals,
    pub artifacts: &'a [ArtifactView],
    pub workers: &'a [WorkerInfo],
    /// The process that must be started before the task can make progress.
    pub unattended: Option<MissingProcess>,
    pub effects: &'a ExplainedEffects,
    /// Pending requests for approval or input.
    pub questions: &'a [Question],
    /// Of the first of the plan's steps that are not settled: those that declare an effect.
    pub staged: &'a [StepId],
    /// How many steps were checked for `staged`.
    pub staged_among: usize,
    /// The tasks that were forked from it.
    pub forks: &'a [Fork],
    /// The open tasks that its rewind has replaced.
    pub replaced: &'a [TaskId],
    /// What prevents the rewind of each blocked function, if anything does.
    pub rewind_obstacles: &'a [(StepId, String)],
    /// For each step that is held as a repeat, the outcome of the earlier effect.
    pub earlier_outcomes: &'a BTreeMap<StepId, EarlierOutcome>,
    /// The preview or outcome of a stop.
    pub stop: &'a StopStatus,
    /// The limits and paused queues that delay its steps.
    pub flow: &'a FlowStatus,
}

/// Renders an explanation. A section with nothing to report has no text.
pub(crate) fn view(
    facts: Explanation,
    unattended: Option<MissingProcess>,
) -> serde_json::Result<TaskExplanation> {
    let (base, now) = (&facts.summary.records, facts.summary.now);
    let details = |all: Vec<RecordedEffect>| {
        all.into_iter().map(|effect| EffectDetails::new(base, now, effect)).collect()
    };
    let mut questions = Vec::new();
    for (step, pending) in facts.approval_requests {
        questions.push(Question { step: step.to_string(), ..super::question::view(now, pending)? });
    }
    let mut explanation = explain(&ExplainContext {
        summary: &facts.summary,
        definitions: &facts.definitions,
        reapprovals: &facts.reapprovals,
        artifacts: &step::artifacts(base, &facts.artifacts),
        workers: &facts.workers,
        unattended,
        effects: &ExplainedEffects {
            open: details(facts.pending_effects),
            confirmed: details(facts.confirmed_effects),
        },
        questions: &questions,
        staged: &facts.staged,
        staged_among: facts.staged_among,
        forks: &facts.forks,
        replaced: &facts.replaced,
        rewind_obstacles: &facts.rewind_obstacles,
        earlier_outcomes: &facts.earlier_outcomes,
        stop: &facts.stop,
        flow: &facts.flow,
    });
    if facts.is_store_full && !base.header.state.is_final() {
        // Heartbeats cannot be stored either, so the other lines would blame healthy processes.
        let line = "Redis is at its memory limit; run `standfast purge` or raise maxmemory";
        (explanation.why.text, explanation.why.unattended) = (vec![line.to_owned()], None);
    }
    if let Some(reason) = facts.unreplicated {
        let line = format!(
            "Redis replicas, without which no side effect is sent and no decision is safe: {reason}"
        );
        explanation.why.text.insert(0, line);
        explanation.why.unreplicated = Some(reason);
    }
    explanation
        .stands
        .text
        .extend(facts.conversation.iter().flat_map(|it| super::message::explain_turn(base, it)));
    explanation
        .landed
        .text
        .extend(facts.lost_effects.iter().take(SHOWN_MAX).map(effects::lost_line));
    let corrections = facts.corrections.iter().rev().take(SHOWN_MAX).rev();
    explanation.stands.text.extend(corrections.map(|round| {
        line(&format!("the output of `{}` was corrected: {}", round.step, round.message), 400)
    }));
    if let Some(descendants) = facts.descendants {
        add_tasks_below(&mut explanation, descendants);
    }
    explanation
        .stands
        .text
        .extend(facts.result.iter().flat_map(|it| result::lines(&base.task, it)));
    Ok(explanation)
}

fn explain(facts: &ExplainContext<'_>) -> TaskExplanation {
    let mut view = task::view(facts.summary);
    view.holds.sort_by_key(|hold| {
        let reason = HoldReason::parse(&hold.reason);
        let is_question = matches!(reason, Some(HoldReason::Approval | HoldReason::Input));
        (hold.step.is_some(), hold.class != HoldClass::Blocked, !is_question)
    });
    TaskExplanation {
        task: head(facts, &view),
        stands: task_status(facts, &view),
        why: why::why(facts, &view),
        next: next::next(facts, &view),
        landed: effects::confirmed_effects(facts),
        open: effects::open(facts, &view.holds),
        stop_now: stop::stop_now(facts),
        below: None,
    }
}

impl ExplainContext<'_> {
    fn now(&self) -> Time {
        self.summary.now
    }

    fn step_state(&self, live: &ActiveStep) -> StepState {
        let phase = &self.summary.records.header.phase;
        step::state(phase, live.step_group, &live.state, live.claim.is_some())
    }

    /// Walks the steps at work or held that the task still wants, oldest first.
    fn current(&self) -> Vec<(&ActiveStep, StepState, Time)> {
        let base = &self.summary.records;
        let mut current: Vec<_> = self
            .summary
            .active_steps
            .iter()
            .map(|live| (live, self.step_state(live)))
            .filter(|(_, word)| *word != StepState::Cancelled)
            .map(|(live, word)| {
                (live, word, step::since(base, word, &live.state, live.claim.as_ref()))
            })
            .collect();
        current.sort_by_key(|(live, _, since)| (*since, live.number));
        current
    }

    /// Returns whether a confirmed side effect has an `undo` that can still run.
    fn can_be_undone(&self, seen: &EffectDetails) -> bool {
        seen.undone_at.is_none() && self.stop_item(seen).is_some_and(|it| it.own_undo().is_some())
    }

    /// Finds a side effect in the preview of a stop, or among the undos that a stop has left.
    fn stop_item(&self, seen: &EffectDetails) -> Option<&PlanItem> {
        let of = |item: &PlanItem| {
            let StopSubject::Effect { step, name, generation } = &item.subject else {
                return false;
            };
            item.task.is_none()
                && *step == seen.step
                && *name == seen.name
                && *generation == seen.effect.generation
        };
        match self.stop {
            StopStatus::Planned(plans) => {
                plans.first().and_then(|planned| planned.plan.items.iter().find(|item| of(item)))
            }
            StopStatus::Stopped(settlement) => {
                let to_come = |became| {
                    matches!(
                        became,
                        ItemOutcome::ToUndo | ItemOutcome::Undoing | ItemOutcome::UndoHeld
                    )
                };
                let left = settlement.items.iter().filter(|settled| to_come(settled.outcome));
                left.map(|settled| &settled.item).find(|item| of(item))
            }
            StopStatus::Decided => None,
        }
    }

    /// Returns a step's transitive dependents that can still run, nearest first.
    fn following_steps(&self, from: &StepId) -> Vec<StepId> {
        let base = &self.summary.records;
        let comes = |step: &&StepId| !base.header.phase.is_past(base.meta.step_group(step));
        let is_held = |step: &StepId| {
            let mut active = self.summary.active_steps.iter();
            active.any(|it| it.step == *step && self.step_state(it) == StepState::Held)
        };
        let mut seen = BTreeSet::from([from]);
        let mut order: Vec<&StepId> = vec![from];
        let mut at = 0;
        while at < order.len() && order.len() <= SHOWN_MAX {
            // After the last added step come the dependents of the step that waits for it.
            let own = self.definitions.get(order[at]);
            at += 1;
            if let Some(function) = own.and_then(|it| it.called_by()) {
                if is_held(function) {
                    continue; // only an answer to its own hold resumes it
                }
                order.extend(seen.insert(function).then_some(function));
            }
            let waiter = own.filter(|it| it.dependents.is_empty()).and_then(|it| it.waiter());
            let last = waiter.and_then(|waiter| self.definitions.get(waiter)).or(own);
            for dependent in last.into_iter().flat_map(|found| &found.dependents) {
                if seen.insert(&dependent.step) {
                    order.push(&dependent.step);
                }
            }
        }
        order.into_iter().skip(1).filter(comes).take(SHOWN_MAX).cloned().collect()
    }
}

fn ago(since: Time, now: Time) -> String {
    span(now.since(since))
}

fn head(facts: &ExplainContext<'_>, view: &TaskView) -> ExplainedTask {
    let (since, now) = (since(facts, view), facts.now());
    let reason = blocking_hold(view).map_or_else(String::new, |hold| format!(": {}", hold.reason));
    let stalled = if view.stalled { " (stalled)" } else { "" };
    let first = format!(
        "{} {} · {}{reason}{stalled} since {} ({}) · owner {}",
        view.kind,
        view.id,
        view.state,
        clock(since, now),
        ago(since, now),
        view.owner
    );
    let mut text = vec![first];
    text.extend(view.forked_from.as_ref().map(|origin| {
        let at = checkpoint(origin.checkpoint, origin.step.as_deref());
        format!("forked from {} {at}", origin.id)
    }));
    let last = facts.forks.iter().rev().take(FORKS_NAMED_MAX);
    text.extend(
        last.map(|fork| format!("forked {} to {}", checkpoint(fork.checkpoint, None), fork.task)),
    );
    ExplainedTask {
        id: view.id.clone(),
        kind: view.kind.clone(),
        goal: view.goal.clone(),
        owner: view.owner.clone(),
        at: now.rfc3339(),
        forked_from: view.forked_from.clone(),
        forks: facts.forks.iter().map(fork).collect(),
        text,
    }
}

fn checkpoint(number: u64, step: Option<&str>) -> String {
    match (number, step) {
        (0, _) => "at the start".to_owned(),
        (_, Some(step)) => format!("after `{step}` (checkpoint {number})"),
        (_, None) => format!("at checkpoint {number}"),
    }
}

fn fork(fork: &Fork) -> ForkView {
    let (id, at) = (fork.task.to_string(), fork.at.rfc3339());
    ForkView { id, at, checkpoint: fork.checkpoint }
}

/// Finds the hold that accounts for the task's state.
fn blocking_hold(view: &TaskView) -> Option<&HoldView> {
    let blocked = view.state == TaskState::Blocked;
    let stands = !view.state.is_ended() && view.state != TaskState::Running;
    view.holds.iter().find(|hold| stands && (hold.class == HoldClass::Blocked) == blocked)
}

/// Returns when the task entered its current state.
fn since(facts: &ExplainContext<'_>, view: &TaskView) -> Time {
    let held = blocking_hold(view).and_then(|hold| Time::parse_rfc3339(&hold.since));
    let header = &facts.summary.records.header;
    held.unwrap_or(match header.phase {
        Phase::Ended { at, .. } => at, // others may have asked something of it since
        _ => header.changed_at,
    })
}

fn task_status(facts: &ExplainContext<'_>, view: &TaskView) -> TaskOverview {
    let current = facts.current();
    let shown = current.iter().take(SHOWN_MAX).map(|(live, word, since)| CurrentStep {
        step: live.step.to_string(),
        number: live.number,
        state: *word,
        since: since.rfc3339(),
        attempt: match (&live.claim, facts.definitions.get(&live.step)) {
            (Some(claim), _) => claim.attempt,
            (None, Some(definition)) => last_attempt(definition, &live.state, false),
            (None, None) => live.state.attempt.saturating_sub(1),
        },
        worker: live.claim.as_ref().map(|claim| claim.worker.to_string()),
    });
    let shown: Vec<CurrentStep> = shown.collect();
    let place = match &shown[..] {
        [] => count(view.steps.total, "step"),
        [one] => format!("step {} of {} `{}`", one.number, view.steps.total, one.step),
        many => {
            let list: Vec<&str> = many.iter().map(|one| one.step.as_str()).collect();
            format!("{} of {}: {}", current.len(), count(view.steps.total, "step"), names(&list))
        }
    };
    let attempts = count(view.attempts, "attempt");
    let limit_of_usd = view.limits.iter().find(|limit| limit.meter == USD);
    let limit_usd_micros = limit_of_usd.and_then(|limit| limit.limit_micros);
    let most =
        limit_usd_micros.map_or_else(String::new, |most| format!(" of {}", show_dollars(most)));
    let mut text = vec![format!(
        "{place}; {} · {attempts}, {}{most}",
        step_counts_text(&view.steps),
        show_dollars(view.cost_usd_micros.max(limit_of_usd.map_or(0, |limit| limit.spent_micros)))
    )];
    text.extend(lease_text(facts, view));
    text.extend(budget::shared_line(facts));
    text.extend(budget::unmetered_lines(facts));
    text.extend(view.checkpoint.as_ref().map(|name| format!("last checkpoint: {name}")));
    text.extend(view.next_action.as_ref().map(|next| line(&format!("next action: {next}"), 400)));
    text.extend(view.stop.as_ref().map(|stop| {
        let why = stop.reason.as_ref().map_or_else(String::new, |why| format!(": {why}"));
        let (mode, by, at) = (&stop.mode, &stop.by, &stop.at);
        line(&format!("cancellation ({mode}) requested by {by} at {at}{why}"), 400)
    }));
    TaskOverview {
        state: view.state,
        since: since(facts, view).rfc3339(),
        stalled: view.stalled,
        current: shown,
        steps: view.steps.clone(),
        attempts: view.attempts,
        cost_usd_micros: view.cost_usd_micros,
        limit_usd_micros,
        checkpoint: view.checkpoint.clone(),
        stop: view.stop.clone(),
        text,
    }
}

/// Describes the lease's expiry and its limits other than dollars.
fn lease_text(facts: &ExplainContext<'_>, view: &TaskView) -> Option<String> {
    let lease = facts.summary.lease.as_ref()?;
    let ends = lease.terms.ends_at.map(|at| format!("until {}", clock(at, facts.now())));
    let others = view.limits.iter().filter(|limit| limit.meter != USD).filter_map(|limit| {
        let most = limit.limit_micros.or(limit.ask_micros)?;
        Some(format!(
            "{} of {} {}",
            show_amount(limit.spent_micros),
            show_amount(most),
            limit.meter
        ))
    });
    let parts: Vec<String> = ends.into_iter().chain(others).collect();
    (!parts.is_empty()).then(|| format!("lease: {}", parts.join(", ")))
}

fn step_counts_text(counts: &StepCounts) -> String {
    let each = [
        (counts.succeeded, StepState::Succeeded),
        (counts.failed, StepState::Failed),
        (counts.skipped, StepState::Skipped),
        (counts.cancelled, StepState::Cancelled),
        (counts.running, StepState::Running),
        (counts.ready, StepState::Ready),
        (counts.retrying, StepState::Retrying),
        (counts.held, StepState::Held),
        (counts.pending, StepState::Pending),
    ];
    let some = each.iter().filter(|(number, _)| *number > 0);
    some.map(|(number, word)| format!("{number} {word}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
