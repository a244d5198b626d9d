//! Derives trace and span IDs from a task's identity, so that all processes agree on them without
//! storing any.

use sha2::{Digest, Sha256};
use standfast_domain::ids::{StepId, TaskId, TaskKind};
use standfast_domain::state::record::Meta;
use standfast_domain::time::Time;

/// Identifies a span, as in W3C Trace Context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    /// The trace ID.
    pub trace: [u8; 16],
    /// The span ID.
    pub span: [u8; 8],
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

impl SpanContext {
    /// Parses a `traceparent` that was validated at submission.
    fn parse(traceparent: &str) -> Option<Self> {
        fn bytes<const N: usize>(digits: Option<&str>) -> Option<[u8; N]> {
            hex::decode(digits?).ok()?.try_into().ok()
        }
        let mut fields = traceparent.split('-').skip(1);
        let (trace, span) = (bytes(fields.next())?, bytes(fields.next())?);
        let [flags] = bytes(fields.next())?;
        Some(Self { trace, span, is_sampled: flags & 1 == 1 })
    }

    pub(crate) fn traceparent(&self) -> String {
        let (trace, span) = (hex::encode(self.trace), hex::encode(self.span));
        format!("00-{trace}-{span}-0{}", u8::from(self.is_sampled))
    }
}

/// Identifies a span within its task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SpanKey {
    Task,
    /// The run after a finished task was rewound, by the round of that rewind.
    Rerun(u32),
    /// A step in a round.
    Step(StepId, u32),
    /// A step's hold, by its start.
    Hold(StepId, Time),
    /// An attempt by its number, which is never reused.
    Attempt(StepId, u32),
}

/// A task's trace context.
#[derive(Clone, Debug)]
pub(crate) struct TaskTrace {
    pub task: TaskId,
    pub kind: TaskKind,
    /// Distinguishes tasks that reuse an ID.
    pub created_at: Time,
    /// The parent of the task's span.
    pub parent: Option<SpanContext>,
    /// The step that started a detached task.
    pub link: Option<SpanContext>,
    pub is_sampled: bool,
    trace: [u8; 16],
}

impl TaskTrace {
    pub fn new(
        task: &TaskId,
        meta: &Meta,
        sample: impl FnOnce([u8; 16], Option<SpanContext>) -> bool,
    ) -> Self {
        let stored = meta.traceparent.as_deref().and_then(SpanContext::parse);
        // A detached task gets a new trace, or a function that keeps continuing as a new task
        // would have an endless one.
        let is_detached = meta.parent.as_ref().is_some_and(|parent| parent.detached);
        let (parent, link) = if is_detached { (None, stored) } else { (stored, None) };
        let (kind, created_at) = (meta.kind.clone(), meta.created_at);
        let trace = parent.map_or_else(|| derive(task, created_at, "trace"), |it| it.trace);
        let is_sampled = sample(trace, parent);
        Self { task: task.clone(), kind, created_at, parent, link, is_sampled, trace }
    }

    /// Running tasks refer to these IDs, so the derivation must stay the same across releases.
    pub fn context(&self, key: &SpanKey) -> SpanContext {
        let name = match key {
            SpanKey::Task => "task".to_owned(),
            SpanKey::Rerun(round) => format!("rerun/{round}"),
            SpanKey::Step(step, round) => format!("step/{step}/{round}"),
            SpanKey::Hold(step, since) => format!("hold/{step}/{}", since.0),
            SpanKey::Attempt(step, attempt) => format!("attempt/{step}/{attempt}"),
        };
        let span = derive(&self.task, self.created_at, &name);
        SpanContext { trace: self.trace, span, is_sampled: self.is_sampled }
    }
}

fn derive<const N: usize>(task: &TaskId, created_at: Time, name: &str) -> [u8; N] {
    let digest = Sha256::digest(format!("{task}/{}/{name}", created_at.0));
    std::array::from_fn(|index| digest[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_traceparent_keeps_its_ids_and_its_sampled_flag() {
        let ids = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331";
        for (flags, kept) in [("00", "00"), ("01", "01"), ("02", "00"), ("03", "01")] {
            let context = SpanContext::parse(&format!("{ids}-{flags}")).unwrap();
            assert_eq!(context.traceparent(), format!("{ids}-{kept}"));
        }
        assert_eq!(SpanContext::parse("00-0af7"), None);
    }
}
