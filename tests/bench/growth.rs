//! Measures how the cost of a step scales with task size and with the number of stored tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use standfast_bench::{
    BenchInstallation, BenchInstallationOptions, JobSample, ResourceMeter, RunStatistics, growing,
    singles,
};

use crate::backends::{ComparisonBackend, ComparisonRabbit, ComparisonServers, per_unit};
use crate::comparison::WARM_UP;
use crate::memory::{stable_memory, stored_memory};
use crate::options::Options;

/// Tasks of one step that are stored at a time.
const PORTION: usize = 5_000;
/// Chains of ten steps that are run beside stored tasks: for about a second.
const CHAINS: usize = 1_000;

/// What steps cost at one size.
struct StepCost {
    rate: RunStatistics,
    cpu_us_each: f64,
    /// Commands of Redis for each step, by name; none where there is no Redis.
    commands: BTreeMap<String, f64>,
}

impl StepCost {
    fn commands_each(&self) -> f64 {
        self.commands.values().fold(0.0, |sum, each| sum + each)
    }
}

/// Measures on Redis and RabbitMQ, and embedded where that was asked for too.
pub async fn measure_growth(options: &Options) -> anyhow::Result<Value> {
    let rabbit = Arc::new(ComparisonRabbit::open(options).await);
    let mut grounds = serde_json::Map::new();
    for persistence in &options.persistence {
        let ground = ComparisonBackend::Services(
            ComparisonServers::open(rabbit.clone(), *persistence).await,
        );
        let name = format!("services, {}", persistence.name());
        grounds.insert(name.clone(), measure_backend(&ground, &name, options).await?);
    }
    if options.embedded {
        grounds.insert(
            "embedded".to_owned(),
            measure_backend(&ComparisonBackend::Folder, "embedded", options).await?,
        );
    }
    Ok(Value::Object(grounds))
}

async fn measure_backend(
    ground: &ComparisonBackend,
    name: &str,
    options: &Options,
) -> anyhow::Result<Value> {
    Ok(json!({
        "steps": measure_task_sizes(ground, name, options).await?,
        "stored": measure_stored_tasks(ground, name, options).await?,
    }))
}

/// Tasks of more and more steps: as many of them each time as have the same number of steps.
async fn measure_task_sizes(
    ground: &ComparisonBackend,
    name: &str,
    options: &Options,
) -> anyhow::Result<Vec<Value>> {
    let most = options.steps.iter().copied().max().unwrap_or(0);
    let mut first = None;
    let mut rows = Vec::new();
    for steps in &options.steps {
        let tasks = (most / steps).max(1);
        let (folder, how) = (tempfile::tempdir()?, sites(options));
        let (site, left) = ground.start_installation(folder.path(), &how).await?;
        singles(&site, WARM_UP).await?;
        let cost = cost(ground, options, async || Ok(growing(&site, tasks, *steps).await?)).await;
        site.close().await;
        left.clear().await?;
        clear_storage(ground).await;
        let what = json!({ "steps": steps, "tasks": tasks });
        let text = format!("{name}: {tasks} tasks of {steps} steps");
        rows.push(row(what, &text, cost?, &mut first, options));
    }
    Ok(rows)
}

/// Chains of ten beside more and more tasks that have ended, and what those take.
async fn measure_stored_tasks(
    ground: &ComparisonBackend,
    name: &str,
    options: &Options,
) -> anyhow::Result<Vec<Value>> {
    let (folder, how) = (tempfile::tempdir()?, sites(options));
    let (site, left) = ground.start_installation(folder.path(), &how).await?;
    singles(&site, WARM_UP).await?;
    let mut first = None;
    let mut rows = Vec::new();
    let mut stored = 0;
    for wanted in &options.stored {
        let more = wanted.saturating_sub(stored);
        let before = stored_bytes(ground, folder.path()).await?;
        store_tasks(&site, more).await?;
        let bytes = stored_bytes(ground, folder.path()).await?.saturating_sub(before);
        stored += more;
        if let Some(servers) = ground.servers() {
            servers.wait_for_rewrite().await;
        }
        let job = async || Ok(growing(&site, CHAINS, 10).await?);
        let cost = cost(ground, options, job).await?;
        let bytes_each = bytes as f64 / more.max(1) as f64;
        let what = json!({ "stored": stored, "bytes_each": bytes_each.round() });
        let text = format!("{name}: {stored} ended tasks, {bytes_each:.0} bytes each");
        rows.push(row(what, &text, cost, &mut first, options));
    }
    if let Some(servers) = ground.servers() {
        let kept = stored_memory(&servers.redis, options.json).await?;
        rows.push(json!({ "kept": kept }));
    }
    site.close().await;
    left.clear().await?;
    clear_storage(ground).await;
    Ok(rows)
}

