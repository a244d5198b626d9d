//! Checks the text of explanations.

use serde_json::json;
use standfast_domain::commit::CommitId;
use standfast_domain::error::DecideError;
use standfast_domain::ids::{HandlerName, Queue, WorkerId};
use standfast_domain::plan::{StepPlan, Uses};
use standfast_domain::queries::stop_plan;
use standfast_domain::state::hold::{HeldEffect, Hold, HoldReason, SignalName};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{
    Dependent, Effect, EffectClass, EffectStatus, Effects, Key, LastFailure, MAIN_EFFECT, Payload,
    Phase, Record, StepGroup, StepState, StepStatus, StopMode, TaskOutcome,
};
use standfast_domain::state::view::View;
use standfast_engine::commands::stopping::StopPlanSnapshot;
use standfast_engine::queries::effects::{EffectPayloads, StepEffects};

use super::super::step::tests::claim;
use super::super::task::tests::base;
use super::*;

fn id(name: &str) -> StepId {
    StepId::new(name).unwrap()
}

fn definition(name: &str, dependents: &[&str]) -> (StepId, Definition) {
    let uses = Uses::Handler(HandlerName::new("exec").unwrap());
    let plan = StepPlan::new(id(name), uses, Queue::new("default").unwrap());
    let waiting = dependents
        .iter()
        .map(|name| Dependent { step: id(name), needs: 1, tolerant: false })
        .collect();
    let definition = Definition { dependents: waiting, ..Definition::new(plan) };
    (id(name), definition)
}

fn lines(status: StepStatus, edit: impl FnOnce(&mut TaskSummary)) -> String {
    with_effects(status, ExplainedEffects::default(), edit)
}

/// An effect of 100 s ago, in flight unless it is edited.
fn effect(step: &str, edit: impl FnOnce(&mut Effect)) -> EffectDetails {
    let mut effect = Effect {
        is_running: false,
        is_manual: false,
        is_orphaned: false,
        class: EffectClass::Irreversible,
        generation: 1,
        status: EffectStatus::InFlight,
        request_sha256: String::new(),
        sent_request: None,
        request_attempt: None,
        attempt: 1,
        principal: None,
        worker: WorkerId::new("w-9d").unwrap(),
        intended_at: Time(620_000),
        send_before: Time(630_000),
        settled_by: Time(660_000),
        repeated: false,
        target: None,
        says: Some("120.00 EUR to bob".to_owned()),
        after_stop: false,
        intended_after_stop: false,
        uncertain_at_stop: None,
        origin: None,
        reused_key: None,
        is_retry: false,
        inherited: 0,
    };
    edit(&mut effect);
    let (name, exchanged) = (MAIN_EFFECT.to_owned(), EffectPayloads::default());
    EffectDetails {
        step: id(step),
        name,
        effect,
        undone_at: None,
        answers: Vec::new(),
        payloads: exchanged,
    }
}

/// A hold of the step `pay` for its effect.
fn hold_for(reason: HoldReason) -> Hold {
    let effect = HeldEffect {
        requests: None,
        name: MAIN_EFFECT.to_owned(),
        key: "TASK/pay/main/1".to_owned(),
        request_sha256: None,
    };
    Hold { effect: Some(effect), ..Hold::new(reason, "it may have happened", Time(650_000)) }
}

/// The answers that are open while it is not known whether `seen` has happened.
fn uncertain(seen: EffectDetails, over: bool) -> EffectDetails {
    let effects = BTreeMap::from([(seen.name.clone(), seen.effect.clone())]);
    let hold_digest = (!over).then(|| "0".repeat(64));
    let touched = StepEffects {
        step: seen.step.clone(),
        effects,
        running: false,
        is_final: over,
        hold_digest,
        in_flight_until: BTreeMap::from([(seen.name.clone(), seen.effect.settled_by)]),
    };
    EffectDetails {
        answers: super::super::effect::answers(
            &touched,
            &base(),
            Time(720_000),
            &seen.name,
            &seen.effect,
        ),
        ..seen
    }
}

