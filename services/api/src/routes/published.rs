//! Reads and awaits the published values of a task or conversation.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::TaskId;
use standfast_engine::RequestError;
use standfast_engine::mailboxes::queries::ConversationRef;
use standfast_protocol::paths;
use standfast_protocol::published::{ConversationValuesQuery, PublishedQuery, PublishedValues};
use tokio::time::{Instant, sleep_until};

use crate::Api;
use crate::middleware::auth::{Authorized, AuthorizedJob, Caller, require_still_visible, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::wait_permit;
use crate::views::hold::short_digest;

/// Returns a task's published values, or waits for them to change.
#[utoipa::path(get, path = paths::PUBLISHED, tag = "tasks",
    params(("id" = String, Path, description = "The task ID"), PublishedQuery),
    responses((status = 200, body = PublishedValues, description = "The values")))]
pub(crate) async fn of_task(
    State(api): State<Api>,
    AuthorizedJob(found): AuthorizedJob<required::View>,
    uri: Uri,
) -> Result<Json<PublishedValues>, ApiError> {
    let PublishedQuery { after, wait_ms, .. } = extract::query(&uri)?;
    wait(&api, &found.caller, Source::Task(found.records.task), after, wait_ms).await
}

/// Returns a conversation's published values, or waits for them to change.
#[utoipa::path(get, path = paths::CONVERSATION_PUBLISHED, tag = "conversations",
    params(("name" = String, Path, description = "The function's name"), ConversationValuesQuery),
    responses((status = 200, body = PublishedValues, description = "The values")))]
pub(crate) async fn of_conversation(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    path: PathParams,
    uri: Uri,
) -> Result<Json<PublishedValues>, ApiError> {
    let ConversationValuesQuery { key, owner, after, wait_ms, .. } = extract::query(&uri)?;
    let of = ConversationRef::new(&caller.identity, path.name(), &key, owner.as_deref())?;
    wait(&api, &caller, Source::Conversation(of), after, wait_ms).await
}

enum Source {
    Task(TaskId),
    Conversation(ConversationRef),
}

struct Latest {
    /// The task that has the values now.
    task: Option<TaskId>,
    /// The task that changes them next.
    watched: Option<TaskId>,
    ended: bool,
}

impl Source {
    fn id(&self) -> &TaskId {
        match self {
            Self::Task(task) => task,
            Self::Conversation(of) => &of.id,
        }
    }

    async fn latest(&self, api: &Api, caller: &Caller) -> Result<Latest, ApiError> {
        let engine = api.engine();
        match self {
            Self::Task(task) => {
                let header = engine.read_header(task).await?;
                let header = header.ok_or_else(|| RequestError::Hidden(task.clone()))?;
                let (latest, header) = engine.latest_generation(task, &header).await?;
                require_still_visible(api, caller, &latest).await?;
                let ended = header.state.is_final();
                Ok(Latest { task: Some(latest.clone()), watched: Some(latest), ended })
            }
            Self::Conversation(of) => {
                caller.refresh(api).await?;
                let found = of.read(engine).await?;
                let task = found.as_ref().and_then(|it| it.latest_task().cloned());
                Ok(Latest {
                    task,
                    watched: found.and_then(|it| it.watched_task().cloned()),
                    ended: false,
                })
            }
        }
    }
}

async fn wait(
    api: &Api,
    caller: &Caller,
    source: Source,
    after: Option<String>,
    wait_ms: Option<u64>,
) -> Result<Json<PublishedValues>, ApiError> {
    let longest = extract::wait(wait_ms)?;
    let _permit = (!longest.is_zero()).then(|| wait_permit(api)).transpose()?;
    let (until, mut watch) = (Instant::now() + longest, api.engine().watch_live([].into()));
    loop {
        let Latest { task, watched, ended } = source.latest(api, caller).await?;
        let mut found = PublishedValues::default();
        if let Some(task) = &task {
            found.values = api.engine().published(task).await?;
        }
        found.ended = ended;
        found.version = short_digest(&digest_hex(&json!(found))).to_owned();
        if after.as_ref() != Some(&found.version) || until <= Instant::now() {
            return Ok(Json(found));
        }
        if !watch.set(watched.into_iter().chain([source.id().clone()]).collect()) {
            tokio::select! {
                _ = watch.changed() => {}
                () = sleep_until(until) => {}
                () = api.shutdown().cancelled() => return Ok(Json(found)),
            }
        }
    }
}
