//! Forking a task: a new one that goes on from where another one stood.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use serde_json::{Value, json};
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::json::PLAN_BYTES_MAX;
use standfast_domain::rules::Submission;
use standfast_domain::rules::fork::{Inheritance, PlanOfTask};
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::record::ForkOrigin;
use standfast_engine::EngineError;
use standfast_engine::commands::fork::{ForkError, ForkPoint};
use standfast_engine::commands::submission::{
    Announced, PlanRejection, SubmissionInput, prepare_authorized,
};
use standfast_protocol::forks::{ForkPlan, ForkRequest, InheritedEffect};
use standfast_protocol::paths;
use standfast_protocol::tasks::SubmitResponse;

use crate::Api;
use crate::middleware::auth::{AuthorizedTask, Caller, required};
use crate::middleware::extract;
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::{ApiError, rejected_plan};
use crate::routes::tasks;
use crate::routes::tasks::commands::rewind_request::replace_fields;
use crate::routes::tasks::queries::checkpoints;
use crate::routes::tasks::queries::task_records::TaskRecords;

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
    let request = extract::json(&headers, body, PLAN_BYTES_MAX).await?;
    let (_, submission) = prepare(&api, &caller, &records, request, None).await?;
    Ok(Json(view(&records, &submission)))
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
    let request = extract::json(&headers, body, PLAN_BYTES_MAX).await?;
    let key = extract::idempotency_key(&headers)?;
    let (new, submission) = prepare(&api, &caller, &records, request, key).await?;
    let created = api.engine().create_fork(&new, submission, api.blobs()).await;
    let created = created.map_err(|error| match error {
        ForkError::Engine(error) => ApiError::from(error),
        ForkError::Blobs(error) => ApiError::from(error),
    })?;
    tasks::submit_response(&api, &new, created).await
}

/// Reads where the task stood, and makes the submission that goes on from there.
async fn prepare(
    api: &Api,
    caller: &Caller,
    of: &TaskRecords,
    request: ForkRequest,
    key: Option<String>,
) -> Result<(TaskId, Submission), ApiError> {
    caller.require(Permission::Submit)?;
    let sha256 = digest_hex(&json!({ "fork": of.task, "as": request }));
    let origin = origin(api, of, request.from.as_deref()).await?;
    let mut point = ForkPoint::read(api.engine(), origin).await?;
    let ForkRequest { input, plan, plan_dir, .. } = request;
    let is_changed = input.is_some() || plan.is_some();
    let mut submission = match plan {
        Some(plan) => submitted(api, caller, plan, plan_dir).await?,
        None => same_plan(api, caller, of, point.plan().await?).await?,
    };
    if let Some(fields) = input {
        replace_fields(&mut submission.plan.input, fields)?;
    }
    let new = api.engine().new_task(caller.principal(), key.as_deref());
    let inherited = point.inheritance(&new, &submission.plan, &submission.ceiling).await?;
    let faults = inherited.ceiling_violations(&submission.ceiling);
    if !faults.is_empty() {
        return Err(rejected_plan(&PlanRejection { faults, forbidden: true }));
    }
    if is_changed {
        inherited.require_no_kept_approval(&submission.plan).map_err(EngineError::Refused)?;
    }
    let inherited = Some(Box::new(inherited));
    Ok((new, Submission { sha256, idempotency_key: key, inherited, ..submission }))
}

async fn origin(api: &Api, of: &TaskRecords, from: Option<&str>) -> Result<ForkOrigin, ApiError> {
    let task = of.task.clone();
    Ok(match from {
        None => ForkOrigin { task, checkpoint: of.header.next_event, step: None },
        Some("0") => ForkOrigin { task, checkpoint: 0, step: None },
        Some(name) => {
            let found = checkpoints::find(api, of, name, true).await?;
            ForkOrigin { task, checkpoint: found.sequence, step: Some(found.step) }
        }
    })
}

/// Checks another plan as any that is submitted.
async fn submitted(
    api: &Api,
    caller: &Caller,
    body: Value,
    plan_dir: Option<String>,
) -> Result<Submission, ApiError> {
    if plan_dir.is_some() && !api.settings().plan_dir_allowed {
        let message = "is accepted by an api on a loopback address alone";
        return Err(bad_parameter("/plan_dir", message));
    }
    extract::check_depth(&body, "/plan")?;
    let by = caller.principal().clone();
    let submitted = SubmissionInput { body, plan_dir, by, key: None, traceparent: None };
    let retention = api.settings().retention;
    let (who, handlers) = (&caller.identity, api.handlers());
    let check = |announced: &dyn Announced| {
        prepare_authorized(who, submitted.clone(), retention, handlers, announced)
    };
    let submission = api.registry().check(check).await?.map_err(|unfit| rejected_plan(&unfit))?;
    Ok(Submission { idempotency_key: None, ..submission })
}

/// Takes the plan that the task had, as far as its forker may submit it.
async fn same_plan(
    api: &Api,
    caller: &Caller,
    of: &TaskRecords,
    had: PlanOfTask,
) -> Result<Submission, ApiError> {
    let PlanOfTask { mut plan, templated, named_in_if } = had;
    if plan.passed_deadline(api.engine().now().await?).is_some() {
        plan.deadline = None;
    }
    let faults = caller.identity.plan_violations(&plan);
    if !faults.is_empty() {
        return Err(rejected_plan(&PlanRejection { faults, forbidden: true }));
    }
    Ok(Submission {
        plan,
        sha256: String::new(),
        plan_dir: of.meta.plan_dir.clone(),
        submitted_by: caller.principal().clone(),
        parent: None,
        idempotency_key: None,
        ceiling: (*caller.identity.ceiling).clone(),
        retention: of.meta.retention,
        templated,
        named_in_if,
        traceparent: None,
        inherited: None,
        outgoing: BTreeMap::new(),
        result_to: None,
        prewritten: false,
    })
}

fn view(of: &TaskRecords, submission: &Submission) -> ForkPlan {
    let none = Inheritance::default();
    let inherited = submission.inherited.as_deref().unwrap_or(&none);
    let (mut kept, mut effects) = (Vec::new(), Vec::new());
    let mut steps: Vec<&StepId> = submission.plan.steps.iter().map(|step| &step.id).collect();
    for (step, taken) in inherited.steps() {
        match &taken.result {
            Some(result) => {
                kept.push(step);
                steps.extend(result.added.iter().map(|added| &added.definition.plan.id));
            }
            None => effects.extend(taken.effects.iter().map(|(name, effect)| InheritedEffect {
                step: step.to_string(),
                name: name.clone(),
                uncertain: effect.is_open(),
            })),
        }
    }
    steps.retain(|step| kept.binary_search(step).is_err());
    let names = |steps: Vec<&StepId>| steps.into_iter().map(StepId::to_string).collect();
    ForkPlan {
        checkpoint: inherited.forked_from.as_ref().map_or(0, |origin| origin.checkpoint),
        kept: names(kept),
        steps: names(steps),
        effects,
        continues: !of.header.state.is_final(),
    }
}
