//! Reads the results of several tasks on behalf of a caller.

use async_recursion::async_recursion as boxed;
use futures::future::join_all;
use standfast_domain::queries::results::{ResultStatus, result_keys};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::record::{Key, Payload};
use standfast_domain::state::view::View;

use crate::blobs::BlobStore;
use crate::queries::access::require_visible;
use crate::queries::records::{
    RecordMap, TASK_RECORD_KEYS, payload_value, read_records, read_task_records, take_task_records,
};
use crate::{Engine, RequestError};

/// Returns one result or error per task, reading those whose view lacks the records. Outputs are
/// always inline.
#[boxed]
pub async fn read_results(
    engine: &Engine,
    blobs: &BlobStore,
    caller: &Identity,
    tasks: Vec<View>,
) -> Vec<Result<super::TaskResult, RequestError>> {
    let keys = || Vec::from_iter(result_keys().into_iter().chain([Key::Owner]));
    let is_known = |view: &View| TASK_RECORD_KEYS.iter().all(|key| view.knows(key));
    let unknown = tasks.iter().filter(|view| !is_known(view));
    let wanted = Vec::from_iter(unknown.map(|view| (view.task().clone(), keys())));
    // If the shared read fails, each task is read alone, so that a corrupt one fails no other.
    let mut found = read_records(engine, &wanted).await.unwrap_or_default().into_iter();
    let reads = tasks.into_iter().map(|known| {
        let found = match is_known(&known) {
            true => Some(RecordMap::from_iter(keys().into_iter().filter_map(|key| {
                let record = known.get(&key).ok()??.clone();
                Some((key, record))
            }))),
            false => found.next(),
        };
        async move {
            let task = known.task();
            let mut records = match found {
                Some(records) => records,
                None => read_task_records(engine, task, keys()).await?,
            };
            let base = take_task_records(task.clone(), &mut records);
            let mut view = require_visible(caller, task, base)?.into_view();
            records.into_iter().for_each(|(key, record)| view.load(key, Some(record), None));
            let mut result = engine.task_result_from(&mut view).await?;
            if let ResultStatus::Completed(payload) = result.status {
                result.status =
                    ResultStatus::Completed(Payload::Inline(payload_value(blobs, payload).await?));
            }
            Ok(result)
        }
    });
    join_all(Vec::from_iter(reads)).await
}
