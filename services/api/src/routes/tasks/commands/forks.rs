//! Previews and creates forks.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use serde_json::json;
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::StepId;
use standfast_domain::plan::Plan;
use standfast_domain::rules::fork::Inheritance;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::ledger::{Entry, EntryStatus};
use standfast_engine::commands::fork::request::{
    ForkOptions, PreparedFork, fork_task, prepare_fork,
};
use standfast_engine::queries::approvals;
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::forks::{ForkPlan, ForkRequest, InheritedEffect};
use standfast_protocol::paths;
use standfast_protocol::tasks::SubmitResponse;

use crate::Api;
use crate::middleware::auth::{AuthorizedTask, Caller, required};
use crate::middleware::extract;
use crate::middleware::masking::refuse_masks;
use crate::middleware::problems::ApiError;
use crate::routes::tasks;

/// Previews a fork.
#[utoipa::path(post, path = paths::FORK_PLAN, tag = "forks", request_body = ForkRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = ForkPlan, description = "The steps that are kept and run")))]
pub(crate) async fn plan(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ForkPlan>, ApiError> {
    let request = extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    refuse_masks(&api, &records.task, &request).await?;
    let options = options(&caller, &records, request, None)?;
    let PreparedFork { task: new, submission, source, .. } =
        prepare_fork(&api.submitter(&caller.identity), &records, options).await?;
    let approvals = approvals::in_fork(api.engine(), &new, &submission).await?;
    let none = Inheritance::default();
    let inherited = submission.inherited.as_deref().unwrap_or(&none);
    let effects = api.engine().query(&source, |view| inherited.rewound_effects(view)).await?;
    Ok(Json(view(&records, &submission.plan, inherited, &approvals, effects)))
}

/// Forks a task. The same principal, key and body return the same task.
#[utoipa::path(post, path = paths::FORKS, tag = "forks", request_body = ForkRequest,
    params(
        ("id" = String, Path, description = "The task ID"),
        ("Idempotency-Key" = Option<String>, Header, description = "Makes retries safe"),
    ),
    responses(
        (status = 201, body = SubmitResponse, description = "The fork was created"),
        (status = 200, body = SubmitResponse, description = "The fork already existed"),
    ))]
pub(crate) async fn create(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request = extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    refuse_masks(&api, &records.task, &request).await?;
    let key = extract::idempotency_key(&headers)?;
    let options = options(&caller, &records, request, key)?;
    let fork = fork_task(&api.submitter(&caller.identity), api.blobs(), &records, options).await?;
    Ok(tasks::located(tasks::submitted_task(fork)))
}

fn options(
    caller: &Caller,
    of: &TaskRecords,
    request: ForkRequest,
    key: Option<String>,
) -> Result<ForkOptions, ApiError> {
    caller.require(Permission::Submit)?;
    let sha256 = digest_hex(&json!({ "fork": of.task, "as": request }));
    let ForkRequest { from, input, plan, plan_dir, .. } = request;
    if let Some(plan) = &plan {
        extract::check_depth(plan, "/plan")?;
    }
    Ok(ForkOptions { from, input, plan, plan_dir, key, sha256 })
}

fn view(
    of: &TaskRecords,
    plan: &Plan,
    inherited: &Inheritance,
    approvals: &[StepId],
    effects: Vec<(StepId, Entry)>,
) -> ForkPlan {
    let mut kept = Vec::new();
    let mut steps: Vec<&StepId> = plan.steps.iter().map(|step| &step.id).collect();
    for (step, taken) in inherited.steps() {
        if let Some(result) = &taken.result {
            kept.push(step);
            steps.extend(result.added.iter().map(|added| &added.definition.plan.id));
        }
    }
    let effects = effects.into_iter().map(|(step, entry)| InheritedEffect {
        step: step.to_string(),
        name: entry.holders.first().map(|it| it.name.clone()).unwrap_or_default(),
        uncertain: entry.status == EntryStatus::Open,
    });
    steps.retain(|step| kept.binary_search(step).is_err());
    let names = |steps: Vec<&StepId>| steps.into_iter().map(StepId::to_string).collect();
    ForkPlan {
        checkpoint: inherited.forked_from.as_ref().map_or(0, |origin| origin.checkpoint),
        kept: names(kept),
        steps: names(steps),
        approvals: names(approvals.iter().collect()),
        effects: effects.collect(),
        continues: !of.header.state.is_final(),
    }
}
