//! Explains a queue timeout from the workers' announcements, which the rules cannot read.

use standfast_domain::plan::Uses;
use standfast_domain::rules::TimerKind;
use standfast_domain::state::index::TimerEntry;
use standfast_domain::state::record::{Key, Record};
use standfast_engine::EngineError;
use standfast_engine::dispatch::registry::wait_reason;
use standfast_protocol::steps::WaitingFor;

use crate::context::SchedulerContext;

/// Returns why the step has not started, if the entry is a queue timeout and the cause is known.
pub(crate) async fn start_blocker(
    shared: &SchedulerContext,
    entry: &TimerEntry,
) -> Result<Option<String>, EngineError> {
    let (TimerKind::Queue, Some(step)) = (entry.kind, &entry.step) else { return Ok(None) };
    let key = Key::Definition(step.clone());
    let read = shared.engine.read(&entry.task, std::slice::from_ref(&key)).await?.remove(&key);
    let Some(Some(Record::Definition(definition))) = read else { return Ok(None) };
    let Uses::Handler(handler) = &definition.plan.uses else { return Ok(None) };
    let queue = &definition.plan.queue;
    let Some(waited) = definition.plan.timeout.queue else { return Ok(None) };
    let workers = shared.registry.recent_workers(waited.to_std()).await?;
    let reason = wait_reason(&workers, queue, handler);
    let reason = reason.and_then(|reason| WaitingFor::parse(reason.as_str()));
    Ok(reason.map(|reason| reason.message(queue.as_str(), handler.as_str())))
}
