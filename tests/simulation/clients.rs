//! Simulated clients and an operator who resolves holds. They retry until they get a response.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::permissions::Groups;
use standfast_domain::rules::{ApprovalDecision, Command, Submission, Verdict};
use standfast_domain::state::hold::{Answer, HeldEffect, Hold, HoldReason};
use standfast_domain::state::record::{Key, Payload, Record, StepStatus, effect_key};
use standfast_domain::time::Time;
use standfast_engine::commands::submission::{
    RETENTION_DEFAULT, SubmissionInput, prepare_submission,
};
use standfast_engine::{Engine, EngineError, ExecutionResult};
use tokio::time::timeout;

use crate::plans::GeneratedSubmission;
use crate::process::SimulatedProcess;
use crate::state::{ClientStopView, OperatorAnswer, Simulation};
use crate::supervisor::handlers;
use crate::trace::pause;
use crate::{client_commands, families};

/// How long a client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long after the calm the person answers anything, before only what leads to an end.
const EXPERIMENT_PERIOD: Duration = Duration::from_secs(60);

/// Asks the api until it answers, whether yes or no.
pub async fn call_until_answered<T, F: Future<Output = Result<T, EngineError>> + Send>(
    world: &Simulation,
    question: impl Fn(Engine) -> F,
) -> Result<T, CommandRejection> {
    loop {
        let api = world.api.lock().unwrap().clone();
        if let Some(api) = api {
            match timeout(PATIENCE, question(api)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(EngineError::Refused(refusal))) => return Err(refusal),
                Ok(Err(EngineError::Store(_))) | Err(_) => {}
            }
        }
        pause(Duration::from_millis(700)).await;
    }
}

/// Submits a task, sometimes twice, and stops it if that was drawn.
pub async fn run_client(world: Arc<Simulation>, drawn: GeneratedSubmission) {
    pause(drawn.at).await;
    let submission = submission(&world, &drawn);
    let submit = |api: Engine| {
        let submission = submission.clone();
        async move { api.submit(submission).await }
    };
    let task = match call_until_answered(&world, submit).await {
        Ok((task, _)) => task,
        Err(refusal) => panic!("{} was refused: {refusal}", drawn.key),
    };
    world.trace.record("client", format_args!("{} acknowledged as {task}", drawn.key));
    let told = (task.clone(), ClientStopView::default());
    world.client_views.lock().unwrap().insert(drawn.key.clone(), told);
    if world.chance(200) {
        let again = call_until_answered(&world, submit).await;
        assert_eq!(again, Ok((task.clone(), false)), "the same key is the same task");
        world.trace.count("submission repeated");
    }
    for (after, wish) in &drawn.commands {
        pause(*after).await;
        client_commands::issue(&world, &drawn.key, &task, *wish).await;
    }
}

pub async fn execute(
    api: Engine,
    task: TaskId,
    command: Command,
) -> Result<ExecutionResult, EngineError> {
    api.execute(&task, command, Principal::local(), Vec::new()).await
}

pub fn describe_answer<T>(answer: &Result<T, CommandRejection>) -> String {
    answer.as_ref().err().map_or_else(|| "taken".to_owned(), CommandRejection::to_string)
}

fn submission(world: &Arc<Simulation>, drawn: &GeneratedSubmission) -> Submission {
    let submitted = SubmissionInput {
        body: drawn.plan.clone(),
        plan_dir: None,
        by: Principal::local(),
        key: Some(drawn.key.clone()),
        traceparent: None,
    };
    let nobody = SimulatedProcess::new(world, "plans".to_owned(), false);
    let checked =
        prepare_submission(submitted, RETENTION_DEFAULT, &handlers(&nobody), &BTreeSet::new());
    checked.unwrap_or_else(|faults| panic!("{faults:?} in {}", drawn.plan))
}

/// Answers holds, one task at a time, until the world is over.
pub async fn run_operator(world: Arc<Simulation>) {
    let mut calm_since = None;
    while !world.finished.is_cancelled() {
        let wait = world.random_duration(1_000, 12_000);
        pause(wait).await;
        if world.faults.is_disabled() && calm_since.is_none() {
            calm_since = Some(world.trace.elapsed());
        }
        let ending = calm_since.is_some_and(|at| world.trace.elapsed() > at + EXPERIMENT_PERIOD);
        let tasks: Vec<(Option<String>, TaskId)> = {
            let told = world.client_views.lock().unwrap();
            told.iter().map(|(key, (task, _))| (Some(key.clone()), task.clone())).collect()
        };
        let below = families::blocked_tasks(&world).into_iter().map(|task| (None, task));
        for (key, task) in tasks.into_iter().chain(below) {
            answer_one(&world, key.as_deref(), &task, ending).await;
        }
    }
}

