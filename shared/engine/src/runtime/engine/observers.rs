//! Attaches observers, and turns queued endings into exported spans in the background.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::event::{Change, Event, decode_event};
use standfast_domain::state::record::{Key, Record, TaskOutcome};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use tokio::sync::{mpsc, watch};

use super::{Engine, WeakEngine};
use crate::EngineError;
use crate::ports::BATCH_MAX;
use crate::runtime::labeled_counter::LabeledCounter;
use crate::runtime::observation::endings::{
    Ending, SpanDraft, TaskEnding, number, started_at, step_ending, text,
};
use crate::runtime::observation::trace::{SpanKey, TaskTrace};
use crate::runtime::observation::{
    FinishedSpan, LatencyObserver, QueuedEnding, SpanExporter, Tracing,
};

/// Endings that can wait for the collector, about 15 MB. Further ones are dropped.
const QUEUED_MAX: usize = 16_384;
/// Maximum spans per export request.
const EXPORT_BATCH_MAX: usize = 1_024;
/// How long endings accumulate after a request that was not full.
const GATHER_DELAY: Duration = Duration::from_millis(200);
/// How long a process waits for the collector before it exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl Engine {
    /// Reports latencies from now on. Only the first observer is kept.
    pub fn observe_latencies(&self, observer: Arc<dyn LatencyObserver>) {
        self.core.observers.latencies.get_or_init(|| observer);
    }

    /// Exports spans from now on. Only the first exporter is kept.
    pub fn export_spans(&self, exporter: Arc<dyn SpanExporter>) {
        self.core.observers.tracing.get_or_init(|| {
            let (queue, receiver) = mpsc::channel(QUEUED_MAX);
            tokio::spawn(run(self.downgrade(), receiver));
            Tracing { exporter, queue, pending: watch::Sender::new(0) }
        });
    }

    /// Waits briefly for queued spans to be exported, before the process exits.
    #[boxed]
    pub async fn flush_spans(&self) {
        let Some(tracing) = self.core.observers.tracing.get() else { return };
        let mut pending = tracing.pending.subscribe();
        tokio::select! {
            _ = pending.wait_for(|count| *count == 0) => {}
            () = self.clock().sleep(FLUSH_TIMEOUT) => {}
        }
    }

    /// Returns the number of spans by outcome: `exported` or `dropped`.
    pub fn span_counts(&self) -> &LabeledCounter {
        &self.core.observers.spans
    }

    /// Builds the spans of sampled tasks, reading the records that their lanes had not loaded.
    async fn build_spans(&self, tracing: &Tracing, queued: Vec<QueuedEnding>) -> Vec<FinishedSpan> {
        let unknown = queued.iter().filter(|it| it.trace.is_none());
        let mut wants = Vec::from_iter(unknown.map(|it| (it.task.clone(), Key::Meta)));
        wants.dedup();
        let mut traces = BTreeMap::new();
        let records = self.read_each(&wants).await.unwrap_or_default();
        for ((task, _), record) in wants.iter().zip(records) {
            if let Some(Record::Meta(meta)) = record {
                traces.insert(task, Arc::new(tracing.trace_of(task, &meta)));
            }
        }
        let mut spans = Vec::with_capacity(queued.len());
        for QueuedEnding { task, trace, ending } in queued {
            match trace.or_else(|| traces.get(&task).cloned()) {
                Some(trace) if trace.is_sampled => self.add_spans(&trace, ending, &mut spans).await,
                Some(_) => {}
                None => self.core.observers.spans.add("dropped"),
            }
        }
        spans
    }

    /// If a lookup fails, because the task is deleted or the store is unavailable, the span is
    /// exported with the available data.
    async fn add_spans(&self, trace: &TaskTrace, ending: Ending, spans: &mut Vec<FinishedSpan>) {
        let mut endings = vec![ending];
        while let Some(ending) = endings.pop() {
            let draft = match ending {
                Ending::Span(draft) => draft,
                Ending::Function(draft) => {
                    let start = self.function_start(&trace.task, &draft.key).await;
                    let start = start.ok().flatten().unwrap_or(draft.start).min(draft.start);
                    SpanDraft { start, ..draft }
                }
                Ending::Task(ending) => {
                    if ending.has_open_steps {
                        let open = self.open_steps(&trace.task, ending.at).await;
                        endings.extend(open.unwrap_or_default());
                    }
                    let reopening = self.reopening(&trace.task, &ending).await;
                    task_draft(trace, &ending, reopening.ok().flatten())
                }
            };
            spans.push(finish(trace, draft));
        }
    }

    /// Ends the steps that a finished task has left open, so that their attempts have a parent.
    async fn open_steps(&self, task: &TaskId, end: Time) -> Result<Vec<Ending>, EngineError> {
        let endings = |view: &View| {
            let steps = view.step_ids()?;
            view.require(steps.iter().map(|step| Key::Step((*step).clone())))?;
            let state = |step: &StepId| match view.get(&Key::Step(step.clone())) {
                Ok(Some(Record::Step(state))) => Some(state),
                _ => None,
            };
            let mut open =
                Vec::from_iter(steps.into_iter().filter_map(|it| Some((it, state(it)?))));
            open.retain(|(_, it)| it.status.settled_at().is_none() && started_at(it).is_some());
            view.require_steps(open.iter().map(|(step, _)| *step))?;
            let ending = |(step, state)| step_ending(view, step, state, "cancelled", end);
            Ok(open.into_iter().filter_map(ending).collect())
        };
        self.query(task, endings).await
    }

    /// Returns the start of a function's first call or, in a later round, of that round.
    async fn function_start(
        &self,
        task: &TaskId,
        key: &SpanKey,
    ) -> Result<Option<Time>, EngineError> {
        let SpanKey::Step(step, round) = key else { return Ok(None) };
        if *round > 1 {
            let events = self.turning_points(task).await?;
            return Ok(events.iter().find(|it| opened_round(it) == Some(*round)).map(|it| it.at));
        }
        let first_call = |view: &View| {
            let Some(call) = view.journal(step, 0..1)?.pop() else { return Ok(None) };
            let state = view.step(call)?;
            Ok(started_at(&state).or(state.status.settled_at()))
        };
        self.query(task, first_call).await
    }

    /// If the task has ended before, returns the round and time of the rewind that reopened it.
    async fn reopening(
        &self,
        task: &TaskId,
        ending: &TaskEnding,
    ) -> Result<Option<(u32, Time)>, EngineError> {
        if ending.round == 1 {
            return Ok(None);
        }
        let mut events = self.turning_points(task).await?;
        events.retain(|event| event.sequence < ending.sequence);
        let previous_end = events.iter().rposition(|event| opened_round(event).is_none());
        let rewind = previous_end.and_then(|index| events.get(index + 1));
        Ok(rewind.and_then(|event| Some((opened_round(event)?, event.at))))
    }

    /// Reads the events that end a task or open a round.
    async fn turning_points(&self, task: &TaskId) -> Result<Vec<Event>, EngineError> {
        let (scope, mut found) = (Scope::Task(task.clone()), Vec::new());
        for from in (0..).step_by(BATCH_MAX) {
            let page = self.store().read_events(&scope, from, BATCH_MAX).await?;
            let decoded = (from..).zip(&page).filter_map(|(n, bytes)| decode_event(n, bytes).ok());
            found.extend(decoded.map(|stored| stored.event).filter(|event| {
                opened_round(event).is_some() || matches!(event.change, Change::TaskEnded { .. })
            }));
            if page.len() < BATCH_MAX {
                break;
            }
        }
        Ok(found)
    }
}