/// What a stop would do to the task `pay`, then `mail`, finally `tidy`, as the engine reads it.
fn stopping(summary: &TaskSummary, outside: &ExplainedEffects) -> StopStatus {
    let (base, live) = (&summary.records, &summary.active_steps[0]);
    let mut view = View::new(base.task.clone());
    let mut load = |key, record| view.load(key, Some(record), Some(CommitId(1)));
    load(Key::Header, Record::Header(base.header.clone()));
    load(Key::Gate, Record::Gate(base.gate.clone()));
    load(Key::Meta, Record::Meta(Box::new(base.meta.clone())));
    let steps = ["reserve", "pay", "mail", "tidy"];
    load(Key::Order(0), Record::Names(steps.map(id).into()));
    for name in steps {
        let seen =
            outside.open.iter().chain(&outside.confirmed).filter(|seen| seen.step == id(name));
        let effects: Effects = seen.map(|seen| (seen.name.clone(), seen.effect.clone())).collect();
        let mut state = match name {
            "reserve" => {
                StepState { status: StepStatus::Succeeded { at: Time(0) }, ..StepState::pending(0) }
            }
            "pay" => live.state.clone(),
            _ => StepState::pending(1),
        };
        state.effects = effects.len() as u32;
        let (step, mut definition) = definition(name, &[]);
        definition.finally = name == "tidy";
        load(Key::Step(step.clone()), Record::Step(state));
        load(Key::Effects(step.clone()), Record::Effects(effects));
        load(Key::Definition(step), Record::Definition(Box::new(definition)));
    }
    let claims = steps.map(id).map(Key::Claim);
    claims.into_iter().for_each(|key| view.load(key, None, None));
    let modes = [StopMode::Halt, StopMode::Drain, StopMode::Undo];
    match stop_plan::plans(&view, &modes) {
        Ok(plans) => StopStatus::Planned(
            plans.into_iter().map(|(plan, basis)| StopPlanSnapshot { plan, basis }).collect(),
        ),
        Err(DecideError::Rejected(_)) => StopStatus::Decided,
        Err(DecideError::MissingRecords(keys)) => panic!("not loaded: {keys:?}"),
    }
}

fn with_effects(
    status: StepStatus,
    outside: ExplainedEffects,
    edit: impl FnOnce(&mut TaskSummary),
) -> String {
    text(&explanation(status, outside, edit))
}

fn text(explanation: &TaskExplanation) -> String {
    let text = explanation.lines().join("\n").replace(&explanation.task.id, "TASK");
    let masked = |line: &str| match line.split_once("--digest ") {
        Some((command, rest)) if command.contains("standfast answer ") => {
            let rest = rest.trim_start_matches(|it: char| it.is_ascii_hexdigit());
            format!("{command}--digest DIGEST{rest}")
        }
        _ => line.to_owned(),
    };
    Vec::from_iter(text.lines().map(masked)).join("\n")
}

fn explanation(
    status: StepStatus,
    outside: ExplainedEffects,
    edit: impl FnOnce(&mut TaskSummary),
) -> TaskExplanation {
    let mut base = base();
    base.header.started = true;
    base.header.succeeded = 1;
    base.header.open = 2;
    match &status {
        StepStatus::Held { .. } => base.header.blocked = 1,
        _ => base.header.active = 1,
    }
    base.header.state = base.header.shown();
    let state = StepState { status, ..StepState::pending(0) };
    let live =
        ActiveStep { number: 2, step: id("pay"), state, claim: None, step_group: StepGroup::Main };
    let mut summary = TaskSummary::of(base, vec![live]);
    summary.now = Time(720_000);
    edit(&mut summary);
    let definitions = BTreeMap::from([definition("pay", &["mail"]), definition("mail", &[])]);
    let staged = [id("mail"), id("pay")];
    let stopping = stopping(&summary, &outside);
    let facts = ExplainContext {
        flow: &Default::default(),
        summary: &summary,
        definitions: &definitions,
        reapprovals: &Reapprovals::default(),
        artifacts: &[],
        workers: &[],
        unattended: None,
        staged: match outside.open.is_empty() && outside.confirmed.is_empty() {
            true => &[],
            false => &staged,
        },
        staged_among: 2,
        effects: &outside,
        questions: &[],
        forks: &[],
        replaced: &[],
        rewind_obstacles: &[],
        earlier_outcomes: &BTreeMap::new(),
        stop: &stopping,
    };
    explain(&facts)
}

