//! Masks sensitive values in the responses of a group of routes, including errors and streams.
//!
//! A response is masked with the values of every task that it, or its request's path, names. A new
//! route or field is therefore covered without knowing about this.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use serde::Serialize;
use serde_json::{Value, json};
use standfast_domain::callback_urls;
use standfast_domain::ids::TaskId;
use standfast_domain::masking::{HiddenErrors, MASK, Masker};
use standfast_domain::rules::permissions::Permission;
use standfast_engine::queries::records::find_task;
use standfast_protocol::headers::{
    EVENT_STREAM, JSON, LAST_EVENT_ID, OCTETS, PROBLEM_JSON, REVEAL,
};
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::Caller;
use crate::middleware::masked_chunks::ChunkMasks;
use crate::middleware::problems::{ApiError, RefusalDetails};

/// The fields that hold a user's values. Elsewhere only strings are masked, so types stay intact.
const VALUE_FIELDS: [&str; 7] =
    ["input", "output", "receipt", "request", "payload", "card", "value"];
/// The fields whose strings clients interpret. They never hold a user's values.
const STRUCTURAL_FIELDS: &str = "answer at became class command cursor digest fate fingerprint \
    function handler hint id kind mode name needs next_cursor open queue sha256 since \
    state status step steps task then type url uses verdict waiting_for";
/// Programs compute with these responses, so by default they get the real values or an error.
const ROUTES_FOR_CODE: [&str; 5] =
    [paths::RESULT, paths::RESULTS, paths::CONVERSATION_STATE, paths::JOURNAL, paths::REPLAY];
/// The frames of a stream that share one read of the sensitive values.
const FRAMES_MAX: usize = 1_024;
const TASK_ID_BYTES: usize = 17;

/// Added to the state or stream of a conversation, which may name no task.
#[derive(Clone)]
pub(crate) struct AboutConversation(pub TaskId);

/// Returns true if the request asks for sensitive values, and its caller may read them.
pub(crate) fn reveals(caller: &Caller, headers: &HeaderMap) -> bool {
    asks_to_reveal(headers) == Some(true) && caller.identity.has_permission(Permission::Reveal)
}

fn asks_to_reveal(headers: &HeaderMap) -> Option<bool> {
    headers.get(REVEAL).map(|value| value == "true")
}

/// Rejects a value that was copied from a masked response, and would replace the real one.
pub(crate) async fn refuse_masks(
    api: &Api,
    task: &TaskId,
    request: &impl Serialize,
) -> Result<(), ApiError> {
    let request = json!(request).to_string();
    if request.contains(MASK)
        && (callback_urls::has_masked(&request)
            || !api.engine().sensitive_data_of(task).await?.is_empty())
    {
        let detail = format!("the request contains `{MASK}`; replace it with the real value");
        return Err(ApiError::invalid(detail));
    }
    Ok(())
}

pub(crate) async fn mask(State(api): State<Api>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let route = request.extensions().get::<MatchedPath>();
    let is_for_code = route.is_some_and(|it| ROUTES_FOR_CODE.contains(&it.as_str()));
    let is_input = route.is_some_and(|it| it.as_str() == paths::TASK_INPUT);
    let wants_values = asks_to_reveal(request.headers()).unwrap_or(is_for_code);
    let caller = request.extensions().get::<Caller>().cloned();
    if wants_values
        && caller.as_ref().is_some_and(|it| it.identity.has_permission(Permission::Reveal))
    {
        return next.run(request).await;
    }
    let needs_values = wants_values && (is_for_code || request.method() == Method::GET);
    let mut tasks = task_ids(&percent_encoding::percent_decode_str(path).collect::<Vec<_>>());
    let mut chunks = ChunkMasks::default();
    let has_cursor =
        request.uri().query().is_some_and(|it| it.contains("after=") && it != "after=0");
    chunks.is_resumed = has_cursor || request.headers().contains_key(LAST_EVENT_ID);
    let (mut head, body) = next.run(request).await.into_parts();
    let kind = head.headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or(OCTETS);
    // These errors quote only the request, and masking them would confirm a guess.
    if kind == OCTETS || matches!(head.status.as_u16(), 401 | 403 | 404 | 500..) {
        return Response::from_parts(head, body);
    }
    let mailbox = head.extensions.get::<AboutConversation>();
    tasks.extend(mailbox.map(|it| it.0.clone()));
    let needs_values = needs_values && kind != EVENT_STREAM;
    let is_stream = kind != JSON && kind != PROBLEM_JSON;
    let filter = Filter {
        api,
        tasks,
        caller: caller.map(Arc::new),
        needs_values,
        is_stream,
        is_state: mailbox.is_some() && !is_stream,
        chunks: Arc::new(chunks.into()),
    };
    if is_stream {
        return Response::from_parts(head, filter.stream(body));
    }
    let masked = match to_bytes(body, usize::MAX).await {
        Ok(bytes) if is_input && head.status.is_success() => filter.input(&bytes).await,
        Ok(bytes) => filter.lines(bytes).await,
        Err(error) => Err(ApiError::internal(&error)),
    };
    let bytes = match masked {
        Ok(bytes) => bytes,
        Err(error) => return error.into_response(),
    };
    if let Some(logged) = head.extensions.get_mut::<RefusalDetails>() {
        let problem: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        logged.detail = problem["detail"].as_str().unwrap_or_default().to_owned();
    }
    head.headers.remove(CONTENT_LENGTH);
    Response::from_parts(head, bytes.into())
}

