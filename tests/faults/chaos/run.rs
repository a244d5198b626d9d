//! Coordinates a chaos run and prints its report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use standfast_protocol::tasks::{TaskQuery, TaskView};
use standfast_sdk::Client;
use standfast_tests::binary::TestRng;
use standfast_tests::wait;
use tokio_util::sync::CancellationToken;

use crate::fault_injector::FaultInjector;
use crate::hold_answers;
use crate::installation::{ChaosInstallation, ChaosProcessHandle};
use crate::load::LoadGenerator;
use crate::mock_shop::MockShop;
use crate::oracle::{self, ChaosCounts};

/// Publishers over HTTP.
const PUBLISHERS: u64 = 4;
/// What each publisher waits between two tasks.
const PAUSE: Duration = Duration::from_millis(1_500);
/// How long the rest may take once everything is back: some effects may be settled only 40 s
/// after their intent, and a task has up to six in a row.
const COMPLETION_MAX: Duration = Duration::from_secs(480);
/// How long the schedulers may take to read the submissions that the broker still holds.
const INTAKE_MAX: Duration = Duration::from_secs(120);

/// Runs it and prints the table; gives the number of faults.
pub async fn run(length: Duration, seed: u64) -> usize {
    println!("seed {seed}; {} s of faults", length.as_secs());
    let mut site = ChaosInstallation::start().await;
    for member in &site.processes {
        if let ChaosProcessHandle::Service(process) = &member.process {
            process.wait_until_ready().await;
        }
    }
    site.start_external_workers();
    let load = Arc::new(load(&site, seed).await);
    let rest = CancellationToken::new();
    let person = tokio::spawn(hold_answers::answer(
        load.clone(),
        rest.clone(),
        TestRng::from_seed(seed ^ 1),
    ));
    let mut publishing = Vec::new();
    for number in 0..PUBLISHERS {
        let draw = TestRng::from_seed(seed ^ (100 + number));
        publishing.push(tokio::spawn(load.clone().publish_over_http(number, PAUSE, draw)));
    }
    publishing
        .push(tokio::spawn(load.clone().publish_over_amqp(PAUSE, TestRng::from_seed(seed ^ 2))));
    let mut demon = FaultInjector::new(site, load.clone(), TestRng::from_seed(seed ^ 3));
    demon.inject_until(Instant::now() + length).await;
    println!("all components restored; waiting for the remaining tasks");
    load.stop_submitting.cancel();
    let mut counts = ChaosCounts::default();
    let views = tokio::select! {
        biased;
        () = demon.supervise() => Vec::new(),
        views = wait_for_all_tasks(&load, publishing, &mut counts, seed) => views,
    };
    rest.cancel();
    let answered = person.await.unwrap();
    oracle::check_tasks(&load, &demon.installation, &views, &mut counts).await;
    let faults = load.faults.lock().unwrap_or_else(PoisonError::into_inner).clone();
    print_summary(&load, &demon, &answered, &counts);
    println!("{} violations; seed {seed}", faults.len());
    if !faults.is_empty() {
        for fault in &faults {
            println!("  {fault}");
        }
        save_logs(&demon.installation);
    }
    faults.len()
}

async fn load(site: &ChaosInstallation, seed: u64) -> LoadGenerator {
    let patience = Duration::from_secs(10);
    let client =
        |url: &String| Client::new(url, &site.installation.token).unwrap().retry_timeout(patience);
    LoadGenerator {
        clients: site.urls.iter().map(client).collect(),
        amqp: site.rabbit.url(),
        exchange: site.installation.namespace.prefix.clone(),
        token: site.installation.token.clone(),
        ledger: site.installation.start_log_path(),
        shop: Arc::new(MockShop::open(seed, site.installation.path().join("orders")).await),
        sent: Mutex::default(),
        faults: Mutex::default(),
        stop_submitting: CancellationToken::new(),
    }
}

/// Waits until each submission that the broker has confirmed is a task. Submitting it again before
/// that would create the task, as if the message had been lost.
async fn wait_for_intake(load: &LoadGenerator) {
    let mut queued = load.sent().clone();
    queued.retain(|_, sent| sent.over_amqp && sent.acknowledged);
    let start = Instant::now();
    // The newest are the likeliest to be in the queue.
    let mut names: Vec<String> = queued.into_keys().collect();
    names.sort_by_key(|name| std::cmp::Reverse((name.len(), name.clone())));
    for name in names {
        let labels = vec![("name".to_owned(), name.clone())];
        let query = TaskQuery { labels, ..TaskQuery::default() };
        let mut was_queued = false;
        while start.elapsed() < INTAKE_MAX {
            match load.clients[0].list(&query).await {
                Ok(page) if !page.tasks.is_empty() => {
                    if was_queued {
                        println!("{name} became a task after {} ms", start.elapsed().as_millis());
                    }
                    break;
                }
                Ok(_) => was_queued = true,
                Err(_) => {}
            }
            wait::elapse(Duration::from_millis(100)).await;
        }
    }
}

