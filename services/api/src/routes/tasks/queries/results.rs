//! Waits for task results.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::CONTINUED_AS;
use standfast_engine::queries::results::batch::read_results;
use standfast_engine::runtime::result_notices::ResultWatch;
use standfast_protocol::limits::{BATCH_TASKS_MAX, REQUEST_BYTES_MAX};
use standfast_protocol::paths;
use standfast_protocol::results::{
    ResultLine, ResultQuery, ResultStatus, ResultsRequest, TaskResult,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

use crate::middleware::auth::{Authenticated, Caller};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

const NDJSON: &str = "application/x-ndjson";
/// Results that one request reads at a time. Each can be megabytes.
const CHUNK_TASKS: usize = 32;

/// Returns a task's result, optionally waiting until it is available.
#[utoipa::path(get, path = paths::RESULT, tag = "results",
    params(("id" = String, Path, description = "The task ID"), ResultQuery),
    responses((status = 200, body = TaskResult, description = "The result, or status `pending`")))]
pub(crate) async fn get(
    State(api): State<Api>,
    Authenticated(caller): Authenticated,
    path: PathParams,
    uri: Uri,
) -> Result<Json<TaskResult>, ApiError> {
    let (task, query) = (path.task()?, extract::query::<ResultQuery>(&uri)?);
    let mut wait = Wait::begin(api, caller, [task].into(), extract::wait(query.wait_ms)?)?;
    wait.follows = query.follow;
    let mut latest = None;
    while let Some(mut results) = wait.next().await {
        latest = results.pop().or(latest);
    }
    let (_, result) = latest.ok_or_else(|| ApiError::internal(&"a result was never read"))?;
    result.map(Json)
}

/// Streams the results of several tasks, one line each, as they become available.
///
/// Tasks that are still pending at the timeout get no line.
#[utoipa::path(post, path = paths::RESULTS, tag = "results", request_body = ResultsRequest,
    responses((status = 200, body = String, content_type = "application/x-ndjson",
        description = "One `ResultLine` per task, as JSON Lines")))]
pub(crate) async fn stream(
    State(api): State<Api>,
    Authenticated(caller): Authenticated,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ResultsRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    if request.tasks.len() > BATCH_TASKS_MAX {
        let message = format!("expected at most {BATCH_TASKS_MAX}, found {}", request.tasks.len());
        return Err(bad_parameter("/tasks", message));
    }
    let (mut tasks, mut malformed) = (BTreeSet::new(), Vec::new());
    for id in BTreeSet::from_iter(request.tasks) {
        match extract::task_id(&id) {
            Ok(task) => drop(tasks.insert(task)),
            Err(error) => write_line(&mut malformed, &id, Err(error)),
        }
    }
    let mut wait = Wait::begin(api, caller, tasks, extract::wait(Some(request.wait_ms))?)?;
    wait.follows = request.follow;
    let chunks = stream::unfold(wait, |mut wait| async move {
        let mut chunk = Vec::new();
        for (task, result) in wait.next().await?.into_iter().filter(|it| !is_pending(&it.1)) {
            write_line(&mut chunk, task.as_str(), result);
        }
        Some((chunk, wait))
    });
    let chunks = stream::iter([malformed]).chain(chunks);
    let chunks = chunks.filter(|chunk| std::future::ready(!chunk.is_empty()));
    let headers = [(CONTENT_TYPE.as_str(), NDJSON), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(chunks.map(Ok::<_, Infallible>))).into_response())
}

type Read = Result<TaskResult, ApiError>;

fn is_pending(read: &Read) -> bool {
    read.as_ref().is_ok_and(|result| result.status == ResultStatus::Pending)
}

fn write_line(chunk: &mut Vec<u8>, task: &str, read: Read) {
    let line = ResultLine::new(task, read.map_err(ApiError::into_problem));
    serde_json::to_writer(&mut *chunk, &line).expect("results are JSON");
    chunk.push(b'\n');
}

