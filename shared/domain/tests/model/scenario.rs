//! A model-checking scenario: a plan, limits on faults, and the states that must be reachable.

#![expect(clippy::disallowed_types, reason = "a checker may use several threads")]

use std::collections::BTreeSet;
use std::sync::Mutex;

use standfast_domain::ids::TaskId;
use standfast_domain::rules::{Command, Submission};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{Key, Phase, Record, StepStatus, StopMode, TaskState};
use standfast_domain::time::Time;
use stateright::{Model, Property};

use super::actions::ModelAction;
use super::rules::ModelRule;
use super::state::{EventBudget, ModelState};

/// An event that is observed in a transition rather than in a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObservedEvent {
    /// The store rejected a commit that was based on stale records.
    CommitRefused,
    /// The outcome of an attempt that had already ended was rejected.
    LateRefused,
    /// A duplicate outcome changed nothing.
    TakenOnce,
    /// The scheduler expired a claim.
    TakenOver,
    /// A receipt arrived after its attempt had ended, and resolved the uncertain effect's hold.
    ReceiptEndsHold,
    /// An effect was resent by an operator's decision.
    SentAgain,
    /// An attempt succeeded while its task was draining.
    Drained,
    /// An effect was confirmed after the task had ended.
    ConfirmedLate,
    /// A stronger stop replaced a weaker one.
    Strengthened,
    /// A timer came due while the task was paused.
    Postponed,
    /// An ended task was rewound.
    Reopened,
}

/// A plan, and what may happen to it.
pub struct ModelScenario {
    pub name: &'static str,
    pub submission: Submission,
    pub bounds: EventBudget,
    /// The number of records that a commit may change before follow-up work is deferred.
    pub room: usize,
    /// The error of the completion check, if it is to fail.
    pub fault: Option<&'static str>,
    /// The failure classes that handlers can report.
    pub fails: &'static [FailureClass],
    /// The stop modes that an operator can use.
    pub modes: &'static [StopMode],
    /// Whether workers renew their claims.
    pub renews: bool,
    /// The properties that must be reachable, by their names in [`expected_events`].
    pub expected_events: &'static [&'static str],
    pub task: TaskId,
    /// The fingerprints of stores that are known to satisfy the invariants.
    pub valid_stores: Mutex<BTreeSet<u64>>,
    /// The fingerprints of states from which a fair run is known to finish.
    pub resting_states: Mutex<BTreeSet<u64>>,
    pub seen: Mutex<BTreeSet<ObservedEvent>>,
}

impl ModelScenario {
    /// Creates a scenario without faults.
    pub fn new(name: &'static str, submission: Submission) -> Self {
        Self {
            name,
            submission,
            bounds: EventBudget {
                faults: 0,
                failures: 0,
                answers: 0,
                stops: 0,
                attempt_stops: 0,
                pauses: 0,
                rewinds: 0,
            },
            modes: &[StopMode::Halt],
            room: 250,
            fault: None,
            fails: &[],
            renews: false,
            expected_events: &[],
            task: TaskId::random([7; 16]),
            valid_stores: Mutex::default(),
            resting_states: Mutex::default(),
            seen: Mutex::default(),
        }
    }

    /// Raises each bound that is not zero.
    pub fn deeper(self, by: u8) -> Self {
        let more = |bound: u8| if bound == 0 { 0 } else { bound.saturating_add(by) };
        let EventBudget { faults, failures, answers, .. } = self.bounds;
        let (faults, failures, answers) = (more(faults), more(failures), more(answers));
        Self { bounds: EventBudget { faults, failures, answers, ..self.bounds }, ..self }
    }

    /// Records that an event occurred.
    pub fn observe(&self, sight: ObservedEvent) {
        self.seen.lock().expect("not poisoned").insert(sight);
    }

    fn has_seen(&self, sight: ObservedEvent) -> bool {
        self.seen.lock().expect("not poisoned").contains(&sight)
    }
}

impl Model for ModelScenario {
    type State = ModelState;
    type Action = ModelAction;

    fn init_states(&self) -> Vec<ModelState> {
        let mut state = ModelState::new(&self.task, Time(1_000_000), self.bounds);
        let submit = Command::Submit(Box::new(self.submission.clone()));
        let said = self.execute(&mut state, 0, &submit);
        assert_eq!(said, Ok(true), "a new task is accepted");
        vec![state]
    }