/// Waits for the publishers, asks for every task again, and waits until all have ended.
async fn wait_for_all_tasks(
    load: &LoadGenerator,
    publishing: Vec<tokio::task::JoinHandle<()>>,
    counts: &mut ChaosCounts,
    seed: u64,
) -> Vec<TaskView> {
    for publishing in publishing {
        publishing.await.unwrap();
    }
    wait_for_intake(load).await;
    let mut draw = TestRng::from_seed(seed);
    let sent = load.sent().clone();
    let mut tasks = Vec::new();
    for (name, before) in &sent {
        let (task, created) = load.submit(name, &before.plan, &mut draw).await;
        if before.acknowledged && (created || before.task.as_ref().is_some_and(|id| *id != task)) {
            counts.lost += 1;
            load.report_fault(format!(
                "{name} was promised and is lost ({:?}, {task})",
                before.task
            ));
        }
        tasks.push(task);
    }
    let client = &load.clients[0];
    let (start, mut views) = (Instant::now(), BTreeMap::new());
    while start.elapsed() < COMPLETION_MAX && views.len() < tasks.len() {
        for task in &tasks {
            if !views.contains_key(task)
                && let Ok(view) = client.get(task).await
                && view.state.is_ended()
            {
                views.insert(task.clone(), view);
            }
        }
        wait::elapse(Duration::from_millis(500)).await;
    }
    println!("the remaining tasks took {} s", start.elapsed().as_secs());
    for task in &tasks {
        if views.contains_key(task) {
            continue;
        }
        counts.stuck += 1;
        let explained = client.explain(task).await.map(|explain| explain.lines().join("\n"));
        load.report_fault(format!("{task} is stuck:\n{explained:?}").replace("\\n", "\n"));
        if let Ok(view) = client.get(task).await {
            views.insert(task.clone(), view);
        }
    }
    views.into_values().collect()
}

fn print_summary(
    load: &LoadGenerator,
    demon: &FaultInjector,
    answered: &BTreeMap<String, u64>,
    counts: &ChaosCounts,
) {
    let row = |name: &str, value: String| println!("  {name:<42} {value}");
    let sent = load.sent().clone();
    println!("injected faults");
    for (what, times) in &demon.fault_counts {
        row(what, times.to_string());
    }
    println!("tasks");
    let over_amqp = sent.values().filter(|sent| sent.over_amqp).count();
    row("submitted over HTTP", (sent.len() - over_amqp).to_string());
    row("submitted over AMQP", over_amqp.to_string());
    for (state, times) in &counts.states {
        row(state, times.to_string());
    }
    println!("holds resolved by the operator");
    for (what, times) in answered {
        row(what, times.to_string());
    }
    println!("steps");
    row("attempts started", counts.starts.to_string());
    row("attempts lost and taken over", counts.lost_attempts.to_string());
    row("finished steps started again", counts.settled_again.to_string());
    println!("effects");
    for (class, (orders, asked, done)) in &counts.effects {
        row(class, format!("{orders} orders, sent {asked} times, executed {done} times"));
    }
    row("executed twice without an operator", counts.doubled.to_string());
    row("confirmed but not executed", counts.missing.to_string());
    println!("final state");
    row("lost tasks", counts.lost.to_string());
    row("stuck tasks", counts.stuck.to_string());
    row("events in logs", counts.events.to_string());
    row("logs that failed verification", counts.unverified.to_string());
}

/// Keeps what the processes have said.
fn save_logs(site: &ChaosInstallation) {
    let to = std::env::temp_dir().join(format!("standfast-chaos-{}", std::process::id()));
    let _ = std::fs::create_dir_all(&to);
    for entry in std::fs::read_dir(site.installation.path()).unwrap().filter_map(Result::ok) {
        if entry.path().is_file() {
            let _ = std::fs::copy(entry.path(), to.join(entry.file_name()));
        }
    }
    println!("logs: {}", to.display());
}
