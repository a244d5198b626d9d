//! Serves the messages and chunks of all turns as server-sent events.

use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::response::sse::Event;
use futures::{StreamExt, stream};
use standfast_engine::RequestError;
use standfast_engine::mailboxes::queries::ConversationRef;
use standfast_engine::mailboxes::stream::{ConversationItem, Cursor, Progress};
use standfast_engine::streams::StreamItem;
use standfast_protocol::conversations::{ConversationEvent, ConversationStreamQuery};
use standfast_protocol::headers::LAST_EVENT_ID;
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::masking::AboutConversation;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::ChangeListener;
use crate::routes::tasks::queries::sse;
use crate::routes::tasks::queries::stream::POLL_INTERVAL_MIN;
use crate::views::message;

/// Streams a conversation, which need not exist yet. Each event's data is a `ConversationEvent`.
#[utoipa::path(get, path = paths::CONVERSATION_STREAM, tag = "conversations",
    params(
        ("name" = String, Path, description = "The function's name"),
        ConversationStreamQuery,
        ("Last-Event-ID" = Option<String>, Header, description = "The event ID to resume after"),
    ),
    responses((status = 200, body = String, content_type = "text/event-stream",
        description = "The events")))]
pub(crate) async fn stream(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    path: PathParams,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query: ConversationStreamQuery = extract::query(&uri)?;
    let of =
        ConversationRef::new(&caller.identity, path.name(), &query.key, query.owner.as_deref())?;
    let last = headers.get(LAST_EVENT_ID).map(|it| it.to_str().unwrap_or_default());
    let cursor = match last.or(query.after.as_deref()) {
        Some(id) => Cursor::parse(id).ok_or_else(ApiError::bad_cursor)?,
        None => Cursor::at(query.from.unwrap_or(0)),
    };
    let wait = ChangeListener::of_mailbox(&api, &of.id, None)?;
    let subject = AboutConversation(of.id.clone());
    let mut reader = Reader { api, caller, of, cursor, wait };
    let hello = Event::default().comment("the turns of one conversation, in order");
    let first = reader.read().await?;
    let first = [vec![hello], reader.render(first)].concat();
    let later =
        stream::unfold(reader, |mut it| async { Some((stream::iter(it.next().await?), it)) });
    let mut response = sse::respond(stream::iter(first).chain(later.flatten()));
    response.extensions_mut().insert(subject);
    Ok(response)
}

struct Reader {
    api: Api,
    caller: Authorized<required::List>,
    of: ConversationRef,
    cursor: Cursor,
    wait: ChangeListener,
}

impl Reader {
    async fn read(&mut self) -> Result<Progress, RequestError> {
        self.cursor.read(self.api.engine(), &self.of).await
    }

    /// Waits for events. Returns `None` to close the connection, which clients resume.
    async fn next(&mut self) -> Option<Vec<Event>> {
        self.wait.poll_every(POLL_INTERVAL_MIN);
        loop {
            let progress = self.read().await.ok()?;
            self.caller.recheck(&self.api).await.ok()?;
            if !progress.events.is_empty() {
                return Some(self.render(progress));
            }
            self.wait
                .next_change(&self.api, progress.task.as_ref().unwrap_or(&self.of.id))
                .await
                .then_some(())?;
        }
    }

    fn render(&self, progress: Progress) -> Vec<Event> {
        let each = progress.events.into_iter().map(|(number, item, cursor)| {
            let mut view = ConversationEvent::default();
            let kind = item.name();
            match item {
                ConversationItem::Message(it) => {
                    view.message = Some(message::view(&self.of.address, number, *it));
                }
                ConversationItem::Turn(StreamItem::Chunk(step, attempt, data)) => {
                    (view.step, view.attempt, view.data) =
                        (Some(step.to_string()), Some(attempt), Some(data));
                }
                ConversationItem::Turn(StreamItem::Retry(step, attempt)) => {
                    (view.step, view.attempt) = (Some(step.to_string()), Some(attempt));
                }
                ConversationItem::Turn(StreamItem::End(state)) => {
                    view.state = Some(state.to_string());
                }
                ConversationItem::Turn(StreamItem::Gap)
                | ConversationItem::Rewind
                | ConversationItem::Closed => {}
            }
            (view.kind, view.id, view.turn) = (kind.to_owned(), cursor.to_string(), number);
            Event::default()
                .id(&view.id)
                .event(kind)
                .data(serde_json::to_string(&view).expect("events are plain data"))
        });
        each.collect()
    }
}
