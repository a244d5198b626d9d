//! The six questions: gathers what the answers are made of.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::StepId;
use standfast_domain::state::record::{Definition, EffectClass, Key, LIST_CHUNK, Record, StopMode};
use standfast_engine::EngineError;
use standfast_engine::installation::schedulers;
use standfast_protocol::explain::{MissingProcess, TaskExplanation};
use standfast_protocol::paths;
use standfast_protocol::questions::Question;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::{self, TaskSummary};
use crate::routes::tasks::queries::{artifacts, children, questions, task_effects, task_summary};
use crate::views::explain::{ExplainContext, StopStatus, explain as answer};
use crate::{Api, DeploymentMode, views};

/// Definitions that are read to say what comes next: what is shown needs far fewer.
const DEFINITIONS_MAX: usize = 200;
/// Steps to come of which it is looked up whether they declare an effect.
const STAGED_AMONG_MAX: usize = 200;
/// Questions that are shown with what they are about.
const QUESTIONS_MAX: usize = 8;
/// How far ahead of the current steps is looked.
const LOOKAHEAD_MAX: usize = 8;

/// Explains a task's state, side effects and next steps.
#[utoipa::path(get, path = paths::EXPLAIN, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = TaskExplanation, description = "The explanation")))]
pub(crate) async fn explain(
    State(api): State<Api>,
    on: AuthorizedTask<required::View>,
) -> Result<Json<TaskExplanation>, ApiError> {
    let mut summary = task_summary::summarize_task(api.engine(), on.records).await?;
    children::find_blocked_children(api.engine(), &mut summary).await?;
    if summary.records.header.is_child {
        summary.ancestor_leases = api.engine().ancestor_leases(&summary.records.task).await?;
    }
    let definitions = definitions(&api, &summary).await?;
    let artifacts = artifacts::all(&api, &summary.records).await?;
    let pending = first_pending(&api, &summary).await?;
    let workers = match summary.active_steps.is_empty() {
        true => Vec::new(),
        false => api.workers().await?,
    };
    let unattended = missing_service(&api, &summary).await?;
    let outside = task_effects::explained_effects(&api, &summary.records, summary.now).await?;
    let staged_among = pending.len().min(STAGED_AMONG_MAX);
    let staged = steps_with_effects(&api, &summary, &pending[..staged_among]).await?;
    let mut questions = open_questions(&api, &summary, &definitions).await?;
    for (step, below) in summary.blocked_children.iter().take(QUESTIONS_MAX) {
        let asked = questions::read_below(&api, &on.caller, summary.now, below).await?;
        questions.extend(asked.map(|asked| Question { step: step.to_string(), ..asked }));
    }
    let stopping = stop_status(&api, &summary).await?;
    let task = &summary.records.task;
    let mut found = task_records::read_task_records(api.engine(), task, vec![Key::Forks]).await?;
    let forks = match found.remove(&Key::Forks) {
        Some(Record::Forks(forks)) => forks,
        _ => Vec::new(),
    };
    let facts = ExplainContext {
        summary: &summary,
        definitions: &definitions,
        artifacts: &artifacts,
        workers: &workers,
        unattended,
        effects: &outside,
        questions: &questions,
        staged: &staged,
        staged_among,
        forks: &forks,
        stop: &stopping,
    };
    let mut explanation = answer(&facts);
    if summary.records.header.children > 0 {
        let below =
            api.engine().sum_up_below(&summary.records.task, &summary.records.header).await?;
        views::explain::add_tasks_below(&mut explanation, below);
    }
    Ok(Json(explanation))
}

/// Reads what the current steps ask people.
async fn open_questions(
    api: &Api,
    summary: &TaskSummary,
    definitions: &BTreeMap<StepId, Definition>,
) -> Result<Vec<Question>, ApiError> {
    let mut found = Vec::new();
    for live in summary.active_steps.iter().filter(|live| live.state.ask.is_some()) {
        if found.len() == QUESTIONS_MAX {
            break;
        }
        let Some(definition) = definitions.get(&live.step) else { continue };
        let asked = (definition, &live.state);
        found.extend(questions::read(api, &summary.records, summary.now, asked).await?);
    }
    Ok(found)
}