    fn actions(&self, state: &ModelState, deeds: &mut Vec<ModelAction>) {
        if state.broken.is_none() {
            self.possible_actions(state, deeds);
        }
    }

    fn next_state(&self, state: &ModelState, deed: ModelAction) -> Option<ModelState> {
        Some(self.apply_action(state, &deed))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let known = expected_events();
        let wanted = self.expected_events.iter().map(|name| {
            let property = known.iter().find(|property| property.name == *name);
            property.unwrap_or_else(|| panic!("unknown property `{name}`")).clone()
        });
        rules().into_iter().chain(wanted).collect()
    }
}

fn upholds(state: &ModelState, rule: ModelRule) -> bool {
    state.broken.as_ref().is_none_or(|broken| broken.rule != rule)
}

/// The properties that must hold in every state.
fn rules() -> Vec<Property<ModelScenario>> {
    vec![
        Property::always("only the claimed attempt's outcome is accepted", |_, state| {
            upholds(state, ModelRule::Fences)
        }),
        Property::always("an attempt number starts at most once", |_, state| {
            upholds(state, ModelRule::Starts)
        }),
        Property::always("no settled step starts again in its round", |_, state| {
            upholds(state, ModelRule::Settled)
        }),
        Property::always("no main step starts after a stop", |_, state| {
            upholds(state, ModelRule::Stops)
        }),
        Property::always("an ended task no longer changes", |_, state| {
            upholds(state, ModelRule::Ends)
        }),
        Property::always("the invariants of the records hold", |_, state| {
            upholds(state, ModelRule::Invariants)
        }),
        Property::always("the indexes match the records", |_, state| {
            upholds(state, ModelRule::Indexes)
        }),
        Property::always("the task can make progress", |_, state| {
            upholds(state, ModelRule::Movers)
        }),
        Property::always("no effect is resent without permission", |_, state| {
            upholds(state, ModelRule::Sends)
        }),
        Property::always("a confirmed effect stays confirmed", |_, state| {
            upholds(state, ModelRule::Receipts)
        }),
        Property::always(
            "each confirmed effect is undone at most once, in reverse order",
            |_, state| upholds(state, ModelRule::Undoes),
        ),
        Property::always("follow-up work is never rejected", |_, state| {
            upholds(state, ModelRule::FollowUps)
        }),
        Property::always("a fair run ends the task or waits for input", |setting, state| {
            setting.reaches_rest(state)
        }),
    ]
}

fn has_state(state: &ModelState, shown: TaskState) -> bool {
    state.header().state == shown
}

fn any(state: &ModelState, is: fn(&StepStatus) -> bool) -> bool {
    state.statuses().any(|(_, status)| is(status))
}

/// Counts the undo steps whose status matches `is`.
fn undos(state: &ModelState, is: impl Fn(&StepStatus) -> bool) -> usize {
    state.statuses().filter(|(step, status)| step.undo_target().is_some() && is(status)).count()
}

fn done(status: &StepStatus) -> bool {
    matches!(status, StepStatus::Succeeded { .. })
}

fn keeps_signals(state: &ModelState) -> bool {
    matches!(state.get(&Key::Signals), Some(Record::Signals(own)) if !own.kept.is_empty())
}

fn holds(state: &ModelState, reason: HoldReason) -> bool {
    let of_step = state.statuses().any(|(_, status)| match status {
        StepStatus::Held { hold } => hold.reason == reason,
        _ => false,
    });
    of_step || state.gate().holds.iter().any(|hold| hold.reason == reason)
}

/// The reachability properties for hold reasons.
fn expected_holds() -> Vec<Property<ModelScenario>> {
    let is = Property::<ModelScenario>::sometimes;
    vec![
        is("held: timer", |_, state| holds(state, HoldReason::Timer)),
        is("held: task", |_, state| holds(state, HoldReason::Task)),
        is("held: approval", |_, state| holds(state, HoldReason::Approval)),
        is("held: signal", |_, state| holds(state, HoldReason::Signal)),
        is("held: limit", |_, state| holds(state, HoldReason::Limit)),
        is("held: paused", |_, state| holds(state, HoldReason::Paused)),
        is("held: failures", |_, state| holds(state, HoldReason::Failures)),
        is("held: worker_died", |_, state| holds(state, HoldReason::WorkerDied)),
        is("held: verification", |_, state| holds(state, HoldReason::Verification)),
        is("held: uncertain_effect", |_, state| holds(state, HoldReason::UncertainEffect)),
        is("held: effect_changed", |_, state| holds(state, HoldReason::EffectChanged)),
        is("held: undo_failed", |_, state| holds(state, HoldReason::UndoFailed)),
    ]
}

