//! Reads the earlier generations of side effects.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::StepId;
use standfast_domain::queries::effect_history::EffectHistory;
use standfast_domain::state::record::{Effect, Key, Record};

use crate::queries::events::read_events;
use crate::queries::records::{TaskRecords, read_record};
use crate::{Engine, RequestError};

/// Events read at a time.
const EVENTS_PER_READ: u64 = 500;

/// Reads a task's log at most once, and only if an effect has several generations.
#[derive(Default)]
pub(super) struct Generations(Option<EffectHistory>);

impl Generations {
    /// Returns an effect's generations, oldest first.
    #[boxed]
    pub async fn of(
        &mut self,
        engine: &Engine,
        base: &TaskRecords,
        step: &StepId,
        name: &str,
        latest: &Effect,
    ) -> Result<Vec<Effect>, RequestError> {
        if latest.generation == 1 {
            return Ok(vec![latest.clone()]);
        }
        let history = match &mut self.0 {
            Some(history) => history,
            unread => unread.insert(read_history(engine, base).await?),
        };
        let mut all = history.before(step, name, latest.generation);
        if let Some(Record::Inherited(mut inherited)) =
            read_record(engine, &base.task, Key::Inherited(step.clone())).await?
            && let Some(effect) = inherited.effects.remove(name)
            && effect.is_confirmed()
            && effect.generation < latest.generation
            && all.first().is_none_or(|own| effect.generation < own.generation)
        {
            all.insert(0, effect);
        }
        // The call that has taken it over lists it.
        all.extend((!latest.is_moved()).then(|| latest.clone()));
        Ok(all)
    }
}

async fn read_history(engine: &Engine, base: &TaskRecords) -> Result<EffectHistory, RequestError> {
    let (mut history, mut from) = (EffectHistory::default(), 0);
    loop {
        let events = read_events(engine, &base.task, from, EVENTS_PER_READ).await?;
        if events.is_empty() {
            return Ok(history);
        }
        events.iter().for_each(|event| history.apply(event));
        from += events.len() as u64;
    }
}
