//! Reports committed events as latencies and trace spans, through two optional ports.
//!
//! Observers run after the commit and cannot affect it. Without them, a commit pays two atomic
//! loads.

pub(crate) mod endings;
mod latencies;
pub(crate) mod trace;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use standfast_domain::ids::{Queue, TaskId};
use standfast_domain::state::event::Event;
use standfast_domain::state::record::{Meta, TaskOutcome};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use tokio::sync::{mpsc, watch};

use self::endings::Ending;
pub use self::trace::SpanContext;
use self::trace::{SpanKey, TaskTrace};
use crate::runtime::labeled_counter::LabeledCounter;

/// What a duration measures.
#[derive(Clone, Copy, Debug)]
pub enum Latency<'a> {
    /// From a step becoming ready to its claim.
    QueueWait(&'a Queue),
    /// From a claim to its end, with the attempt's outcome.
    Attempt(&'a Queue, &'static str),
    /// From a submission to the end of its task.
    Task(TaskOutcome),
    /// One call that writes to the store, including its retries.
    Commit,
}

/// Receives durations. It is called by lanes, so it must not block.
pub trait LatencyObserver: Send + Sync {
    /// Records a duration.
    fn observe(&self, latency: Latency<'_>, duration: Duration);
}

/// The value of a span attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttributeValue {
    /// A name or an ID.
    Text(String),
    /// A count.
    Number(i64),
}

/// A finished task, step or attempt. It contains no inputs, outputs or error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedSpan {
    pub context: SpanContext,
    /// Its parent in the same trace.
    pub parent: Option<SpanContext>,
    /// The span in another trace that caused it.
    pub link: Option<SpanContext>,
    pub name: String,
    pub start: Time,
    pub end: Time,
    pub attributes: Vec<(&'static str, AttributeValue)>,
    /// If it failed, the exception type or failure class.
    pub error: Option<String>,
}

/// Sends spans to a collector.
#[async_trait]
pub trait SpanExporter: Send + Sync {
    /// Decides whether a task is traced. Every process must reach the same decision.
    fn is_sampled(&self, trace: [u8; 16], parent: Option<SpanContext>) -> bool;
    /// Sends a batch. It is called in the background, and a failed batch is dropped.
    async fn export(&self, spans: Vec<FinishedSpan>) -> Result<(), String>;
}

/// An ending on its way to the exporter.
pub(crate) struct QueuedEnding {
    pub task: TaskId,
    /// `None` if the lane had not loaded the task's submission.
    pub trace: Option<Arc<TaskTrace>>,
    pub ending: Ending,
}

/// The exporter, and the queue that decouples lanes from it.
pub(crate) struct Tracing {
    pub exporter: Arc<dyn SpanExporter>,
    pub queue: mpsc::Sender<QueuedEnding>,
    /// The endings that are queued or being exported.
    pub pending: watch::Sender<usize>,
}

/// The observers of a process.
#[derive(Default)]
pub(crate) struct Observers {
    pub latencies: OnceLock<Arc<dyn LatencyObserver>>,
    pub tracing: OnceLock<Tracing>,
    /// Spans by outcome: `exported` or `dropped`.
    pub spans: LabeledCounter,
}

impl Observers {
    /// Reports a stored commit. The view must still hold its changes.
    pub fn committed(&self, view: &View, events: &[Event]) {
        if let Some(observer) = self.latencies.get() {
            latencies::report(&**observer, view, events);
        }
        if let Some(tracing) = self.tracing.get() {
            self.queue_spans(tracing, view, events);
        }
    }

    /// Returns the `traceparent` that continues a task's trace below one of its spans. Without
    /// tracing, that span is never exported, so the submission's context is passed on.
    pub fn traceparent(&self, task: &TaskId, meta: &Meta, span: &SpanKey) -> Option<String> {
        let Some(tracing) = self.tracing.get() else { return meta.traceparent.clone() };
        Some(tracing.trace_of(task, meta).context(span).traceparent())
    }

    fn queue_spans(&self, tracing: &Tracing, view: &View, events: &[Event]) {
        let endings = endings::of_commit(view, events);
        if endings.is_empty() {
            return;
        }
        let trace = view.meta().ok().map(|meta| Arc::new(tracing.trace_of(view.task(), meta)));
        if trace.as_ref().is_some_and(|trace| !trace.is_sampled) {
            return;
        }
        for ending in endings {
            let Ok(slot) = tracing.queue.try_reserve() else {
                self.spans.add("dropped");
                continue;
            };
            tracing.pending.send_modify(|count| *count += 1);
            slot.send(QueuedEnding { task: view.task().clone(), trace: trace.clone(), ending });
        }
    }
}

impl Tracing {
    pub fn trace_of(&self, task: &TaskId, meta: &Meta) -> TaskTrace {
        TaskTrace::new(task, meta, |trace, parent| self.exporter.is_sampled(trace, parent))
    }
}