#[derive(Clone)]
struct Filter {
    api: Api,
    tasks: BTreeSet<TaskId>,
    /// Whether a program will use the values, so that a mask has to be an error.
    needs_values: bool,
    caller: Option<Arc<Caller>>,
    is_stream: bool,
    is_state: bool,
    chunks: Arc<Mutex<ChunkMasks>>,
}

impl Filter {
    /// Each frame consists of whole lines. An error ends the stream, and the client resumes it.
    fn stream(self, body: Body) -> Body {
        Body::from_stream(body.into_data_stream().ready_chunks(FRAMES_MAX).then(move |frames| {
            let filter = self.clone();
            async move {
                let frames: Vec<Bytes> = frames.into_iter().collect::<Result<_, _>>()?;
                let masked = filter.lines(frames.concat().into()).await;
                masked.map_err(|error| axum::Error::new(error.into_problem().detail))
            }
        }))
    }

    /// Masks a response that is a user's value as a whole, so none of its fields is structural.
    async fn input(&self, json: &[u8]) -> Result<Bytes, ApiError> {
        const START: &[u8] = br#"{"input":"#;
        let masked = self.lines([START, json, b"}"].concat().into()).await?;
        Ok(masked.slice(START.len()..masked.len() - 1))
    }

    /// Masks lines of JSON, which may be the data of server-sent events.
    async fn lines(&self, bytes: Bytes) -> Result<Bytes, ApiError> {
        let text = String::from_utf8_lossy(&bytes);
        if !text.contains('{') {
            return Ok(bytes);
        }
        let tenant = self.caller.as_ref().and_then(|it| it.identity.tenant());
        let mentioned = task_ids(&bytes);
        let data =
            self.api.engine().sensitive_data(&self.tasks, &mentioned, tenant.as_ref()).await?;
        let callbacks = self.forbidden_callbacks(&text).await?;
        if data.is_empty() && callbacks.is_empty() && !text.contains(r#""sensitive":true"#) {
            return Ok(bytes);
        }
        let masker = if self.needs_values { data.values.clone() } else { data.masker() };
        let mut lines = Vec::new();
        for line in text.split('\n') {
            let json = line.strip_prefix("data: ").unwrap_or(line);
            lines.push(match json.starts_with('{') {
                true => {
                    let masked = self.document(&data.errors, &masker, &callbacks, json)?;
                    [&line[..line.len() - json.len()], &masked].concat()
                }
                false => line.to_owned(),
            });
        }
        Ok(lines.join("\n").into())
    }

    /// Returns the tasks whose callback URLs would let the caller do more than it may.
    async fn forbidden_callbacks(&self, text: &str) -> Result<BTreeSet<TaskId>, ApiError> {
        let mut forbidden = BTreeSet::new();
        for task in callback_urls::tasks_in(text) {
            // A missing task looks like another tenant's, so that a mask confirms no guess.
            let found = find_task(self.api.engine(), &task).await?.zip(self.caller.as_ref());
            if found.is_none_or(|(task, caller)| {
                caller.require_on_task(Permission::Answer, &task).is_err()
            }) {
                forbidden.insert(task);
            }
        }
        Ok(forbidden)
    }

