//! Lists the open functions, and counts them by build.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Build, Partition, StepId, TaskId};
use standfast_domain::plan::StepPlan;
use standfast_domain::rules::functions::connected::{BuildRecord, is_application};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::index::{
    FUNCTIONS, build_range, function_entry, parse_function_member,
};
use standfast_domain::state::record::{FunctionState, Key, Record};

use crate::dispatch::registry::WorkerRegistry;
use crate::ports::{BATCH_MAX, IndexRange};
use crate::queries::access::may_see;
use crate::queries::records::{TASK_RECORD_KEYS, take_task_records};
use crate::{Engine, EngineError, RequestError};

/// The number of functions on one build.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FunctionCount {
    pub functions: u64,
    /// True if there are more. Counting stops after a page in each partition.
    pub is_capped: bool,
}

/// Whether a build's workers are still required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildStatus {
    /// No newer build has any of its handlers.
    Current,
    /// A newer build is connected, but some functions have not moved to it.
    Needed,
    SafeToStop,
    /// It has functions but no worker.
    Offline,
}

impl BuildStatus {
    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Needed => "needed",
            Self::SafeToStop => "safe_to_stop",
            Self::Offline => "offline",
        }
    }
}

/// A build that is connected or has open functions.
#[derive(Clone, Debug)]
pub struct BuildSummary {
    pub build: Build,
    pub record: BuildRecord,
    pub status: BuildStatus,
    pub workers: usize,
    pub count: FunctionCount,
}

/// Counts the open functions of each build in some partitions.
#[boxed]
pub async fn count_functions(
    engine: &Engine,
    partitions: Vec<Partition>,
) -> Result<BTreeMap<Build, FunctionCount>, EngineError> {
    let mut counts: BTreeMap<Build, FunctionCount> = BTreeMap::new();
    let mut ranges =
        Vec::from_iter(partitions.into_iter().map(|it| IndexRange::first_page(it, FUNCTIONS)));
    while !ranges.is_empty() {
        let pages = engine.store().read_ranges(&ranges).await?;
        for (range, page) in std::mem::take(&mut ranges).into_iter().zip(pages) {
            let builds =
                Vec::from_iter(page.iter().filter_map(|it| Some(parse_function_member(it)?.0)));
            for build in &builds {
                counts.entry(build.clone()).or_default().functions += 1;
            }
            let (Some(build), Some(last)) = (builds.last(), page.get(BATCH_MAX - 1)) else {
                continue;
            };
            let fills_page = builds.first() == Some(build);
            counts.entry(build.clone()).or_default().is_capped |= fills_page;
            let after = if fills_page { build_range(build).1 } else { last.clone() };
            ranges.push(IndexRange { after, ..range });
        }
    }
    Ok(counts)
}

/// Lists the builds, newest first. Unversioned workers appear only if they run functions.
#[boxed]
pub async fn summarize_builds(
    engine: &Engine,
    registry: &WorkerRegistry,
) -> Result<Vec<BuildSummary>, EngineError> {
    let (mut workers, connected) = (registry.workers().await?, registry.load_builds().await?);
    workers.retain(|it| is_application(&it.handlers));
    let mut counts = count_functions(engine, Partition::all().collect()).await?;
    for build in workers.iter().map(|it| &it.process.build) {
        if !build.is_default() || connected.has_successor(build) {
            counts.entry(build.clone()).or_default();
        }
    }
    let mut builds = Vec::new();
    for (build, count) in counts {
        let workers = workers.iter().filter(|it| it.process.build == build).count();
        let status = match (connected.record(&build), connected.has_successor(&build)) {
            (None, _) if count.functions == 0 => continue,
            (None, _) => BuildStatus::Offline,
            (Some(_), false) => BuildStatus::Current,
            (Some(_), true) if count.functions > 0 => BuildStatus::Needed,
            (Some(_), true) => BuildStatus::SafeToStop,
        };
        let record = registry.read_build(&build).await?.0;
        builds.push(BuildSummary { build, record, status, workers, count });
    }
    builds.sort_by_key(|it| std::cmp::Reverse(it.record.first_seen));
    Ok(builds)
}

/// A function that has made a call and has not ended.
#[derive(Clone, Debug)]
pub struct OpenFunction {
    pub task: TaskId,
    /// The task that waits for it.
    pub parent: Option<TaskId>,
    pub plan: StepPlan,
    pub state: FunctionState,
}

/// A page of open functions.
#[derive(Debug, Default)]
pub struct OpenFunctions {
    pub functions: Vec<OpenFunction>,
    /// The number of those that the caller may not see.
    pub hidden: u32,
    /// The position of the next page.
    pub next: Option<String>,
}

/// Returns the open functions of one build or of all. One that moves to another build during a
/// listing may be missed or repeated, unless its partition fits into one page.
#[boxed]
pub async fn open_functions(
    engine: &Engine,
    caller: &Identity,
    build: Option<&Build>,
    from: Option<String>,
) -> Result<OpenFunctions, RequestError> {
    let (start, end) = build.map(build_range).unzip();
    let (skipped, mut after) = match &from {
        Some(from) => {
            let (number, after) = from.split_once('/').ok_or(RequestError::BadCursor)?;
            (number.parse().map_err(|_| RequestError::BadCursor)?, Some(after.to_owned()))
        }
        None => (0, None),
    };
    let (mut page, mut members) = (OpenFunctions::default(), Vec::new());
    for (number, partition) in Partition::all().enumerate().skip(skipped) {
        let after = after.take().max(start.clone()).unwrap_or_default();
        if members.len() >= BATCH_MAX {
            page.next = Some(format!("{number}/"));
            break;
        }
        let range = IndexRange {
            after,
            before: end.clone(),
            ..IndexRange::first_page(partition, FUNCTIONS)
        };
        let found = engine.store().read_ranges(&[range]).await?.concat();
        page.next = found.get(BATCH_MAX - 1).map(|last| format!("{number}/{last}"));
        members.extend(found.iter().filter_map(|member| parse_function_member(member)));
        if page.next.is_some() {
            break;
        }
    }
    let tasks = Vec::from_iter(members.iter().map(|(_, task, _)| task.clone()));
    let summaries = engine.read_summaries(&tasks, &TASK_RECORD_KEYS).await?;
    let keys = |step: &StepId| [Key::Definition(step.clone()), Key::Step(step.clone())];
    let wants =
        members.iter().flat_map(|(_, task, step)| keys(step).map(|key| (task.clone(), key)));
    let records = engine.read_each(&Vec::from_iter(wants)).await?;
    for (((_, task, step), found), mut summary) in
        members.into_iter().zip(records.chunks(2)).zip(summaries)
    {
        let base =
            take_task_records(task.clone(), &mut summary).filter(|it| !it.header.state.is_final());
        let (Some(base), [Some(Record::Definition(definition)), Some(Record::Step(state))]) =
            (base, found)
        else {
            continue;
        };
        match state.function.as_deref().filter(|_| function_entry(&task, &step, state).is_some()) {
            Some(state) if may_see(caller, &base.meta) => page.functions.push(OpenFunction {
                task,
                parent: base
                    .meta
                    .parent
                    .as_ref()
                    .filter(|it| !it.detached)
                    .map(|it| it.parent().clone()),
                plan: definition.plan.clone(),
                state: state.clone(),
            }),
            Some(_) => page.hidden += 1,
            None => {}
        }
    }
    Ok(page)
}
