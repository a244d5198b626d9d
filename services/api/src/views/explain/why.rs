//! The section on running attempts, holds and waiting steps.

use standfast_domain::amounts::{ATTEMPTS, SECONDS};
use standfast_domain::ids::{Meter, Principal};
use standfast_domain::plan::Uses;
use standfast_domain::rules::functions::offers::REWIND_HINT;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::lease::{Allowance, estimate_advice, is_shared};
use standfast_domain::state::record::{Claim, StepGroup, StepStatus};
use standfast_domain::time::Time;
use standfast_engine::queries::step_status::step_wait_reason;
use standfast_engine::queries::summary::ActiveStep;
use standfast_protocol::explain::{MissingProcess, TaskBlockers, WaitingStep};
use standfast_protocol::holds::HoldView;
use standfast_protocol::steps::{StepState, WaitingFor};
use standfast_protocol::tasks::TaskView;

use super::super::step::{self, waiting_for};
use super::{ExplainContext, SHOWN_MAX, ago, effects, flow, questions};
use crate::views::text::{clock, count, line, plain, shell_word};

/// Characters of a message within a line.
const MESSAGE_CHARS_MAX: usize = 160;
/// Characters of the error that blocks a step. An SDK's errors end with their remedy.
const ERROR_CHARS_MAX: usize = 640;

/// Renders holds, running attempts and waiting steps.
pub(super) fn why(facts: &ExplainContext<'_>, view: &TaskView) -> TaskBlockers {
    let now = facts.now();
    let (mut waiting, mut advice) = (Vec::new(), None);
    let unattended = facts.unattended;
    let shown = |hold| effects::hold_lines(facts, hold).unwrap_or_else(|| hold_lines(facts, hold));
    let mut text: Vec<String> = unattended.map(unattended_line).into_iter().collect();
    let left = facts.summary.records.header.rewinding;
    text.extend((left > 0).then(|| format!("rewinding: {} left", count(left.into(), "step"))));
    text.extend(view.holds.iter().flat_map(shown));
    text.extend(facts.replaced.first().map(|first| {
        let tasks = count(facts.replaced.len() as u64, "task");
        format!("waiting for the end of {tasks} that a rewind replaced: standfast explain {first}")
    }));
    for (live, word, since) in facts.current().into_iter().take(SHOWN_MAX) {
        match word {
            StepState::Running => text.push(running_line(facts, live, now)),
            StepState::Ready | StepState::Retrying => {
                let found = not_starting(facts, live, since);
                text.extend(not_starting_lines(facts, live, since, &found));
                waiting.push(found);
                advice = advice.or_else(|| budget_lines(facts, live)?.1);
            }
            StepState::Pending
            | StepState::Held
            | StepState::Succeeded
            | StepState::Failed
            | StepState::Skipped
            | StepState::Cancelled => {}
        }
    }
    text.extend(flow::start_lines(facts, &facts.summary.records.header));
    text.extend(waiting_descendants(facts));
    text.extend(advice.filter(|advice| !text.contains(advice)));
    if text.is_empty() && !view.state.is_ended() {
        text.push(idle_line(facts.summary.records.header.children_open));
    }
    TaskBlockers { holds: view.holds.clone(), waiting, unattended, unreplicated: None, text }
}

fn unattended_line(who: MissingProcess) -> String {
    match who {
        MissingProcess::Nobody => {
            "no process is running tasks in this data directory; start `standfast run --resume` \
             or `standfast dev`"
        }
        MissingProcess::NoScheduler => {
            "no scheduler is online, so timers, retries and crash recovery are delayed; start \
             `standfast scheduler`"
        }
    }
    .to_owned()
}

/// Describes an unfinished task that has no active step and no hold.
fn idle_line(open_children: u32) -> String {
    match open_children {
        0 => "scheduling the next steps".to_owned(),
        open => format!("waiting for {} to finish", count(open.into(), "child task")),
    }
}

