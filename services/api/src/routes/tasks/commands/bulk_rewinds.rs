//! Taking back many tasks in which something has failed, by a filter, page by page.
//!
//! Each task is asked for its plan first, as one person would ask for that of one task: the
//! refusal without a digest. What the plan says is then confirmed by its digest, so a task that
//! moves in between is left as it is. A page may be asked for twice, and a walk begun anew: in
//! what was taken back nothing has failed any more, and what fails again does so after `as_of`.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use futures::future::join_all;
use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::StepId;
use standfast_domain::queries::rewind_plan::RewindPlan;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::rules::{FailureFilter, RewindRequest};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::time::Time;
use standfast_engine::EngineError;
use standfast_protocol::bulk::{BulkFilter, RefusedTask};
use standfast_protocol::bulk_rewinds::{
    CountRewindsRequest, CountRewindsResponse, RewindManyRequest, RewindManyResponse,
};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract;
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::commands::bulk::{
    BulkPosition, CHANGES_PER_PAGE, COUNTS_PER_PAGE, require_filter,
};
use crate::routes::tasks::commands::rewind;
use crate::routes::tasks::queries::list;
use crate::routes::tasks::queries::task_filter::TaskFilter;
use crate::routes::tasks::queries::task_records::TaskRecords;

/// Which tasks are meant, and which failures in them.
struct RewindFilter {
    tasks: TaskFilter,
    failures: FailureFilter,
}

/// What can be taken back of some tasks, and what not.
#[derive(Default)]
struct PlannedRewinds {
    plans: Vec<(TaskRecords, RewindPlan)>,
    refused: Vec<RefusedTask>,
}

/// Previews a bulk rewind.
#[utoipa::path(post, path = paths::REWINDS_COUNT, tag = "bulk_rewinds",
    request_body = CountRewindsRequest,
    responses(
        (status = 200, body = CountRewindsResponse,
            description = "The counts for one page of tasks"),
    ))]
pub(crate) async fn count(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<CountRewindsResponse>, ApiError> {
    let request: CountRewindsRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let (step, class) = (request.step.as_deref(), request.class.as_deref());
    let filter = RewindFilter::new(&request.filter, (step, class), &json!("count"))?;
    let place = request.cursor.map(|cursor| filter.tasks.list.position(&cursor)).transpose()?;
    let now = api.engine().now().await?.rfc3339(); // before the look: what fails later is left out
    let (found, last) = list::page(&api, &caller, &filter.tasks, place, COUNTS_PER_PAGE).await?;
    let planned = plan_all(&api, &caller, &filter.failures, found.into_records()).await?;
    let plans = planned.plans.iter().map(|(_, plan)| plan);
    Ok(Json(CountRewindsResponse {
        tasks: planned.plans.len() as u64,
        ended: plans.clone().filter(|plan| plan.reopens).count() as u64,
        steps: plans.clone().map(|plan| plan.steps.len() as u64).sum(),
        effects: plans.map(|plan| plan.effects.len() as u64).sum(),
        refused: planned.refused,
        now,
        next_cursor: last.map(|member| filter.tasks.list.cursor(&member)),
    }))
}

/// Rewinds a page of the tasks that match a filter, at most `expected` over all pages.
#[utoipa::path(post, path = paths::REWINDS, tag = "bulk_rewinds",
    request_body = RewindManyRequest,
    responses((status = 200, body = RewindManyResponse, description = "The result for this page")))]