/// One request's wait for results.
struct Wait {
    api: Api,
    caller: Caller,
    watch: ResultWatch,
    /// The tasks to read before waiting again.
    unread: BTreeSet<TaskId>,
    /// Whether to follow tasks that have continued as new.
    follows: bool,
    /// For each task that is watched, the tasks of the request that it stands for.
    stands_for: BTreeMap<TaskId, Vec<TaskId>>,
    until: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Wait {
    fn begin(
        api: Api,
        caller: Caller,
        tasks: BTreeSet<TaskId>,
        longest: Duration,
    ) -> Result<Self, ApiError> {
        let count = if longest.is_zero() { 0 } else { tasks.len() as u32 };
        let permit = api.result_waits.clone().try_acquire_many_owned(count).map_err(|_| {
            ApiError::too_many("this API process is waiting for too many results; retry later")
        })?;
        let (watch, until) = (api.engine().watch_results(tasks.clone()), Instant::now() + longest);
        let stands_for = tasks.iter().map(|task| (task.clone(), vec![task.clone()])).collect();
        let (unread, follows) = (tasks, false);
        Ok(Self { api, caller, watch, unread, follows, stands_for, until, _permit: permit })
    }

    /// Reads tasks that may have changed. Returns `None` once none is pending or the time is up.
    async fn next(&mut self) -> Option<Vec<(TaskId, Read)>> {
        while self.unread.is_empty() {
            if self.watch.tasks().is_empty() || Instant::now() >= self.until {
                return None;
            }
            self.unread = tokio::select! {
                changed = self.watch.changed() => changed,
                () = sleep_until(self.until) => return None,
                () = self.api.shutdown().cancelled() => return None,
            };
        }
        let tasks =
            Vec::from_iter(std::iter::from_fn(|| self.unread.pop_first()).take(CHUNK_TASKS));
        let reads = Box::pin(self.read(&tasks)).await;
        let reads = reads.unwrap_or_else(|error| vec![Err(error); tasks.len()]);
        let mut results = Vec::with_capacity(tasks.len());
        for (task, read) in tasks.into_iter().zip(reads) {
            let requested = match is_pending(&read) {
                true => self.stands_for.get(&task).cloned(),
                false => {
                    self.watch.remove(&task);
                    self.stands_for.remove(&task)
                }
            };
            let requested = requested.unwrap_or_default();
            match Box::pin(self.later_generation(&task, &read)).await {
                Ok(Some(later)) => {
                    self.stands_for.entry(later.clone()).or_default().extend(requested);
                    self.watch.add(later.clone());
                    self.unread.insert(later);
                }
                later => {
                    let read = later.and(read);
                    results.extend(requested.into_iter().map(|task| (task, read.clone())));
                }
            }
        }
        Some(results)
    }

    /// Returns the task whose result replaces this one. Chains that earlier releases stored name
    /// a successor only in their output.
    async fn later_generation(
        &self,
        task: &TaskId,
        read: &Read,
    ) -> Result<Option<TaskId>, ApiError> {
        let Some(result) = read.as_ref().ok().filter(|_| self.follows) else { return Ok(None) };
        let fields = result.output.as_object().filter(|fields| fields.len() == 1);
        let named = fields.and_then(|it| TaskId::parse(it.get(CONTINUED_AS)?.as_str()?).ok());
        if named.is_none() && result.status != ResultStatus::Cancelled {
            return Ok(None);
        }
        let latest = self.api.engine().latest_task(task).await?;
        Ok([Some(latest), named].into_iter().flatten().find(|later| later != task))
    }

    /// Checks permissions on every read, because they can change during a wait.
    async fn read(&mut self, tasks: &[TaskId]) -> Result<Vec<Read>, ApiError> {
        let (api, caller) = (&self.api, self.caller.refresh(&self.api).await?);
        let known = tasks.iter().map(|task| self.watch.take_records(task)).collect();
        let results = read_results(api.engine(), api.blobs(), &caller.identity, known).await;
        Ok(tasks.iter().zip(results).map(|(task, it)| Ok(views::result::view(task, it?))).collect())
    }
}
