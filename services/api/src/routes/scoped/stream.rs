//! Serves everything that a user interface shows as one stream of server-sent events.
//!
//! Messages and chunks have positions, and resume after one. The status, values and requests are
//! sent whole whenever they differ, so a client that has missed a change still converges.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::response::sse::Event;
use futures::{StreamExt, stream};
use standfast_domain::rules::permissions::scoped::Capability;
use standfast_engine::runtime::result_notices::ResultWatch;
use standfast_engine::scoped::{ScopedCaller, Transcript};
use standfast_protocol::headers::LAST_EVENT_ID;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::scoped::{ScopeEvent, ScopeSnapshot, ScopeStreamQuery};

use super::read_snapshot;
use super::slots::StreamSlot;
use crate::Api;
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::middleware::scoped::{Scoped, identity};
use crate::routes::tasks::queries::sse;
use crate::views::scoped::{changes, marker, transcript_event};

/// The pause after a read that has found nothing more. It bounds the reads of a busy task.
const READ_INTERVAL: Duration = Duration::from_millis(20);

/// Streams the token's task or conversation. Each event's data is a `ScopeEvent`.
#[utoipa::path(get, path = paths::SCOPE_STREAM, tag = "scope",
    params(
        ScopeStreamQuery,
        ("Last-Event-ID" = Option<String>, Header, description = "The event ID to resume after"),
    ),
    responses((status = 200, body = String, content_type = "text/event-stream",
        description = "The events")))]
pub(crate) async fn stream(
    State(api): State<Api>,
    token: Scoped,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, ApiError> {
    let caller = token.require(&[Capability::Stream])?;
    let query: ScopeStreamQuery = extract::query(&uri)?;
    let last = headers.get(LAST_EVENT_ID).map(|it| it.to_str().unwrap_or_default());
    let transcript =
        Transcript::open(&caller, last.or(query.after.as_deref()), query.from.unwrap_or(0));
    let mut reader = Box::new(Reader {
        transcript: transcript.ok_or_else(ApiError::bad_cursor)?,
        _slot: api.scoped_streams.acquire((caller.id()?, caller.identity.principal.clone()))?,
        watch: api.engine().watch_live([caller.id()?].into()),
        sent: None,
        is_synced: false,
        has_more: false,
        has_expired: false,
        api,
        caller,
    });
    let first = Box::pin(reader.read()).await?;
    let later =
        stream::unfold(reader, |mut it| async { Some((stream::iter(it.next().await?), it)) });
    Ok(sse::respond(stream::iter(first).chain(later.flatten()).map(render)))
}

fn render(view: ScopeEvent) -> Event {
    let event = view.id.iter().fold(Event::default(), Event::id);
    event.event(&view.kind).data(serde_json::to_string(&view).expect("events are plain data"))
}

struct Reader {
    api: Api,
    caller: ScopedCaller,
    transcript: Transcript,
    watch: ResultWatch,
    /// The snapshot that the client has.
    sent: Option<ScopeSnapshot>,
    /// Whether the client has once received everything.
    is_synced: bool,
    has_more: bool,
    has_expired: bool,
    _slot: StreamSlot,
}

impl Reader {
    /// Waits for events. Returns `None` to close the connection, which clients resume.
    async fn next(&mut self) -> Option<Vec<ScopeEvent>> {
        if self.has_expired {
            return None;
        }
        if !self.has_more {
            tokio::time::sleep(READ_INTERVAL).await;
            let left = self.caller.grant.expires_at.since(self.api.engine().now().await.ok()?);
            tokio::select! {
                () = self.api.shutdown().cancelled() => return None,
                () = tokio::time::sleep(Duration::from_millis(left.0)) => {}
                _ = self.watch.changed() => {}
            }
        }
        // Boxed, so that an idle stream does not hold the memory of a read.
        match Box::pin(self.read()).await {
            Err(error) if error.is(ProblemKind::Unauthorized) => {
                self.has_expired = true;
                Some(vec![marker("expired")])
            }
            events => events.ok(),
        }
    }

    async fn read(&mut self) -> Result<Vec<ScopeEvent>, ApiError> {
        self.caller.identity = identity(&self.api, &self.caller.grant).await?;
        let (api, caller) = (&self.api, &self.caller);
        let target = caller.target(api.engine()).await?;
        let turn = target.conversation.as_ref().and_then(|it| it.watched_task());
        let latest = target.task.iter().map(|it| &it.task).chain(turn).cloned();
        let is_unwatched = self.watch.set(BTreeSet::from_iter(latest.chain([caller.id()?])));
        let before = self.transcript.clone();
        let found = self.transcript.read(api.engine(), api.blobs(), caller, &target).await?;
        self.has_more = is_unwatched || self.transcript != before;
        let mut events = Vec::new();
        if self.sent.is_none() || self.is_synced || !self.has_more {
            let snapshot = read_snapshot(api, caller, &target).await?;
            events = changes(self.sent.as_ref(), &snapshot);
            self.sent = Some(snapshot);
        }
        events.extend(found.into_iter().map(transcript_event));
        if !self.has_more && !std::mem::replace(&mut self.is_synced, true) {
            events.push(marker("synced"));
        }
        Ok(events)
    }
}
