//! What steps ask people, and the inbox that collects what waits for somebody.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::{Value, json};
use standfast_domain::ids::StepId;
use standfast_domain::plan::{LiteralInput, OnExpiry, Uses};
use standfast_domain::rules::question;
use standfast_domain::state::hold::{Hold, HoldReason};
use standfast_domain::state::record::{AskState, Definition, Key, Record, StepState, StepStatus};
use standfast_domain::time::Time;
use standfast_engine::commands::submission::checkable_input;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::questions::{Asked, InboxItem, InboxPage, InboxQuery, Question};
use standfast_protocol::tasks::TaskQuery;

use crate::middleware::auth::{Authorized, AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::held_tasks::is_for;
use crate::routes::tasks::queries::task_filter::TaskFilter;
use crate::routes::tasks::queries::task_records::{
    self, BlockedChildren, TaskRecords, TaskSummary,
};
use crate::routes::tasks::queries::{children, held_tasks};
use crate::views::text::plain;
use crate::{Api, views};

/// Returns a step's pending request for approval or input.
#[utoipa::path(get, path = paths::QUESTION, tag = "answers",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = Question, description = "The request and its digest")))]
pub(crate) async fn question_of_step(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    place: PathParams,
) -> Result<Json<Question>, ApiError> {
    let step = place.step()?;
    let now = api.engine().now().await?;
    let definition = task_records::definition(api.engine(), &records.task, &step).await?;
    let key = Key::Step(step.clone());
    let mut found =
        task_records::read_task_records(api.engine(), &records.task, vec![key.clone()]).await?;
    let state = match found.remove(&key) {
        Some(Record::Step(state)) => state,
        _ => StepState::pending(0),
    };
    let asked = match read(&api, &records, now, (&definition, &state)).await? {
        None if state.children.is_some() => {
            let below = children::look_below(api.engine(), &records.task, &step).await?;
            read_below(&api, &caller, now, &below).await?
        }
        own => own,
    };
    let nothing = || {
        let detail = format!("step `{step}` is not waiting for approval or input");
        ApiError::new(ProblemKind::NotApplicable, detail)
    };
    Ok(Json(asked.ok_or_else(nothing)?))
}

/// Reads the first question of a step's descendants that the caller may see.
pub(crate) async fn read_below(
    api: &Api,
    caller: &Caller,
    now: Time,
    below: &BlockedChildren,
) -> Result<Option<Question>, ApiError> {
    let Some(first) = below.questions.iter().find(|it| caller.may_see(&it.records.meta)) else {
        return Ok(None);
    };
    let definition =
        task_records::definition(api.engine(), &first.records.task, &first.step).await?;
    read(api, &first.records, now, (&definition, &first.state)).await
}

/// Reads what a held step asks; `None` if it asks nothing.
pub(crate) async fn read(
    api: &Api,
    base: &TaskRecords,
    now: Time,
    (definition, state): (&Definition, &StepState),
) -> Result<Option<Question>, ApiError> {
    let (StepStatus::Held { hold }, Some(ask)) = (&state.status, &state.ask) else {
        return Ok(None);
    };
    if !matches!(hold.reason, HoldReason::Approval | HoldReason::Input) {
        return Ok(None);
    }
    let step = &definition.plan.id;
    let (card, input) = (Key::Card(step.clone(), state.round), state.input_key(step));
    let keys = [card.clone()].into_iter().chain(input.clone()).collect();
    let mut found = task_records::read_task_records(api.engine(), &base.task, keys).await?;
    let mut value = |key: &Key| match found.remove(key) {
        Some(Record::Value(value)) => Some(value),
        _ => None,
    };
    let input = input.and_then(|key| value(&key));
    let input = input.as_ref().unwrap_or(&definition.plan.with);
    let own = definition.plan.ask().map(|ask| ask.card.clone()).unwrap_or_default();
    let card = value(&card).unwrap_or(own);
    let asked = question((definition, ask), input, &card, state.input_modified_by());
    Ok(Some(view(base, now, (definition, hold, ask), asked)?))
}

fn view(
    base: &TaskRecords,
    now: Time,
    (definition, hold, ask): (&Definition, &Hold, &AskState),
    asked: Value,
) -> Result<Question, ApiError> {
    let expires_at = base.gate.hold_ends_at(hold, now);
    let expires_at = expires_at.filter(|_| !base.gate.is_hold_clock_paused(hold));
    let plan = &definition.plan;
    Ok(Question {
        task: base.task.to_string(),
        step: plan.id.to_string(),
        reason: hold.reason.as_str().to_owned(),
        digest: ask.digest.clone(),
        asked: serde_json::from_value::<Asked>(asked)
            .map_err(|error| ApiError::internal(&error))?,
        by: views::hold::asked(base, hold),
        quorum: ask.quorum,
        approved_by: ask.votes.iter().map(|vote| vote.by.to_string()).collect(),
        owner: !ask.without_owner,
        undo: plan.undo.as_ref().map(|undo| undo.uses.to_string()),
        unattended: ask.renewal.is_none() && plan.ask().is_some_and(|ask| ask.unattended),
        since: hold.since.rfc3339(),
        expires_at: expires_at.map(Time::rfc3339),
        on_expiry: hold.then.as_ref().map(|then: &OnExpiry| then.as_str().to_owned()),
    })
}

/// Lists the holds that the caller can answer, oldest first.
///
/// A page may be short or empty and still have a `next_cursor`.
#[utoipa::path(get, path = paths::INBOX, tag = "answers", params(InboxQuery),
    responses((status = 200, body = InboxPage, description = "A page of holds")))]
