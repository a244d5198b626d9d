//! Verifies a task's records against its event log, and repairs them.

use axum::Json;
use axum::extract::State;
use standfast_engine::commands::repair::{RepairError, RepairRequest, repair as repair_task};
use standfast_engine::queries::verify::{self, TaskFault, TaskVerification};
use standfast_protocol::paths;
use standfast_protocol::verify::{RepairReport, VerifyFault, VerifyReport};

use crate::Api;
use crate::middleware::auth::{Authorized, VisibleTask, required};
use crate::middleware::problems::ApiError;

/// Checks that a task's history is intact and matches its records.
#[utoipa::path(get, path = paths::VERIFY, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = VerifyReport, description = "The findings")))]
pub(crate) async fn verify(
    State(api): State<Api>,
    VisibleTask(task): VisibleTask,
) -> Result<Json<VerifyReport>, ApiError> {
    Ok(Json(report(verify::verify(api.engine(), &task).await?)))
}

/// Rebuilds a task's records and index entries from its history.
#[utoipa::path(post, path = paths::REPAIR, tag = "repairs",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = RepairReport, description = "The repairs that were made")))]
pub(crate) async fn repair(
    State(api): State<Api>,
    VisibleTask(task): VisibleTask,
    caller: Authorized<required::Repair>,
) -> Result<Json<RepairReport>, ApiError> {
    let (by, claim_length) = (caller.principal().clone(), api.settings().claim_length);
    let request = RepairRequest { task, by, claim_length };
    let done = repair_task(api.engine(), api.blobs(), &request).await.map_err(refusal)?;
    let (restored, copies) = (done.restored, done.copies);
    Ok(Json(RepairReport { restored, copies, verified: report(done.verification) }))
}

fn refusal(error: RepairError) -> ApiError {
    match error {
        RepairError::Engine(error) => error.into(),
        RepairError::Blobs(error) => error.into(),
    }
}

fn report(found: TaskVerification) -> VerifyReport {
    let faults: Vec<VerifyFault> = found.faults.into_iter().map(fault).collect();
    VerifyReport { ok: faults.is_empty(), events: found.events, faults }
}

fn fault(found: TaskFault) -> VerifyFault {
    let TaskFault { sequence, record, message, is_repairable } = found;
    VerifyFault { sequence, record, message, repairable: is_repairable }
}
