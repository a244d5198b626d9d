//! The benchmark jobs. Each submits tasks, waits for them and verifies that the work was done.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_recursion::async_recursion as boxed;
use futures::future::try_join_all;
use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Span;

use crate::job::{BenchJob, BenchSize};
use crate::noop::NAME;
use crate::statistics::JobSample;
use crate::submission::{SubmitProtocol, SystemError, TaskSubmitter};
use crate::system::{BenchSystem, BenchTaskState};

/// Concurrent submissions.
const SUBMITTERS: usize = 32;
/// The longest time without any progress.
const STANDSTILL: Duration = Duration::from_secs(30);

/// An error running a job.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The system under test failed.
    #[error(transparent)]
    System(#[from] SystemError),
    /// The job stopped making progress.
    #[error("finish the job: {done} of {wanted} done, no progress for {STANDSTILL:?}")]
    Standstill {
        /// Units done.
        done: u64,
        /// Units of the job.
        wanted: u64,
    },
    /// An acknowledged submission was not stored.
    #[error("finish the job: task {0} is not stored")]
    NotStored(TaskId),
    /// A task whose work was counted has not completed.
    #[error("finish the job: task {0} has not completed")]
    Unfinished(TaskId),
}

/// Runs one job of a size.
#[boxed]
pub async fn run(
    system: &dyn BenchSystem,
    job: BenchJob,
    size: BenchSize,
) -> Result<JobSample, JobError> {
    match job {
        BenchJob::A => singles(system, size.singles).await,
        BenchJob::B => chains(system, size.chains, 10).await,
        BenchJob::C => children(system, size.children).await,
        BenchJob::D => latency(system, size.latencies).await,
        BenchJob::E => submitted(system, system, size.submissions).await,
        BenchJob::EHttp => submitted_by(system, SubmitProtocol::Http, size.submissions).await,
        BenchJob::EAmqp => submitted_by(system, SubmitProtocol::Amqp, size.submissions).await,
        BenchJob::G => timers(system, size.timers).await,
        BenchJob::H => parallel_steps(system, size.parallel).await,
    }
}

/// Job A: submits tasks of one step while the worker takes them.
async fn singles(system: &dyn BenchSystem, tasks: usize) -> Result<JobSample, JobError> {
    let plan = plan(vec![step("s0", &[])]);
    run_plans(system, &plan, tasks, tasks as u64).await
}

/// Job B: submits chains; each step needs the one before.
async fn chains(
    system: &dyn BenchSystem,
    chains: usize,
    length: usize,
) -> Result<JobSample, JobError> {
    let plan = chain(length);
    run_plans(system, &plan, chains, (chains * length) as u64).await
}

/// Job C: one task whose first step runs many tasks of one step, and whose second needs them all.
async fn children(system: &dyn BenchSystem, children: usize) -> Result<JobSample, JobError> {
    let with = json!({ "each": vec![0; children], "plan": plan(vec![step("s0", &[])]) });
    let all = json!({ "id": "all", "uses": "task", "with": with });
    run_plans(system, &plan(vec![all, step("join", &["all"])]), 1, children as u64 + 1).await
}

/// Job D: one task of one step after the other, each from its submission until its completion is
/// stored.
async fn latency(system: &dyn BenchSystem, tasks: usize) -> Result<JobSample, JobError> {
    let plan = plan(vec![step("s0", &[])]);
    let mut each = Vec::with_capacity(tasks);
    let began = Instant::now();
    for _ in 0..tasks {
        let since = Instant::now();
        let stood = JobError::Standstill { done: each.len() as u64, wanted: tasks as u64 };
        let carried = tokio::time::timeout(STANDSTILL, system.run_task(&plan)).await;
        let task = carried.map_err(|_| stood)??;
        each.push(since.elapsed());
        if system.task_state(&task).await? != BenchTaskState::Completed {
            return Err(JobError::Unfinished(task));
        }
    }
    Ok(JobSample { units: tasks as u64, elapsed: began.elapsed(), each })
}

/// Job E: submits tasks that only wait on a timer, then checks that each was stored.
async fn submitted(
    system: &dyn BenchSystem,
    entrance: &dyn TaskSubmitter,
    tasks: usize,
) -> Result<JobSample, JobError> {
    let plan = plan(vec![json!({ "id": "later", "uses": "timer", "with": { "for": "365d" } })]);
    // Connections are opened by the first calls.
    submit_all(entrance, &plan, SUBMITTERS.min(tasks)).await?;
    let began = Instant::now();
    let ids = submit_all(entrance, &plan, tasks).await?;
    let elapsed = began.elapsed();
    for (task, stands) in task_states(system, &ids).await? {
        if stands == BenchTaskState::Missing {
            return Err(JobError::NotStored(task));
        }
    }
    Ok(JobSample { units: tasks as u64, elapsed, each: Vec::new() })
}

/// Job E through the SDK, counting acknowledged submissions.
async fn submitted_by(
    system: &dyn BenchSystem,
    door: SubmitProtocol,
    tasks: usize,
) -> Result<JobSample, JobError> {
    let front = system.open_client(door).await?;
    let sample = submitted(system, &front, tasks).await;
    front.close().await;
    sample
}

