//! A completed task's result follows from its plan and from what its handlers returned.

use serde_json::{Value, json};
use standfast_domain::ids::StepId;
use standfast_domain::queries::results::ResultStatus;
use standfast_domain::state::event::Change;
use standfast_domain::state::record::{Key, Payload, Record, TaskState};
use standfast_engine::queries::results::TaskResult;

use super::TaskOracle;
use crate::handlers::RESULT_EVERY;

impl TaskOracle<'_> {
    pub fn result(&mut self, found: &TaskResult) {
        if found.state != TaskState::Completed {
            return;
        }
        let plan = &self.submission.plan;
        let output_of = |name: &str| {
            let step = StepId::new(name).unwrap();
            self.stored_output(&step, self.final_round(&step)?)
        };
        let last = plan["steps"].as_array().unwrap().last().unwrap()["id"].as_str().unwrap();
        let (source, expected) = match (plan.get("output"), self.last_set_result()) {
            (Some(_), _) => ("result of a plan", output_of("s0").map(|it| json!({ "first": it }))),
            (None, Some(set)) => ("result of a handler", Some(set)),
            (None, None) => ("default result", output_of(last)),
        };
        self.world.trace.count(source);
        let expected = ResultStatus::Completed(Payload::Inline(expected.unwrap_or_default()));
        if found.status != expected {
            self.fault(format!("{source}: expected {expected:?}, found {:?}", found.status));
        }
    }

    fn final_round(&self, step: &StepId) -> Option<u32> {
        match self.records.get(&Key::Step(step.clone()))? {
            Record::Step(state) => Some(state.round),
            _ => None,
        }
    }

    fn last_set_result(&self) -> Option<Value> {
        self.events.iter().rev().find_map(|recorded| {
            let Change::StepSucceeded { step, attempt, round, .. } = &recorded.event.change else {
                return None;
            };
            let is_finally = self.expectations.get(step.as_str()).is_some_and(|it| it.finally);
            if is_finally || step.undo_target().is_some() || self.final_round(step)? != *round {
                return None;
            }
            let output = self.handler_output(step, *attempt)?;
            // An attempt that only returns an earlier receipt sets nothing.
            let start = output["start"].as_u64().filter(|_| output["attempt"] == *attempt)?;
            start.is_multiple_of(RESULT_EVERY as u64).then(|| json!(start))
        })
    }
}
