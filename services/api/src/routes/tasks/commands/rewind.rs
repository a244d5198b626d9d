//! Previews and applies rewinds and corrections.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use standfast_domain::ids::StepId;
use standfast_domain::queries::rewind_plan as domain;
use standfast_engine::commands::rewind::{RewindOutcome, rewind_task};
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::rewinds::{
    RewindPlan, RewindQuery, RewindRequest, RewindResponse, RewoundEffect, RewoundTasks,
    TasksChoice,
};

use crate::middleware::auth::{AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::masking::refuse_masks;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::commands::rewind_request;
use crate::{Api, views};

/// Previews a rewind to a step.
#[utoipa::path(get, path = paths::REWIND, tag = "rewinds",
    params(("id" = String, Path, description = "The task ID"), RewindQuery),
    responses((status = 200, body = RewindPlan, description = "The preview and its digest")))]
pub(crate) async fn plan_to_step(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<RewindPlan>, ApiError> {
    let query: RewindQuery = extract::query(&uri)?;
    let request = RewindRequest { to: query.to, ..RewindRequest::default() };
    planned(&api, &caller, &records, request).await
}

/// Previews a rewind or correction. A digest in the request is ignored.
#[utoipa::path(post, path = paths::REWIND_PLAN, tag = "rewinds", request_body = RewindRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = RewindPlan, description = "The preview and its digest")))]
pub(crate) async fn plan(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<RewindPlan>, ApiError> {
    let request: RewindRequest =
        extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    refuse_masks(&api, &records.task, &request).await?;
    planned(&api, &caller, &records, request).await
}

async fn planned(
    api: &Api,
    caller: &Caller,
    of: &TaskRecords,
    request: RewindRequest,
) -> Result<Json<RewindPlan>, ApiError> {
    let (target, mut request) = rewind_request::parse(request)?;
    request.digest = None;
    match rewind_task(&api.submitter(&caller.identity), of, target, request).await? {
        RewindOutcome::Preview(preview) => Ok(Json(view(*preview))),
        RewindOutcome::Rewound(_) => Err(ApiError::internal(&"a rewind ran without a digest")),
    }
}

/// Rewinds a task, so that steps and their dependents run again. Idempotent.
#[utoipa::path(post, path = paths::REWIND, tag = "rewinds", request_body = RewindRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = RewindResponse, description = "The task was rewound")))]
pub(crate) async fn execute(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<RewindResponse>, ApiError> {
    let request: RewindRequest =
        extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    refuse_masks(&api, &records.task, &request).await?;
    if request.digest.is_empty() {
        let message = "expected the digest of a rewind preview";
        return Err(bad_parameter("/digest", message));
    }
    let (target, request) = rewind_request::parse(request)?;
    match rewind_task(&api.submitter(&caller.identity), &records, target, request).await? {
        RewindOutcome::Rewound(done) => Ok(Json(RewindResponse {
            id: records.task.to_string(),
            changed: done.changed,
            state: views::task::state(done.header.state),
        })),
        RewindOutcome::Preview(preview) => {
            let detail = "nothing was rewound because the task changed after the preview; \
                          preview again and pass the new digest";
            Err(ApiError::new(ProblemKind::PlanMoved, detail).with_rewind_plan(view(*preview)))
        }
    }
}

fn view(plan: domain::RewindPlan) -> RewindPlan {
    let effects = plan.effects.into_iter().map(|effect| RewoundEffect {
        step: effect.step.to_string(),
        name: effect.name,
        undone: effect.is_undone,
        can_undo: effect.can_undo,
    });
    let tasks = plan.tasks.into_iter().map(|tasks| RewoundTasks {
        step: tasks.step.to_string(),
        total: tasks.total,
        open: tasks.open,
        successor: tasks.successor.map(|task| task.to_string()),
        effects: tasks.effects,
        cancelled: tasks.cancelled,
        turns: tasks.turns,
        choice: match tasks.choice {
            domain::TasksChoice::Stop => TasksChoice::Stop,
            domain::TasksChoice::Keep => TasksChoice::Keep,
            domain::TasksChoice::Adopt => TasksChoice::Adopt,
        },
    });
    RewindPlan {
        kept: plan.kept,
        approvals: plan.approvals.iter().map(StepId::to_string).collect(),
        resumed: plan.resumed.iter().map(StepId::to_string).collect(),
        cleaned_up: plan.cleaned_up.iter().map(StepId::to_string).collect(),
        signals: plan.signals.iter().map(StepId::to_string).collect(),
        withdrawn: plan.withdrawn.iter().map(StepId::to_string).collect(),
        steps: plan.steps.iter().map(StepId::to_string).collect(),
        effects: effects.collect(),
        tasks: tasks.collect(),
        forks: plan.forks.iter().map(ToString::to_string).collect(),
        reopens: plan.reopens,
        digest: plan.digest,
    }
}
