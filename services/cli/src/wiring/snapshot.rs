//! Copies the store of a data directory, which only one process can have open.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use standfast_api::{SNAPSHOT_PATH, SnapshotFn};
use standfast_engine::installation::Installation;
use standfast_protocol::problem::Problem;
use standfast_stores::redb::RedbStore;

use super::{endpoint, stores};
use crate::failure::CliError;

/// Copies the store of `data` into an empty directory, through its server if one is running.
pub async fn take(data: &Path, to: &Path) -> Result<(), CliError> {
    let Some(server) = endpoint::find_answering(data).await else {
        return copy(&stores::folder(data.to_owned()).await?, to.to_owned()).await;
    };
    let request = async {
        let client = standfast_http_client::http_client().no_proxy().build()?;
        let request =
            client.post(format!("{}{SNAPSHOT_PATH}", server.url)).bearer_auth(&server.token);
        let response = request.body(to.display().to_string()).send().await?;
        Ok::<_, reqwest::Error>((response.status(), response.bytes().await?))
    };
    let cause = match request.await {
        Ok((status, _)) if status.is_success() => return Ok(()),
        Ok((status, body)) => {
            serde_json::from_slice(&body).map_or(status.to_string(), |it: Problem| it.detail)
        }
        Err(error) => error.to_string(),
    };
    Err(CliError::new(format!("failed to copy the store of process {}: {cause}", server.pid)))
}

/// Returns what a server calls for [`take`].
pub fn handler(store: Arc<RedbStore>) -> SnapshotFn {
    Arc::new(move |to| {
        let store = store.clone();
        Box::pin(async move { copy(&store, to.into()).await.map_err(|error| error.message) })
    })
}

async fn copy(store: &RedbStore, to: PathBuf) -> Result<(), CliError> {
    Installation::find(store).await.map_err(stores::failure)?; // refuses a newer format
    store.snapshot(&stores::folder(to).await?).await.map_err(|error| stores::failure(error.into()))
}
