//! Property tests: for any plan and any order of commands, the invariants hold after every commit.

use std::collections::BTreeMap;

use crate::model::approval_requests::{answer_to, escalation};
use crate::model::children::ended;
use crate::model::drive::{claim_command, failure, intent, speaker, success};
use crate::model::harness::DomainHarness;
use crate::model::plans::{self, draw};
use proptest::prelude::*;
use standfast_domain::amounts::{Amounts, USD};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::plan::StepPlan;
use standfast_domain::queries::rewind_plan::TasksChoice;
use standfast_domain::rules::permissions::Groups;
use standfast_domain::rules::{
    AddedStepInfo, AmendRequest, ChildrenCommand, Command, RewindRequest, RewindTarget, Signal,
    Submission, TasksSelection, TimerKind, UndoSelection, Verdict,
};
use standfast_domain::state::hold::{Answer, SignalName};
use standfast_domain::state::index::{TIMERS, TimerEntry, WORK};
use standfast_domain::state::outcome::{ErrorDetails, FailureClass, Outcome};
use standfast_domain::state::record::{
    EffectClass, Key, MAIN_EFFECT, NotAppliedReason, Payload, Record, StopMode, TaskOutcome,
};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;

/// The random values from which one command is generated.
#[derive(Clone, Debug)]
struct RandomAction {
    kind: u8,
    process: usize,
    which: u8,
    how: u8,
    then: Vec<plans::StepSeed>,
}

fn random_action() -> impl Strategy<Value = RandomAction> {
    let then = prop_oneof![8 => Just(Vec::new()), 1 => prop::collection::vec(draw(), 1..4)];
    (0..67u8, 0..2usize, any::<u8>(), any::<u8>(), then).prop_map(
        |(kind, process, which, how, then)| RandomAction { kind, process, which, how, then },
    )
}

/// Mostly claims, completions that add steps, effects and rewinds.
fn agent_action() -> impl Strategy<Value = RandomAction> {
    let kinds = vec![0, 0, 0, 0, 12, 12, 12, 12, 28, 32, 39, 41, 43, 55, 66, 66];
    let (kind, then) = (prop::sample::select(kinds), prop::collection::vec(draw(), 0..4));
    (random_action(), kind, then).prop_map(|(it, kind, then)| RandomAction { kind, then, ..it })
}