fn running_line(facts: &ExplainContext<'_>, live: &ActiveStep, now: Time) -> String {
    let name = &live.step;
    let Some(claim) = &live.claim else { return format!("`{name}` is running") };
    let details = claim
        .details
        .as_deref()
        .map_or_else(String::new, |details| format!(": {}", line(details, MESSAGE_CHARS_MAX)));
    if facts.definitions.get(name).is_some_and(|it| it.plan.function) {
        return format!(
            "function `{name}` is running on worker {}{}",
            claim.worker,
            stalled(claim, now)
        );
    }
    let watched =
        claim.heartbeat.map_or_else(String::new, |most| format!(", heartbeat timeout {most}"));
    format!(
        "`{name}` has been running for {} on worker {} (attempt {}), times out at \
         {}{watched}{}{details}",
        ago(claim.started_at, now),
        claim.worker,
        claim.attempt,
        clock(claim.ends_at, now),
        stalled(claim, now)
    )
}

/// Describes an overdue heartbeat, if any.
fn stalled(claim: &Claim, now: Time) -> String {
    let loses = match claim.expires_at > now {
        true => format!("the attempt expires at {}", clock(claim.expires_at, now)),
        // A scheduler does not trust clocks: it looks for as long as a claim lasts.
        false => format!(
            "the attempt expires once a scheduler has seen no heartbeat for {}",
            claim.length
        ),
    };
    if step::handler_overdue_at(claim).is_some_and(|at| at <= now) {
        let heard = clock(claim.last_alive_at(), now);
        return format!("; stalled: the handler's last heartbeat was at {heard}, and {loses}");
    }
    match step::is_stalled(claim, now) {
        true => format!("; stalled: the worker is not responding, and {loses}"),
        false => String::new(),
    }
}

fn not_starting(facts: &ExplainContext<'_>, live: &ActiveStep, since: Time) -> WaitingStep {
    let definition = facts.definitions.get(&live.step);
    let waiting_for = definition.and_then(|found| {
        waiting_for(step_wait_reason(found, &live.state, facts.workers, &facts.flow.queues)?)
    });
    WaitingStep {
        step: live.step.to_string(),
        queue: definition.map_or_else(String::new, |found| found.plan.queue.to_string()),
        since: since.rfc3339(),
        waiting_for,
        is_worker_approver: waiting_for == Some(WaitingFor::NoWorker)
            && approving_worker(facts, live).is_some(),
        limit: live.state.throttled_by().and_then(|id| flow::limit_view(facts, id)),
        retry_at: match &live.state.status {
            StepStatus::Retrying { at } => Some(at.rfc3339()),
            StepStatus::Pending
            | StepStatus::Ready { .. }
            | StepStatus::Held { .. }
            | StepStatus::Succeeded { .. }
            | StepStatus::Failed { .. }
            | StepStatus::Skipped { .. } => None,
        },
    }
}

/// Returns the principal of a worker that could run a step if it had not approved it.
fn approving_worker(facts: &ExplainContext<'_>, live: &ActiveStep) -> Option<Principal> {
    let plan = &facts.definitions.get(&live.step)?.plan;
    let Uses::Handler(handler) = &plan.uses else { return None };
    let mut serving = facts.workers.iter().filter(|worker| worker.serves(&plan.queue, handler));
    serving.find(|worker| worker.has_approved(&live.state))?.principal.clone()
}

/// Returns the reason and a remedy if a ready step does not fit into a budget.
fn budget_lines(facts: &ExplainContext<'_>, live: &ActiveStep) -> Option<(String, Option<String>)> {
    let definition =
        facts.definitions.get(&live.step).filter(|_| live.step_group == StepGroup::Main);
    let (need, name) = (definition.filter(|it| !it.plan.function)?.plan.need(), &live.step);
    let own = facts.summary.lease.iter().map(|lease| (lease, "the"));
    let above = facts.summary.ancestor_leases.iter().map(|lease| (lease, "a parent task's"));
    own.chain(above).find_map(|(lease, whose)| match lease.allowance_of(&need, is_shared) {
        Allowance::Granted(_) => None,
        Allowance::Wait(meter) => {
            let why = format!("running steps have reserved the rest of {whose} `{meter}` limit");
            Some((format!("`{name}` is waiting for budget: {why}"), Some(budget_advice(&meter))))
        }
        Allowance::Exceeded(excess) => {
            Some((format!("`{name}` would exceed {whose} `{}` limit", excess.meter), None))
        }
    })
}

