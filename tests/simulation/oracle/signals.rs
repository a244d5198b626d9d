//! An acknowledged signal is never lost and never consumed twice.

use serde_json::Value;
use standfast_domain::ids::StepId;
use standfast_domain::state::event::{Change, ReceivedSignal, TakenSignal};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::record::{Key, Payload, Record};

use super::TaskOracle;

impl TaskOracle<'_> {
    /// A signal that was acknowledged is there once, and is the output of one step at most. No step
    /// begins to wait while the task keeps one for it.
    pub(super) fn signals(&mut self) {
        let mut received: Vec<String> = Vec::new();
        let mut kept: Vec<(u32, Value)> = Vec::new();
        for seen in self.events.clone() {
            match seen.event.change {
                Change::SignalReceived(ReceivedSignal {
                    id, kept: None, step: Some(step), ..
                }) => {
                    let id = id.expect("all have ids");
                    if self.answer_of(&step, seen.moment) != serde_json::from_str(&id).ok() {
                        self.fault(format!("signal {id} is not what `{step}` gave"));
                    }
                    received.push(id);
                }
                Change::SignalReceived(ReceivedSignal { id, kept: Some(one), .. }) => {
                    let id = id.expect("all have ids");
                    kept.push((one.number, serde_json::from_str(&id).expect("ids are numbers")));
                    received.push(id);
                }
                Change::SignalTaken(TakenSignal { step, number }) => {
                    let Some(place) = kept.iter().position(|(of, _)| *of == number) else {
                        self.fault(format!("`{step}` took signal {number}, which is not kept"));
                        continue;
                    };
                    if self.answer_of(&step, seen.moment) != Some(kept.remove(place).1) {
                        self.fault(format!("the kept signal {number} is not what `{step}` gave"));
                    }
                    self.world.trace.count("kept signal taken");
                }
                Change::StepHeld { step, hold }
                    if hold.reason == HoldReason::Signal && !kept.is_empty() =>
                {
                    self.fault(format!("`{step}` waits although a signal is kept for it"));
                }
                _ => {}
            }
        }
        let acknowledged = self.client_view.signals.clone();
        for number in acknowledged {
            let times = received.iter().filter(|id| **id == number.to_string()).count();
            if times != 1 {
                self.fault(format!("signal {number} was acknowledged, and is there {times} times"));
            }
        }
    }

    /// Gives what a step was answered right after that moment.
    fn answer_of(&self, step: &StepId, moment: u64) -> Option<Value> {
        let round =
            self.events.iter().filter(|seen| seen.moment >= moment).find_map(|seen| match &seen
                .event
                .change
            {
                Change::StepAnswered { step: of, round, .. } if of == step => Some(*round),
                _ => None,
            })?;
        match self.records.get(&Key::Output(step.clone(), round)) {
            Some(Record::Payload(Payload::Inline(value))) => Some(value.clone()),
            _ => None,
        }
    }
}