#[test]
fn a_task_whose_steps_are_done_waits_for_those_below() {
    let explanation = explanation(
        StepStatus::Succeeded { at: Time(0) },
        ExplainedEffects::default(),
        |summary| {
            summary.records.header.children_open = 2;
        },
    );
    assert_eq!(explanation.why.text, ["waiting for 2 child tasks to finish"]);
}

#[test]
fn the_tasks_below_are_summed_up() {
    let hold = Hold::new(HoldReason::Task, "waits for 4 child tasks", Time(0));
    let status = StepStatus::Held { hold: Box::new(hold) };
    let mut explanation = explanation(status, ExplainedEffects::default(), |summary| {
        let header = &mut summary.records.header;
        (header.blocked, header.waiting) = (0, 1);
        header.state = header.shown();
    });
    let below = standfast_engine::commands::children::DescendantSummary {
        tasks: 4,
        open: 3,
        attempts: 3,
        effects_confirmed: 2,
        effects_unresolved: 1,
        blocked: None,
    };
    add_tasks_below(&mut explanation, below);
    insta::assert_snapshot!(text(&explanation));
}

#[test]
fn a_held_step_shows_its_answers() {
    let hold = Hold::new(HoldReason::Failures, "exit code 1", Time(0));
    insta::assert_snapshot!(lines(StepStatus::Held { hold: Box::new(hold) }, |_| {}));
}

#[test]
fn a_ready_step_without_a_worker_says_so() {
    let status = StepStatus::Ready { since: Time(0), queue: Queue::new("default").unwrap() };
    insta::assert_snapshot!(lines(status, |_| {}));
}

#[test]
fn an_uncertain_effect_says_what_to_look_for_and_how_to_answer() {
    let since = Time(650_000);
    let mut pay = effect("pay", |effect| effect.status = EffectStatus::Uncertain { since });
    let request = json!({"method": "POST", "url": "https://pay.example/refunds?token=x"});
    pay.payloads.request = Some(Payload::Inline(request));
    let mut reserve = effect("reserve", |effect| {
        let (at, receipt_sha256) = (Time(610_000), String::new());
        effect.status =
            EffectStatus::Confirmed { at, receipt_sha256, output_round: None, confirmation: None };
        effect.says = Some("hold the amount".to_owned());
    });
    reserve.payloads.receipt = Some(Payload::Inline(json!({"id": "h_55"})));
    let outside = ExplainedEffects { open: vec![uncertain(pay, false)], confirmed: vec![reserve] };
    let status = StepStatus::Held { hold: Box::new(hold_for(HoldReason::UncertainEffect)) };
    let lines = with_effects(status, outside, |summary| {
        summary.records.header.effects_confirmed = 1;
        let (class, message) = (FailureClass::Lost, "its worker fell silent".to_owned());
        let failure = LastFailure {
            rejection: None,
            error: None,
            class,
            message,
            attempt: 1,
            at: Time(650_000),
        };
        summary.active_steps[0].state.failure = Some(Box::new(failure));
    });
    insta::assert_snapshot!(lines);
}

#[test]
fn a_changed_request_asks_whether_to_keep_or_to_send_too() {
    let pay = effect("pay", |effect| {
        let (at, receipt_sha256) = (Time(610_000), String::new());
        effect.status = EffectStatus::Confirmed {
            at,
            receipt_sha256,
            output_round: Some(1),
            confirmation: None,
        };
    });
    let outside = ExplainedEffects { open: Vec::new(), confirmed: vec![pay] };
    let status = StepStatus::Held { hold: Box::new(hold_for(HoldReason::EffectChanged)) };
    let lines =
        with_effects(status, outside, |summary| summary.records.header.effects_confirmed = 2);
    insta::assert_snapshot!(lines);
}