fn budget_advice(meter: &Meter) -> String {
    match meter.as_str() {
        SECONDS => {
            "each attempt reserves its `timeout.attempt`; lower it to run more at once".into()
        }
        ATTEMPTS => "raise the limit with `standfast lease renew` to run more at once".into(),
        _ => estimate_advice(meter),
    }
}

/// Explains that steps of child tasks wait for this task's budget, if they do.
fn waiting_descendants(facts: &ExplainContext<'_>) -> Vec<String> {
    let Some(lease) = &facts.summary.lease else { return Vec::new() };
    let reserved = lease.terms.limits.iter().filter(|it| lease.total_reserved(it.0.as_str()) > 0);
    let tightest = reserved.filter_map(|(meter, it)| Some((lease.left(meter, it)?.0, meter))).min();
    match tightest.filter(|_| lease.waiting.iter().any(|waiting| waiting.task.is_some())) {
        Some((_, meter)) => {
            let why = format!("running steps have reserved the rest of the `{meter}` limit");
            vec![format!("child tasks are waiting for budget: {why}"), budget_advice(meter)]
        }
        None => Vec::new(),
    }
}

fn is_in_paused_queue(facts: &ExplainContext<'_>, live: &ActiveStep) -> bool {
    let StepStatus::Ready { queue, .. } = &live.state.status else { return false };
    facts.flow.queues.of(queue).paused
}

/// Says why no worker takes a step, and how to start one.
fn worker_lines(
    facts: &ExplainContext<'_>,
    live: &ActiveStep,
    reason: WaitingFor,
    queue: &str,
    waited: &str,
) -> Vec<String> {
    let name = &live.step;
    let definition = facts.definitions.get(&live.step);
    let handler = definition.map_or("timer", |found| found.plan.uses.as_str());
    let (word, message) = (reason.as_str(), reason.message(queue, handler));
    let mut lines = vec![format!("`{name}` has waited {waited}: {word}, {message}")];
    if reason == WaitingFor::NoWorker && facts.unattended != Some(MissingProcess::Nobody) {
        lines.push(match handler {
            "exec" | "http" => format!("start one: standfast worker --queue {queue}"),
            own => format!("start a worker with handler `{own}` on queue `{queue}`"),
        });
    }
    if reason == WaitingFor::Concurrency {
        let remedy = match handler {
            "exec" | "http" => "raise `--concurrency`",
            _ => "set `concurrency` to \"auto\" or a higher number",
        };
        lines.push(format!("worker slots are the bottleneck: start more workers, or {remedy}"));
    }
    if reason == WaitingFor::Unsubscribed {
        let hint = "workers are online but not subscribed to the queue; check their /readyz";
        lines.push(hint.to_owned());
    }
    lines
}

