//! Simulates child tasks from their parent's point of view.

use serde_json::json;
use standfast_domain::amounts::Amounts;
use standfast_domain::ids::StepId;
use standfast_domain::rules::{ChildrenCommand, Command, EndedChild, TreeCommand};
use standfast_domain::state::outcome::Payload;
use standfast_domain::state::record::{
    CHILDREN_CHUNK, ChildPosition, ChildrenState, JoinStatus, Key, Phase, Record, TaskOutcome,
};
use standfast_domain::time::Time;

use super::harness::{CommandResult, DomainHarness};

/// Builds the report that a child task has ended.
pub fn ended(step: &StepId, index: u32, start: u32, outcome: TaskOutcome) -> EndedChild {
    EndedChild {
        is_steered: false,
        position: ChildPosition { step: step.clone(), index, start },
        outcome,
        message: None,
        error: None,
        cost_usd_micros: 1,
        meters: Amounts::default(),
    }
}

impl DomainHarness {
    /// Runs a command about the children of `step`.
    pub fn tell(&mut self, step: &StepId, command: ChildrenCommand) -> CommandResult {
        self.run(0, Command::Children { step: step.clone(), command })
    }

    /// Reports, as the engine does, that descendants have followed a cascade or are undone.
    pub fn finish_tree_work(&mut self, process: usize) {
        let header = self.store.header();
        if let (Some(cascade), Some(Record::Owner(it))) =
            (header.cascade, self.store.load(&Key::Owner).0)
        {
            let finish =
                TreeCommand::FinishCascade { number: Some(cascade.number), owner: it.owner };
            assert!(self.run(process, Command::Tree(finish)).is_ok());
        }
        if header.children > 0 && header.phase != Phase::Main {
            assert!(self.run(process, Command::Tree(TreeCommand::ChildrenUndone(Time(0)))).is_ok());
        }
    }

    /// Lists the steps that have started child tasks.
    pub fn steps_with_children(&self) -> Vec<StepId> {
        let records = self.store.records();
        let each = records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Step(step), Record::Step(state)) => state.children.as_ref().map(|_| step.clone()),
            _ => None,
        });
        each.collect()
    }

    /// Returns the progress of a step's child tasks.
    pub fn children_of(&mut self, step: &StepId) -> ChildrenState {
        match self.store.load(&Key::Step(step.clone())).0 {
            Some(Record::Step(state)) => state.children.map(|children| *children),
            _ => None,
        }
        .unwrap_or_else(|| ChildrenState::new(0))
    }

    /// Advances `task` steps as the engine does, and completes all open children.
    pub fn move_children(&mut self) {
        for step in self.steps_with_children() {
            let children = self.children_of(&step);
            if children.join == JoinStatus::Reached && self.header().phase == Phase::Main {
                let output = Payload::Inline(json!({}));
                assert_eq!(self.tell(&step, ChildrenCommand::Join(output)), Ok(true));
            } else if children.open() > 0 {
                for command in [
                    ChildrenCommand::Start(children.total),
                    ChildrenCommand::Leave,
                    ChildrenCommand::Detach,
                ] {
                    assert!(self.tell(&step, command).is_ok());
                }
                if self.children_of(&step).open() > 0 {
                    let ended = self.open_children(&step);
                    assert_eq!(self.tell(&step, ChildrenCommand::End(ended)), Ok(true));
                }
            }
        }
    }

    fn open_children(&mut self, step: &StepId) -> Vec<EndedChild> {
        let total = self.children_of(step).total;
        assert!(total <= CHILDREN_CHUNK, "all children fit in one chunk");
        let outcomes = match self.store.load(&Key::Children(step.clone(), 0)).0 {
            Some(Record::Children(outcomes)) => outcomes,
            _ => Default::default(),
        };
        let open = (0..total).filter(|index| outcomes.get(*index).is_none());
        open.map(|index| ended(step, index, outcomes.start(index), TaskOutcome::Completed))
            .collect()
    }
}
