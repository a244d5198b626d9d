//! Restores a task's workspace before a handler runs, and uploads its changes afterwards.

use std::sync::Arc;

use standfast_domain::state::record::WorkspaceHead;
use standfast_engine::RequestError;
use standfast_engine::commands::workspaces::{blocking, parse_snapshot, upload};
use standfast_workspace::{Cache, Digest, Workspace, write_changes};

use super::held_claim::HeldClaim;
use crate::handlers::{HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport};

/// Runs a handler in the workspace. Only a success keeps its changes.
pub(super) async fn run_in<F: Future<Output = HandlerReport>>(
    cache: &Arc<Cache>,
    claim: &HeldClaim,
    head: &WorkspaceHead,
    job: HandlerJob,
    run: impl FnOnce(HandlerJob) -> F,
) -> HandlerReport {
    let (workspace, base) = match open(cache.clone(), claim, head).await {
        Ok(opened) => opened,
        Err(error) => return failure("restore", &error).into(),
    };
    let report = run(HandlerJob { workspace: Some(workspace.path().to_owned()), ..job }).await;
    let HandlerReport::Succeeded(success) = &report else {
        tokio::task::spawn_blocking(move || drop(workspace));
        return report;
    };
    match save(cache.clone(), claim, workspace, base).await {
        Ok(()) => report,
        Err(error) => {
            HandlerFailure { cost: success.cost.clone(), ..failure("save", &error) }.into()
        }
    }
}

async fn open(
    cache: Arc<Cache>,
    claim: &HeldClaim,
    head: &WorkspaceHead,
) -> Result<(Workspace, Option<Digest>), RequestError> {
    let base = head.snapshot.as_ref().map(|id| parse_snapshot("snapshot", id)).transpose()?;
    let (task, objects) = (claim.task.to_string(), claim.retrying_blobs().workspace(&claim.task));
    let open =
        move || cache.open(&task, base, |from, to, out| write_changes(&objects, from, to, out));
    Ok((blocking(open).await?, base))
}

async fn save(
    cache: Arc<Cache>,
    claim: &HeldClaim,
    mut workspace: Workspace,
    base: Option<Digest>,
) -> Result<(), RequestError> {
    let (HeldClaim { claims, task, at, .. }, blobs) = (claim, claim.retrying_blobs());
    let (changes, workspace) = blocking(move || Ok((workspace.changes()?, workspace))).await?;
    let snapshot = match changes {
        Some(changes) => {
            Some(upload(claims.engine(), &blobs, task, at, base, changes).await?.snapshot)
        }
        None => base,
    };
    blocking(move || {
        cache.keep(workspace, snapshot);
        Ok(())
    })
    .await
}

fn failure(action: &str, error: &RequestError) -> HandlerFailure {
    let class = match error {
        RequestError::TooLarge(_) | RequestError::Invalid(_) => HandlerFailureClass::Permanent,
        _ => HandlerFailureClass::Retryable,
    };
    HandlerFailure::new(class, format!("failed to {action} the workspace: {}", error.describe()))
}