/// All reachability properties. Each scenario selects some of them.
pub fn expected_events() -> Vec<Property<ModelScenario>> {
    let is = Property::<ModelScenario>::sometimes;
    let mut all = expected_holds();
    all.extend([
        is("queued", |_, state| has_state(state, TaskState::Queued)),
        is("running", |_, state| has_state(state, TaskState::Running)),
        is("waiting", |_, state| has_state(state, TaskState::Waiting)),
        is("blocked", |_, state| has_state(state, TaskState::Blocked)),
        is("cancelling", |_, state| has_state(state, TaskState::Cancelling)),
        is("cancelled", |_, state| has_state(state, TaskState::Cancelled)),
        is("completed", |_, state| has_state(state, TaskState::Completed)),
        is("failed", |_, state| has_state(state, TaskState::Failed)),
        is("a pending step", |_, state| any(state, |status| *status == StepStatus::Pending)),
        is("a ready step", |_, state| any(state, |s| matches!(s, StepStatus::Ready { .. }))),
        is("a claimed step", |_, state| state.claims().next().is_some()),
        is("a retrying step", |_, state| any(state, |s| matches!(s, StepStatus::Retrying { .. }))),
        is("a held step", |_, state| any(state, |s| matches!(s, StepStatus::Held { .. }))),
        is("a step that succeeded", |_, state| {
            any(state, |s| matches!(s, StepStatus::Succeeded { .. }))
        }),
        is("a step that failed", |_, state| any(state, |s| matches!(s, StepStatus::Failed { .. }))),
        is("a skipped step", |_, state| any(state, |s| matches!(s, StepStatus::Skipped { .. }))),
        is("a signal kept", |_, state| keeps_signals(state)),
        is("an effect is being undone", |_, state| {
            matches!(state.header().phase, Phase::Undoing { .. })
        }),
        is("two effects are undone", |_, state| undos(state, done) == 2),
        is("an undo is settled by hand", |_, state| {
            undos(state, |s| matches!(s, StepStatus::Skipped { .. })) > 0
        }),
        is("an undo is uncertain", |_, state| {
            let uncertain = |status: &StepStatus| match status {
                StepStatus::Held { hold } => hold.reason == HoldReason::UncertainEffect,
                _ => false,
            };
            undos(state, uncertain) > 0
        }),
        is("an effect is confirmed late", |setting, _| {
            setting.has_seen(ObservedEvent::ConfirmedLate)
        }),
        is("a step succeeds under a drain", |setting, _| setting.has_seen(ObservedEvent::Drained)),
        is("a stop is strengthened", |setting, _| setting.has_seen(ObservedEvent::Strengthened)),
        is("a pause", |_, state| state.header().paused),
        is("a timer is due in a pause", |setting, _| setting.has_seen(ObservedEvent::Postponed)),
        is("a late receipt ends its hold", |setting, _| {
            setting.has_seen(ObservedEvent::ReceiptEndsHold)
        }),
        is("an operator allows a resend", |setting, _| setting.has_seen(ObservedEvent::SentAgain)),
        is("rewound after its end", |setting, _| setting.has_seen(ObservedEvent::Reopened)),
        is("a second round", |_, state| state.header().round > 1),
        is("a second epoch", |_, state| state.gate().epoch > 1),
        is("a stale commit is refused", |setting, _| {
            setting.has_seen(ObservedEvent::CommitRefused)
        }),
        is("a late outcome is refused", |setting, _| setting.has_seen(ObservedEvent::LateRefused)),
        is("a repeated outcome is taken once", |setting, _| {
            setting.has_seen(ObservedEvent::TakenOnce)
        }),
        is("an attempt is taken over", |setting, _| setting.has_seen(ObservedEvent::TakenOver)),
    ]);
    all
}