pub(crate) async fn inbox(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<InboxPage>, ApiError> {
    let query: InboxQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let waiting = TaskQuery { waiting: Some("any".to_owned()), ..TaskQuery::default() };
    let mut filter = TaskFilter::new(waiting, &json!("inbox"), "?")?;
    let place = query.cursor.as_deref().map(|cursor| filter.list.position(cursor)).transpose()?;
    let Some(holds) = &mut filter.holds else { return Err(ApiError::internal(&"no holds")) };
    holds.reasons.retain(|reason| reason.facts().ended_by.is_none());
    let holds = filter.holds.as_ref().expect("they were there");
    let place = place.unwrap_or_default();
    let (tasks, last) =
        held_tasks::inbox_page(&api, &caller, (&filter, holds), place, limit).await?;
    let mut items = Vec::new();
    for summary in &tasks {
        items.extend(waiting_for(&api, &caller, summary).await?);
    }
    Ok(Json(InboxPage { items, next_cursor: last.map(|member| filter.list.cursor(&member)) }))
}

/// Gives what of a task waits for the caller.
async fn waiting_for(
    api: &Api,
    caller: &Caller,
    summary: &TaskSummary,
) -> Result<Vec<InboxItem>, ApiError> {
    let (base, now) = (&summary.records, summary.now);
    let mut items = Vec::new();
    let item = |step: Option<&StepId>, hold: &Hold, question| InboxItem {
        task: base.task.to_string(),
        kind: base.meta.kind.to_string(),
        goal: plain(&base.meta.goal),
        owner: base.meta.owner.to_string(),
        hold: views::hold::view(base, now, step, hold),
        question,
    };
    let own = base.gate.holds.iter().filter(|hold| is_for(caller, base, hold));
    items.extend(own.map(|hold| item(None, hold, None)));
    for live in &summary.active_steps {
        let open = views::step::open_hold(&base.header.phase, live.step_group, &live.state);
        let Some(hold) = open.filter(|hold| is_for(caller, base, hold)) else { continue };
        let question = match live.state.ask {
            Some(_) => {
                let definition =
                    task_records::definition(api.engine(), &base.task, &live.step).await?;
                read(api, base, now, (&definition, &live.state)).await?
            }
            None => None,
        };
        items.push(item(Some(&live.step), hold, question));
    }
    Ok(items)
}

/// Reads the input of a step that is asked about, templates resolved.
pub(crate) async fn current_input(
    api: &Api,
    base: &TaskRecords,
    definition: &Definition,
) -> Result<Value, ApiError> {
    let (engine, task, step) = (api.engine(), &base.task, &definition.plan.id);
    let key = Key::Step(step.clone());
    let mut found = task_records::read_task_records(engine, task, vec![key.clone()]).await?;
    let input = match found.remove(&key) {
        Some(Record::Step(state)) => state.input_key(step),
        _ => None,
    };
    let Some(key) = input else { return Ok(definition.plan.with.clone()) };
    let mut found = task_records::read_task_records(engine, task, vec![key.clone()]).await?;
    Ok(match found.remove(&key) {
        Some(Record::Value(input)) => input,
        _ => definition.plan.with.clone(),
    })
}

/// Checks an input that a person puts in place of another: as its plan's was, and nothing that
/// changes more outside than the one that was asked about.
pub(crate) fn modification_faults(
    api: &Api,
    definition: &Definition,
    input: &Value,
) -> Vec<(String, String)> {
    if !input.is_object() && definition.plan.literal != LiteralInput::All {
        return vec![(String::new(), "expected an object".to_owned())];
    }
    let Uses::Handler(handler) = &definition.plan.uses else { return Vec::new() };
    let (handlers, name) = (api.handlers(), handler.as_str());
    let checkable = |input| checkable_input(input, &definition.plan.literal);
    let Some(mut faults) = handlers.check(name, &checkable(input)) else { return Vec::new() };
    let class = |with: &Value| handlers.effect_class(name, with);
    if faults.is_empty() && class(input) != class(&definition.plan.with) {
        let message = "the new input would change the step's side effect class";
        faults.push((String::new(), message.to_owned()));
    }
    faults
}
