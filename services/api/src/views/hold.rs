//! Renders holds with their possible answers and CLI commands.

use standfast_domain::ids::StepId;
use standfast_domain::plan::faults::added_step_faults;
use standfast_domain::rules::hold_digest;
use standfast_domain::rules::permissions::{Permission, TaskPrincipals};
use standfast_domain::state::hold::{Answer, Hold, HoldClass as Class, HoldReason};
use standfast_domain::state::record::{ChildrenState, MAIN_EFFECT, Phase};
use standfast_domain::time::Time;
use standfast_engine::queries::records::TaskRecords;
use standfast_engine::queries::summary::BlockedChildren;
use standfast_protocol::holds::{AnswerView, HeldEffectView, HoldClass, HoldView};

use crate::views::error_details::fault_views;
use crate::views::text::{plain, span};

/// The message of a relative timer in a paused task.
const PAUSED_CLOCK: &str = "the timer is suspended while the task is paused";

/// Hex digits of a digest that are shown, enough to pass with an answer.
const DIGEST_CHARS: usize = 16;

/// The subject of an answer.
#[derive(Clone, Copy, Default)]
pub(crate) struct AnswerTarget<'a> {
    /// The step; none: the task itself.
    pub step: Option<&'a StepId>,
    /// The effect, where it must be named.
    pub effect: Option<&'a str>,
    /// The digest of the open hold or request. It keeps a command from answering a later one.
    pub digest: Option<&'a str>,
}

/// Shortens a digest for display.
pub(crate) fn short_digest(digest: &str) -> &str {
    digest.get(..DIGEST_CHARS).unwrap_or(digest)
}

/// Renders a hold of a step or task. `request` is the digest of the step's latest request.
pub(crate) fn view(
    base: &TaskRecords,
    now: Time,
    step: Option<&StepId>,
    hold: &Hold,
    request: Option<&str>,
) -> HoldView {
    let class = match hold.reason.class() {
        Class::Waiting => HoldClass::Waiting,
        Class::Blocked => HoldClass::Blocked,
    };
    let suggested =
        hold.suggested().filter(|it| is_possible(base, hold, *it)).map(|it| it.to_string());
    let still = base.gate.is_hold_clock_paused(hold);
    // The timer of these holds only repeats a check.
    let is_check = matches!(hold.reason, HoldReason::CancelledCall | HoldReason::OnceWait);
    let ends_at = base.gate.hold_ends_at(hold, now).filter(|_| !is_check);
    let deadline = ends_at.filter(|_| !still).map(Time::rfc3339);
    let message = match (ends_at, &deadline, hold.reason) {
        (Some(at), None, _) => format!("{PAUSED_CLOCK}; {} remaining", span(at.since(now))),
        // A pause has moved it since that was written.
        (_, Some(deadline), HoldReason::Timer) => format!("waiting until {deadline}"),
        (_, _, _) => plain(&hold.message),
    };
    let mut ends_by = match hold.asked.is_empty() {
        true => ends_by(base, hold.reason),
        false => asked(base, hold),
    };
    if still {
        ends_by[0].push_str(", once the task is resumed");
    }
    HoldView {
        step: step.map(StepId::to_string),
        reason: hold.reason.as_str().to_owned(),
        class,
        message,
        errors: fault_views(&added_step_faults(&hold.message)),
        digest: open_digest(base, step, hold),
        since: hold.since.rfc3339(),
        then: deadline.as_ref().map(|_| {
            let then = hold.then.as_ref().map_or("go_on", |then| then.as_str());
            then.to_owned()
        }),
        deadline,
        ends_by,
        answers: answers(base, step, hold, request),
        effect: hold.effect.as_ref().map(|effect| HeldEffectView {
            name: effect.name.clone(),
            key: effect.key.clone(),
            earlier_request: effect.requests.as_ref().and_then(|it| it.earlier.clone()),
            request: effect.requests.as_ref().map(|it| it.new.clone()),
        }),
        call: hold.call.as_ref().map(StepId::to_string),
        suggested,
    }
}

