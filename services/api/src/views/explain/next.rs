//! The section on upcoming steps and timers.

use standfast_domain::ids::StepId;
use standfast_domain::rules::{Forecast, forecast};
use standfast_domain::state::hold::{Answer, Hold, HoldReason};
use standfast_domain::state::record::StepStatus;
use standfast_domain::time::Time;
use standfast_engine::queries::summary::ActiveStep;
use standfast_protocol::explain::{NextStep, UpcomingSteps};
use standfast_protocol::steps::StepState;
use standfast_protocol::tasks::TaskView;

use super::{ExplainContext, SHOWN_MAX};
use crate::views::text::{clock, names};

/// Renders the upcoming steps and the next timer.
pub(super) fn next(facts: &ExplainContext<'_>, view: &TaskView) -> UpcomingSteps {
    let mut steps = Vec::new();
    let mut answers = Vec::new();
    let mut moving: Vec<StepId> = Vec::new();
    for (live, word, _) in facts.current().into_iter().take(SHOWN_MAX) {
        let after = facts.following_steps(&live.step);
        let held = match &live.state.status {
            StepStatus::Held { hold } if word == StepState::Held => Some(hold),
            _ => None,
        };
        match held.filter(|hold| {
            !matches!(
                hold.reason,
                HoldReason::Timer
                    | HoldReason::Task
                    | HoldReason::OnceWait
                    | HoldReason::Store
                    | HoldReason::CancelledCall
            )
        }) {
            None => {
                moving.extend(
                    after.into_iter().filter(|step| !moving.contains(step)).collect::<Vec<_>>(),
                );
            }
            Some(hold) => answers.push((&live.step, after_answers(facts, live, hold, &mut steps))),
        }
    }
    answers.retain(|(_, line)| !line.is_empty());
    let mut text = match &answers[..] {
        [(_, line)] => vec![line.clone()],
        several => Vec::from_iter(several.iter().map(|(step, line)| format!("`{step}` {line}"))),
    };
    if !moving.is_empty() {
        text.insert(0, run_text(&moving, facts.reapprovals.after(None)));
        let by_itself = |step: &StepId| NextStep { step: step.to_string(), after: None };
        steps.splice(0..0, moving.iter().take(SHOWN_MAX).map(by_itself));
    }
    let timer = next_timer(facts);
    text.extend(timer.map(|(at, event)| format!("{event} at {}", clock(at, facts.now()))));
    let finally: Vec<&str> =
        facts.summary.records.meta.finally.iter().map(StepId::as_str).collect();
    if view.state.is_ended() {
        text.clear();
    } else if facts.summary.records.header.rewinding > 0 {
        text.insert(0, "the rewound steps run again".to_owned());
    } else if !facts.summary.records.gate.holds.is_empty() {
        text.insert(0, "the task continues once its hold is resolved".to_owned());
    } else if text.is_empty() {
        text.push("the task finishes once its completion checks pass".to_owned());
    }
    if !finally.is_empty() && !view.state.is_ended() {
        text.push(format!("finally: {}", names(&finally)));
    }
    UpcomingSteps { steps, at: timer.map(|(at, _)| at.rfc3339()), text }
}

/// Lists upcoming steps, and those among them that will first request approval again.
fn run_text(steps: &[StepId], reapprovals: &[StepId]) -> String {
    let all: Vec<&str> = steps.iter().map(StepId::as_str).collect();
    let asking = steps.iter().filter(|step| reapprovals.contains(step));
    match &asking.map(StepId::as_str).collect::<Vec<_>>()[..] {
        [] => format!("run {}", names(&all)),
        asking => format!("run {} (requires approval again: {})", names(&all), names(asking)),
    }
}

/// Describes the consequence of each answer to a hold.
fn after_answers(
    facts: &ExplainContext<'_>,
    live: &ActiveStep,
    hold: &Hold,
    steps: &mut Vec<NextStep>,
) -> String {
    let Some(definition) = facts.definitions.get(&live.step) else { return String::new() };
    let from = |step: &StepId| [vec![step.clone()], facts.following_steps(step)].concat();
    let mut text = Vec::new();
    for answer in hold.answers().iter().filter(|it| **it != Answer::Keep || !hold.refuses_keep) {
        let next = match forecast(definition, &live.state, &facts.summary.records.header, *answer) {
            None => continue,
            Some(Forecast::Runs) => Ok(from(&live.step)),
            Some(Forecast::RequestsApprovalAgain) => Err("approval is requested again"),
            Some(Forecast::Continues) => Ok(facts.following_steps(&live.step)),
            Some(Forecast::Redoes(step)) => Ok(from(&step)),
            Some(Forecast::Branches) => {
                Err("its dependents are skipped, unless their `if` refers to it")
            }
            Some(Forecast::Blocks) => Err("the step is blocked until an operator decides"),
            Some(Forecast::Fails) => Err("the task fails"),
        };
        let outcome = next.map_or_else(str::to_owned, |next| {
            let after = Some(answer.to_string());
            steps.extend(
                next.iter().map(|it| NextStep { step: it.to_string(), after: after.clone() }),
            );
            if next.is_empty() {
                "no further steps".to_owned()
            } else {
                run_text(&next, facts.reapprovals.after(Some((&live.step, *answer))))
            }
        });
        text.push(format!("on {answer}: {outcome}"));
    }
    text.join(" · ")
}

/// Returns the time and description of the next timer that is not suspended.
fn next_timer(facts: &ExplainContext<'_>) -> Option<(Time, &'static str)> {
    let (header, gate, now) =
        (&facts.summary.records.header, &facts.summary.records.gate, facts.now());
    let paused = gate.paused_at.is_some();
    if header.state.is_final() {
        return None;
    }
    let of_steps =
        facts.current().into_iter().filter_map(|(live, _, _)| match &live.state.status {
            StepStatus::Retrying { at } => Some((*at, "next retry")),
            StepStatus::Held { hold } => {
                let event = match hold.reason {
                    HoldReason::Timer => "timer fires",
                    HoldReason::CancelledCall | HoldReason::OnceWait => "next check",
                    _ => "hold expires",
                };
                let at = gate.hold_ends_at(hold, now).filter(|_| !gate.is_hold_clock_paused(hold));
                at.map(|at| (at, event))
            }
            StepStatus::Ready { .. } => {
                let waits = live.claim.is_none() && gate.holds.is_empty();
                let start_by = live.state.start_by.filter(|_| waits);
                let give_up_at = live.state.total_deadline(gate, now).filter(|_| !paused);
                start_by.into_iter().chain(give_up_at).min().map(|at| (at, "step times out"))
            }
            StepStatus::Pending
            | StepStatus::Succeeded { .. }
            | StepStatus::Failed { .. }
            | StepStatus::Skipped { .. } => None,
        });
    of_steps.chain(header.deadline_at.filter(|_| !paused).map(|at| (at, "deadline"))).min()
}
