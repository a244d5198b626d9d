//! Invariants of an attempt, for any sequence of inputs.

use std::time::Duration;

use proptest::prelude::*;
use standfast_attempt::{
    Action, AttemptMachine, AttemptSettings, CheckResult, ClaimTerms, FailureClass, HandlerResult,
    HeartbeatAnswer, Input, IntentAnswer, ReportAnswer, SendResult,
};

const EFFECTS: [&str; 2] = ["main", "pay"];

fn one_of<T: Clone + std::fmt::Debug + 'static>(items: &[T]) -> impl Strategy<Value = T> + use<T> {
    proptest::sample::select(items.to_vec())
}

fn heartbeat_answer() -> impl Strategy<Value = HeartbeatAnswer> {
    (0_u64..40_000, 0..8).prop_map(|(millis, kind)| {
        let expires = Duration::from_millis(millis);
        match kind {
            0 => HeartbeatAnswer::EndRequested { expires },
            1 => HeartbeatAnswer::Refused,
            2 | 3 => HeartbeatAnswer::Unreachable,
            _ => HeartbeatAnswer::Renewed { expires },
        }
    })
}

fn report_answer() -> impl Strategy<Value = ReportAnswer> {
    use ReportAnswer::{Accepted, Denied, Fenced, Refused, Unreachable};
    one_of(&[Accepted, Fenced, Refused, Denied, Unreachable, Unreachable])
}

fn input() -> impl Strategy<Value = Input> {
    use IntentAnswer as Intent;
    let effect = || one_of(&EFFECTS).prop_map(str::to_owned);
    let classes =
        [FailureClass::Retryable, FailureClass::Permanent, FailureClass::Cancelled].map(Some);
    let result = one_of(&[classes.as_slice(), &[None]].concat()).prop_map(|class| match class {
        Some(class) => HandlerResult::Failed { class },
        None => HandlerResult::Succeeded,
    });
    let intents = [
        Intent::Send,
        Intent::Send,
        Intent::AlreadyConfirmed,
        Intent::Check,
        Intent::Ended,
        Intent::Fenced,
        Intent::Refused,
        Intent::Unreachable,
    ];
    let checks = [CheckResult::Happened, CheckResult::NotHappened, CheckResult::Unknown];
    let sends = [
        SendResult::Confirmed,
        SendResult::Refused,
        SendResult::NotSent,
        SendResult::TooLate,
        SendResult::Unknown,
    ];
    let requested = (effect(), any::<bool>(), 0_u64..20_000, 0_u64..60_000);
    prop_oneof![
        8 => Just(Input::TimePassed),
        4 => Just(Input::HandlerReady),
        2 => any::<bool>().prop_map(|details| Input::Progress { details }),
        1 => result.prop_map(|result| Input::HandlerEnded { result }),
        8 => heartbeat_answer().prop_map(|answer| Input::HeartbeatAnswered { answer }),
        1 => Just(Input::CancelNotice),
        4 => requested.prop_map(|(effect, intent, window, timeout)| Input::EffectRequested {
            effect,
            intent,
            window: Duration::from_millis(window),
            request_timeout: Duration::from_millis(timeout),
        }),
        4 => (effect(), one_of(&intents))
            .prop_map(|(effect, answer)| Input::IntentAnswered { effect, answer }),
        2 => (effect(), one_of(&checks))
            .prop_map(|(effect, result)| Input::EffectChecked { effect, result }),
        4 => (effect(), one_of(&sends))
            .prop_map(|(effect, result)| Input::EffectSent { effect, result }),
        4 => (effect(), report_answer())
            .prop_map(|(effect, answer)| Input::EffectReported { effect, answer }),
        1 => Just(Input::Shutdown),
        1 => Just(Input::ForceShutdown),
        4 => report_answer().prop_map(|answer| Input::ReportAnswered { answer }),
    ]
}

fn terms() -> impl Strategy<Value = ClaimTerms> {
    let span = |most: u64| proptest::option::of((1..most).prop_map(Duration::from_millis));
    (0_u64..40_000, 0_u64..15_000, span(90_000), span(20_000)).prop_map(
        |(expires, heartbeat, attempt_deadline, heartbeat_timeout)| ClaimTerms {
            requested_at: Duration::ZERO,
            expires: Duration::from_millis(expires),
            heartbeat: Duration::from_millis(heartbeat),
            attempt_deadline,
            heartbeat_timeout,
        },
    )
}

