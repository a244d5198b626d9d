//! Client commands: cancel, stop an attempt, pause, resume, signal and rewind.

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::state::record::{Key, Record, StopMode};
use standfast_engine::commands::stopping::{PlannedStop, PlannedStopResult, StopPlanSnapshot};
use standfast_engine::{Engine, EngineError};

use crate::clients::{call_until_answered, describe_answer, execute};
use crate::plans::ClientCommand;
use crate::state::{ClientStopView, Simulation};
use crate::trace::pause;
use crate::{rewinds, signals};

/// How often a client looks again at a task that moves, before it stops it as it is.
const STOP_PREVIEWS_MAX: u32 = 5;

/// Asks for something that a client may want of a running task, and remembers what it was told.
pub async fn issue(world: &Simulation, key: &str, task: &TaskId, wish: ClientCommand) {
    let why = Some("as it was drawn".to_owned());
    match wish {
        ClientCommand::Stop(mode) => stop(world, key, task, mode).await,
        ClientCommand::StopAsShown(mode) => stop_as_shown(world, key, task, mode).await,
        ClientCommand::StopAttempt => stop_attempt(world, key, task, true).await,
        ClientCommand::Signal(number) => signals::send(world, key, task, number).await,
        ClientCommand::Rewind => rewinds::rewind(world, task).await,
        ClientCommand::Pause => {
            execute_plain(world, task, wish, Command::Pause { reason: why }).await
        }
        ClientCommand::Resume => {
            execute_plain(world, task, wish, Command::Resume { reason: why }).await
        }
    }
}

fn update_client_view(world: &Simulation, key: &str, change: impl FnOnce(&mut ClientStopView)) {
    change(&mut world.client_views.lock().unwrap().get_mut(key).unwrap().1);
}

async fn execute_plain(world: &Simulation, task: &TaskId, wish: ClientCommand, command: Command) {
    let answer =
        call_until_answered(world, |api| execute(api, task.clone(), command.clone())).await;
    world.trace.record("client", format_args!("{wish:?} {task}: {}", describe_answer(&answer)));
    if answer.is_ok() {
        world.trace.count(&format!("{wish:?} acknowledged"));
    }
}

async fn stop(world: &Simulation, key: &str, task: &TaskId, mode: StopMode) {
    update_client_view(world, key, |told| told.stop_requested = true);
    let command = Command::Stop { reason: Some("as it was drawn".to_owned()), mode };
    let answer =
        call_until_answered(world, |api| execute(api, task.clone(), command.clone())).await;
    let text = format_args!("stop with {} {task}: {}", mode.as_str(), describe_answer(&answer));
    let moment = world.trace.record("client", text);
    if answer.is_ok() {
        world.trace.count("stop acknowledged");
        update_client_view(world, key, |told| {
            told.stop_acknowledged = told.stop_acknowledged.or(Some(moment))
        });
    }
}

/// Looks at what a stop would do, thinks about it, and asks for exactly that; looks again if it
/// has become something else. Names the digest in full or by its first digits.
async fn stop_as_shown(world: &Simulation, key: &str, task: &TaskId, mode: StopMode) {
    for _ in 0..STOP_PREVIEWS_MAX {
        let look = |api: Engine| async move { api.stop_plans(task, &[mode]).await };
        let shown = match call_until_answered(world, look).await {
            Ok(mut plans) => plans.pop(),
            Err(refusal) => {
                let text = format_args!("finds nothing to stop of {task}: {refusal}");
                world.trace.record("client", text);
                return;
            }
        };
        let digest = shown.as_ref().and_then(StopPlanSnapshot::digest).map(str::to_owned);
        let Some(mut digest) = digest else {
            world.trace.count("a task moved faster than it was read");
            continue;
        };
        world.trace.record("client", format_args!("is shown {digest} of {task}"));
        if world.chance(500) {
            digest.truncate(12);
        }
        let thinks = world.random_duration(0, 1_500);
        pause(thinks).await;
        update_client_view(world, key, |told| told.stop_requested = true);
        let by = &PlannedStop { mode, reason: None, digest };
        let told = call_until_answered(world, |api: Engine| async move {
            api.stop_by_plan(task, by, &Principal::local(), &[]).await
        });
        match told.await {
            Ok(PlannedStopResult::Stopped(_)) => {
                let moment = world.trace.record("client", format_args!("stopped {task} as shown"));
                world.trace.count("stop acknowledged");
                return update_client_view(world, key, |told| {
                    told.stop_acknowledged = told.stop_acknowledged.or(Some(moment))
                });
            }
            Ok(PlannedStopResult::PlanChanged(_)) => {
                world.trace.record("client", format_args!("{task} is not as shown any more"));
                world.trace.count("stop refused, the plan has moved");
            }
            Err(refusal) => {
                world.trace.record("client", format_args!("{task} as shown: {refusal}"));
                return;
            }
        }
    }
    stop(world, key, task, mode).await;
}

/// Stops one of the attempts that run, if any does, or takes its step to do it by hand.
pub async fn stop_attempt(world: &Simulation, key: &str, task: &TaskId, may_take: bool) {
    let Ok(running) = call_until_answered(world, |api| running(api, task.clone())).await else {
        return;
    };
    if running.is_empty() {
        world.trace.record("client", format_args!("finds no attempt of {task} to stop"));
        return;
    }
    let (step, attempt) = world.random.lock().unwrap().pick(&running).clone();
    let wanted = (step.clone(), attempt);
    update_client_view(world, key, |told| told.stopped_attempts.extend([wanted]));
    let reason = Some("as it was drawn".to_owned());
    let takes = world.chance(300) && may_take;
    let command = match takes {
        true => Command::TakeStep { step: step.clone(), reason },
        false => Command::StopAttempt { step: step.clone(), attempt, reason },
    };
    let answer: Result<_, CommandRejection> =
        call_until_answered(world, |api| execute(api, task.clone(), command.clone())).await;
    let text = format_args!("end attempt {attempt} of {task}/{step}: {}", describe_answer(&answer));
    world.trace.record("client", text);
    if answer.is_ok() {
        world.trace.count(if takes { "step taken" } else { "attempt stop acknowledged" });
    }
}

/// Lists the attempts of a task that run.
async fn running(api: Engine, task: TaskId) -> Result<Vec<(StepId, u32)>, EngineError> {
    let mut records = api.read(&task, &[Key::Header]).await?;
    let Some(Some(Record::Header(header))) = records.remove(&Key::Header) else {
        return Ok(Vec::new());
    };
    let mut running = Vec::new();
    for chunk in 0..header.order_chunks {
        let order = Key::Order(chunk);
        let names = match api.read(&task, std::slice::from_ref(&order)).await?.remove(&order) {
            Some(Some(Record::Names(names))) => names,
            _ => Vec::new(),
        };
        let claims: Vec<Key> = names.into_iter().map(Key::Claim).collect();
        for (key, record) in api.read(&task, &claims).await? {
            if let (Key::Claim(step), Some(Record::Claim(claim))) = (key, record) {
                running.push((step, claim.attempt));
            }
        }
    }
    running.sort();
    Ok(running)
}