fn not_starting_lines(
    facts: &ExplainContext<'_>,
    live: &ActiveStep,
    since: Time,
    found: &WaitingStep,
) -> Vec<String> {
    let now = facts.now();
    let name = &live.step;
    if let StepStatus::Retrying { at } = &live.state.status {
        let why = live.state.failure.as_ref().map_or_else(String::new, |failure| {
            format!("; last error: {}", line(&failure.message, MESSAGE_CHARS_MAX))
        });
        let (at, attempt) = (clock(*at, now), live.state.attempt);
        let mut lines = vec![format!("`{name}` will be retried at {at} (attempt {attempt}){why}")];
        lines.extend(live.state.details.as_ref().map(|details| {
            format!("last reported progress: {}", line(details, MESSAGE_CHARS_MAX))
        }));
        return lines;
    }
    let (waited, queue) = (ago(since, now), &found.queue);
    let held = facts.summary.records.gate.holds.first();
    let mut lines = match (found.waiting_for, held) {
        (_, Some(hold)) => {
            vec![format!("`{name}` is ready, but the task is on hold ({})", hold.reason)]
        }
        (_, None) if facts.summary.records.gate.paused_by_ancestor => {
            vec![format!("`{name}` is ready, but a parent task is paused")]
        }
        (_, None) if !facts.replaced.is_empty() && live.step_group == StepGroup::Main => {
            vec![format!("`{name}` starts once the replaced tasks have ended")]
        }
        (_, None) if let Some(why) = build_line(facts, live) => vec![why],
        (_, None) if let Some(id) = live.state.throttled_by() => {
            flow::limit_lines(facts, name.as_str(), id)
        }
        (_, None) if is_in_paused_queue(facts, live) => vec![
            format!("`{name}` has waited {waited}: queue `{queue}` is paused"),
            format!("to resume it: standfast queue resume {queue}"),
        ],
        (_, None) if let Some((why, _)) = budget_lines(facts, live) => vec![why],
        (Some(WaitingFor::NoWorker), None)
            if let Some(approver) = approving_worker(facts, live) =>
        {
            vec![
                format!("`{name}` has waited {waited}: its only workers use an approver's token"),
                format!("{approver} approved it, and a step never runs as its own approver"),
                "give the worker its own token: \
                 standfast token create --role worker --principal worker:NAME"
                    .to_owned(),
            ]
        }
        (Some(reason), None) => worker_lines(facts, live, reason, queue, &waited),
        (None, None) => {
            vec![format!("`{name}` has waited {waited} for a free worker on queue `{queue}`")]
        }
    };
    lines.extend(
        live.state
            .start_by
            .filter(|_| held.is_none())
            .map(|by| format!("times out unless a worker starts it by {}", clock(by, now))),
    );
    let gate = &facts.summary.records.gate;
    let give_up_at = live.state.total_deadline(gate, now).filter(|_| gate.paused_at.is_none());
    lines.extend(give_up_at.map(|at| {
        format!("times out unless it finishes by {}, including retries", clock(at, now))
    }));
    lines
}

/// Describes a hold, who can resolve it, and the commands to do so.
fn hold_lines(facts: &ExplainContext<'_>, hold: &HoldView) -> Vec<String> {
    let name = hold.step.as_ref().map_or("the task".to_owned(), |step| format!("`{step}`"));
    let until = match (&hold.deadline, &hold.then) {
        (Some(deadline), Some(then)) if then != "go_on" => {
            format!(" Expires at {deadline} ({then}).")
        }
        (Some(deadline), _) => format!(" Expires at {deadline}."),
        (None, _) => " No deadline.".to_owned(),
    };
    // Faults have lines of their own.
    let faults = hold.errors.first().and_then(|first| hold.message.find(&first.pointer));
    let message = &hold.message[..faults.unwrap_or(hold.message.len())];
    // A handler's error can be long. Other messages often end with the fix, so they are not cut.
    let message = match HoldReason::parse(&hold.reason) {
        Some(HoldReason::Failures | HoldReason::UndoFailed) => line(message, ERROR_CHARS_MAX),
        Some(HoldReason::ReplayMismatch)
            if !can_rewind(facts)
                && let Some((problem, _)) = message.split_once(REWIND_HINT) =>
        {
            format!("{} A rewind must wait until its side effects are resolved", plain(problem))
        }
        Some(HoldReason::ReplayMismatch)
            if let Some(why) = rewind_obstacle(facts, hold)
                && let Some((problem, _)) = message.split_once(REWIND_HINT) =>
        {
            format!("{} The task cannot be rewound to that call: {why}", plain(problem))
        }
        _ => plain(message),
    };
    let mut lines = vec![match message.starts_with("waits for ") {
        true => format!("{name} {message}"), // the message already names the reason
        false => format!("{name} is on hold ({}): {message}", hold.reason),
    }];
    lines.extend(hold.errors.iter().take(SHOWN_MAX).map(|error| {
        format!("  {}: {}", error.pointer, line(&error.message, 2 * MESSAGE_CHARS_MAX))
    }));
    let asked = facts.questions.iter().find(|asked| Some(&asked.step) == hold.step.as_ref());
    let asked = asked.filter(|asked| asked.reason == hold.reason);
    lines.extend(asked.into_iter().flat_map(questions::lines));
    lines.push(format!("{} can resolve this.{until}", hold.ends_by.join(" or ")));
    lines.extend(signal_command(facts, hold));
    let width = hold.answers.iter().map(|answer| answer.command.chars().count()).max().unwrap_or(0);
    for answer in &hold.answers {
        let mark = if hold.suggested.as_ref() == Some(&answer.answer) { ">" } else { " " };
        lines.push(format!("{mark} {:width$}  ({})", answer.command, answer.effect));
    }
    lines.extend(rewind_advice(facts, hold));
    lines
}

