//! Serves a task's events as pages or server-sent events.
//!
//! Streams read only the stored log, so they have no gaps and can resume on any API process.

use std::collections::VecDeque;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, Uri};
use axum::response::sse::Event as Message;
use axum::response::{IntoResponse, Response};
use futures::stream::{self, Stream};
use standfast_domain::ids::TaskId;
use standfast_domain::state::event::{Change, Event};
use standfast_engine::queries::events::{EventRead, poll_events};
use standfast_protocol::events::{
    EventPage, EventQuery, SSE_ENDED, cursor, end_cursor, read_cursor,
};
use standfast_protocol::headers::{EVENT_STREAM, LAST_EVENT_ID};
use standfast_protocol::paths;

use crate::middleware::auth::{
    AuthorizedTask, Caller, can_still_see, require_still_visible, required,
};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::ChangeListener;
use crate::routes::tasks::queries::sse;
use crate::{Api, views};

/// Events that a stream reads at a time.
const READ_AT_ONCE: usize = 200;
/// How often an idle stream rechecks its caller's access.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a client should wait before it comes back.
const RETRY: Duration = Duration::from_secs(2);

/// Returns a page of a task's events, or a stream with `Accept: text/event-stream`.
#[utoipa::path(get, path = paths::EVENTS, tag = "events",
    params(
        ("id" = String, Path, description = "The task ID"),
        EventQuery,
        ("Last-Event-ID" = Option<String>, Header, description = "The cursor to resume after"),
    ),
    responses(
        (status = 200, description = "The events",
            content((EventPage = "application/json"), (String = "text/event-stream"))),
        (status = 204, description = "`Last-Event-ID` is that of the `ended` message"),
    ))]
pub(crate) async fn events(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query: EventQuery = extract::query(&uri)?;
    let last = headers.get(LAST_EVENT_ID).map(|value| value.to_str().unwrap_or("?"));
    let after = match last.or(query.after.as_deref()) {
        Some(text) => read_cursor(records.task.as_str(), text).ok_or_else(ApiError::bad_cursor)?,
        None => 0,
    };
    if after > records.header.next_event {
        return Err(ApiError::bad_cursor());
    }
    if wants_stream(&headers) {
        let is_finished = records.header.state.is_final() && after == records.header.next_event;
        if is_finished && last == Some(end_cursor(records.task.as_str(), after).as_str()) {
            return Ok(sse::stop_reconnecting());
        }
        let wait = ChangeListener::begin(&api, None)?;
        let reader = EventReader { api, task: records.task, next: after };
        return Ok(sse::respond(event_stream(reader, wait, caller)));
    }
    let limit = extract::page_limit(query.limit)?;
    let longest = extract::wait(query.wait_ms)?;
    let mut reader = EventReader { api, task: records.task, next: after };
    page(&mut reader, &caller, limit, longest).await.map(IntoResponse::into_response)
}

fn wants_stream(headers: &HeaderMap) -> bool {
    let accept = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accept.flat_map(|text| text.split(',')).any(|part| {
        part.split(';').next().is_some_and(|name| name.trim().eq_ignore_ascii_case(EVENT_STREAM))
    })
}

/// Reads a task's events in order.
struct EventReader {
    api: Api,
    task: TaskId,
    /// The number of the next event.
    next: u64,
}

impl EventReader {
    async fn read_next(&mut self, limit: usize) -> Result<EventRead, ApiError> {
        let read = poll_events(self.api.engine(), &self.task, self.next, limit).await?;
        if let EventRead::Events(events) = &read {
            self.next += events.len() as u64;
        }
        Ok(read)
    }
}

/// Returns whether an event ends its task. Only cleanup events can follow.
fn is_end(event: &Event) -> bool {
    matches!(event.change, Change::TaskEnded { .. } | Change::IndexEntriesCleared)
}

