//! Combines concurrent submissions into batch requests. An idle client sends immediately.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use reqwest::Method;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use standfast_protocol::batches::{BatchItem, BatchResponse, BatchResult};
use standfast_protocol::limits::{BATCH_BYTES_MAX, BATCH_TASKS_MAX, VALUE_BYTES_MAX};
use standfast_protocol::paths;
use standfast_protocol::problem::{Problem, ProblemKind};
use standfast_protocol::tasks::SubmitResponse;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{Client, key_for};
use crate::error::Error;
use crate::http::{HttpClient, Retries};

/// Batch requests in flight. Further submissions accumulate into larger batches.
const REQUESTS_MAX: usize = 4;
/// Bytes of plans in a batch of several: below nginx's default body limit of 1 MiB.
const BATCH_BYTES: usize = 1_000_000;
/// The API resets the connection during a larger upload, which would look like an outage.
const ITEM_BYTES_MAX: usize = BATCH_BYTES_MAX - r#"{"tasks":[]}"#.len();

type Submitted = Result<SubmitResponse, Error>;

#[derive(Debug)]
pub(super) struct Submission {
    item: Arc<RawValue>,
    reply: oneshot::Sender<Submitted>,
}

impl Client {
    /// Submits any number of plans in batches, and returns one result per plan, in order.
    ///
    /// Each plan is accepted or rejected independently. Set `idempotency_key` in the plans to make
    /// the whole call safe to repeat.
    pub async fn submit_many(
        &self,
        plans: impl IntoIterator<Item = Value>,
    ) -> Vec<Result<SubmitResponse, Error>> {
        self.submit_batch(plans.into_iter().map(batch_item).collect()).await
    }

    /// Like [`Client::submit_many`], with a separate key, directory or trace context per plan.
    pub async fn submit_batch(&self, items: Vec<BatchItem>) -> Vec<Result<SubmitResponse, Error>> {
        let mut results = Vec::with_capacity(items.len());
        let mut items = items.into_iter();
        while items.len() > 0 {
            let chunk = items.by_ref().take(BATCH_TASKS_MAX);
            let mut chunk = join_all(chunk.map(|item| self.submit_item(item))).await;
            // In an outage, do not wait for the retry timeout once per chunk.
            if chunk.iter().all(|result| result.as_ref().is_err_and(Error::is_passing))
                && let Some(Err(outage)) = chunk.last()
            {
                let outage = outage.duplicate();
                chunk.extend(items.by_ref().map(|_| Err(outage.duplicate())));
            }
            results.append(&mut chunk);
        }
        results
    }

    /// Submits one item with the next batch, and retries it under the same key.
    pub(super) async fn submit_item(&self, mut item: BatchItem) -> Submitted {
        item.idempotency_key.get_or_insert_with(|| key_for(&item.plan));
        let item: Arc<RawValue> = to_raw_value(&item)?.into();
        if item.get().len() > ITEM_BYTES_MAX {
            let detail = format!("a task's input may have at most {VALUE_BYTES_MAX} bytes");
            return Err(Error::Problem(Box::new(Problem::new(ProblemKind::TooLarge, detail))));
        }
        let mut retries = Retries::new(&self.http);
        loop {
            let (reply, response) = oneshot::channel();
            let submission = Submission { item: Arc::clone(&item), reply };
            self.submissions.send(submission, |queue| send_batches(self.http.clone(), queue));
            match response.await.unwrap_or_else(|_| Err(Error::unavailable("no response"))) {
                Err(error) if error.is_passing() => retries.pause(error).await?,
                submitted => return submitted,
            }
        }
    }
}

pub(super) fn batch_item(plan: Value) -> BatchItem {
    let mut item = BatchItem::default();
    item.plan = plan;
    item
}

async fn send_batches(http: HttpClient, mut queue: mpsc::UnboundedReceiver<Submission>) {
    let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
    let mut next = queue.recv().await;
    while let Some(first) = next.take() {
        let permit = Arc::clone(&requests).acquire_owned().await;
        let (mut bytes, mut batch) = (first.item.get().len(), vec![first]);
        while let Ok(submission) = queue.try_recv() {
            bytes += submission.item.get().len();
            if bytes > BATCH_BYTES || batch.len() == BATCH_TASKS_MAX {
                next = Some(submission);
                break;
            }
            batch.push(submission);
        }
        let http = http.clone();
        tokio::spawn(async move {
            send_batch(&http, batch).await;
            drop(permit);
        });
        if next.is_none() {
            next = queue.recv().await;
        }
    }
}

async fn send_batch(http: &HttpClient, mut batch: Vec<Submission>) {
    batch.retain(|submission| !submission.reply.is_closed());
    if batch.is_empty() {
        return;
    }
    let response = async {
        let items: Vec<&RawValue> = batch.iter().map(|submission| &*submission.item).collect();
        let body = BTreeMap::from([("tasks", items)]);
        http.fetch::<BatchResponse>(http.call(Method::POST, paths::TASK_BATCH).json(&body)?).await
    };
    let mut results = response.await.map(|response| response.results.into_iter());
    for Submission { reply, .. } in batch {
        let _ = reply.send(match results.as_mut().map(Iterator::next) {
            Ok(Some(BatchResult::Submitted(submitted))) => Ok(submitted),
            Ok(Some(BatchResult::Problem(problem))) => Err(Error::Problem(Box::new(problem))),
            Ok(_) => Err(Error::unavailable("the response has no result for this task")),
            Err(error) => Err(error.duplicate()),
        });
    }
}