#[test]
fn a_task_that_was_stopped_still_says_what_is_to_be_settled() {
    let since = Time(650_000);
    let pay = effect("pay", |effect| effect.status = EffectStatus::Uncertain { since });
    let outside = ExplainedEffects { open: vec![uncertain(pay, true)], confirmed: Vec::new() };
    let status = StepStatus::Held { hold: Box::new(hold_for(HoldReason::UncertainEffect)) };
    let lines = with_effects(status, outside, |summary| {
        let (ending, at) = (TaskOutcome::Cancelled, Time(700_000));
        summary.records.header.phase = Phase::Ended { ending, at };
        summary.records.header.state = summary.records.header.shown();
    });
    insta::assert_snapshot!(lines);
}

fn ready() -> StepStatus {
    StepStatus::Ready { since: Time(0), queue: Queue::new("default").unwrap() }
}

#[test]
fn a_silent_workers_attempt_is_not_said_to_end_in_the_past() {
    let text = lines(ready(), |summary| summary.active_steps[0].claim = Some(claim()));
    let loses = "the attempt expires once a scheduler has seen no heartbeat for 30s";
    assert!(text.contains(loses), "{text}");
    assert!(text.contains("run mail"), "{text}");
}

#[test]
fn what_an_ending_task_does_not_come_to_is_not_next() {
    let text = lines(ready(), |summary| {
        summary.records.header.phase = Phase::Closing { ending: TaskOutcome::Cancelled };
        summary.active_steps[0].claim = Some(claim());
    });
    assert!(!text.contains("run mail") && text.contains("finally: tidy"), "{text}");
}

#[test]
fn a_wait_in_a_paused_task_promises_no_time() {
    let hold = Hold::new(HoldReason::Timer, "waits until then", Time(0));
    let hold = Hold { due: Some(Time(900_000)), paused_ms: Some(0), ..hold };
    let text = lines(StepStatus::Held { hold: Box::new(hold) }, |summary| {
        summary.records.gate.paused_at = Some(Time(600_000));
    });
    let still = "the timer is suspended while the task is paused; 5 min remaining";
    assert!(text.contains(still), "{text}");
    assert!(!text.contains("Expires at") && !text.contains("timer fires"), "{text}");
}

#[test]
fn a_task_that_is_being_taken_back_says_so() {
    let done = StepStatus::Succeeded { at: Time(0) };
    let explanation = explanation(done, ExplainedEffects::default(), |summary| {
        summary.records.header.rewinding = 1_200;
    });
    assert_eq!(explanation.why.text, ["rewinding: 1200 steps left"]);
    assert_eq!(explanation.next.text[0], "the rewound steps run again");
}

#[test]
fn a_replay_mismatch_is_shown_in_full() {
    let message = format!("call `{}` differs; use `standfast rewind`", "x".repeat(200));
    let hold = Hold::new(HoldReason::ReplayMismatch, message.as_str(), Time(0));
    let text = lines(StepStatus::Held { hold: Box::new(hold) }, |_| {});
    assert!(text.contains(&message), "{text}");
}

#[test]
fn no_rewind_is_suggested_while_an_effect_is_unresolved() {
    let hint = standfast_domain::rules::functions::offers::REWIND_HINT;
    let message = format!("call `pay-1` differs.{hint}`standfast rewind TASK/pay-1`");
    let hold = Box::new(Hold::new(HoldReason::ReplayMismatch, message, Time(0)));
    let text = lines(StepStatus::Held { hold }, |it| it.records.header.effects_unresolved = 1);
    assert!(text.contains("differs") && !text.contains("standfast rewind"), "{text}");
}

#[test]
fn a_signal_hold_shows_the_command_that_sends_it() {
    let signal = Some(SignalName { name: "paid".into(), key: Some("it's $1".into()) });
    let hold = Hold { signal, ..Hold::new(HoldReason::Signal, "", Time(0)) };
    let text = lines(StepStatus::Held { hold: Box::new(hold) }, |_| {});
    assert!(text.contains(r"standfast signal paid --key='it'\''s $1' --task TASK"), "{text}");
}
