//! Requests from running functions. The HTTP route and the workers' connections share them.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::json;
use standfast_domain::ids::{HandlerName, StepId, TaskId};
use standfast_domain::plan::definition::HandlerSet;
use standfast_domain::queries::journal::{CallIdentity, describe_calls};
use standfast_domain::rules::functions::{
    CALLS_MAX, ChangedCall, Cleanup, FunctionAction, FunctionRequest, OPEN_MAX, SdkSupport,
    read_publication,
};
use standfast_domain::state::record::{
    Call, CallKind as Kind, ContinueOptions, Covered, FunctionStart, Runtime, TurnCall,
};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Time;
use standfast_engine::dispatch::claims::functions::{
    AttemptStatus, FunctionContext, RawCall, SharedArguments, Synced,
};
use standfast_protocol::functions::{
    CallKind, FunctionCall, FunctionCleanup, FunctionStatus, SyncRequest, SyncResponse,
};
use standfast_protocol::limits::COMPLETE_BYTES_MAX;
use standfast_protocol::paths;
use tokio::sync::OnceCell;

use super::claims::claim_view;
use super::fence::{ClaimHolder, fence, found_or_fenced};
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::callbacks;
use crate::{Api, views};

/// The maximum number of cleanup steps in an app. Each function stores their names.
const CLEANUP_STEPS_MAX: usize = 200;
/// The maximum size of a seed: 256 bits in hex.
const SEED_BYTES_MAX: usize = 64;

/// Makes, starts or cancels the calls of a function, or suspends it. Returns new results.
#[utoipa::path(post, path = paths::SYNC, tag = "claims", request_body = SyncRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The function's step ID"),
    ),
    responses((status = 200, body = SyncResponse, description = "The function's state")))]
