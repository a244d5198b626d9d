//! Recovers earlier generations of side effects from a task's log. A step's ledger keeps only the
//! latest generation of each effect.

use std::collections::BTreeMap;

use crate::ids::StepId;
use crate::state::event::{Change, Event, IntentRecord, LineageChange, TreeChange};
use crate::state::evolve::intended_effect;
use crate::state::record::{Effect, EffectStatus, MAIN_EFFECT};
use crate::time::Time;

/// The generations that a task has sent itself, by step, name and generation.
#[derive(Debug, Default)]
pub struct EffectHistory {
    effects: BTreeMap<(StepId, String, u32), Effect>,
    /// The keys that unconfirmed effects have taken over from failed calls, by step and name.
    reused_keys: BTreeMap<(StepId, String), String>,
}

impl EffectHistory {
    /// Applies the next event of the log.
    pub fn apply(&mut self, event: &Event) {
        let at = event.at;
        match &event.change {
            Change::EffectIntended { step, name, generation, intent, window, request_timeout } => {
                let times = [at.after(*window), at.after(*window).after(*request_timeout)];
                self.intend(step, name, *generation, intent, at, times);
            }
            Change::EffectUncertain { step, generation, intent } => {
                self.intend(step, MAIN_EFFECT, *generation, intent, at, [at; 2]);
            }
            Change::EffectConfirmed {
                step,
                name,
                generation,
                receipt_sha256,
                output_round,
                intent,
            } => {
                if let Some(intent) = intent {
                    self.intend(step, name, *generation, intent, at, [at; 2]);
                }
                if let Some(effect) =
                    self.effects.get_mut(&(step.clone(), name.clone(), *generation))
                {
                    effect.status = EffectStatus::Confirmed {
                        at,
                        receipt_sha256: receipt_sha256.clone(),
                        output_round: *output_round,
                        confirmation: None,
                    };
                    effect.reused_key = self.reused_keys.remove(&(step.clone(), name.clone()));
                }
            }
            Change::TreeChanged(TreeChange::Lineage(LineageChange::KeyReused(it))) => {
                self.reused_keys.insert((it.step.clone(), it.name.clone()), it.key.clone());
            }
            Change::TreeChanged(TreeChange::Lineage(LineageChange::EffectMoved {
                step,
                name,
                ..
            })) => {
                self.reused_keys.remove(&(step.clone(), name.clone()));
            }
            _ => {}
        }
    }

    fn intend(
        &mut self,
        step: &StepId,
        name: &str,
        generation: u32,
        intent: &IntentRecord,
        at: Time,
        times: [Time; 2],
    ) {
        let effect = intended_effect(at, generation, intent, times);
        self.effects.insert((step.clone(), name.to_owned(), generation), effect);
    }

    /// Returns the confirmed generations of an effect before a given one, oldest first.
    pub fn before(&self, step: &StepId, name: &str, generation: u32) -> Vec<Effect> {
        let key = |generation| (step.clone(), name.to_owned(), generation);
        let earlier = self.effects.range(key(0)..key(generation)).map(|(_, effect)| effect);
        earlier.filter(|effect| effect.is_confirmed()).cloned().collect()
    }
}
