//! The table of routes.

pub mod admin;
mod automation;
mod callbacks;
mod client_connection;
mod conversations;
mod frames;
mod published;
pub(crate) mod scoped;
pub(crate) mod tasks;
mod tenants;
pub(crate) mod workers;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response as HttpResponse;
use axum::routing::{delete, get, post, put};
use axum::{Extension, Json, Router, middleware};
use serde_json::Value;
use standfast_domain::plan::schema::plan_schema;
use standfast_protocol::conversations::ConversationEvent;
use standfast_protocol::paths;
use standfast_protocol::problem::{Problem, ProblemKind};
use standfast_protocol::results::ResultLine;
use standfast_protocol::scoped::ScopeEvent;
use standfast_protocol::signals::SignalResponse;
use standfast_protocol::streams::StreamEvent;
use standfast_protocol::updates::TaskUpdates;
use utoipa::OpenApi;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::confirmation::confirm;
use crate::middleware::guard::{guard, refuse_delegation};
use crate::middleware::latency::measure;
use crate::middleware::masking::mask;
use crate::middleware::problems::ApiError;
use crate::middleware::scoped::cors;
use crate::middleware::version::{add_version, check_version};
use crate::routes::admin::{
    console, health, limits, queues, recovery, repairs, reports, session, webhooks,
};
use crate::routes::automation::{schedules, sources, triggers};
use crate::routes::tasks::commands::{
    amend, answers, assignment, attempts, batches, bulk_rewinds, bulk_stops, forks, hand_over,
    leases, purges, rewind, signals, standing, stops,
};
use crate::routes::tasks::queries::{
    artifacts, checkpoints, children, events, explain, journal, list, logs, questions, results,
    steps, stream, task_effects, updates,
};
use crate::routes::workers::{
    builds, claims, connection, control, effects, functions, polls, progress, registration,
    uploads, workspaces,
};

/// Derives the router and the OpenAPI description from one list. Each handler declares its request
/// and response, and its extractor declares the permission.
macro_rules! routes {
    ($($group:ident { $($path:expr => $method:ident $($handler:ident)::+,)* })*) => {
        $(fn $group() -> Router<Api> {
            Router::new()$(.route($path, $method($($handler)::+)))*
        })*

        #[derive(OpenApi)]
        #[openapi(
            info(title = "Standfast", license(name = "MIT OR Apache-2.0")),
            paths($($($($handler)::+),*),*),
            components(schemas(
                ConversationEvent, Problem, ResultLine, ScopeEvent, SignalResponse, StreamEvent,
                TaskUpdates
            )),
        )]
        struct ApiDescription;
    };
}