/// Returns the digest of a hold, unless it only describes an unresolved effect of an ended task.
fn open_digest(base: &TaskRecords, step: Option<&StepId>, hold: &Hold) -> Option<String> {
    hold_digest(&base.task, step, hold).filter(|_| !base.header.state.is_final())
}

/// The consequence of an answer for a step that will not run again.
const RECORDS_ONLY: &str = "only records the answer; nothing is sent";

/// Tasks that a hold names.
const TASKS_SHOWN_MAX: usize = 3;

/// Appends the counts of finished child tasks.
pub(crate) fn add_children_counts(view: &mut HoldView, children: &ChildrenState) {
    let counts = [
        (children.completed, "completed"),
        (children.failed, "failed"),
        (children.cancelled, "cancelled"),
    ];
    let ended: Vec<String> = counts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, how)| format!("{count} {how}"))
        .collect();
    if !ended.is_empty() {
        view.message.push_str(&format!(": {}", ended.join(", ")));
    }
}

/// Names the tasks that a held step waits for and that need a person. If nothing else can move it,
/// the hold needs one too.
pub(crate) fn add_blocked_children(view: &mut HoldView, found: &BlockedChildren) {
    if found.tasks.is_empty() {
        return;
    }
    let names: Vec<String> =
        found.tasks.iter().take(TASKS_SHOWN_MAX).map(ToString::to_string).collect();
    let more = found.tasks.len().saturating_sub(TASKS_SHOWN_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let needs = if found.tasks.len() == 1 { "needs" } else { "need" };
    let asked = format!(
        "; {}{more} {needs} attention: standfast explain {}",
        names.join(", "),
        found.tasks[0]
    );
    view.message.push_str(&asked);
    if found.is_stuck {
        view.class = HoldClass::Blocked;
    }
}

/// Shows the first pending question of a step's descendants as a hold of that step.
pub(crate) fn child_question(
    step: &StepId,
    now: Time,
    found: &BlockedChildren,
) -> Option<HoldView> {
    let first = found.approval_requests.first()?;
    let request = first.state.ask.as_ref().map(|it| it.digest.as_str());
    let mut view = view(&first.records, now, Some(&first.step), &first.hold, request);
    let more =
        if found.approval_requests.len() > 1 { " (`standfast inbox` lists more)" } else { "" };
    view.message =
        format!("in child task {}/{}{more}: {}", first.records.task, first.step, view.message);
    view.step = Some(step.to_string());
    // Sent to the parent's step, these would apply to that step instead of the child's.
    view.answers
        .retain(|it| !matches!(Answer::parse(&it.answer), Some(Answer::Skip | Answer::Stop)));
    Some(view)
}

/// Renders the possible answers to a hold.
pub(crate) fn answers(
    base: &TaskRecords,
    step: Option<&StepId>,
    hold: &Hold,
    request: Option<&str>,
) -> Vec<AnswerView> {
    let own = open_digest(base, step, hold);
    let digest = own.as_deref().or(request);
    let effect = hold.effect.as_ref().map(|effect| effect.name.as_str());
    let about = AnswerTarget { step, effect: effect.filter(|name| *name != MAIN_EFFECT), digest };
    let name = step.map_or("the task", StepId::as_str);
    let view = |answer: &Answer| AnswerView {
        effect: match answer {
            Answer::Keep if hold.may_be_retry() => {
                format!("`{name}` gets the earlier receipt, or else is sent with the earlier key")
            }
            Answer::Keep if hold.repeats_unconfirmed_effect() => {
                format!("`{name}` sends nothing, and gets an operator's receipt or else null")
            }
            _ if base.header.state.is_final() => RECORDS_ONLY.to_owned(),
            _ => hold.effect_of(*answer).replace("{}", name),
        },
        ..answer_view(base, about, hold.reason, *answer)
    };
    hold.answers().iter().filter(|it| is_possible(base, hold, **it)).map(view).collect()
}

/// Returns false for an answer that the hold accepts in general, but not in this task's state.
fn is_possible(base: &TaskRecords, hold: &Hold, answer: Answer) -> bool {
    match (hold.reason, answer) {
        (HoldReason::Verification, Answer::Skip) => base.header.effects_unresolved == 0,
        (HoldReason::StaleData, Answer::Retry) => hold.stale.iter().all(|it| it.task.is_none()),
        (_, Answer::Grant) => hold.limit.as_ref().is_none_or(|limit| !limit.of_tenant),
        (_, Answer::Keep) => !hold.refuses_keep,
        (_, Answer::Stop) => matches!(base.header.phase, Phase::Main | Phase::Closing { .. }),
        _ => true,
    }
}

/// Returns the principals that a hold addresses.
pub(crate) fn asked(base: &TaskRecords, hold: &Hold) -> Vec<String> {
    match hold.asked.is_empty() {
        true => ends_by(base, hold.reason),
        false => hold.asked.iter().map(ToString::to_string).collect(),
    }
}

/// Returns the principals and events that can end a hold. Always includes the owner.
pub(crate) fn ends_by(base: &TaskRecords, reason: HoldReason) -> Vec<String> {
    let facts = reason.facts();
    let mut by: Vec<String> = facts.ended_by.map(str::to_owned).into_iter().collect();
    let people = TaskPrincipals::of(&base.meta.owner, &base.meta);
    by.extend(people.allowed_principals(Permission::Answer).into_iter().map(ToString::to_string));
    by
}

/// Renders an answer.
pub(crate) fn answer_view(
    base: &TaskRecords,
    about: AnswerTarget<'_>,
    reason: HoldReason,
    answer: Answer,
) -> AnswerView {
    let name = about.step.map_or("the task", StepId::as_str);
    AnswerView {
        answer: answer.as_str().to_owned(),
        command: command(base, about, answer),
        effect: reason.effect_of(answer).replace("{}", name),
    }
}

/// Marks an answer as having no consequence, because its step will not run again.
pub(crate) fn without_effect(view: AnswerView) -> AnswerView {
    AnswerView { effect: RECORDS_ONLY.to_owned(), ..view }
}

/// Formats the CLI command for an answer.
fn command(base: &TaskRecords, about: AnswerTarget<'_>, answer: Answer) -> String {
    let named = about.effect.map_or_else(String::new, |name| format!(" --effect {name}"));
    let rest = match answer {
        Answer::Happened => format!("{named} --receipt '{{…}}'"),
        Answer::NotHappened => named,
        Answer::Modify | Answer::Respond => " --input '{…}'".to_owned(),
        Answer::Retry
        | Answer::Skip
        | Answer::Keep
        | Answer::SendAlso
        | Answer::Approve
        | Answer::Reject
        | Answer::Grant
        | Answer::Stop => String::new(),
    };
    let bound =
        about.digest.map_or_else(String::new, |it| format!(" --digest {}", short_digest(it)));
    match about.step {
        Some(step) => format!("standfast answer {}/{step} {answer}{bound}{rest}", base.task),
        None => format!("standfast answer {} {answer}{bound}", base.task),
    }
}

#[cfg(test)]
mod tests {
    use standfast_domain::state::hold::HeldEffect;

    use super::super::task::tests::base;
    use super::*;

    #[test]
    fn a_hold_names_who_ends_it_and_how() {
        let base = base();
        let step = StepId::new("pay").unwrap();
        let hold = Hold::new(HoldReason::Failures, "it\u{1b}broke", Time(0));
        let view = view(&base, Time(1), Some(&step), &hold, None);
        assert_eq!(view.ends_by, ["user:ana", "group:finance"]);
        assert_eq!(view.suggested.as_deref(), Some("retry"));
        assert_eq!(view.message, "it\\u{1b}broke");
        let commands: Vec<_> = view.answers.iter().map(|a| a.command.as_str()).collect();
        let task = &base.task;
        let digest = short_digest(view.digest.as_deref().unwrap());
        assert_eq!(commands[0], format!("standfast answer {task}/pay retry --digest {digest}"));
        assert_eq!(commands.len(), 4);
    }

    #[test]
    fn a_wait_for_tasks_says_how_many_have_ended_and_who_needs_a_person() {
        let (base, step) = (base(), StepId::new("all").unwrap());
        let hold = Hold::new(HoldReason::Task, "waits for 9 child tasks", Time(0));
        let mut view = view(&base, Time(1), Some(&step), &hold, None);
        add_children_counts(&mut view, &ChildrenState::new(9));
        assert_eq!(view.message, "waits for 9 child tasks");
        let some = ChildrenState { completed: 4, cancelled: 1, ..ChildrenState::new(9) };
        add_children_counts(&mut view, &some);
        assert_eq!(view.message, "waits for 9 child tasks: 4 completed, 1 cancelled");
        let found = BlockedChildren {
            tasks: vec![base.task.clone()],
            is_stuck: true,
            approval_requests: Vec::new(),
        };
        add_blocked_children(&mut view, &found);
        assert!(
            view.message.ends_with(&format!("needs attention: standfast explain {}", base.task))
        );
        assert_eq!(view.class, HoldClass::Blocked);
    }

    #[test]
    fn a_hold_of_an_effect_names_it_and_suggests_neither_answer() {
        let (base, step) = (base(), StepId::new("pay").unwrap());
        for (name, named) in [(MAIN_EFFECT, ""), ("mail", " --effect mail")] {
            let key = format!("K/pay/{name}/1");
            let effect =
                HeldEffect { name: name.to_owned(), key, request_sha256: None, requests: None };
            let hold = Hold::new(HoldReason::UncertainEffect, "sent or not", Time(0));
            let view =
                view(&base, Time(1), Some(&step), &Hold { effect: Some(effect), ..hold }, None);
            let effect = view.effect.unwrap();
            assert_eq!((effect.name.as_str(), view.suggested), (name, None));
            assert_eq!(effect.key, format!("K/pay/{name}/1"));
            let commands = view.answers.iter().map(|answer| answer.command.as_str());
            let start = format!("standfast answer {}/pay", base.task);
            let bound = format!("--digest {}", short_digest(view.digest.as_deref().unwrap()));
            let expected = [
                format!("{start} happened {bound}{named} --receipt '{{…}}'"),
                format!("{start} not_happened {bound}{named}"),
                format!("{start} stop {bound}"),
            ];
            assert_eq!(commands.collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_timer_ends_by_itself_and_suggests_nothing() {
        let hold = Hold { due: Some(Time(1)), ..Hold::new(HoldReason::Timer, "", Time(0)) };
        let view = view(&base(), Time(0), None, &hold, None);
        assert_eq!(view.ends_by[0], "the timer");
        assert_eq!((view.suggested, view.then.as_deref()), (None, Some("go_on")));
    }

    #[test]
    fn a_pause_stops_the_clock_of_a_wait_for_a_span_and_moves_its_end() {
        let (mut base, step) = (base(), StepId::new("nap").unwrap());
        let for_a_span = Hold {
            due: Some(Time(60_000)),
            paused_ms: Some(0),
            ..Hold::new(HoldReason::Timer, "waits until 1970-01-01T00:01:00.000Z", Time(0))
        };
        let until = Hold { paused_ms: None, ..for_a_span.clone() };
        base.gate.paused_at = Some(Time(20_000));
        let paused = view(&base, Time(30_000), Some(&step), &for_a_span, None);
        assert_eq!((paused.deadline, paused.then), (None, None));
        assert_eq!(paused.message, format!("{PAUSED_CLOCK}; 40 s remaining"));
        assert_eq!(paused.ends_by[0], "the timer, once the task is resumed");
        let fixed = view(&base, Time(30_000), Some(&step), &until, None);
        assert_eq!(fixed.deadline.as_deref(), Some("1970-01-01T00:01:00.000Z"));

        (base.gate.paused_at, base.gate.paused_ms) = (None, 15_000);
        let resumed = view(&base, Time(40_000), Some(&step), &for_a_span, None);
        assert_eq!(resumed.deadline.as_deref(), Some("1970-01-01T00:01:15.000Z"));
        assert_eq!(resumed.message, "waiting until 1970-01-01T00:01:15.000Z");
    }
}
