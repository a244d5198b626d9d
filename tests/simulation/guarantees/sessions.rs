//! Submits a plan, sends random commands until its tasks end, and sometimes reuses its key.

use std::time::Duration;

use serde_json::{Value, json};

use super::client::{Client, UNAVAILABLE};
use super::journal::{Journal, Task};
use super::plans::{self, OWNER, Shape, stem};
use super::{actions, archives};
use crate::trace::pause;

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(client: &Client, seed: u64) {
    let shape = match seed {
        _ if seed % 500 == 250 => Shape::LongChain,
        _ if seed % 200 == 20 => Shape::Wide,
        _ if seed % 100 == 40 => Shape::LargeData,
        _ => Shape::Mixed,
    };
    let reuses_key = shape == Shape::Mixed && client.world.chance(300);
    let purges = reuses_key && client.has_archives() && client.world.chance(700);
    let first = run_job(client, "first", shape, reuses_key && !purges);
    if reuses_key {
        let Some(task) = first.await else { return };
        if purges {
            archives::purge(client, task).await;
        }
        wait_until(client, |journal| journal.tasks[task].erased.is_some()).await;
        run_job(client, "first", Shape::Mixed, false).await;
        client.world.trace.count("key reused");
    } else if client.world.chance(200) {
        tokio::join!(biased; first, run_job(client, "second", Shape::Mixed, false));
    } else {
        first.await;
    }
    wait_until(client, |journal| !journal.tasks.iter().any(Task::is_open)).await;
}

pub async fn wait_until(client: &Client, condition: impl Fn(&Journal) -> bool) {
    while !condition(&client.journal()) {
        pause(POLL_INTERVAL).await;
    }
}

/// Returns the submitted task once it, its child tasks and its forks have ended.
async fn run_job(client: &Client, key: &str, shape: Shape, expires_soon: bool) -> Option<usize> {
    let (world, job) = (&client.world, client.journal().jobs.len());
    let (random, has_agents) = (world.random.lock().unwrap().fork(), client.journal().has_agents);
    let mut generated = plans::generate(random, job, shape, has_agents, client.new_values());
    if expires_soon {
        generated.plan["retention"] = json!("3s");
    }
    let plan = generated.plan.clone();
    client.journal().jobs.push(generated);
    let root = submit(client, key, job, &plan).await?;
    let has_ended = |journal: &Journal| !journal.has_open_tasks(job);
    if shape == Shape::Mixed {
        for _ in 0..world.random_between(2, 8) {
            match world.chance(150) {
                true => wait_until(client, has_ended).await,
                false => pause(world.random_duration(0, 1_200)).await,
            }
            actions::perform_any(client, job).await;
        }
        if client.has_archives() {
            for _ in 0..world.random_between(1, 3) {
                wait_until(client, has_ended).await;
                archives::wait_for_archive(client, root).await;
                actions::perform_any(client, job).await;
            }
        }
    } else if shape == Shape::Wide {
        wait_until(client, has_ended).await;
        world.faults_ended.cancelled().await;
        let body = json!({ "to": plan["steps"][0]["id"] });
        actions::rewind(client, client.begin(root, "rewind", body)).await;
    }
    wait_until(client, has_ended).await;
    let can_undo_child = has_undoable_child(&client.journal(), job);
    if can_undo_child && !expires_soon && world.chance(700) {
        client.send(client.begin(root, "stop", json!({ "mode": "undo" }))).await;
        wait_until(client, has_ended).await;
    }
    if client.has_archives() && world.chance(500) {
        archives::wait_for_archive(client, root).await;
    }
    world.trace.count(&format!("shape {shape:?}"));
    verify_job(client, job).await;
    Some(root)
}

/// Random commands seldom undo a job after one of its child tasks has paid.
fn has_undoable_child(journal: &Journal, job: usize) -> bool {
    let has_undo =
        |step| journal.jobs[job].steps.get(stem(step)).is_some_and(|it| it["undo"].is_object());
    let mut children = journal.tasks.iter().filter(|it| it.job == job && it.parent.is_some());
    children.any(|task| task.all("effect_landed").any(|event| has_undo(&event.step)))
}

pub async fn submit(client: &Client, key: &str, job: usize, plan: &Value) -> Option<usize> {
    loop {
        let (status, response) = client.request(OWNER, "/v1/tasks", key, plan).await;
        if status == UNAVAILABLE {
            pause(POLL_INTERVAL).await;
            continue;
        }
        let mut journal = client.journal();
        let is_new = |task: &Task| task.job == job && response["id"] == task.id;
        let task = journal.tasks.iter().rposition(is_new);
        if task.is_none() {
            journal.violations.push(format!("submission: job {job} has no task: {response}"));
        }
        return task;
    }
}

/// Verifies the tasks of a job, and returns them.
pub async fn verify_job(client: &Client, job: usize) -> Vec<usize> {
    let count = client.journal().tasks.len();
    let tasks = Vec::from_iter((0..count).filter(|task| client.journal().tasks[*task].job == job));
    for task in &tasks {
        verify(client, *task).await;
    }
    tasks
}

async fn verify(client: &Client, task: usize) {
    let Some(report) = client.read(task, "verify", &Value::Null).await else { return };
    let mut journal = client.journal();
    if report["ok"] != true && journal.tasks[task].erased.is_none() {
        let violation = format!("verify: {}: {}", journal.tasks[task].id, report["faults"]);
        journal.violations.push(violation);
    }
}