// No `get` changes anything.
routes! {
    // Tenants can use these, and their responses are masked.
    masked_routes {
        paths::TASKS => get list::list,
        paths::RESULT => get results::get,
        paths::RESULTS => post results::stream,
        paths::TASK => get tasks::get,
        paths::TASK_INPUT => get tasks::input,
        paths::EXPLAIN => get explain::explain,
        paths::STEPS => get steps::list,
        paths::STEP => get steps::get,
        paths::CHILDREN => get children::list_children,
        paths::JOURNAL => get journal::page,
        paths::STEP_LOG => get logs::log,
        paths::TASK_EFFECTS => get task_effects::effects,
        paths::ARTIFACTS => get artifacts::list,
        paths::EVENTS => get events::events,
        paths::STREAM => get stream::stream,
        paths::TASK_ANSWERS => post answers::to_task,
        paths::STEP_ANSWERS => post answers::to_step,
        paths::QUESTION => get questions::question_of_step,
        paths::TAKE => post assignment::take,
        paths::ESCALATE => post assignment::escalate,
        paths::INBOX => get questions::inbox,
        paths::STANDING_APPROVALS => get standing::list,
        paths::STANDING_APPROVAL => delete standing::revoke,
        paths::SIGNALS => get signals::list,
        paths::CONVERSATIONS => get conversations::list,
        paths::CONVERSATION => get conversations::get,
        paths::CONVERSATION => delete conversations::purge,
        paths::CONVERSATION_STATE => get conversations::state,
        paths::CONVERSATION_MESSAGES => get conversations::messages,
        paths::CONVERSATION_STREAM => get conversations::stream::stream,
        paths::CONVERSATION_STOP => post conversations::stop,
        paths::CONVERSATION_CLOSE => post conversations::close,
        paths::STOP => post stops::stop,
        paths::STOP_PLAN => get stops::plan,
        paths::SETTLEMENT => get stops::settlement,
        paths::ATTEMPT_STOP => post attempts::stop,
        paths::STOPS => post bulk_stops::stop,
        paths::STOPS_COUNT => post bulk_stops::count,
        paths::PAUSE => post tasks::pause,
        paths::RESUME => post tasks::resume,
        paths::AMEND => post amend::amend,
        paths::REWIND => get rewind::plan_to_step,
        paths::REWIND_PLAN => post rewind::plan,
        paths::REWIND => post rewind::execute,
        paths::CHECKPOINTS => get checkpoints::list,
        paths::FORK_PLAN => post forks::plan,
        paths::FORKS => post forks::create,
        paths::REWINDS => post bulk_rewinds::execute,
        paths::REWINDS_COUNT => post bulk_rewinds::count,
        paths::LEASE => get leases::get,
        paths::LEASE => post leases::change,
        paths::HAND_OVER => post hand_over::hand_over,
        paths::VERIFY => get repairs::verify,
        paths::REPAIR => post repairs::repair,
        paths::TASK => delete purges::purge_task,
        paths::REPLAY => post builds::replay,
    }
    // Tenants can use these, and their responses have no arguments or results.
    plain_routes {
        paths::TASKS => post tasks::submit,
        paths::TASK_BATCH => post batches::submit_batch,
        paths::CLIENT_CONNECT => get client_connection::connect,
        paths::TASK_COUNTS => get list::counts,
        paths::UPDATES => get updates::updates,
        paths::ARTIFACT => get artifacts::download,
        paths::TASK_SIGNALS => post signals::to_task,
        paths::SIGNALS => post signals::to_all,
        paths::CONVERSATION_MESSAGES => post conversations::send,
        paths::PURGES => post purges::purge_many,
        paths::PURGES_COUNT => post purges::count_purges,
        paths::SESSION => get session::show,
        paths::SESSION => post session::sign_in,
        paths::SESSION => delete session::sign_out,
        paths::REPORT => get reports::report,
        paths::REPORT_TOTALS => get reports::report_totals,
        paths::PLAN_SCHEMA => get schema,
        paths::PUBLISHED => get published::of_task,
        paths::CONVERSATION_PUBLISHED => get published::of_conversation,
        paths::SCOPED_TOKENS => post scoped::tokens::create,
        paths::TENANT_BUDGET => get tenants::budget,
        paths::TENANT_BUDGET => put tenants::set_budget,
    }
    // These concern the whole installation.
    installation_routes {
        paths::WEBHOOKS => get webhooks::list,
        paths::WEBHOOKS => post webhooks::add,
        paths::WEBHOOK => delete webhooks::remove,
        paths::WEBHOOK_ENABLE => post webhooks::enable,
        paths::WEBHOOK_ROTATE => post webhooks::rotate,
        paths::WORKERS => get registration::list,
        paths::WORKERS => post registration::announce,
        paths::APP => delete registration::forget_app,
        paths::BUILDS => get builds::list,
        paths::FUNCTIONS => get builds::open_functions,
        paths::WORKER_CONNECT => get connection::connect,
        paths::QUEUES => get queues::list,
        paths::QUEUE => post queues::change,
        paths::RECOVERY => get recovery::get,
        paths::RECOVERY => post recovery::change,
        paths::LIMITS => get limits::list,
        paths::LIMITS => post limits::change,
        paths::SCHEDULES => get schedules::list,
        paths::SCHEDULE => get schedules::get,
        paths::SCHEDULE => put schedules::apply,
        paths::SCHEDULE => delete schedules::remove,
        paths::SCHEDULE_PREVIEW => post schedules::preview,
        paths::SCHEDULE_PAUSE => post schedules::pause,
        paths::SCHEDULE_RESUME => post schedules::resume,
        paths::SCHEDULE_TRIGGER => post schedules::trigger,
        paths::SCHEDULE_BACKFILL => post schedules::backfill,
        paths::TRIGGERS => get triggers::list,
        paths::TRIGGER => put triggers::apply,
        paths::TRIGGER => delete triggers::remove,
        paths::TRIGGER_EVENTS => post triggers::send,
        paths::HOOK => post triggers::hook,
        paths::SOURCES => post sources::announce,
        paths::CLAIMS => post polls::claim,
        paths::HEARTBEAT => post claims::heartbeat,
        paths::RESERVE => post claims::reserve,
        paths::HEADROOM => post claims::headroom,
        paths::SYNC => post functions::sync,
        paths::CONTROL => get control::control,
        paths::COMPLETE => post claims::complete,
        paths::HAND_BACK => post claims::hand_back,
        paths::EFFECT => post effects::intend,
        paths::EFFECT_RECEIPT => post effects::receipt,
        paths::EFFECT_NOT_APPLIED => post effects::not_landed,
        paths::CLAIM_LOG => post uploads::log,
        paths::CLAIM_ARTIFACT => put uploads::artifact,
        paths::CLAIM_CHUNKS => post progress::chunks,
        paths::CLAIM_SOURCES => post progress::source,
        paths::CLAIM_WORKSPACE => get workspaces::download,
        paths::CLAIM_WORKSPACE => put workspaces::upload,
        paths::OPENAPI => get openapi,
        paths::HEALTH => get health::health,
        health::READY => get ready,
        health::METRICS => get metrics,
        paths::CALLBACK => post callbacks::call,
    }
    // These take a scoped token, and no other routes do.
    scoped_routes {
        paths::SCOPE => get scoped::snapshot,
        paths::SCOPE_STREAM => get scoped::stream::stream,
        paths::SCOPE_MESSAGES => post scoped::send,
        paths::SCOPE_STOP => post scoped::stop,
        paths::SCOPE_ANSWERS => post scoped::answer,
    }
}