/// An attempt as its worker observes it: the requests in flight, and whether it has ended.
#[derive(Default)]
struct Seen {
    heartbeats: u32,
    reports: u32,
    is_over: bool,
}

impl Seen {
    /// Checks the actions that an input produced.
    fn check(&mut self, machine: &AttemptMachine, now: Duration, input: &Input, given: &[Action]) {
        assert!(!self.is_over || given.is_empty(), "after the end: {given:?}");
        match input {
            Input::HeartbeatAnswered { .. } => self.heartbeats = 0,
            Input::ReportAnswered { .. } => self.reports = 0,
            _ => {}
        }
        for action in given {
            assert!(!self.is_over, "an action follows `End`: {given:?}");
            match action {
                Action::StartHandler => assert!(machine.holds_claim(now), "started without claim"),
                Action::SendEffect { before, .. } => {
                    assert!(machine.holds_claim(now) && now < *before, "sent without a claim");
                }
                Action::SendHeartbeat { .. } => self.heartbeats += 1,
                Action::Complete { .. } | Action::HandBack => self.reports += 1,
                Action::End { .. } => self.is_over = true,
                _ => {}
            }
        }
        assert!(self.heartbeats <= 1 && self.reports <= 1, "concurrent requests: {given:?}");
        let wake = machine.next_wake();
        assert!(wake.is_none_or(|wake| wake > now), "wakes at {wake:?}, and it is {now:?}");
        assert!(!self.is_over || wake.is_none(), "wakes after the end");
    }
}

/// Returns the response to an action when nothing fails.
fn calm_answer(action: &Action) -> Option<Input> {
    let failed = HandlerResult::Failed { class: FailureClass::Cancelled };
    Some(match action.clone() {
        Action::StartHandler => Input::HandlerEnded { result: HandlerResult::Succeeded },
        Action::CancelHandler { .. } => Input::HandlerEnded { result: failed },
        Action::SendHeartbeat { .. } => {
            let expires = Duration::from_secs(30);
            Input::HeartbeatAnswered { answer: HeartbeatAnswer::Renewed { expires } }
        }
        Action::RecordIntent { effect } => {
            Input::IntentAnswered { effect, answer: IntentAnswer::Send }
        }
        Action::CheckEffect { effect } => {
            Input::EffectChecked { effect, result: CheckResult::NotHappened }
        }
        Action::SendEffect { effect, .. } => {
            Input::EffectSent { effect, result: SendResult::Confirmed }
        }
        Action::ReportEffect { effect, .. } => {
            Input::EffectReported { effect, answer: ReportAnswer::Accepted }
        }
        Action::Complete { .. } | Action::HandBack => {
            Input::ReportAnswered { answer: ReportAnswer::Accepted }
        }
        Action::AbandonHandler | Action::EndEffect { .. } | Action::End { .. } => return None,
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn an_attempt_emits_only_permitted_actions_and_ends_once(
        terms in terms(),
        inputs in proptest::collection::vec((0_u64..8_000, input()), 0..60),
    ) {
        let mut now = Duration::ZERO;
        let mut machine = AttemptMachine::new(&terms, AttemptSettings::default(), now);
        let mut seen = Seen::default();
        let mut open = Vec::new();
        for (pause, input) in inputs {
            now += Duration::from_millis(pause);
            let actions = machine.handle(now, input.clone());
            seen.check(&machine, now, &input, &actions);
            open.extend(actions);
        }
        // From here on, every request gets a response and the handler ends.
        let mut waiting: Vec<Input> = open.iter().filter_map(calm_answer).collect();
        waiting.push(Input::HandlerReady);
        for _ in 0..1_000 {
            let input = waiting.pop().unwrap_or_else(|| {
                now = machine.next_wake().map_or(now, |wake| wake.max(now));
                Input::TimePassed
            });
            let actions = machine.handle(now, input.clone());
            seen.check(&machine, now, &input, &actions);
            waiting.extend(actions.iter().filter_map(calm_answer));
        }
        let ended = Input::HandlerEnded { result: HandlerResult::Succeeded };
        for input in [ended, Input::ForceShutdown] {
            let mut actions = machine.handle(now, input);
            while let Some(answer) = actions.pop().as_ref().and_then(calm_answer) {
                actions.extend(machine.handle(now, answer));
            }
        }
        now += Duration::from_secs(600);
        machine.handle(now, Input::TimePassed);
        machine.handle(now + Duration::from_secs(600), Input::TimePassed);
        prop_assert_eq!(machine.next_wake(), None, "the attempt never ends");
    }
}
