//! Answers to holds.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::Value;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::StepId;
use standfast_domain::json::{DEPTH_MAX, OUTPUT_INLINE_BYTES_MAX, check_value};
use standfast_domain::plan::Uses;
use standfast_domain::rules::permissions::{Permission, TaskPrincipals};
use standfast_domain::rules::{AskAnswer, Command, Verdict};
use standfast_domain::state::hold::{Answer, Hold};
use standfast_domain::state::record::{Header, Key, Payload, Record, StepStatus};
use standfast_domain::state::view::View;
use standfast_engine::EngineError;
use standfast_engine::commands::answer_schema::answer_faults;
use standfast_protocol::holds::AnswerResponse;
use standfast_protocol::limits::EFFECT_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::{Fault, ProblemKind};
use standfast_protocol::questions::AnswerBody;
use standfast_protocol::steps::StepState;

use crate::middleware::auth::{AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::queries::task_filter::bad_query;
use crate::routes::tasks::queries::task_records::{self, ChildQuestion, TaskRecords};
use crate::routes::tasks::queries::{children, questions, task_summary};
use crate::views::text::{names, plain};
use crate::{Api, views};

/// Answers the task's own hold, or its only open hold.
#[utoipa::path(post, path = paths::TASK_ANSWERS, tag = "answers", request_body = AnswerBody,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = AnswerResponse, description = "The answer was accepted")))]
pub(crate) async fn to_task(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AnswerResponse>, ApiError> {
    let request = request(&caller, &records, &headers, body).await?;
    if let Some(child) = question_below(&api, &caller, &records, None, &request).await? {
        return answer(&api, &caller, &child.records, Some(child.step), request).await;
    }
    let step = match records.gate.holds.is_empty() {
        true => find_only_hold(&api, &records).await?,
        false => None,
    };
    answer(&api, &caller, &records, step, request).await
}

/// Answers the hold of a step.
#[utoipa::path(post, path = paths::STEP_ANSWERS, tag = "answers", request_body = AnswerBody,
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = AnswerResponse, description = "The answer was accepted")))]
pub(crate) async fn to_step(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AnswerResponse>, ApiError> {
    let step = place.step()?;
    let request = request(&caller, &records, &headers, body).await?;
    if let Some(child) = question_below(&api, &caller, &records, Some(&step), &request).await? {
        return answer(&api, &caller, &child.records, Some(child.step), request).await;
    }
    answer(&api, &caller, &records, Some(step), request).await
}

/// Finds the descendant's question that an answer to a task, or to a step with child tasks, means.
/// An ambiguous answer is rejected, so that repeating a request cannot approve a second task.
async fn question_below(
    api: &Api,
    caller: &Caller,
    base: &TaskRecords,
    step: Option<&StepId>,
    request: &AnswerBody,
) -> Result<Option<ChildQuestion>, ApiError> {
    let answer = Answer::parse(&request.answer).filter(|answer| is_for_the_asked(*answer));
    let Some(answer) = answer.filter(|_| base.header.children_open > 0) else { return Ok(None) };
    let takes = |hold: &Hold| hold.reason.answers().contains(&answer);
    let mut summary = task_summary::summarize_task(api.engine(), base.clone()).await?;
    summary.active_steps.retain(|live| step.is_none_or(|step| live.step == *step));
    let mut own = summary.active_steps.iter().map(|live| &live.state.status);
    if own.any(|status| matches!(status, StepStatus::Held { hold } if takes(hold))) {
        return Ok(None);
    }
    children::find_blocked_children(api.engine(), &mut summary).await?;
    let below = summary.blocked_children.into_values().flat_map(|found| found.questions);
    let mut found: Vec<_> =
        below.filter(|it| takes(&it.hold) && caller.may_see(&it.records.meta)).collect();
    let digest = request.digest.as_deref().unwrap_or_default();
    let matches = |it: &ChildQuestion| {
        it.state.ask.as_ref().is_some_and(|ask| ask.digest.starts_with(digest))
    };
    if found.iter().any(matches) {
        found.retain(matches);
    }
    if found.len() > 1 {
        let list: Vec<_> =
            found.iter().map(|it| format!("{}/{}", it.records.task, it.step)).collect();
        let detail = format!("several child tasks are waiting; answer one of {}", names(&list));
        return Err(ApiError::new(ProblemKind::NotApplicable, detail));
    }
    Ok(found.pop())
}

/// Reads an answer. Whoever was asked may give one to that; any other needs a right on the task.
async fn request(
    caller: &Caller,
    base: &TaskRecords,
    headers: &HeaderMap,
    body: Body,
) -> Result<AnswerBody, ApiError> {
    let request = extract::json::<AnswerBody>(headers, body, EFFECT_BYTES_MAX).await;
    let answer = request.as_ref().ok().and_then(|request| Answer::parse(&request.answer));
    if !answer.is_some_and(is_for_the_asked) {
        caller.require_on_task(Permission::Answer, base)?;
    }
    request
}

/// True for what is said to a question.
fn is_for_the_asked(answer: Answer) -> bool {
    matches!(answer, Answer::Approve | Answer::Modify | Answer::Reject | Answer::Respond)
}

/// Finds the step that must be meant: the only one that is held. Several must be told apart.
async fn find_only_hold(api: &Api, base: &TaskRecords) -> Result<Option<StepId>, ApiError> {
    let summary = task_summary::summarize_task(api.engine(), base.clone()).await?;
    let phase = summary.records.header.phase;
    let held: Vec<&StepId> = summary
        .active_steps
        .iter()
        .filter(|live| views::step::open_hold(&phase, live.step_group, &live.state).is_some())
        .map(|live| &live.step)
        .collect();
    match held[..] {
        [] => Ok(None),
        [step] => Ok(Some(step.clone())),
        _ => {
            let list: Vec<&str> = held.iter().map(|step| step.as_str()).collect();
            let detail =
                format!("several steps are on hold; specify one as TASK/STEP: {}", names(&list));
            Err(ApiError::new(ProblemKind::NotApplicable, detail))
        }
    }
}

async fn answer(
    api: &Api,
    caller: &Caller,
    base: &TaskRecords,
    step: Option<StepId>,
    request: AnswerBody,
) -> Result<Json<AnswerResponse>, ApiError> {
    check_note(request.note.as_deref(), "/note")?;
    let Some(answer) = Answer::parse(&request.answer) else {
        let words: Vec<&str> = Answer::ALL.iter().map(|answer| answer.as_str()).collect();
        let message = format!("expected one of {}", names(&words));
        return Err(bad_parameter("/answer", &message));
    };
    if request.receipt.is_some() && answer != Answer::Happened {
        return Err(bad_parameter("/receipt", "only valid with the answer `happened`"));
    }
    if request.effect.is_some() && !matches!(answer, Answer::Happened | Answer::NotHappened) {
        let message = "only valid with the answers `happened` and `not_happened`";
        return Err(bad_parameter("/effect", message));
    }
    for (name, value) in [("/receipt", &request.receipt), ("/input", &request.input)] {
        let faults = value.as_ref().map(|value| check_value(value, DEPTH_MAX)).unwrap_or_default();
        if let Some(fault) = faults.first() {
            return Err(bad_parameter(name, &fault.message));
        }
    }
    if let (Some(receipt), Some(step)) = (&request.receipt, &step) {
        let definition = task_records::definition(api.engine(), &base.task, step).await?;
        if let Uses::Handler(handler) = &definition.plan.uses {
            let fits = api.handlers().check_receipt(handler.as_str(), receipt);
            fits.map_err(|expected| bad_parameter("/receipt", &expected))?;
        }
    }
    let command = match &step {
        Some(step) if is_for_the_asked(answer) => {
            let said = answer_to_question(api, caller, base, step, answer, request).await?;
            Command::AnswerAsk(Box::new(said))
        }
        _ => Command::Answer {
            step: step.clone(),
            answer,
            note: request.note,
            effect: request.effect,
            receipt: request.receipt.map(Payload::Inline),
        },
    };
    let command = command.within(&caller.identity.ceiling);
    let mut wants = vec![Key::Header];
    wants.extend(step.iter().flat_map(|step| [Key::Step(step.clone()), Key::Claim(step.clone())]));
    let actor = caller.principal().clone();
    let done = match api.engine().execute(&base.task, command, actor, wants).await {
        Err(EngineError::Refused(CommandRejection::StepNotFound(step))) => {
            let detail = format!("failed to find step `{step}` in task {}", base.task);
            return Err(ApiError::not_found(detail));
        }
        other => other?,
    };
    let Ok(header) = done.records.header() else {
        return Err(ApiError::internal(&"an answer gave no header"));
    };
    let step_state = step.as_ref().and_then(|step| step_state(base, header, step, &done.records));
    Ok(Json(AnswerResponse {
        task: base.task.to_string(),
        step: step.as_ref().map(StepId::to_string),
        answer: answer.as_str().to_owned(),
        state: views::task::state(header.state),
        step_state,
    }))
}

/// Checks what somebody says who was asked.
async fn answer_to_question(
    api: &Api,
    caller: &Caller,
    base: &TaskRecords,
    step: &StepId,
    answer: Answer,
    request: AnswerBody,
) -> Result<AskAnswer, ApiError> {
    let needs_input = matches!(answer, Answer::Modify | Answer::Respond);
    if request.input.is_some() != needs_input {
        let message = "required for `modify` (the new input) and `respond` (the output), and not \
            allowed with other answers";
        return Err(bad_parameter("/input", message));
    }
    let definition = task_records::definition(api.engine(), &base.task, step).await?;
    let input = request.input.unwrap_or_default();
    let faults = match answer {
        Answer::Modify => questions::modification_faults(api, &definition, &input),
        Answer::Respond => {
            let schema = match definition.plan.uses {
                Uses::Input(_) => {
                    let with = questions::current_input(api, base, &definition).await?;
                    with.get("schema").cloned().unwrap_or(Value::Bool(true))
                }
                _ => Value::Bool(true), // what a handler's output is like, nobody has declared
            };
            let faults = answer_faults(&schema, &input).into_iter();
            let faults = faults.map(|fault| (fault.pointer, fault.message));
            faults.chain(too_large(&input)).collect()
        }
        _ => Vec::new(),
    };
    if !faults.is_empty() {
        let fault = |(at, message): (String, String)| Fault {
            pointer: format!("/input{at}"),
            message: plain(&message),
        };
        return Err(bad_query(faults.into_iter().map(fault).collect()));
    }
    let people = TaskPrincipals::of(&base.meta.owner, &base.meta);
    Ok(AskAnswer {
        step: step.clone(),
        verdict: match answer {
            Answer::Modify => Verdict::Modify(input),
            Answer::Reject => Verdict::Reject,
            Answer::Respond => Verdict::Respond(input),
            _ => Verdict::Approve,
        },
        digest: request.digest,
        note: request.note,
        groups: caller.identity.groups.clone(),
        may_answer: caller.identity.has_task_permission(Permission::Answer, &people),
    })
}

/// Says that an output is larger than one that a handler gives may be.
pub(crate) fn too_large(output: &Value) -> Option<(String, String)> {
    let bytes = output.to_string().len();
    let message = || format!("expected at most {OUTPUT_INLINE_BYTES_MAX} bytes, found {bytes}");
    (bytes > OUTPUT_INLINE_BYTES_MAX).then(|| (String::new(), message()))
}

/// Says where a step stands after a command that gave its records.
pub(crate) fn step_state(
    base: &TaskRecords,
    header: &Header,
    step: &StepId,
    records: &View,
) -> Option<StepState> {
    let claimed = matches!(records.claim(step), Ok(Some(_)));
    let Ok(Some(Record::Step(state))) = records.get(&Key::Step(step.clone())) else {
        return None;
    };
    Some(views::step::state(&header.phase, base.meta.step_group(step), state, claimed))
}