/// Returns all routes. All but the console's pages are behind the guard.
pub(crate) fn router(api: &Api) -> Router {
    let routes = guarded_routes(api);
    routes.clone().layer(Extension(client_connection::Routes(routes))).merge(console::router())
}

fn guarded_routes(api: &Api) -> Router {
    let confirmed = || middleware::from_fn_with_state(api.clone(), confirm);
    plain_routes()
        .merge(masked_routes().route_layer(middleware::from_fn_with_state(api.clone(), mask)))
        .merge(installation_routes().route_layer(middleware::from_fn(refuse_delegation)))
        .route_layer(confirmed())
        .method_not_allowed_fallback(not_allowed)
        .fallback(not_found)
        .layer(middleware::from_fn(check_version))
        .merge(
            scoped_routes()
                .route_layer(confirmed())
                .method_not_allowed_fallback(not_allowed)
                // Inside the CORS layer, so that a browser can read the refusal.
                .layer(middleware::from_fn(check_version))
                .layer(cors(api)),
        )
        .layer(middleware::from_fn_with_state(api.clone(), guard))
        .layer(middleware::map_response(add_version))
        .layer(middleware::from_fn_with_state(api.admin().requests.clone(), measure))
        .with_state(api.clone())
}

/// Returns the OpenAPI 3.1 document.
pub fn document() -> Value {
    crate::routes::admin::openapi::complete(&ApiDescription::openapi())
}

/// Returns the JSON Schema of a plan.
#[utoipa::path(get, path = paths::PLAN_SCHEMA, tag = "tasks",
    responses((status = 200, body = Value, description = "The schema")))]
async fn schema() -> Json<Value> {
    Json(plan_schema())
}

/// Returns this document.
#[utoipa::path(get, path = paths::OPENAPI, tag = "admin",
    responses((status = 200, body = Value, description = "The OpenAPI document")))]
async fn openapi() -> Json<Value> {
    Json(document())
}

/// Checks that the process is ready. A 503 response names the unavailable dependency.
#[utoipa::path(get, path = health::READY, tag = "admin",
    responses((status = 200, body = health::Ready, description = "The process is ready")))]
async fn ready(State(api): State<Api>) -> HttpResponse {
    health::ready(api.admin()).await
}

/// Returns metrics in the OpenMetrics text format. Requires an admin token.
#[utoipa::path(get, path = health::METRICS, tag = "admin",
    responses(
        (status = 200, body = String, content_type = "application/openmetrics-text",
            description = "The metrics"),
    ))]
async fn metrics(State(api): State<Api>, _: Authorized<required::Administer>) -> HttpResponse {
    health::metrics(api.admin()).await
}

async fn not_found(uri: Uri) -> ApiError {
    ApiError::not_found(format!("unknown path {}; see {}", uri.path(), paths::OPENAPI))
}

async fn not_allowed() -> ApiError {
    let detail = "this path does not support the method; see the `Allow` header";
    ApiError::new(ProblemKind::MethodNotAllowed, detail)
}