pub(crate) async fn execute(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<RewindManyResponse>, ApiError> {
    let request: RewindManyRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let limit = request.limit.map_or(CHANGES_PER_PAGE, |limit| limit as usize);
    if !(1..=CHANGES_PER_PAGE).contains(&limit) {
        return Err(bad_parameter("/limit", format!("expected 1 to {CHANGES_PER_PAGE}")));
    }
    let (step, class) = (request.step.as_deref(), request.class.as_deref());
    let what = json!(["rewind", request.expected]);
    let filter = RewindFilter::new(&request.filter, (step, class), &what)?;
    let RewindFilter { tasks, failures } = &filter;
    let position = BulkPosition::read(tasks, request.cursor.as_deref(), request.expected)?;
    let (found, last) = list::page(&api, &caller, tasks, position.place.clone(), limit).await?;
    let planned = plan_all(&api, &caller, failures, found.into_records()).await?;
    position.require_expected(planned.plans.len(), request.expected)?;
    let mut done = RewindManyResponse { refused: planned.refused, ..Default::default() };
    rewind_all(&api, &caller, (failures, &request.reason), planned.plans, &mut done).await?;
    done.next_cursor = position.next(tasks, done.rewound, last);
    Ok(Json(done))
}

impl RewindFilter {
    fn new(
        filter: &BulkFilter,
        (step, class): (Option<&str>, Option<&str>),
        what: &Value,
    ) -> Result<Self, ApiError> {
        if step.is_none() && class.is_none() {
            require_filter(filter, ", or the request's `step` or `class`")?;
        }
        let as_of = filter.as_of.as_deref().map(|text| {
            let message = "expected a time such as `2026-11-29T16:20:00Z`";
            Time::parse_rfc3339(text).ok_or_else(|| bad_parameter("/filter/as_of", message))
        });
        let as_of = as_of.transpose()?;
        let what = json!([what, "rewinds", step, class, as_of]);
        let step = step.map(StepId::new).transpose();
        let step = step.map_err(|fault| bad_parameter("/step", fault.to_string()))?;
        let failures = FailureFilter { step, class: class.map(parse_class).transpose()?, as_of };
        let mut query = filter.to_query();
        query.as_of = query.as_of.filter(|_| filter.by_holds());
        let tasks = TaskFilter::new(query, &what, "/filter/")?.with_failures();
        Ok(Self { tasks, failures })
    }
}

fn parse_class(word: &str) -> Result<FailureClass, ApiError> {
    let found = FailureClass::ALL.into_iter().find(|class| class.as_str() == word);
    found.ok_or_else(|| {
        let words = FailureClass::ALL.map(FailureClass::as_str).join(", ");
        bad_parameter("/class", format!("expected one of {words}"))
    })
}

/// Asks tasks side by side what taking each back would do, so that the engine reads many in one
/// call.
async fn plan_all(
    api: &Api,
    caller: &Caller,
    failures: &FailureFilter,
    bases: Vec<TaskRecords>,
) -> Result<PlannedRewinds, ApiError> {
    let asked = bases.into_iter().map(|base| async move {
        let wanted = RewindRequest { if_failed: Some(failures.clone()), ..Default::default() };
        let refusal = rewind::run(api, &base.task, wanted, caller).await;
        (base, refusal)
    });
    let mut planned = PlannedRewinds::default();
    for (base, refusal) in join_all(asked).await {
        match refusal {
            Err(EngineError::Refused(CommandRejection::RewindNotConfirmed(plan))) => {
                match caller.require_on_task(Permission::Operate, &base) {
                    Ok(()) => planned.plans.push((base, *plan)),
                    Err(fail) => {
                        let id = base.task.to_string();
                        planned.refused.push(RefusedTask { id, why: fail.detail() });
                    }
                }
            }
            Err(EngineError::Refused(refusal)) => planned.refused.extend(named(&base, &refusal)),
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(ApiError::internal(&"a rewind without a digest was carried out")),
        }
    }
    Ok(planned)
}

/// Takes tasks back side by side, each as its plan says. What has moved since is named; a store
/// that fails ends the page, which may be asked for again.
async fn rewind_all(
    api: &Api,
    caller: &Caller,
    (failures, reason): (&FailureFilter, &Option<String>),
    plans: Vec<(TaskRecords, RewindPlan)>,
    done: &mut RewindManyResponse,
) -> Result<(), ApiError> {
    let rewinds = plans.into_iter().map(|(base, plan)| async move {
        let wanted = RewindRequest {
            digest: Some(plan.digest),
            reason: reason.clone(),
            if_failed: Some(failures.clone()),
            ..Default::default()
        };
        let rewound = rewind::run(api, &base.task, wanted, caller).await;
        (base, rewound)
    });
    for (base, rewound) in join_all(rewinds).await {
        match rewound {
            Ok(rewound) => done.rewound += u64::from(rewound.changed),
            Err(EngineError::Refused(refusal)) => done.refused.extend(named(&base, &refusal)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Names a task that is left as it is, unless it was not meant.
fn named(base: &TaskRecords, refusal: &CommandRejection) -> Option<RefusedTask> {
    let why = match refusal {
        CommandRejection::NothingFailed | CommandRejection::TaskNotFound(_) => return None,
        CommandRejection::RewindNotConfirmed(_) => {
            "the task changed after the preview; try again".to_owned()
        }
        other => format!("failed to {other}"),
    };
    Some(RefusedTask { id: base.task.to_string(), why })
}
