//! Predicts a task's result from its events, and compares that with the domain's.

use std::collections::BTreeSet;

use serde_json::Value;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::results::{ResultStatus, status};
use standfast_domain::rules::Submission;
use standfast_domain::state::event::{Change, Inheriting, Rewinding, SetResult, StepsRewound};
use standfast_domain::state::invariants::Records;
use standfast_domain::state::record::{Key, Payload, Record, TaskState};

use super::stop_plan_checker::{evaluate_on, view_of};

/// The candidates for a task's result.
pub struct ResultChecker {
    output: Option<Value>,
    last_step: StepId,
    /// The results of steps that have not been reopened since, oldest first.
    set: Vec<(StepId, Record)>,
    /// The steps in `set` whose inherited results a fork has not restored, and may never restore.
    unrestored: BTreeSet<StepId>,
    /// Whether the task was pending after the previous commit.
    was_pending: bool,
}

impl ResultChecker {
    pub fn new(submission: &Submission) -> Self {
        let last_step = submission.plan.steps.last().expect("a plan has a step").id.clone();
        Self {
            output: submission.plan.output.clone(),
            last_step,
            set: Vec::new(),
            unrestored: BTreeSet::new(),
            was_pending: true,
        }
    }

    /// Starts with the results of the task from which this one was forked.
    pub fn inheriting(submission: &Submission, from: &Self) -> Self {
        let is_kept =
            |step: &StepId| submission.inherited.as_ref().is_some_and(|it| it.keeps(step));
        let set = Vec::from_iter(from.set.iter().filter(|(step, _)| is_kept(step)).cloned());
        let unrestored = set.iter().map(|(step, _)| step.clone()).collect();
        Self { set, unrestored, ..Self::new(submission) }
    }

    pub fn event(&mut self, change: &Change, now: &Records) {
        if let Change::TaskRewound(Rewinding { added, .. })
        | Change::StepsRewound(StepsRewound { added, .. }) = change
        {
            self.set.retain(|(step, _)| !added.withdrawn.contains(step));
        }
        match change {
            Change::ResultSet(SetResult { step: Some(step), number, .. }) => {
                self.unrestored.remove(step);
                self.set.push((step.clone(), now[&Key::Result(*number)].clone()));
            }
            Change::StepInherited(Inheriting { step, settled: Some(_), .. }) => {
                self.unrestored.remove(step);
            }
            Change::RoundOpened { steps, .. }
            | Change::StepsRepeated { steps, .. }
            | Change::TaskRewound(Rewinding { steps, .. })
            | Change::StepsRewound(StepsRewound { steps, .. }) => {
                self.set.retain(|(step, _)| steps.iter().all(|(reopened, _)| reopened != step));
            }
            _ => {}
        }
    }

    pub fn check(&mut self, task: &TaskId, now: &Records) {
        let Record::Header(header) = &now[&Key::Header] else { panic!("no header") };
        let status = evaluate_on(&mut view_of(task, now), status).expect("a status");
        let was_pending = std::mem::replace(&mut self.was_pending, status == ResultStatus::Pending);
        if was_pending && !self.was_pending && header.has_result_queues {
            let delivery = Key::Outgoing(format!("result-{}-0", header.next_event));
            assert!(now.contains_key(&delivery), "{status:?} is not published");
        }
        match (status, header.state) {
            (ResultStatus::Completed(result), TaskState::Completed) => {
                assert_eq!(Record::Payload(result), self.expected(now))
            }
            (ResultStatus::Failed(_), TaskState::Failed)
            | (ResultStatus::Cancelled(_), TaskState::Cancelled)
            | (ResultStatus::Blocked(_), TaskState::Blocked) => {}
            (ResultStatus::Pending, state) if !state.is_final() => {}
            (status, state) => panic!("a {state} task has the status {status:?}"),
        }
    }

    fn expected(&self, now: &Records) -> Record {
        let inline = |value| Record::Payload(Payload::Inline(value));
        let Record::Step(last) = &now[&Key::Step(self.last_step.clone())] else {
            panic!("no step")
        };
        let default = now.get(&Key::Output(self.last_step.clone(), last.round));
        let set = self.set.iter().rfind(|(step, _)| !self.unrestored.contains(step));
        let stored = set.map(|(_, result)| result).or(default).cloned();
        self.output.clone().map(inline).or(stored).unwrap_or_else(|| inline(Value::Null))
    }
}
