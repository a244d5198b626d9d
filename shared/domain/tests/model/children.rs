//! Child tasks: they can end at any time, and their parent may be notified late or twice.

use standfast_domain::amounts::Amounts;
use standfast_domain::ids::StepId;
use standfast_domain::rules::{ChildrenCommand, Command, EndedChild};
use standfast_domain::state::outcome::Payload;
use standfast_domain::state::record::{
    ChildOutcomes, ChildPosition, ChildrenState, JoinStatus, Key, Phase, Record, TaskOutcome,
};

use super::actions::ModelAction;
use super::scenario::ModelScenario;
use super::state::ModelState;

/// The notification that a child task has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildEnd {
    pub step: StepId,
    pub index: u32,
    /// How many times a child has been started at this index.
    pub start: u32,
    pub outcome: TaskOutcome,
    /// Whether this is a duplicate notification.
    pub again: bool,
}

/// Lists the notifications that the parent can receive next.
pub fn ends(state: &ModelState) -> Vec<ChildEnd> {
    let mut ends = Vec::new();
    for (step, children) in families(state) {
        let is_stopped =
            state.header().phase != Phase::Main || children.join == JoinStatus::Stopping;
        for index in 0..children.total {
            let outcomes = outcomes(state, step);
            let start = outcomes.start(index);
            let end =
                |outcome, again| ChildEnd { step: step.clone(), index, start, outcome, again };
            if let Some(outcome) = outcomes.get(index) {
                ends.extend((state.left.faults > 0).then(|| end(outcome, true)));
                continue;
            }
            ends.push(end(TaskOutcome::Completed, false));
            ends.extend((state.left.failures > 0).then(|| end(TaskOutcome::Failed, false)));
            ends.extend(is_stopped.then(|| end(TaskOutcome::Cancelled, false)));
        }
    }
    ends
}

fn families(state: &ModelState) -> impl Iterator<Item = (&StepId, &ChildrenState)> {
    state.records.iter().filter_map(|(key, kept)| match (key, &kept.record) {
        (Key::Step(step), Record::Step(own)) => Some((step, own.children.as_deref()?)),
        _ => None,
    })
}

fn outcomes(state: &ModelState, step: &StepId) -> ChildOutcomes {
    match state.get(&Key::Children(step.clone(), 0)) {
        Some(Record::Children(outcomes)) => outcomes.clone(),
        _ => ChildOutcomes::default(),
    }
}

/// Returns the next follow-up command for a step's child tasks.
pub fn next_command(state: &ModelState, step: &StepId) -> Option<Command> {
    let (_, children) = families(state).find(|(own, _)| *own == step)?;
    let command = match (&state.header().phase, children.join) {
        _ if !children.needs_work() => return None,
        (Phase::Main, JoinStatus::Reached) => {
            ChildrenCommand::Join(Payload::Inline(serde_json::Value::Null))
        }
        (Phase::Main, _) => ChildrenCommand::Start(children.total),
        _ => ChildrenCommand::Leave,
    };
    Some(Command::Children { step: step.clone(), command })
}

impl ModelScenario {
    /// Delivers a child's notification to the parent.
    pub fn hear(&self, next: &mut ModelState, process: usize, end: &ChildEnd) {
        match (end.again, end.outcome) {
            (true, _) => next.left.faults -= 1,
            (false, TaskOutcome::Failed) => next.left.failures -= 1,
            (false, TaskOutcome::Completed | TaskOutcome::Cancelled) => {}
        }
        let ended = vec![EndedChild {
            is_steered: false,
            position: ChildPosition { step: end.step.clone(), index: end.index, start: end.start },
            outcome: end.outcome,
            message: None,
            error: None,
            cost_usd_micros: 0,
            meters: Amounts::default(),
        }];
        let (step, command) = (end.step.clone(), ChildrenCommand::End(ended));
        let said = self.execute(next, process, &Command::Children { step, command });
        assert_eq!(said, Ok(!end.again), "a child's outcome counts once");
    }
}

/// Returns the next action under fair scheduling, in which open children complete.
pub fn fair_action(state: &ModelState) -> Option<ModelAction> {
    let end = ends(state).into_iter().find(|end| !end.again)?;
    Some(ModelAction::ChildEnds { process: 1, end })
}