/// Job G: tasks with 100 timers each, measured from the moment when all are due.
async fn timers(system: &dyn BenchSystem, timers: usize) -> Result<JobSample, JobError> {
    let tasks = timers.div_ceil(100).max(1);
    let now = system.now().await?;
    let wait = Duration::from_millis(3_000 + timers as u64);
    let due = now.after(Span::from_millis(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)));
    let until = json!({ "until": due.rfc3339() });
    let one = |n: usize| json!({ "id": format!("t{n}"), "uses": "timer", "with": until });
    let plan = plan((0..100).map(one).collect());
    let begun = Instant::now();
    let ids = submit_all(system, &plan, tasks).await?;
    tokio::time::sleep(wait.saturating_sub(begun.elapsed())).await;
    let since = Instant::now();
    let mut last = since;
    let mut open = ids;
    while let Some(task) = open.last() {
        if system.task_state(task).await? == BenchTaskState::Completed {
            open.pop();
            last = Instant::now();
        } else if last.elapsed() > STANDSTILL {
            let done = (tasks - open.len()) as u64;
            return Err(JobError::Standstill { done, wanted: tasks as u64 });
        } else {
            tokio::time::sleep(system.poll_interval()).await;
        }
    }
    Ok(JobSample { units: (tasks * 100) as u64, elapsed: since.elapsed(), each: Vec::new() })
}

/// Job H: one task of parallel steps, and one that needs them all.
async fn parallel_steps(system: &dyn BenchSystem, parallel: usize) -> Result<JobSample, JobError> {
    let names: Vec<String> = (0..parallel).map(|n| format!("p{n}")).collect();
    let mut steps: Vec<Value> = names.iter().map(|name| step(name, &[])).collect();
    let needs: Vec<&str> = names.iter().map(String::as_str).collect();
    steps.push(step("join", &needs));
    run_plans(system, &plan(steps), 1, parallel as u64 + 1).await
}

/// Submits a plan `tasks` times, waits for `steps` successes and checks that all tasks completed.
async fn run_plans(
    system: &dyn BenchSystem,
    plan: &Value,
    tasks: usize,
    steps: u64,
) -> Result<JobSample, JobError> {
    let before = system.succeeded().await?;
    let began = Instant::now();
    let (submitted, done) =
        tokio::join!(submit_all(system, plan, tasks), wait_for_steps(system, before, steps, began));
    let (submitted, elapsed) = (submitted?, done?);
    for (task, stands) in task_states(system, &submitted).await? {
        if stands != BenchTaskState::Completed {
            return Err(JobError::Unfinished(task));
        }
    }
    Ok(JobSample { units: steps, elapsed, each: Vec::new() })
}

async fn submit_all(
    entrance: &dyn TaskSubmitter,
    plan: &Value,
    tasks: usize,
) -> Result<Vec<TaskId>, JobError> {
    let next = AtomicUsize::new(0);
    let submitter = || async {
        let mut mine = Vec::new();
        while next.fetch_add(1, Ordering::Relaxed) < tasks {
            mine.push(entrance.submit(plan).await?);
        }
        Ok::<_, JobError>(mine)
    };
    let submitted = try_join_all((0..SUBMITTERS.min(tasks)).map(|_| submitter())).await?;
    Ok(submitted.into_iter().flatten().collect())
}

/// Returns each task's state.
async fn task_states(
    system: &dyn BenchSystem,
    tasks: &[TaskId],
) -> Result<Vec<(TaskId, BenchTaskState)>, JobError> {
    let mut all = Vec::with_capacity(tasks.len());
    for part in tasks.chunks(SUBMITTERS) {
        let stand = try_join_all(part.iter().map(|task| system.task_state(task))).await?;
        all.extend(part.iter().cloned().zip(stand));
    }
    Ok(all)
}

/// Waits for `steps` more successes and returns the elapsed time.
async fn wait_for_steps(
    system: &dyn BenchSystem,
    before: u64,
    steps: u64,
    began: Instant,
) -> Result<Duration, JobError> {
    let (mut last, mut progress) = (before, Instant::now());
    loop {
        let now = system.succeeded().await?;
        if now >= before + steps {
            return Ok(began.elapsed());
        }
        if now != last {
            (last, progress) = (now, Instant::now());
        } else if progress.elapsed() > STANDSTILL {
            return Err(JobError::Standstill { done: now - before, wanted: steps });
        }
        tokio::time::sleep(system.poll_interval()).await;
    }
}

fn step(id: &str, needs: &[&str]) -> Value {
    json!({ "id": id, "uses": NAME, "needs": needs })
}

fn chain(length: usize) -> Value {
    let name = |n: usize| format!("s{n}");
    let one = |n: usize| match n.checked_sub(1) {
        None => step(&name(n), &[]),
        Some(before) => step(&name(n), &[&name(before)]),
    };
    plan((0..length).map(one).collect())
}

fn plan(steps: Vec<Value>) -> Value {
    json!({ "kind": "bench", "steps": steps })
}
