//! Notifies a caller of changes to the tasks that it may see.

use std::time::Duration;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use axum::response::sse::Event;
use futures::{StreamExt, stream};
use serde::Deserialize;
use standfast_engine::queries::listing::updates::{UpdateBatch, UpdateSubscription, UpdatedTask};
use standfast_protocol::paths;
use standfast_protocol::updates::{SSE_RESYNC, SSE_TASKS, TaskUpdate, TaskUpdates};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::wait_permit;
use crate::routes::tasks::queries::sse;

/// Bounds the delay of changes without a notice: deletions, lost access and lost messages.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoParameters {}

/// Streams notifications of changes to the tasks that the caller may see.
///
/// The data of a `tasks` event is a `TaskUpdates`. A `resync` event means that any task may have
/// changed.
#[utoipa::path(get, path = paths::UPDATES, tag = "events",
    responses(
        (status = 200, body = String, content_type = "text/event-stream",
            description = "The notifications"),
    ))]
pub(crate) async fn updates(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let NoParameters {} = extract::query(&uri)?;
    let reader = UpdateReader {
        _permit: wait_permit(&api)?,
        subscription: api.updates.subscribe(api.engine()),
        resync_at: Instant::now() + RESYNC_INTERVAL,
        api,
        caller,
    };
    let later = stream::unfold(reader, |mut it| async { Some((it.next().await?, it)) });
    Ok(sse::respond(stream::iter([resync_event()]).chain(later)))
}

struct UpdateReader {
    api: Api,
    caller: Authorized<required::List>,
    subscription: UpdateSubscription,
    resync_at: Instant,
    _permit: OwnedSemaphorePermit,
}

impl UpdateReader {
    /// Waits for an event. Returns `None` at shutdown, or if the token cannot be revalidated.
    async fn next(&mut self) -> Option<Event> {
        loop {
            let batch = tokio::select! {
                () = self.api.shutdown().cancelled() => return None,
                () = sleep_until(self.resync_at) => UpdateBatch::RESYNC,
                batch = self.subscription.next() => batch,
            };
            if batch.visible_to(&self.caller.identity).is_some_and(|tasks| tasks.is_empty()) {
                continue;
            }
            self.caller.recheck(&self.api).await.ok()?;
            let Some(tasks) = batch.visible_to(&self.caller.identity) else {
                self.resync_at = Instant::now() + RESYNC_INTERVAL;
                return Some(resync_event());
            };
            return Some(tasks_event(tasks));
        }
    }
}

fn resync_event() -> Event {
    Event::default().event(SSE_RESYNC).data("{}")
}

fn tasks_event(tasks: Vec<UpdatedTask>) -> Event {
    let mut updates = TaskUpdates::default();
    for UpdatedTask { task, has_holds } in tasks {
        let mut update = TaskUpdate::default();
        (update.id, update.has_holds) = (task.to_string(), has_holds);
        updates.tasks.push(update);
    }
    let data = serde_json::to_string(&updates).expect("updates are plain data");
    Event::default().event(SSE_TASKS).data(data)
}