async fn answer_one(world: &Simulation, key: Option<&str>, task: &TaskId, ending: bool) {
    let found = call_until_answered(world, |api| find_holds(api, task.clone())).await;
    let Ok(mut found) = found else { return };
    if found.is_empty() {
        return;
    }
    let place = world.random.lock().unwrap().below(found.len() as u64);
    let OpenHold { step, hold, ended } = found.swap_remove(usize::try_from(place).unwrap());
    let waits = matches!(hold.reason, HoldReason::Timer | HoldReason::Task | HoldReason::Signal);
    if (waits && !world.chance(150)) || (ended && !world.chance(100)) {
        return; // it ends by itself, or is nobody's hurry
    }
    let answers = hold.reason.answers();
    if let (Some(step), HoldReason::Approval) = (&step, hold.reason) {
        return answer_question(world, task, step).await;
    }
    let stop = !ended && answers.contains(&Answer::Stop) && world.chance(60);
    match (&hold.effect, &step) {
        (Some(effect), Some(step)) if !stop && hold.reason != HoldReason::UndoFailed => {
            let place = HeldEffectEntry { task, step, hold: &hold, effect, ended };
            return answer_effect(world, &place).await;
        }
        _ => {}
    }
    let mut wanted: Vec<Answer> =
        answers.iter().copied().filter(|answer| *answer != Answer::Stop).collect();
    if ending && wanted.contains(&Answer::Skip) {
        wanted = vec![Answer::Skip];
    }
    let answer = match stop {
        true => Answer::Stop,
        false => *world.random.lock().unwrap().pick(&wanted),
    };
    let command = match (&step, answer) {
        (Some(step), Answer::Respond) => Command::DecideApproval(Box::new(done_by_hand(step))),
        _ => {
            let (note, effect, receipt) = (None, None, None);
            Command::Answer { step: step.clone(), answer, note, effect, receipt, digest: None }
        }
    };
    if let Some(key) = key.filter(|_| stop) {
        // Whether it was taken cannot be known from a lost answer and a later refusal.
        world.client_views.lock().unwrap().get_mut(key).unwrap().1.stop_requested = true;
    }
    let told = call_until_answered(world, |api| execute(api, task.clone(), command.clone())).await;
    let of = step.map_or_else(String::new, |step| format!("/{step}"));
    world
        .trace
        .record("person", format_args!("{answer} to {task}{of}: {}", describe_answer(&told)));
}

/// Says what a person has done instead of a worker.
fn done_by_hand(step: &StepId) -> ApprovalDecision {
    ApprovalDecision {
        step: step.clone(),
        verdict: Verdict::Respond(json!({ "by": "hand" })),
        digest: None,
        note: None,
        groups: Groups::All,
        may_answer: true,
        has_link: false,
    }
}

/// Says something to what a step asks, as somebody who may.
async fn answer_question(world: &Simulation, task: &TaskId, step: &StepId) {
    let key = Key::Step(step.clone());
    let read = |api: Engine| {
        let (task, key) = (task.clone(), key.clone());
        async move { Ok(api.read(&task, std::slice::from_ref(&key)).await?.remove(&key).flatten()) }
    };
    let Ok(Some(Record::Step(state))) = call_until_answered(world, read).await else { return };
    let Some(ask) = state.ask else { return };
    let stale = world.chance(100);
    let verdict = match world.random.lock().unwrap().below(8) {
        0 => Verdict::Reject,
        _ => Verdict::Approve,
    };
    let said = ApprovalDecision {
        step: step.clone(),
        verdict,
        digest: Some(if stale { "0".repeat(64) } else { ask.digest }),
        note: None,
        groups: Groups::All,
        may_answer: true,
        has_link: false,
    };
    let what = said.verdict.answer();
    let command = Command::DecideApproval(Box::new(said));
    let told = call_until_answered(world, |api| execute(api, task.clone(), command.clone())).await;
    if stale && what == Answer::Approve && told.is_ok() {
        world.stops.lock().unwrap().faults.push(format!("{task}/{step}: a stale approval counts"));
    }
    let told = describe_answer(&told);
    world.trace.record("person", format_args!("{what} to {task}/{step}: {told}"));
}

/// An effect that needs a person.
struct HeldEffectEntry<'a> {
    task: &'a TaskId,
    step: &'a StepId,
    hold: &'a Hold,
    effect: &'a HeldEffect,
    /// True if its task has ended, so that nothing waits for the answer.
    ended: bool,
}

