//! Reads the results of several tasks on behalf of a caller.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use futures::future::join_all;
use standfast_domain::ids::TaskId;
use standfast_domain::queries::results::ResultStatus;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::record::Payload;

use crate::blobs::BlobStore;
use crate::queries::access::require_visible;
use crate::queries::records::{
    TASK_RECORD_KEYS, payload_value, read_records, read_task_records, take_task_records,
};
use crate::queries::results::result_keys;
use crate::{Engine, RequestError};

/// Returns one result or error per task. Outputs are always inline.
#[boxed]
pub async fn read_results(
    engine: &Engine,
    blobs: &BlobStore,
    caller: &Identity,
    tasks: &[TaskId],
) -> Vec<Result<super::TaskResult, RequestError>> {
    let keys = BTreeSet::from_iter(TASK_RECORD_KEYS.into_iter().chain(result_keys()));
    let wanted =
        Vec::from_iter(tasks.iter().map(|task| (task.clone(), Vec::from_iter(keys.clone()))));
    // If the shared read fails, each task is read alone, so that a corrupt one fails no other.
    let mut found = read_records(engine, &wanted).await.unwrap_or_default().into_iter();
    let reads = wanted.into_iter().map(|(task, keys)| {
        let found = found.next();
        async move {
            let mut records = match found {
                Some(records) => records,
                None => read_task_records(engine, &task, keys).await?,
            };
            let base = take_task_records(task.clone(), &mut records);
            let mut view = require_visible(caller, &task, base)?.into_view();
            records.into_iter().for_each(|(key, record)| view.load(key, Some(record), None));
            let mut result = engine.task_result_from(&mut view).await?;
            if let ResultStatus::Completed(payload) = result.status {
                result.status =
                    ResultStatus::Completed(Payload::Inline(payload_value(blobs, payload).await?));
            }
            Ok(result)
        }
    });
    join_all(reads).await
}