fn sites(options: &Options) -> BenchInstallationOptions {
    let in_flight = options.in_flight.first().copied().unwrap_or(32);
    BenchInstallationOptions { in_flight, chained_steps_max: options.stay, exchange: None }
}

/// Lets tasks of one step through; all of them have completed.
async fn store_tasks(site: &BenchInstallation, tasks: usize) -> anyhow::Result<()> {
    let mut open = tasks;
    while open > 0 {
        let portion = open.min(PORTION);
        singles(site, portion).await?;
        open -= portion;
    }
    Ok(())
}

/// Gives the bytes that the store has taken, once they stand still.
async fn stored_bytes(ground: &ComparisonBackend, folder: &std::path::Path) -> anyhow::Result<u64> {
    match ground.servers() {
        Some(servers) => Ok(stable_memory(&servers.redis).await),
        None => Ok(std::fs::metadata(folder.join("standfast.redb"))?.len()),
    }
}

/// Forgets what was stored for one size.
async fn clear_storage(ground: &ComparisonBackend) {
    if let Some(servers) = ground.servers() {
        servers.redis.command(&["FLUSHALL", "ASYNC"]).await;
    }
}

/// Runs a job some times; the first run only warms up.
async fn cost(
    ground: &ComparisonBackend,
    options: &Options,
    job: impl AsyncFn() -> anyhow::Result<JobSample>,
) -> anyhow::Result<StepCost> {
    let (mut rates, mut cpu, mut commands) = (Vec::new(), Vec::new(), BTreeMap::new());
    for round in 0..=options.repeats {
        let counted = async || match ground.servers() {
            Some(servers) => servers.commands().await,
            None => Default::default(),
        };
        let before = counted().await;
        let meter = ResourceMeter::start([("client", std::process::id())]);
        let sample = job().await?;
        let used = meter.read(sample.units);
        if round > 0 {
            rates.push(sample.rate());
            cpu.extend(used.get("client").map(|used| used.cpu_us_each));
            commands = per_unit(&before, &counted().await, sample.units);
        }
    }
    let cpu_us_each = RunStatistics::of(cpu).median;
    Ok(StepCost { rate: RunStatistics::of(rates), cpu_us_each, commands })
}

/// Makes one row, with what it is of the first, and prints it.
fn row(
    mut what: Value,
    text: &str,
    cost: StepCost,
    first: &mut Option<[f64; 3]>,
    options: &Options,
) -> Value {
    let now = [cost.rate.median, cost.cpu_us_each, cost.commands_each()];
    let then = *first.get_or_insert(now);
    let [rate, cpu, commands] =
        [0, 1, 2].map(|which| if then[which] > 0.0 { now[which] / then[which] } else { 0.0 });
    if !options.json {
        println!(
            "{text}: {:.0} steps/s [{:.0}-{:.0}], {rate:.2} of the first; client {:.0} µs a step, \
             {cpu:.2}",
            cost.rate.median, cost.rate.min, cost.rate.max, now[1],
        );
        if !cost.commands.is_empty() {
            let round = |each: f64| (each * 100.0).round() / 100.0;
            let rounded: BTreeMap<&String, f64> =
                cost.commands.iter().map(|(name, each)| (name, round(*each))).collect();
            println!("  {:.2} commands a step, {commands:.2}: {}", now[2], json!(rounded));
        }
    }
    what["rate"] = json!(cost.rate);
    what["client_us_each"] = json!(cost.cpu_us_each);
    what["commands_each"] = json!(cost.commands);
    what["of_first"] = json!({ "rate": rate, "client": cpu, "commands": commands });
    what
}
