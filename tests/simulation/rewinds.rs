//! Rewinds tasks at random moments, sometimes undoing their side effects.

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::rewind_plan::{RewindPlan, TasksChoice};
use standfast_domain::rules::{
    Command, RewindRequest, RewindTarget, TasksSelection, UndoSelection,
};

use crate::clients::{call_until_answered, execute};
use crate::state::Simulation;
use crate::trace::pause;

/// How often a client looks again at a task that moves, before it lets it be.
const PREVIEWS_MAX: u32 = 5;
/// Of steps that are named `s0` and so on, one of the first is chosen.
const STEPS: u64 = 4;

/// Looks at what going back would do, thinks about it, and does that.
pub async fn rewind(world: &Simulation, task: &TaskId) {
    let step = StepId::new(format!("s{}", world.random.lock().unwrap().below(STEPS))).unwrap();
    let to = if world.chance(300) { RewindTarget::Failed } else { RewindTarget::Step(step) };
    let choices = [TasksChoice::Stop, TasksChoice::Keep, TasksChoice::Adopt];
    let all = *world.random.lock().unwrap().pick(&choices);
    let tasks = TasksSelection { all, ..TasksSelection::default() };
    let mut wanted = RewindRequest { to, tasks, ..RewindRequest::default() };
    for _ in 0..PREVIEWS_MAX {
        let Some(plan) = ask(world, task, &RewindRequest { digest: None, ..wanted.clone() }).await
        else {
            return;
        };
        if wanted.undo == UndoSelection::default() {
            wanted.undo = choose_undo(world, &plan);
            if wanted.undo != UndoSelection::default() {
                continue; // that is another plan
            }
        }
        let thinks = world.random_duration(0, 1_500);
        pause(thinks).await;
        if ask(world, task, &RewindRequest { digest: Some(plan.digest), ..wanted.clone() })
            .await
            .is_none()
        {
            return;
        }
    }
}

/// Asks for a rewind. Gives what it would do if that is yet to be confirmed.
async fn ask(world: &Simulation, task: &TaskId, wanted: &RewindRequest) -> Option<RewindPlan> {
    let command = Command::Rewind(Box::new(wanted.clone()));
    let told = call_until_answered(world, |api| execute(api, task.clone(), command.clone())).await;
    match told {
        Ok(_) => {
            world.trace.record("client", format_args!("takes {task} back: {wanted:?}"));
            world.trace.count("taken back");
            let undoes = !wanted.undo.undo.is_empty();
            if undoes {
                world.trace.count("taken back, with undos");
            }
            None
        }
        Err(CommandRejection::RewindNotConfirmed(plan)) => Some(*plan),
        Err(refusal) => {
            world.trace.record("client", format_args!("{task} is not taken back: {refusal}"));
            world.trace.count("rewind refused");
            None
        }
    }
}

/// Undoes each effect, or not.
fn choose_undo(world: &Simulation, plan: &RewindPlan) -> UndoSelection {
    let chosen = plan.effects.iter().filter(|effect| effect.can_undo && world.chance(500));
    let undo = chosen.map(|effect| (effect.step.clone(), Some(effect.name.clone()))).collect();
    UndoSelection { undo, ..UndoSelection::default() }
}