fn opened_round(event: &Event) -> Option<u32> {
    match &event.change {
        Change::RoundOpened { round, .. } => Some(*round),
        Change::TaskRewound(rewinding) => Some(rewinding.round),
        _ => None,
    }
}

/// A reopened task's span has already been exported, so its next run gets one of its own.
fn task_draft(trace: &TaskTrace, ending: &TaskEnding, reopening: Option<(u32, Time)>) -> SpanDraft {
    let (key, word, start) = match reopening {
        Some((round, at)) => (SpanKey::Rerun(round), "rerun", at),
        None => (SpanKey::Task, "task", trace.created_at),
    };
    let mut attributes = vec![text("standfast.outcome", ending.outcome)];
    if ending.cost_usd_micros > 0 {
        attributes.push(number("standfast.cost_usd_micros", ending.cost_usd_micros));
    }
    let error = (ending.outcome == TaskOutcome::Failed).then(|| ending.outcome.to_string());
    let name = format!("{word} {}", trace.kind);
    SpanDraft { key, parent: SpanKey::Task, name, start, end: ending.at, attributes, error }
}

fn finish(trace: &TaskTrace, draft: SpanDraft) -> FinishedSpan {
    let SpanDraft { key, parent, name, start, end, mut attributes, error } = draft;
    attributes.push(text("standfast.task.id", &trace.task));
    attributes.push(text("standfast.task.kind", &trace.kind));
    let (parent, link) = match key {
        SpanKey::Task => (trace.parent, trace.link),
        _ => (Some(trace.context(&parent)), None),
    };
    // Claims and events can be timed by different processes.
    let end = end.max(start);
    FinishedSpan { context: trace.context(&key), parent, link, name, start, end, attributes, error }
}

async fn run(engine: WeakEngine, mut receiver: mpsc::Receiver<QueuedEnding>) {
    let (mut queued, mut is_failing) = (Vec::new(), false);
    while receiver.recv_many(&mut queued, EXPORT_BATCH_MAX).await > 0 {
        let Some(engine) = engine.upgrade() else { return };
        let observers = &engine.core.observers;
        let Some(tracing) = observers.tracing.get() else { return };
        let count = queued.len();
        let mut spans = engine.build_spans(tracing, std::mem::take(&mut queued)).await;
        while !spans.is_empty() {
            let batch = spans.split_off(spans.len().saturating_sub(EXPORT_BATCH_MAX));
            let size = batch.len();
            let result = tracing.exporter.export(batch).await;
            let outcome = if result.is_ok() { "exported" } else { "dropped" };
            (0..size).for_each(|_| observers.spans.add(outcome));
            match (std::mem::replace(&mut is_failing, result.is_err()), result) {
                (false, Err(error)) => {
                    tracing::warn!(error, "failed to export spans; dropping them")
                }
                (true, Ok(())) => tracing::info!("span export recovered"),
                _ => {}
            }
        }
        tracing.pending.send_modify(|pending| *pending -= count);
        if count < EXPORT_BATCH_MAX {
            let clock = engine.core.clock.clone();
            drop(engine);
            clock.sleep(GATHER_DELAY).await;
        }
    }
}