    fn document(
        &self,
        errors: &HiddenErrors,
        masker: &Masker,
        callbacks: &BTreeSet<TaskId>,
        json: &str,
    ) -> Result<String, ApiError> {
        let parse =
            |json: &str| serde_json::from_str::<Value>(json).map_err(|it| ApiError::internal(&it));
        let mut value = parse(json)?;
        if !self.is_state {
            // First, because any other mask would make a copy of an error unrecognisable.
            hide_errors(errors, &mut value);
        }
        let json = value.to_string();
        let masked = callback_urls::mask(&json, callbacks);
        if masked != json {
            value = parse(&masked)?;
        }
        self.chunks.lock().unwrap_or_else(PoisonError::into_inner).mask(masker, &mut value);
        let has_lost_values = match self.is_state {
            true => masker.mask_value("state", &mut value["state"]),
            false => mask_fields(masker, &mut value),
        };
        if (has_lost_values || masked != json) && self.needs_values {
            let detail = "missing permission `reveal`: the response has sensitive values; use a \
                token that also has the role `auditor`";
            let error = ApiError::forbidden(Permission::Reveal, detail);
            if !self.is_stream {
                return Err(error);
            }
            value = json!({ "task": value["task"], "problem": error.into_problem() });
        }
        Ok(value.to_string())
    }
}

/// Hides the errors of sensitive steps outside the user's values in a part of a response.
fn hide_errors(errors: &HiddenErrors, part: &mut Value) {
    errors.hide_details(part);
    let is_result_line = part["task"].is_string() && part["result"]["state"].is_string();
    let is_event = part["sequence"].is_number();
    match part {
        Value::String(text) => drop(errors.hide_text(text)),
        Value::Array(items) => items.iter_mut().for_each(|it| hide_errors(errors, it)),
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_skipped = match name.as_str() {
                    "data" => !is_event,
                    "result" => !is_result_line,
                    "asked" | "diffs" | "labels" | "values" | "arguments" => true,
                    it if VALUE_FIELDS.contains(&it) => true,
                    it => (value.is_string() || value[0].is_string()) && is_structural(it),
                };
                if !is_skipped {
                    hide_errors(errors, value);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Masks a part of a response. Returns true if that changed a value, and not only a message.
fn mask_fields(masker: &Masker, part: &mut Value) -> bool {
    let mut has_lost_values = false;
    let is_for_approver = part["for_caller"] == true;
    let is_result_line = part["task"].is_string() && part["result"]["state"].is_string();
    let is_event = part["sequence"].is_number();
    if part["sensitive"] == true && part.get("payload").is_some() {
        part["payload"] = MASK.into();
    }
    match part {
        Value::String(text) => drop(masker.mask_text(text)),
        Value::Array(items) => {
            items.iter_mut().for_each(|it| has_lost_values |= mask_fields(masker, it))
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_plain = value.is_string() || value[0].is_string();
                has_lost_values |= match name.as_str() {
                    "asked" | "diffs" if is_for_approver => false,
                    "data" if is_event => mask_fields(masker, value),
                    "data" | "labels" | "values" | "arguments" => {
                        masker.mask_value(name, value);
                        false
                    }
                    "result" if !is_result_line => masker.mask_value(name, value),
                    it if VALUE_FIELDS.contains(&it) => masker.mask_value(name, value),
                    it if is_plain && is_structural(it) => false,
                    _ => mask_fields(masker, value),
                };
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    has_lost_values
}

fn is_structural(name: &str) -> bool {
    name.ends_with("_at") || STRUCTURAL_FIELDS.split(' ').any(|it| it == name)
}

fn task_ids(text: &[u8]) -> BTreeSet<TaskId> {
    let candidates = text.windows(TASK_ID_BYTES).filter(|it| it[0] == b't' && it[3] == b'-');
    candidates.filter_map(|it| TaskId::parse(str::from_utf8(it).ok()?).ok()).collect()
}