fn can_rewind(facts: &ExplainContext<'_>) -> bool {
    facts.summary.records.header.effects_unresolved == 0
}

fn rewind_obstacle<'a>(facts: &ExplainContext<'a>, hold: &HoldView) -> Option<&'a str> {
    let step = hold.step.as_deref()?;
    facts.rewind_obstacles.iter().find(|(it, _)| it.as_str() == step).map(|(_, why)| why.as_str())
}

/// Names the way out for a function that may fail on a recorded result, which a retry replays.
fn rewind_advice(facts: &ExplainContext<'_>, hold: &HoldView) -> Option<String> {
    let step = hold.step.as_deref().filter(|_| hold.reason == HoldReason::Failures.as_str())?;
    let live = facts.summary.active_steps.iter().find(|live| live.step.as_str() == step)?;
    if let Some(why) = rewind_obstacle(facts, hold) {
        return Some(format!("a rewind may be refused: {why}"));
    }
    let task = &facts.summary.records.task;
    (live.state.function.as_ref()?.length > 0 && can_rewind(facts)).then(|| {
        format!(
            "if the result of a finished call causes the error, run that call again: standfast \
             rewind {task}/CALL (`standfast status {task}` lists the calls). A side effect would \
             keep its result, so replace that instead: standfast correct {task} --output CALL=JSON"
        )
    })
}

/// Returns the command that sends the signal a step is waiting for.
fn signal_command(facts: &ExplainContext<'_>, view: &HoldView) -> Option<String> {
    let step = view.step.as_deref()?;
    let live = facts.summary.active_steps.iter().find(|live| live.step.as_str() == step)?;
    let StepStatus::Held { hold } = &live.state.status else { return None };
    let signal = hold.signal.as_ref()?;
    let key =
        signal.key.as_deref().map_or_else(String::new, |key| format!(" --key={}", shell_word(key)));
    let (name, task) = (shell_word(&signal.name), &facts.summary.records.task);
    Some(format!("  standfast signal {name}{key} --task {task}  (add --payload to send data)"))
}

/// Explains a ready step that not every build may run.
fn build_line(facts: &ExplainContext<'_>, live: &ActiveStep) -> Option<String> {
    let name = &live.step;
    if let Some(build) = live.state.function.as_ref().and_then(|it| it.offered_to.as_ref()) {
        return Some(format!("`{name}` is waiting for a worker of build `{build}` to replay it"));
    }
    if let Some(last) = live.state.function.as_ref().and_then(|it| it.incompatibility.as_ref()) {
        let why = format!("`{}` cannot replay it", last.build);
        return Some(format!("`{name}` is waiting for a worker of a compatible build: {why}"));
    }
    let definition = facts.definitions.get(name)?;
    let build = &definition.call.as_ref()?.build;
    let is_blocked = facts.summary.records.header.mismatched > 0;
    let caller =
        facts.summary.active_steps.iter().find(|it| Some(&it.step) == definition.called_by());
    let function = caller.and_then(|it| it.state.function.as_ref());
    (is_blocked || function.is_some_and(|it| it.is_restricted()))
        .then(|| format!("`{name}` is ready, but was called by build `{build}`"))
}
