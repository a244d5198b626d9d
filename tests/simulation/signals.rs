//! Signals at any moment around the hold that waits for one, its deadline and the task's end.

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::hold::SignalName;
use standfast_engine::Engine;
use standfast_engine::commands::signals::{NewSignal, SignalResult};

use crate::clients::call_until_answered;
use crate::random::SimulationRng;
use crate::state::Simulation;

/// What all steps wait for.
const NAME: &str = "go";

/// What a step waits with that waits for a signal, though not for ever.
pub fn generate_wait(random: &mut SimulationRng) -> Value {
    json!({ "name": NAME, "expires": format!("{}s", random.between(3, 30)),
            "on_expiry": *random.pick(&["fail", "skip"]) })
}

/// Sends a signal until it is known what became of it.
pub async fn send(world: &Simulation, key: &str, task: &TaskId, number: u32) {
    let name = SignalName { name: NAME.to_owned(), key: None };
    let signal = NewSignal { signal: name, id: Some(number.to_string()), payload: json!(number) };
    let sent = call_until_answered(world, |api: Engine| {
        let signal = signal.clone();
        async move { api.send_signal(&Identity::local(), task, &signal, true).await }
    });
    let became = match sent.await {
        Ok(became) => {
            let mut told = world.client_views.lock().unwrap();
            told.get_mut(key).unwrap().1.signals.insert(number);
            match became {
                SignalResult::Taken => "taken",
                SignalResult::Kept => "kept",
                SignalResult::Known => "known",
            }
        }
        Err(refusal) => {
            world.trace.record("program", format_args!("signal {number} to {task}: {refusal}"));
            "refused"
        }
    };
    world.trace.count(&format!("signal {became}"));
}
