//! Subscribers are notified when a task ends and when a step needs an operator.

use standfast_domain::state::event::Change;
use standfast_domain::state::hold::{HoldClass, HoldReason};

use super::TaskOracle;

impl TaskOracle<'_> {
    pub fn notifications(&mut self) {
        let told = self.world.notifications.lock().unwrap().clone();
        let mut missing = Vec::new();
        for recorded in &self.events {
            let is_told = match &recorded.event.change {
                Change::TaskEnded { .. } | Change::TaskHeld { .. } => true,
                Change::StepHeld { hold, .. } => {
                    hold.reason.class() == HoldClass::Blocked || hold.reason == HoldReason::Approval
                }
                _ => false,
            };
            let id = format!("{}/{}", self.task, recorded.event.sequence);
            if is_told && !told.contains(&id) {
                missing.push(format!("nobody was told of event {id}"));
            } else if is_told {
                self.world.trace.count("notification");
            }
        }
        missing.into_iter().for_each(|text| self.fault(text));
    }
}