/// Answers what needs a person about an effect: of an uncertain one what the outside's ledger
/// says at that very moment, of a changed one whatever the person likes.
async fn answer_effect(world: &Simulation, place: &HeldEffectEntry<'_>) {
    let HeldEffectEntry { task, step, hold, effect, ended } = *place;
    let also = world.chance(500);
    let told = call_until_answered(world, |api| {
        let truth = world.external.find_receipt(&effect.key);
        let answer = match (hold.reason, &truth) {
            (HoldReason::EffectChanged, _) if also => Answer::SendAlso,
            (HoldReason::EffectChanged, _) => Answer::Keep,
            (_, Some(_)) => Answer::Happened,
            (_, None) => Answer::NotHappened,
        };
        let text = format_args!("looks for {}, finds {truth:?}, says {answer}", effect.key);
        let looked = world.trace.record("person", text);
        let said =
            OperatorAnswer { task: task.clone(), step: step.clone(), answer, checked_at: looked };
        world.operator_answers.lock().unwrap().push(said);
        let receipt = truth.filter(|_| answer == Answer::Happened).map(Payload::Inline);
        let (step, note, name) = (Some(step.clone()), None, Some(effect.name.clone()));
        let command = Command::Answer { step, answer, note, effect: name, receipt, digest: None };
        execute(api, task.clone(), command)
    })
    .await;
    if told.is_ok() && ended {
        world.trace.count("truth told after the end");
    }
    if told.as_ref().is_err_and(|refusal| refusal.to_string().contains("still be in flight")) {
        world.trace.count("truth told too early");
    }
    world.trace.record("person", format_args!("about {}: {}", effect.key, describe_answer(&told)));
}

/// What needs a person, or may be settled by one.
struct OpenHold {
    step: Option<StepId>,
    hold: Hold,
    ended: bool,
}

/// Finds a hold of the task, else those of its steps. In a task that has ended, finds effects
/// whose truth nobody knows.
async fn find_holds(api: Engine, task: TaskId) -> Result<Vec<OpenHold>, EngineError> {
    let mut records = api.read(&task, &[Key::Header, Key::Gate]).await?;
    let Some(Some(Record::Header(header))) = records.remove(&Key::Header) else {
        return Ok(Vec::new());
    };
    let ended = header.state.is_final();
    if !ended
        && let Some(Some(Record::Gate(gate))) = records.remove(&Key::Gate)
        && let Some(hold) = gate.holds.first()
    {
        let paused = gate.holds.iter().all(|hold| hold.reason.answers().len() == 2);
        if !paused || header.blocked == 0 {
            return Ok(vec![OpenHold { step: None, hold: hold.clone(), ended }]);
        }
    }
    let wanted = if ended { header.effects_unresolved } else { header.blocked + header.waiting };
    if wanted == 0 {
        return Ok(Vec::new());
    }
    let key = |step| if ended { Key::Effects(step) } else { Key::Step(step) };
    let mut found = Vec::new();
    for chunk in 0..header.order_chunks {
        let order = Key::Order(chunk);
        let names = match api.read(&task, std::slice::from_ref(&order)).await?.remove(&order) {
            Some(Some(Record::Names(names))) => names,
            _ => Vec::new(),
        };
        let keys: Vec<Key> = names.into_iter().map(key).collect();
        let records = api.read(&task, &keys).await?;
        let holds =
            records.into_iter().filter_map(|(key, record)| hold_of_record(&task, key, record?));
        found.extend(holds.map(|(step, hold)| OpenHold { step: Some(step), hold, ended }));
    }
    Ok(found)
}

/// Gives the hold that a step's record has, or that a person could make of an open effect.
fn hold_of_record(task: &TaskId, key: Key, record: Record) -> Option<(StepId, Hold)> {
    match (key, record) {
        (Key::Step(step), Record::Step(state)) => match state.status {
            StepStatus::Held { hold } => Some((step, *hold)),
            _ => None,
        },
        (Key::Effects(step), Record::Effects(effects)) => {
            let (name, effect) = effects.into_iter().find(|(_, effect)| effect.is_unresolved())?;
            let key = effect_key(task, &step, &name, effect.generation);
            let effect = Some(HeldEffect { name, key, request_sha256: None, requests: None });
            let hold = Hold::new(HoldReason::UncertainEffect, "", Time(0));
            Some((step, Hold { effect, ..hold }))
        }
        _ => None,
    }
}