async fn page(
    reader: &mut EventReader,
    caller: &Caller,
    limit: usize,
    longest: Duration,
) -> Result<Json<EventPage>, ApiError> {
    let api = reader.api.clone();
    let mut wait = match longest.is_zero() {
        true => None,
        false => Some(ChangeListener::begin(&api, Some(longest))?),
    };
    let (events, ended) = loop {
        let looked = reader.read_next(limit).await?;
        if wait.is_some() {
            // Behind the look: whoever may see the task now could see all that was found.
            require_still_visible(&api, caller, &reader.task).await?;
        }
        match looked {
            EventRead::Events(events) => {
                let ended = events.last().is_some_and(is_end);
                break (events, ended);
            }
            EventRead::Ended => break (Vec::new(), true),
            EventRead::NoneYet => {}
        }
        let again = match &mut wait {
            Some(wait) => wait.next_change(&api, &reader.task).await,
            None => false,
        };
        if !again {
            break (Vec::new(), false);
        }
    };
    Ok(Json(EventPage {
        events: events.iter().map(views::event::view).collect(),
        next: cursor(reader.task.as_str(), reader.next),
        ended,
    }))
}

/// The state of one event stream.
struct EventStreamState {
    reader: EventReader,
    wait: ChangeListener,
    caller: Caller,
    /// When the caller's access was last checked.
    access_checked_at: Duration,
    ready: VecDeque<Message>,
    ended: bool,
}

fn event_stream(
    reader: EventReader,
    wait: ChangeListener,
    caller: Caller,
) -> impl Stream<Item = Message> {
    let hello = Message::default().retry(RETRY).comment("events of one task, in order");
    let looked = reader.api.engine().clock().monotonic();
    let ready = VecDeque::from([hello]);
    let state =
        EventStreamState { reader, wait, caller, access_checked_at: looked, ready, ended: false };
    stream::unfold(state, |mut state| async move {
        loop {
            if let Some(message) = state.ready.pop_front() {
                return Some((message, state));
            }
            if state.ended || !state.fill().await {
                return None;
            }
        }
    })
}

impl EventStreamState {
    /// Waits for more to say; false when the connection should end. The client comes back with
    /// its last id, be it that the process ends or that the store did not answer.
    async fn fill(&mut self) -> bool {
        let api = self.reader.api.clone();
        loop {
            let looked = match self.reader.read_next(READ_AT_ONCE).await {
                Ok(looked) => looked,
                Err(fail) => {
                    // A store that is away would break off every stream: the engine warns once.
                    tracing::debug!(task = %self.reader.task, ?fail, "event stream interrupted");
                    return false;
                }
            };
            if !self.is_still_allowed(&api, &looked).await {
                return false;
            }
            match looked {
                EventRead::Events(events) => {
                    self.queue_events(&events);
                    return true;
                }
                EventRead::Ended => {
                    self.end();
                    return true;
                }
                EventRead::NoneYet => {}
            }
            if !self.wait.next_change(&api, &self.reader.task).await {
                return false;
            }
        }
    }

    /// Rechecks access before events are sent, and periodically while the stream is idle.
    async fn is_still_allowed(&mut self, api: &Api, found: &EventRead) -> bool {
        let now = api.engine().clock().monotonic();
        let nothing = matches!(found, EventRead::NoneYet);
        if nothing && now.saturating_sub(self.access_checked_at) < ACCESS_CHECK_INTERVAL {
            return true;
        }
        self.access_checked_at = now;
        can_still_see(api, &self.caller, &self.reader.task).await.unwrap_or(false)
    }

    fn queue_events(&mut self, events: &[Event]) {
        for event in events {
            let view = views::event::view(event);
            let data = serde_json::to_string(&view).expect("events are plain data");
            let id = cursor(self.reader.task.as_str(), view.sequence);
            self.ready.push_back(Message::default().id(id).event(view.kind).data(data));
        }
        if events.last().is_some_and(is_end) {
            self.end();
        }
    }

    fn end(&mut self) {
        let id = end_cursor(self.reader.task.as_str(), self.reader.next);
        self.ready.push_back(Message::default().id(id).event(SSE_ENDED).data("{}"));
        self.ended = true;
    }
}
