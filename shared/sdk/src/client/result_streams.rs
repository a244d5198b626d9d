//! Serves any number of concurrent waits for results with a few streaming requests.
//!
//! A new wait opens a stream immediately. Once there are too many small streams, the idle ones
//! are closed and their waits are merged into one.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use reqwest::{Method, Response};
use standfast_protocol::limits::{BATCH_TASKS_MAX, WAIT_MS_MAX};
use standfast_protocol::paths;
use standfast_protocol::results::{ResultLine, ResultsRequest, TaskResult};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::{Client, waiting};
use crate::error::Error;
use crate::http::{HttpClient, Retries, unexpected, unreachable_error};

/// Small streams that are open at the same time.
const SMALL_STREAMS_MAX: usize = 8;
/// A stream with this many waits is not worth merging.
const LARGE_STREAM_WAITS: usize = BATCH_TASKS_MAX / 2;
/// The minimum life of a stream with pending tasks, in milliseconds. Each task adds one more,
/// because reopening the stream makes the API read it again.
const LIFE_MS_MIN: u64 = 50;
/// Bytes of a task ID. Longer strings could make a shared request too large.
const ID_BYTES_MAX: usize = 48;

#[derive(Debug)]
pub(super) struct Wait {
    task: String,
    /// Whether a stream has accepted this wait, so that an error starts a new outage.
    was_accepted: bool,
    reply: oneshot::Sender<(Result<TaskResult, Error>, bool)>,
}

impl Client {
    /// Waits until a task is no longer pending.
    pub(super) async fn wait_for_result(&self, task: &str) -> Result<TaskResult, Error> {
        if task.len() > ID_BYTES_MAX {
            let why = "wait for a result: expected a task ID, such as t07-4k9v2mq8r5x1c";
            return Err(Error::Setup(why.to_owned()));
        }
        let mut retries = Retries::new(&self.http);
        loop {
            let (reply, response) = oneshot::channel();
            let wait = Wait { task: task.to_owned(), was_accepted: false, reply };
            self.waits.send(wait, |waits| serve(self.http.clone(), waits));
            let (result, is_new_outage) =
                response.await.unwrap_or_else(|_| (Err(Error::unavailable("no response")), true));
            if is_new_outage {
                retries = Retries::new(&self.http);
            }
            match result {
                Err(error) if error.is_passing() => retries.pause(error).await?,
                result => return result,
            }
        }
    }
}

async fn serve(http: HttpClient, mut arriving: mpsc::UnboundedReceiver<Wait>) {
    let small_streams = Semaphore::new(SMALL_STREAMS_MAX);
    let needs_room = watch::Sender::new(false);
    let mut queued = VecDeque::<Wait>::new();
    let mut streams = FuturesUnordered::new();
    loop {
        while !queued.is_empty() {
            let is_small = queued.len() < LARGE_STREAM_WAITS;
            let Ok(permit) = small_streams.try_acquire_many(is_small.into()) else { break };
            let stream = ResultStream::new(queued.drain(..queued.len().min(BATCH_TASKS_MAX)));
            let running = stream.run(&http, is_small.then(|| needs_room.subscribe()));
            streams.push(running.inspect(move |_| drop(permit)));
        }
        needs_room.send_replace(!queued.is_empty());
        tokio::select! {
            Some(pending) = streams.next() => queued.extend(pending),
            wait = arriving.recv() => match wait {
                Some(wait) => queued.push_back(wait),
                None => return,
            },
        }
        while let Some(Some(pending)) = streams.next().now_or_never() {
            queued.extend(pending);
        }
        queued.extend(std::iter::from_fn(|| arriving.try_recv().ok()));
    }
}

/// One request, and the waits that it has not resolved yet.
struct ResultStream {
    waits: HashMap<String, Vec<Wait>>,
}

impl ResultStream {
    fn new(waits: impl Iterator<Item = Wait>) -> Self {
        let mut by_task = HashMap::<_, Vec<_>>::new();
        waits.for_each(|wait| by_task.entry(wait.task.clone()).or_default().push(wait));
        Self { waits: by_task }
    }

    /// Delivers results until the stream ends, and returns the waits that are still pending.
    async fn run(
        mut self,
        http: &HttpClient,
        needs_room: Option<watch::Receiver<bool>>,
    ) -> Vec<Wait> {
        let read = async { self.read(self.open(http).await?, needs_room).await }.await;
        let pending = self.waits.into_values().flatten().filter(|wait| !wait.reply.is_closed());
        let Err(error) = read else { return pending.collect() };
        for wait in pending {
            let _ = wait.reply.send((Err(error.duplicate()), wait.was_accepted));
        }
        Vec::new()
    }

    async fn open(&self, http: &HttpClient) -> Result<Response, Error> {
        let mut request = ResultsRequest::default();
        (request.tasks, request.wait_ms) = (self.waits.keys().cloned().collect(), WAIT_MS_MAX);
        let call = http.call(Method::POST, paths::RESULTS).json(&request)?;
        http.send(call.timeout(Some(waiting(Some(WAIT_MS_MAX))))).await
    }

    async fn read(
        &mut self,
        mut response: Response,
        needs_room: Option<watch::Receiver<bool>>,
    ) -> Result<(), Error> {
        self.waits.values_mut().flatten().for_each(|wait| wait.was_accepted = true);
        let life = Duration::from_millis(LIFE_MS_MIN + self.waits.len() as u64);
        let (url, earliest_end) = (response.url().clone(), Instant::now() + life);
        let mut displaced = pin!(async {
            let Some(mut needs_room) = needs_room else { return std::future::pending().await };
            sleep_until(earliest_end).await;
            let _ = needs_room.wait_for(|needs_room| *needs_room).await;
        });
        let mut line = Vec::new();
        loop {
            let chunk = tokio::select! {
                biased;
                chunk = response.chunk() => chunk.map_err(|error| unreachable_error(&url, error))?,
                () = &mut displaced, if line.is_empty() => None,
            };
            let Some(chunk) = chunk else { break };
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.ends_with(b"\n") {
                    let delivered = self.deliver(&std::mem::take(&mut line));
                    delivered.map_err(|error| unexpected(&url, error.to_string()))?;
                }
            }
        }
        if !self.waits.is_empty() {
            sleep_until(earliest_end).await;
        }
        Ok(())
    }

    fn deliver(&mut self, line: &[u8]) -> serde_json::Result<()> {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        let ResultLine { task, result, problem, .. } = serde_json::from_slice(line)?;
        let Some(result) = result.map(Ok).or(problem.map(Box::new).map(Err)) else { return Ok(()) };
        for wait in self.waits.remove(&task).unwrap_or_default() {
            let _ = wait.reply.send((result.clone().map_err(Error::Problem), false));
        }
        Ok(())
    }
}
