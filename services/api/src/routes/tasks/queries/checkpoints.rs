//! Lists a task's checkpoints.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_domain::queries::checkpoints::LogPosition;
use standfast_domain::state::event::{ArtifactSummary, Event, SettledState};
use standfast_engine::queries::checkpoints::{Checkpoint, list_checkpoints};
use standfast_protocol::checkpoints::{
    CheckpointArtifact, CheckpointPage, CheckpointQuery, CheckpointView, NextEvent,
};
use standfast_protocol::events::EventView;
use standfast_protocol::paths;
use standfast_protocol::steps::StepState;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Lists a task's checkpoints, oldest first.
#[utoipa::path(get, path = paths::CHECKPOINTS, tag = "checkpoints",
    params(("id" = String, Path, description = "The task ID"), CheckpointQuery),
    responses((status = 200, body = CheckpointPage, description = "A page of checkpoints")))]
pub(crate) async fn list(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<CheckpointPage>, ApiError> {
    let query: CheckpointQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let list = CursorScope::new(&json!(["checkpoints", records.task]));
    let from = match &query.cursor {
        Some(cursor) => {
            LogPosition::read(&list.position(cursor)?).ok_or_else(ApiError::bad_cursor)?
        }
        None => LogPosition { event: 0, round: 1, effects: 0 },
    };
    let (checkpoints, next) = list_checkpoints(api.engine(), &records, from, limit).await?;
    let checkpoints = checkpoints.into_iter().map(view).collect();
    let next_cursor = next.map(|next| list.cursor(&next.write()));
    Ok(Json(CheckpointPage { checkpoints, next_cursor }))
}

fn view(checkpoint: Checkpoint) -> CheckpointView {
    let artifact = |artifact: &ArtifactSummary| CheckpointArtifact {
        name: artifact.name.clone(),
        bytes: artifact.bytes,
        sha256: artifact.sha256.clone(),
    };
    CheckpointView {
        sequence: checkpoint.position.event + 1,
        at: checkpoint.at.rfc3339(),
        step: checkpoint.step.to_string(),
        state: match checkpoint.state {
            SettledState::Succeeded => StepState::Succeeded,
            SettledState::Failed => StepState::Failed,
            SettledState::Skipped => StepState::Skipped,
        },
        round: checkpoint.position.round,
        name: checkpoint.name,
        next_action: checkpoint.next_action,
        artifacts: checkpoint.artifacts.iter().map(artifact).collect(),
        effects_landed: checkpoint.position.effects,
        next: checkpoint.next.iter().map(next_event).collect(),
    }
}

fn next_event(event: &Event) -> NextEvent {
    let EventView { sequence, kind, step, .. } = views::event::view(event);
    NextEvent { sequence, kind, step }
}