pub(crate) async fn sync(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<SyncResponse>, ApiError> {
    let request: SyncRequest = extract::json(&headers, body, COMPLETE_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    let definitions = api.registry().presented(&at.worker).await?;
    let handlers = Arc::new(HandlerSet::for_calls(definitions));
    let worker = Worker { context: &OnceCell::new(), handlers };
    execute(&api, &caller, &path, task, at, request, worker).await.map(Json)
}

/// What the server knows about the worker that runs a function.
pub(crate) struct Worker<'a> {
    /// Cached for the attempt.
    pub context: &'a OnceCell<FunctionContext>,
    /// The definitions that it has announced.
    pub handlers: Arc<HandlerSet>,
}

/// Executes a request whose holder has been checked.
pub(crate) async fn execute(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    request: SyncRequest,
    Worker { context, handlers }: Worker<'_>,
) -> Result<SyncResponse, ApiError> {
    let (claims, action) = (api.claims(), other_action(&request)?);
    let read = || Box::pin(claims.function_context(&task, &at.step));
    let context = found_or_fenced(path, context.get_or_try_init(read).await)?;
    let sdk = sdk_support(&request)?;
    let SyncRequest { from, recorded, calls: sent, start, describe, unread, .. } = request;
    let mut calls = Vec::with_capacity(sent.len());
    for mut call in sent {
        if call.kind == CallKind::Callback {
            callbacks::add_url(api, &task, context.created_at, &mut call.step).await?;
        }
        calls.push(claims.prepare_call(&task, context, raw_call(call)?).await?);
    }
    let request = FunctionRequest {
        at: at.clone(),
        action: action.unwrap_or(FunctionAction::Call(calls)),
        start: start.iter().map(|id| step_id("/start", id)).collect::<Result<_, _>>()?,
        ceiling: caller.identity.ceiling.clone(),
        is_queue_paused: api.engine().is_queue_paused(context.queue()).await,
        received: from,
        recorded,
        sdk,
        handlers: Some(handlers),
        connected: api.registry().connected_builds().await?,
    };
    let synced = claims.sync(&task, request, from, caller.principal().clone()).await;
    let (synced, now) = (found_or_fenced(path, synced)?, api.engine().now().await?);
    if !matches!(synced.status, AttemptStatus::Ended) {
        let unread: Vec<_> =
            unread.iter().map(|id| step_id("/unread", id)).collect::<Result<_, _>>()?;
        api.engine().return_unread(&task, &unread).await?;
    }
    let open = match describe {
        true => Some(
            api.engine().query(&task, |view| describe_calls(view, &at.step, &synced.open)).await,
        ),
        false => None,
    };
    let open = open.map(|open| found_or_fenced(path, open)).transpose()?;
    Ok(sync_response(synced, open, context.is_root, now))
}

pub(super) fn sync_response(
    synced: Synced,
    described: Option<Vec<CallIdentity>>,
    is_root: bool,
    now: Time,
) -> SyncResponse {
    let mut response = SyncResponse::default();
    response.status = match synced.status {
        AttemptStatus::Running => FunctionStatus::Running,
        AttemptStatus::Suspended => FunctionStatus::Suspended,
        AttemptStatus::Ended => FunctionStatus::Ended,
    };
    (response.run, response.length) = (synced.run, synced.length);
    let build = Some(&synced.build);
    response.entries =
        synced.entries.into_iter().map(|it| views::journal::entry(it, build)).collect();
    response.open = synced.open.iter().map(ToString::to_string).collect();
    response.claims = synced.claims.into_iter().map(|it| claim_view(it, now)).collect();
    response.is_root = is_root;
    (response.runtime, response.delivered) = (synced.runtime.0, synced.delivered);
    (response.started_at_ms, response.seed) = synced.start.map(|it| (it.at.0, it.seed)).unzip();
    response.described = described.map(|open| views::journal::described(open, build));
    response.cleanup = synced.cleanup.map(cleanup_view);
    response
}

pub(super) fn sdk_support(request: &SyncRequest) -> Result<SdkSupport, ApiError> {
    let runtime = Runtime(request.runtime.unwrap_or_default()).max(Runtime::default());
    let sdk = SdkSupport { runtime, cleanup: None, pins: request.pinned, start: start(request)? };
    let Some(names) = &request.cleanup else { return Ok(sdk) };
    if names.len() > CLEANUP_STEPS_MAX {
        let message = format!("expected at most {CLEANUP_STEPS_MAX} steps, found {}", names.len());
        return Err(bad_parameter("/cleanup", message));
    }
    let handlers: Result<Vec<_>, _> = names.iter().map(HandlerName::new).collect();
    let mut handlers = handlers.map_err(|error| bad_parameter("/cleanup", error.to_string()))?;
    handlers.sort();
    Ok(SdkSupport { cleanup: Some(handlers), ..sdk })
}

fn start(request: &SyncRequest) -> Result<Option<FunctionStart>, ApiError> {
    match (request.started_at_ms, &request.seed) {
        (None, None) => Ok(None),
        (Some(at), Some(seed)) if seed.len() <= SEED_BYTES_MAX => {
            Ok(Some(FunctionStart { at: Time(at), seed: seed.clone() }))
        }
        _ => {
            let why = format!("expected at most {SEED_BYTES_MAX} bytes, and `started_at_ms`");
            Err(bad_parameter("/seed", why))
        }
    }
}

fn cleanup_view(cleanup: Cleanup) -> FunctionCleanup {
    let mut view = FunctionCleanup::default();
    (view.function, view.at) = (cleanup.function.to_string(), cleanup.at);
    view.reason = if cleanup.is_cancelled { "cancelled" } else { "failed" }.to_owned();
    view
}

/// Checks a request's limits, and returns its action unless that is making calls.
pub(super) fn other_action(request: &SyncRequest) -> Result<Option<FunctionAction>, ApiError> {
    let SyncRequest { from, calls, start, cancel, close, suspend, missing, changed, wake, .. } =
        request;
    let lengths = [
        ("/calls", calls.len()),
        ("/start", start.len()),
        ("/cancel", cancel.len()),
        ("/abandon", request.abandon.len()),
        ("/changed", changed.len()),
        ("/unread", request.unread.len()),
    ];
    if let Some((field, found)) = lengths.into_iter().find(|(_, length)| *length > CALLS_MAX) {
        return Err(bad_parameter(field, format!("expected at most {CALLS_MAX}, found {found}")));
    }
    let ids = |pointer, ids: &[String]| {
        ids.iter().map(|id| step_id(pointer, id)).collect::<Result<Vec<_>, _>>()
    };
    let cancel = ids("/cancel", cancel)?;
    let abandon = ids("/abandon", &request.abandon)?;
    let changed = changed.iter().map(|call| {
        Ok(ChangedCall {
            step: step_id("/changed", &call.step)?,
            is_model_call: call.is_model_call,
            editable: call.editable.clone(),
            args: call.args.clone(),
        })
    });
    let changed = changed.collect::<Result<Vec<_>, ApiError>>()?;
    let missing = missing.as_ref().map(|id| step_id("/missing", id)).transpose()?;
    let instead = request.instead.as_ref().map(|id| step_id("/instead", id)).transpose()?;
    let actions = [
        (!cancel.is_empty()).then_some(FunctionAction::Cancel(cancel)),
        (!abandon.is_empty()).then_some(FunctionAction::Abandon(abandon)),
        (!changed.is_empty()).then_some(FunctionAction::Changed(changed)),
        wake.then_some(FunctionAction::Wake),
        close.then_some(FunctionAction::Close),
        suspend.then_some(FunctionAction::Suspend(*from)),
        missing.map(|call| match &request.error {
            Some(error) => FunctionAction::Raised(call, error.clone()),
            None => FunctionAction::Missing { call, instead },
        }),
    ];
    if actions.iter().flatten().count() + usize::from(!calls.is_empty()) > 1 {
        let fields =
            "`calls`, `cancel`, `abandon`, `close`, `suspend`, `missing`, `changed` and `wake`";
        return Err(ApiError::invalid(format!("expected at most one of {fields}")));
    }
    Ok(actions.into_iter().flatten().next())
}

pub(super) fn raw_call(sent: FunctionCall) -> Result<RawCall, ApiError> {
    let (continuation, overtakes) = (continue_options(&sent)?, overtaken_calls(&sent)?);
    let FunctionCall {
        step,
        seen,
        fingerprint,
        hint,
        kind,
        interruptible,
        base,
        shared,
        copies,
        covers,
        next_action,
        ..
    } = sent;
    extract::check_depth(&step, "/calls/step")?;
    let turn = match kind {
        CallKind::State => Some(TurnCall::State),
        CallKind::Messages => Some(TurnCall::Messages { after: 0, through: 0 }),
        CallKind::Save => Some(TurnCall::Save),
        _ => None,
    };
    let publishes = (kind == CallKind::Publish).then(|| read_publication(&step["args"]));
    let publishes = publishes.transpose().map_err(|why| bad_parameter("/calls/step/args", why))?;
    let is_callback = kind == CallKind::Callback;
    let kind = match kind {
        CallKind::Publish | CallKind::Callback => Kind::Value,
        CallKind::Local => Kind::Local,
        CallKind::Inline => Kind::Inline,
        CallKind::Value | CallKind::State | CallKind::Messages | CallKind::Save => Kind::Value,
        CallKind::Continue => Kind::Continue,
        _ => Kind::Step,
    };
    let copies: Vec<_> = serde_json::from_value(copies.into())
        .map_err(|error| bad_parameter("/calls/copies", error.to_string()))?;
    let extends = match base {
        Some(base) => {
            Some(SharedArguments { base: step_id("/calls/base", &base)?, shared, copies })
        }
        None if shared.is_empty() && copies.is_empty() => None,
        None => return Err(bad_parameter("/calls/base", "required with `shared` or `copies`")),
    };
    covers.iter().try_for_each(|it| extract::check_depth(&json!(it), "/calls/covers"))?;
    let defaults = covers.iter().flat_map(|it| it.defaults.clone()).collect();
    let covers = covers.map(|it| {
        Box::new(Covered { context: it.context.into_iter().collect(), parameters: it.parameters })
    });
    let call = Call {
        seen,
        fingerprint,
        hint,
        kind,
        is_interruptible: interruptible,
        covers,
        next_action,
        continuation,
        overtakes,
        turn,
        publishes: publishes.map(Box::new),
        is_callback,
        ..Call::default()
    };
    Ok(RawCall { step, call, extends, defaults })
}

fn overtaken_calls(call: &FunctionCall) -> Result<Vec<StepId>, ApiError> {
    let (pointer, found) = ("/calls/overtakes", call.overtakes.len());
    if found > OPEN_MAX {
        return Err(bad_parameter(pointer, format!("expected at most {OPEN_MAX}, found {found}")));
    }
    call.overtakes.iter().map(|id| step_id(pointer, id)).collect()
}

fn continue_options(call: &FunctionCall) -> Result<Option<Box<ContinueOptions>>, ApiError> {
    if call.kind != CallKind::Continue {
        return Ok(None);
    }
    let fields = call.step["with"]["plan"].as_object().into_iter().flatten();
    let explicit = fields.filter(|(_, value)| !value.is_null()).map(|(name, _)| name.clone());
    let unread = call.unread.iter().map(|id| step_id("/calls/unread", id));
    let (explicit, unread) = (explicit.collect(), unread.collect::<Result<_, _>>()?);
    Ok(Some(Box::new(ContinueOptions { explicit, unread })))
}

fn step_id(pointer: &str, id: &str) -> Result<StepId, ApiError> {
    StepId::new(id).map_err(|error| bad_parameter(pointer, error.to_string()))
}
