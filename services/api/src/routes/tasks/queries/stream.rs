//! Serves the chunks of a task's steps as server-sent events.

use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::response::sse::Event;
use futures::{StreamExt, stream};
use standfast_domain::ids::TaskId;
use standfast_engine::streams::{StreamItem, end_id, read_stream, without_end};
use standfast_protocol::headers::LAST_EVENT_ID;
use standfast_protocol::paths;
use standfast_protocol::streams::{StreamEvent, StreamQuery};

use crate::Api;
use crate::middleware::auth::{AuthorizedTask, Caller, can_still_see, required};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::ChangeListener;
use crate::routes::tasks::queries::sse;

/// How often a stream rechecks its caller's access.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The poll interval after a chunk, for chunks that another process stores.
pub(crate) const POLL_INTERVAL_MIN: Duration = Duration::from_millis(40);

/// Streams the chunks that a task's steps emit. Each event's data is a `StreamEvent`.
#[utoipa::path(get, path = paths::STREAM, tag = "events",
    params(
        ("id" = String, Path, description = "The task ID"),
        StreamQuery,
        ("Last-Event-ID" = Option<String>, Header, description = "The event ID to resume after"),
    ),
    responses(
        (status = 200, body = String, content_type = "text/event-stream",
            description = "The events"),
        (status = 204, description = "`Last-Event-ID` is that of the `end` event"),
    ))]
pub(crate) async fn stream(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query: StreamQuery = extract::query(&uri)?;
    let last = headers.get(LAST_EVENT_ID).map(|it| it.to_str().ok()?.parse().ok());
    let requested =
        last.unwrap_or(Some(query.after.unwrap_or(0))).ok_or_else(ApiError::bad_cursor)?;
    let after = without_end(requested);
    let (wait, checked_at) = (ChangeListener::begin(&api, None)?, api.engine().clock().monotonic());
    let first = read_stream(api.engine(), &records.task, after).await?;
    if last == Some(Some(end_id(after))) && matches!(first[..], [(_, StreamItem::End(_))]) {
        return Ok(sse::stop_reconnecting());
    }
    let mut reader =
        Reader { api, caller, task: records.task, wait, after: Some(after), checked_at };
    let hello = Event::default().comment("chunks of one task, in order");
    let first = [vec![hello], reader.render(first)].concat();
    let later =
        stream::unfold(reader, |mut it| async { Some((stream::iter(it.next().await?), it)) });
    Ok(sse::respond(stream::iter(first).chain(later.flatten())))
}

struct Reader {
    api: Api,
    caller: Caller,
    task: TaskId,
    wait: ChangeListener,
    /// The ID of the last event; `None` after the end.
    after: Option<u64>,
    checked_at: Duration,
}

impl Reader {
    /// Waits for events. Returns `None` to close the connection, which clients resume.
    async fn next(&mut self) -> Option<Vec<Event>> {
        let (api, after) = (self.api.clone(), self.after?);
        self.wait.poll_every(POLL_INTERVAL_MIN);
        loop {
            let items = read_stream(api.engine(), &self.task, after).await.ok()?;
            let now = api.engine().clock().monotonic();
            if now.saturating_sub(self.checked_at) >= ACCESS_CHECK_INTERVAL {
                self.checked_at = now;
                can_still_see(&api, &self.caller, &self.task).await.ok()?.then_some(())?;
            }
            if !items.is_empty() {
                return Some(self.render(items));
            }
            self.wait.next_change(&api, &self.task).await.then_some(())?;
        }
    }

    fn render(&mut self, items: Vec<(u64, StreamItem)>) -> Vec<Event> {
        let render = |(id, item)| {
            self.after = (!matches!(item, StreamItem::End(_))).then_some(id);
            let (name, event) = match item {
                StreamItem::Chunk(step, attempt, data) => {
                    ("chunk", StreamEvent::Chunk { id, step: step.to_string(), attempt, data })
                }
                StreamItem::Retry(step, attempt) => {
                    ("retry", StreamEvent::Retry { id, step: step.to_string(), attempt })
                }
                StreamItem::Gap => ("gap", StreamEvent::Gap { id }),
                StreamItem::End(state) => {
                    ("end", StreamEvent::End { id, state: state.to_string() })
                }
            };
            let data = serde_json::to_string(&event).expect("events are plain data");
            let id = self.after.unwrap_or_else(|| end_id(id));
            Event::default().id(id.to_string()).event(name).data(data)
        };
        items.into_iter().map(render).collect()
    }
}