/// Finds out who is missing so that the task can move at all.
async fn missing_service(
    api: &Api,
    summary: &TaskSummary,
) -> Result<Option<MissingProcess>, ApiError> {
    if summary.records.header.state.is_final() {
        return Ok(None);
    }
    Ok(match api.deployment() {
        DeploymentMode::Folder { works: true } => None,
        DeploymentMode::Folder { works: false } => Some(MissingProcess::Nobody),
        DeploymentMode::Processes => (schedulers::count_live(api.engine()).await? == 0)
            .then_some(MissingProcess::NoScheduler),
    })
}

/// Finds out what a stop would do, or what it has come to.
async fn stop_status(api: &Api, summary: &TaskSummary) -> Result<StopStatus, ApiError> {
    let task = &summary.records.task;
    // `halt` first: it is what `stop` does unless told otherwise.
    match api.engine().stop_plans(task, &[StopMode::Halt, StopMode::Drain, StopMode::Undo]).await {
        Ok(plans) => Ok(StopStatus::Planned(plans)),
        Err(EngineError::Refused(CommandRejection::AlreadyStopped)) => {
            Ok(StopStatus::Stopped(Box::new(api.engine().settlement(task).await?)))
        }
        Err(EngineError::Refused(
            CommandRejection::OutcomeDecided(_) | CommandRejection::TaskEnded(_),
        )) => Ok(StopStatus::Decided),
        Err(error) => Err(error.into()),
    }
}

/// Reads the definitions of the current steps and of what follows on them, wave by wave.
async fn definitions(
    api: &Api,
    summary: &TaskSummary,
) -> Result<BTreeMap<StepId, Definition>, ApiError> {
    let mut known = BTreeMap::new();
    let mut wave: BTreeSet<StepId> = summary
        .active_steps
        .iter()
        .take(DEFINITIONS_MAX / 2)
        .map(|live| live.step.clone())
        .collect();
    for _ in 0..LOOKAHEAD_MAX {
        let keys: Vec<Key> =
            wave.iter().take(DEFINITIONS_MAX - known.len()).cloned().map(Key::Definition).collect();
        if keys.is_empty() {
            break;
        }
        let found =
            task_records::read_task_records(api.engine(), &summary.records.task, keys).await?;
        wave.clear();
        for record in found.into_values() {
            if let Record::Definition(definition) = record {
                wave.extend(definition.dependents.iter().map(|dependent| dependent.step.clone()));
                wave.extend(definition.waiter().cloned());
                known.insert(definition.plan.id.clone(), *definition);
            }
        }
        wave.retain(|step| !known.contains_key(step));
    }
    Ok(known)
}

/// Reads names of steps that a stop would keep from happening, from the first chunks of the
/// plan; counts say how many there are in all.
async fn first_pending(api: &Api, summary: &TaskSummary) -> Result<Vec<StepId>, ApiError> {
    let base = &summary.records;
    let mut pending = Vec::new();
    if base.header.open + base.header.undo_open == 0 {
        return Ok(pending);
    }
    for names in api.engine().step_ids(&base.task, &base.header).await?.chunks(LIST_CHUNK) {
        let keys = names.iter().cloned().map(Key::Step).collect();
        let found = task_records::read_task_records(api.engine(), &base.task, keys).await?;
        let settled = |step: &StepId| match found.get(&Key::Step(step.clone())) {
            Some(Record::Step(state)) => state.is_settled(),
            _ => false,
        };
        let finally = &base.meta.finally;
        pending
            .extend(names.iter().filter(|step| !settled(step) && !finally.contains(step)).cloned());
        if pending.len() >= crate::views::explain::SHOWN_MAX {
            break;
        }
    }
    Ok(pending)
}

/// Names those of some steps that declare an effect.
async fn steps_with_effects(
    api: &Api,
    summary: &TaskSummary,
    steps: &[StepId],
) -> Result<Vec<StepId>, ApiError> {
    let keys = steps.iter().cloned().map(Key::Definition).collect();
    let found = task_records::read_task_records(api.engine(), &summary.records.task, keys).await?;
    let declares = |step: &&StepId| match found.get(&Key::Definition((*step).clone())) {
        Some(Record::Definition(definition)) => definition.plan.effect_class() != EffectClass::None,
        _ => false,
    };
    Ok(steps.iter().filter(declares).cloned().collect())
}