/// Past attempts, outcomes and intents, kept to be replayed later.
#[derive(Default)]
struct ActionHistory {
    attempts: Vec<Attempt>,
    outcomes: Vec<(Attempt, Command)>,
    added: usize,
    intents: Vec<(Attempt, &'static str)>,
    /// The steps that each step has added, so that it can add them again.
    added_steps: Vec<(StepId, Vec<StepPlan>, Vec<AddedStepInfo>)>,
}

fn pick<T: Clone>(list: &[T], which: u8) -> Option<T> {
    list.get(usize::from(which) % list.len().max(1)).cloned()
}

const CLASSES: [FailureClass; 6] = [
    FailureClass::Retryable,
    FailureClass::Permanent,
    FailureClass::RateLimited,
    FailureClass::Timeout,
    FailureClass::Cancelled,
    FailureClass::Lost,
];

fn escalated(step: StepId, deed: &RandomAction) -> Command {
    let to = Principal::new(["user:ana", "user:ben"][usize::from(deed.how % 2)]);
    escalation(step, to.expect("a principal"), deed.which.is_multiple_of(2))
}

/// Amends the goal, the deadline or a step's input, regardless of the step's status.
fn amended(world: &DomainHarness, deed: &RandomAction) -> Command {
    let step = StepId::new(format!("s{}", deed.which % 12)).expect("a name");
    let inputs = match deed.how % 4 {
        0 => BTreeMap::new(),
        _ => BTreeMap::from([(step, serde_json::json!({ "by": deed.how }))]),
    };
    let is_later = deed.how.is_multiple_of(3);
    Command::Amend(Box::new(AmendRequest {
        goal: deed.how.is_multiple_of(2).then(|| format!("goal {}", deed.which)),
        deadline_at: is_later.then(|| world.now.after(Span::from_secs(deed.which.into()))),
        inputs,
        reason: None,
    }))
}

fn completion(past: &mut ActionHistory, deed: &RandomAction, at: Attempt) -> Command {
    let (mut then, mut added) = (Vec::new(), Vec::<AddedStepInfo>::new());
    if !deed.then.is_empty() {
        past.added += 1;
        let prefix = match deed.process {
            0 => format!("x{}.", past.added),
            _ => format!("{}.", at.step.as_str().replace('~', "-")), // the same IDs in every round
        };
        (then, added) = plans::steps(&deed.then, &prefix);
        let outside = pick(&past.attempts, deed.how).filter(|_| deed.which.is_multiple_of(4));
        let outside = outside.filter(|other| then.iter().all(|new| new.id != other.step));
        then[0].needs.extend(outside.map(|other| other.step));
        past.added_steps.push((at.step.clone(), then.clone(), added.clone()));
    } else if deed.which.is_multiple_of(2) {
        let own = past.added_steps.iter().filter(|(step, _, _)| *step == at.step);
        if let Some((_, before, of)) = pick(&own.cloned().collect::<Vec<_>>(), deed.how) {
            (then, added) = (before, of);
        }
    }
    let mut outcome = match deed.how % 10 {
        0..=5 => success(then),
        how => failure(CLASSES[usize::from(how.wrapping_add(deed.which)) % CLASSES.len()]),
    };
    let origin = deed.which.is_multiple_of(3).then(|| format!("{} {}", at.step, at.attempt));
    match &mut outcome {
        Outcome::Succeeded(success) => success.result = origin.map(|it| Payload::Inline(it.into())),
        Outcome::Failed(failure) => {
            failure.error = Some(Box::new(ErrorDetails { stack: origin, ..Default::default() }))
        }
    }
    Command::CompleteAttempt { at, outcome: Box::new(outcome), added, cost: Amounts::of(USD, 3) }
}

fn command(
    world: &mut DomainHarness,
    past: &mut ActionHistory,
    deed: &RandomAction,
) -> Option<Command> {
    let running = world.running();
    let held = world.held();
    let worker = ["w1", "w2", "w3"][usize::from(deed.how % 3)];
    Some(match deed.kind {
        0..=11 => claim_command(pick(&world.ready(), deed.which)?.as_str(), worker),
        12..=21 => completion(past, deed, pick(&running, deed.which)?),
        22 if deed.how.is_multiple_of(2) => Command::ReserveCost {
            at: pick(&past.attempts, deed.which)?,
            cost: Amounts::of(USD, u64::from(deed.which) * 20_000),
        },
        22 => Command::RenewClaim {
            at: pick(&past.attempts, deed.which)?,
            details: None,
            alive: false,
            cost: None,
        },
        23 if deed.how.is_multiple_of(2) => {
            let at = pick(&past.attempts, deed.which)?;
            Command::StopAttempt { step: at.step, attempt: at.attempt, reason: None }
        }
        23 => Command::HandBack { at: pick(&running, deed.which)?, why: "draining".to_owned() },
        62 | 63 => {
            let at = pick(&past.attempts, deed.which)?;
            Command::TakeStep { step: at.step, reason: None }
        }
        64 => escalated(pick(&held, deed.which)?.0, deed),
        65 => amended(world, deed),
        66 => rewound(world, deed)?,
        24 => completion(past, deed, pick(&past.attempts, deed.which)?),
        25 => pick(&past.outcomes, deed.which)?.1,
        26 | 27 => {
            let at = pick(&running, deed.which)?;
            let proven = deed.how.is_multiple_of(2);
            Command::ExpireClaim { step: at.step, attempt: at.attempt, proven }
        }
        28..=31 => {
            let members = world.store.members(TIMERS);
            let entry = TimerEntry::parse(&pick(&members, deed.which)?)?;
            if entry.kind != TimerKind::Remove && !deed.how.is_multiple_of(3) {
                world.now = world.now.max(entry.due);
            }
            Command::FireTimer { step: entry.step, kind: entry.kind, why: None }
        }
        32..=35 => {
            let answer = [Answer::Retry, Answer::Skip][usize::from(deed.how % 2)];
            answered(Some(pick(&held, deed.which)?.0), answer)
        }
        36 | 37 => {
            let answers = [Answer::Retry, Answer::Retry, Answer::Skip];
            let answer = answers[usize::from(deed.how % 3)];
            answered(None, answer)
        }
        39..=46 => effect_command(world, past, deed)?,
        48 => handed_over(deed),
        49..=54 => {
            let step = pick(&world.steps_with_children(), deed.which)?;
            children_command(world, step, deed)
        }
        55..=58 => approval_command(world, deed)?,
        59..=61 => signal(deed),
        38 if deed.how % 4 < 3 => control_command(deed),
        38 => Command::HandBack { at: pick(&past.attempts, deed.which)?, why: String::new() },
        _ => claim_command(&format!("s{}", deed.which % 12), worker),
    })
}

/// Previews a random rewind, and returns the command that confirms it by digest.
fn rewound(world: &mut DomainHarness, deed: &RandomAction) -> Option<Command> {
    let named = pick(&step_ids(world), deed.which)?;
    let choices = [TasksChoice::Stop, TasksChoice::Keep, TasksChoice::Adopt];
    let wanted = RewindRequest {
        to: match deed.how % 4 {
            0 => RewindTarget::Failed,
            1 => RewindTarget::Output(named, Payload::Inline(deed.how.into())),
            _ => RewindTarget::Step(named),
        },
        undo: UndoSelection { all: deed.how.is_multiple_of(2), ..UndoSelection::default() },
        tasks: TasksSelection { all: choices[usize::from(deed.how / 4 % 3)], of: BTreeMap::new() },
        ..RewindRequest::default()
    };
    match world.run(deed.process, Command::Rewind(Box::new(wanted.clone()))) {
        Err(CommandRejection::RewindNotConfirmed(plan)) => {
            Some(Command::Rewind(Box::new(RewindRequest { digest: Some(plan.digest), ..wanted })))
        }
        _ => None,
    }
}

fn step_ids(world: &DomainHarness) -> Vec<StepId> {
    let steps = world.store.records().into_keys().filter_map(|key| match key {
        Key::Definition(step) => Some(step),
        _ => None,
    });
    steps.collect()
}

/// A signal that is sometimes a duplicate and sometimes from an unauthorised sender.
fn signal(deed: &RandomAction) -> Command {
    Command::Signal(Box::new(Signal {
        signal: SignalName { name: String::new(), key: None },
        id: (!deed.how.is_multiple_of(4)).then(|| (deed.how % 16).to_string()),
        payload: deed.how.into(),
        groups: Groups::Named(Default::default()),
        may_answer: !deed.which.is_multiple_of(8),
        keep: deed.which.is_multiple_of(2),
    }))
}

/// A decision on an approval request, sometimes without its digest.
fn approval_command(world: &mut DomainHarness, deed: &RandomAction) -> Option<Command> {
    let (step, _) = pick(&world.held(), deed.which)?;
    let digest = world.request_digest(&step).filter(|_| !deed.how.is_multiple_of(7));
    let who = ["user:ana", "user:ben"][usize::from(deed.which % 2)];
    world.person = Principal::new(who).expect("a principal");
    let verdict = match deed.how % 8 {
        0 => Verdict::Reject,
        1 => Verdict::Modify(serde_json::json!({ "changed": deed.how })),
        _ => Verdict::Approve,
    };
    Some(answer_to(step, verdict, digest))
}

/// An attempt's or operator's report about an effect.
fn effect_command(
    world: &mut DomainHarness,
    past: &mut ActionHistory,
    deed: &RandomAction,
) -> Option<Command> {
    Some(match deed.kind {
        39..=43 => {
            let at = pick(&world.running(), deed.which).filter(|_| !deed.how.is_multiple_of(16));
            let at = at.or_else(|| pick(&past.attempts, deed.which))?;
            let class = class_of(world, &at);
            let (name, class) = match deed.how % 4 {
                0 => ("also", EffectClass::Idempotent),
                _ => (MAIN_EFFECT, class.filter(|class| class.needs_durable_store())?),
            };
            past.intents.push((at.clone(), name));
            Command::RecordIntent { at, intent: Box::new(intent(name, class)) }
        }
        44 => {
            let (at, name) = pick(&past.intents, deed.which)?;
            let receipt = Payload::Inline(serde_json::json!({ "id": deed.how }));
            Command::ConfirmEffect { by: speaker(&at, name), receipt }
        }
        45 => {
            let (at, name) = pick(&past.intents, deed.which)?;
            Command::RetractEffect { by: speaker(&at, name), how: NotAppliedReason::NotSent }
        }
        _ => {
            let answers = [Answer::Happened, Answer::NotHappened, Answer::Keep, Answer::SendAlso];
            let answer = answers[usize::from(deed.how % 4)];
            answered(Some(pick(&world.held(), deed.which)?.0), answer)
        }
    })
}

fn children_command(world: &mut DomainHarness, step: StepId, deed: &RandomAction) -> Command {
    let command = match deed.how % 16 {
        0 => ChildrenCommand::Cut,
        1 => ChildrenCommand::Leave,
        2..=4 => ChildrenCommand::Join(Payload::Inline(serde_json::json!({}))),
        5 | 6 => ChildrenCommand::Start(u32::from(deed.which % 4)),
        7 => {
            let child = ended(&step, u32::from(deed.which % 3), 1, TaskOutcome::Failed);
            ChildrenCommand::Blocked(child.position)
        }
        // Reports arrive late, twice or out of order, and sometimes for a superseded start.
        how => {
            let outcomes = [TaskOutcome::Completed, TaskOutcome::Failed, TaskOutcome::Cancelled];
            let outcome = outcomes[usize::from(deed.which / 3 % 3)];
            let (index, start) = (u32::from(deed.which % 3), 1 + u32::from(how / 13));
            ChildrenCommand::End(vec![
                ended(&step, index, start, outcome),
                ended(&step, world.children_of(&step).total.saturating_sub(1), 1, outcome),
            ])
        }
    };
    Command::Children { step, command }
}

fn handed_over(deed: &RandomAction) -> Command {
    let name = |n: u8| ["user:local", "user:ben"][usize::from(n % 2)];
    let who = |n| Principal::new(name(n)).expect("a principal");
    Command::HandOver { from: who(deed.which), to: who(deed.how), reason: None }
}

fn control_command(deed: &RandomAction) -> Command {
    let reason = None;
    match deed.how % 4 {
        0 => {
            let mode = StopMode::ALL[usize::from(deed.which) % StopMode::ALL.len()];
            Command::Stop { reason, mode }
        }
        1 => Command::Pause { reason },
        _ => Command::Resume { reason },
    }
}

fn answered(step: Option<StepId>, answer: Answer) -> Command {
    Command::Answer { step, answer, note: None, effect: None, receipt: None, digest: None }
}

fn class_of(world: &mut DomainHarness, at: &Attempt) -> Option<EffectClass> {
    match world.store.load(&Key::Definition(at.step.clone())).0 {
        Some(Record::Definition(definition)) => Some(definition.plan.effect_class()),
        _ => None,
    }
}

fn run_actions(
    submission: Submission,
    seed: u64,
    room: usize,
    deeds: &[RandomAction],
    forked_after: Option<usize>,
) {
    let mut world = DomainHarness::new(submission, seed, room);
    let mut past = ActionHistory::default();
    for (n, part) in deeds.chunks(2).enumerate() {
        if forked_after == Some(n)
            && let Ok(fork) = world.fork(|_| {})
        {
            world.drive(); // the source task continues independently
            (world, past) = (fork, ActionHistory::default());
        }
        let process = part[0].process;
        let mut batch = Vec::new();
        for deed in part {
            if let Some(member) = pick(&world.store.members(WORK), deed.which) {
                world.sweep(process, &member);
            }
            world.now = world.now.after(Span(u64::from(deed.how) * 4));
            batch.extend(command(&mut world, &mut past, deed));
            if deed.process == 0 {
                world.execute(process, &std::mem::take(&mut batch));
            }
            past.attempts.extend(world.running());
        }
        let told = batch.iter().filter_map(|command| match command {
            Command::CompleteAttempt { at, .. } => Some((at.clone(), command.clone())),
            _ => None,
        });
        past.outcomes.extend(told);
        if !batch.is_empty() {
            world.execute(process, &batch);
        }
    }
    world.history_checker.fold(&world.task, &mut world.store);
    world.drive();
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_plan_under_any_schedule_upholds_invariants_and_ends(
        submission in plans::submissions(),
        seed in any::<u64>(),
        room in prop_oneof![Just(1usize), 2..6usize, Just(250)],
        deeds in prop::collection::vec(random_action(), 0..80),
        forked_after in prop::option::of(0..40usize),
    ) {
        run_actions(submission, seed, room, &deeds, forked_after);
    }

    #[test]
    fn any_rewind_of_added_steps_upholds_invariants_and_ends(
        submission in plans::submissions(),
        seed in any::<u64>(),
        room in prop_oneof![2..6usize, Just(250)],
        deeds in prop::collection::vec(agent_action(), 20..60),
        forked_after in prop::option::of(10..30usize),
    ) {
        run_actions(submission, seed, room, &deeds, forked_after);
    }
}
