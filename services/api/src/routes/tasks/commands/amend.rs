//! Changing what is still to come of a running task.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::StepId;
use standfast_domain::json::{DEPTH_MAX, check_value};
use standfast_domain::rules::{AmendRequest as Amendment, Command};
use standfast_domain::state::record::Key;
use standfast_domain::time::{Span, Time};
use standfast_engine::EngineError;
use standfast_protocol::limits::{EFFECT_BYTES_MAX, NOTE_BYTES_MAX};
use standfast_protocol::paths;
use standfast_protocol::problem::Fault;
use standfast_protocol::tasks::{AmendRequest, AmendResponse};

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::queries::task_filter::bad_query;
use crate::routes::tasks::queries::{questions, task_records};
use crate::views::text::plain;
use crate::{Api, views};

/// Changes the goal, the deadline, or the input of steps that have not started.
#[utoipa::path(post, path = paths::AMEND, tag = "tasks", request_body = AmendRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = AmendResponse, description = "The task was amended")))]
pub(crate) async fn amend(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AmendResponse>, ApiError> {
    let request: AmendRequest = extract::json(&headers, body, EFFECT_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    if request.goal.as_ref().is_some_and(|goal| goal.len() > NOTE_BYTES_MAX) {
        return Err(bad_parameter("/goal", format!("expected at most {NOTE_BYTES_MAX} bytes")));
    }
    let now = api.engine().now().await?;
    let deadline_at = request.deadline.as_deref().map(|text| deadline(text, now)).transpose()?;
    let mut inputs = BTreeMap::new();
    for (name, input) in request.inputs {
        let not_found = |fault| ApiError::not_found(format!("failed to find the step: {fault}"));
        let step = StepId::new(&name).map_err(not_found)?;
        let definition = task_records::definition(api.engine(), &records.task, &step).await?;
        let unfit = check_value(&input, DEPTH_MAX).into_iter();
        let mut faults: Vec<_> = unfit.map(|fault| (fault.pointer, fault.message)).collect();
        if faults.is_empty() {
            faults = questions::modification_faults(&api, &definition, &input);
        }
        if !faults.is_empty() {
            let fault = |(at, message): (String, String)| Fault {
                pointer: format!("/inputs/{name}{at}"),
                message: plain(&message),
            };
            return Err(bad_query(faults.into_iter().map(fault).collect()));
        }
        inputs.insert(step, input);
    }
    let amendment = Amendment { goal: request.goal, deadline_at, inputs, reason: request.reason };
    let (command, wants) = (Command::Amend(Box::new(amendment)), vec![Key::Header]);
    let command = command.within(&caller.identity.ceiling);
    let actor = caller.principal().clone();
    let done = match api.engine().execute(&records.task, command, actor, wants).await {
        Err(EngineError::Refused(CommandRejection::StepNotFound(step))) => {
            let detail = format!("failed to find step `{step}` in task {}", records.task);
            return Err(ApiError::not_found(detail));
        }
        other => other?,
    };
    let Ok(header) = done.records.header() else {
        return Err(ApiError::internal(&"an amendment gave no header"));
    };
    Ok(Json(AmendResponse {
        id: records.task.to_string(),
        changed: done.changed,
        state: views::task::state(header.state),
        deadline: header.deadline_at.map(Time::rfc3339),
    }))
}

/// Reads a deadline: a span from now, or a time to come.
fn deadline(text: &str, now: Time) -> Result<Time, ApiError> {
    let read = Span::parse(text).map(|span| now.after(span)).or_else(|| Time::parse_rfc3339(text));
    read.filter(|at| *at > now).ok_or_else(|| {
        let message = "expected a duration such as `48h`, or a future time in RFC 3339 format";
        bad_parameter("/deadline", message)
    })
}
