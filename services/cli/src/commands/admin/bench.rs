//! `standfast bench`: measures throughput and latency.
//!
//! The jobs run on an in-process engine, worker and scheduler, under a temporary prefix that is
//! removed afterwards. Comparisons with other systems are in `tests/bench`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use standfast_bench::{
    BenchInstallation, BenchInstallationOptions, BenchJob, BenchSize, IntakeExchange, JobSample,
    LatencyStatistics, ResourceMeter, ResourceUsage, RunStatistics, run,
};
use standfast_brokers::in_process::InProcessBroker;
use standfast_brokers::rabbitmq::{RabbitBroker, RabbitSettings};
use standfast_stores::redb::RedbStore;
use standfast_stores::redis::RedisStore;

use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::table::Table;
use crate::wiring::{brokers, stores};

/// The label for embedded mode.
const EMBEDDED: &str = "embedded: redb with in-process queues";
/// Timeout for connecting to the broker.
const BROKER_WAIT: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Example:
  standfast bench
  standfast bench --redis redis://127.0.0.1:6379 --amqp amqp://127.0.0.1:5672/%2f --in-flight 256

Without --redis and --amqp, benchmarks the local store and queues of `standfast dev` in a temporary
directory.

With --redis and --amqp, it uses a temporary prefix and deletes its data afterwards. It competes
with any other load on those servers.";

/// The arguments of `standfast bench`.
#[derive(Args, Debug)]
#[command(after_help = format!("{EXAMPLES}\n\n{}", BenchJob::help()))]
pub struct BenchArgs {
    /// Redis URL
    #[arg(long, env = "STANDFAST_REDIS", value_name = "URL", hide_env_values = true)]
    #[arg(requires = "amqp")]
    redis: Option<String>,
    /// RabbitMQ URL
    #[arg(long, env = "STANDFAST_AMQP", value_name = "URL", hide_env_values = true)]
    #[arg(requires = "redis")]
    amqp: Option<String>,
    /// Jobs to run, in this order
    #[arg(long, value_name = "JOB", value_delimiter = ',', default_value = BenchJob::DEFAULT)]
    #[arg(value_parser = job(), hide_possible_values = true)]
    jobs: Vec<BenchJob>,
    /// After Redis and RabbitMQ, also benchmark the local store and queues of `standfast dev`
    #[arg(long)]
    embedded: bool,
    /// Number of concurrent attempts, from 1 to 1024
    #[arg(long, value_name = "N", default_value_t = 32)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    in_flight: u16,
    /// Measured runs per job, after one warm-up run
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=100))]
    repeats: u16,
    /// Run smaller jobs for a quick estimate
    #[arg(long)]
    quick: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Reads a job's name.
fn job() -> impl TypedValueParser<Value = BenchJob> {
    PossibleValuesParser::new(BenchJob::ALL.map(BenchJob::name))
        .map(|name| BenchJob::from_name(&name).expect("one of the possible values"))
}

/// The `--json` output.
#[derive(Serialize)]
struct BenchReport {
    /// `embedded`, or `services`.
    on: &'static str,
    in_flight: u16,
    jobs: BTreeMap<String, JobResult>,
    /// The results in embedded mode, if both modes were measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    embedded: Option<BTreeMap<String, JobResult>>,
}

/// One job's figures.
#[derive(Serialize)]
struct JobResult {
    /// Operations per second.
    rate: RunStatistics,
    /// Latency per operation, if the job measures it.
    #[serde(skip_serializing_if = "Option::is_none")]
    latency: Option<LatencyStatistics>,
    /// Resource usage of this process.
    process: ResourceUsage,
    /// Engine, worker and broker counters per operation, from the last run.
    counts: BTreeMap<&'static str, f64>,
}

/// The sample, resource usage and counters of one run.
type JobRun = (JobSample, ResourceUsage, BTreeMap<&'static str, u64>);

/// The store and broker under test.
enum BenchBackend {
    Folder(Arc<RedbStore>, Arc<InProcessBroker>),
    Services(Arc<RedisStore>, Arc<RabbitBroker>, IntakeExchange),
}

/// Runs the jobs and prints the results.
pub async fn execute(args: BenchArgs) -> Result<Exit, CliError> {
    if cfg!(debug_assertions) {
        output::note("warning: this is a debug build; benchmark with `cargo build --release`");
    }
    let folder = std::env::temp_dir().join(format!("standfast-{}", name()));
    let measured = measure(&args, &folder).await;
    let removed = tokio::fs::remove_dir_all(&folder).await;
    let report = measured?;
    removed.map_err(|error| CliError::new(format!("failed to clean up: {error}")))?;
    match args.json {
        true => output::json(&report)?,
        false => table(&report, &OutputStyle::for_stdout())
            .iter()
            .try_for_each(|line| output::line(line))?,
    }
    Ok(Exit::Completed)
}

async fn measure(args: &BenchArgs, folder: &Path) -> Result<BenchReport, CliError> {
    let services = match (&args.redis, &args.amqp) {
        (Some(redis), Some(amqp)) => Some(BenchBackend::services(redis, amqp).await?),
        _ => None,
    };
    let in_flight = args.in_flight;
    let Some(services) = services else {
        let messages = args.jobs.iter().filter(|job| **job != BenchJob::EAmqp);
        if messages.count() < args.jobs.len() {
            let message = "job e-amqp requires RabbitMQ";
            return Err(CliError::usage(message).and("pass --redis and --amqp"));
        }
        let jobs =
            run_on_backend(BenchBackend::folder(folder).await?, args, &args.jobs, folder).await?;
        return Ok(BenchReport { on: "embedded", in_flight, jobs, embedded: None });
    };
    let jobs = run_on_backend(services, args, &args.jobs, folder).await?;
    let mut embedded = None;
    if args.embedded {
        let possible: Vec<BenchJob> =
            args.jobs.iter().copied().filter(|job| *job != BenchJob::EAmqp).collect();
        embedded = Some(
            run_on_backend(BenchBackend::folder(folder).await?, args, &possible, folder).await?,
        );
    }
    Ok(BenchReport { on: "services", in_flight, jobs, embedded })
}

/// Runs jobs on one backend and deletes their data.
async fn run_on_backend(
    ground: BenchBackend,
    args: &BenchArgs,
    wanted: &[BenchJob],
    folder: &Path,
) -> Result<BTreeMap<String, JobResult>, CliError> {
    let how = BenchInstallationOptions {
        in_flight: args.in_flight,
        chained_steps_max: 0,
        exchange: ground.exchange(),
    };
    let site = match &ground {
        BenchBackend::Folder(store, broker) => {
            BenchInstallation::start(store.clone(), broker.clone(), folder, &how).await
        }
        BenchBackend::Services(store, broker, _) => {
            BenchInstallation::start(store.clone(), broker.clone(), folder, &how).await
        }
    };
    let site = site.map_err(|error| CliError::new(format!("failed to {error}")))?;
    let ran = jobs(args, wanted, &site, &ground).await;
    site.close().await;
    ground.clear().await?;
    ran
}

async fn jobs(
    args: &BenchArgs,
    wanted: &[BenchJob],
    site: &BenchInstallation,
    ground: &BenchBackend,
) -> Result<BTreeMap<String, JobResult>, CliError> {
    let size = if args.quick { BenchSize::QUICK } else { BenchSize::FULL };
    let mut rows = BTreeMap::new();
    for job in wanted {
        let once = async || {
            let before = ground.counts(site);
            let meter = ResourceMeter::start([("process", std::process::id())]);
            let sample = run(site, *job, size).await;
            let sample = sample.map_err(|error| CliError::new(format!("failed to {error}")))?;
            let used = meter.read(sample.units).remove("process").unwrap_or_default();
            let counts = ground.counts(site).into_iter();
            let counts = counts
                .map(|(name, count)| (name, count - before.get(name).copied().unwrap_or(0)))
                .collect();
            Ok::<JobRun, CliError>((sample, used, counts))
        };
        once().await?; // warms up
        let mut runs = Vec::new();
        for _ in 0..args.repeats {
            runs.push(once().await?);
        }
        rows.insert(job.to_string(), row(&runs));
    }
    Ok(rows)
}

fn row(runs: &[JobRun]) -> JobResult {
    let each: Vec<Duration> = runs.iter().flat_map(|(sample, ..)| sample.each.clone()).collect();
    let median = |of: fn(&ResourceUsage) -> f64| {
        RunStatistics::of(runs.iter().map(|(_, used, _)| of(used))).median
    };
    let counts = runs.last().into_iter().flat_map(|(sample, _, counts)| {
        let units = sample.units.max(1) as f64;
        counts.iter().map(move |(name, count)| (*name, *count as f64 / units))
    });
    JobResult {
        rate: RunStatistics::of(runs.iter().map(|(sample, ..)| sample.rate())),
        latency: (!each.is_empty()).then(|| LatencyStatistics::of(&each)),
        process: ResourceUsage {
            cpu_us_each: median(|used| used.cpu_us_each),
            cores: median(|used| used.cores),
            resident_bytes: runs.last().map_or(0, |(_, used, _)| used.resident_bytes),
        },
        counts: counts.collect(),
    }
}

fn table(report: &BenchReport, look: &OutputStyle) -> Vec<String> {
    let mut lines = rows(&report.jobs, look);
    let on = match report.on {
        "embedded" => EMBEDDED,
        _ => "on Redis and RabbitMQ",
    };
    lines.push(format!("{on}; {} concurrent attempts", report.in_flight));
    if let Some(jobs) = &report.embedded {
        lines.push(String::new());
        lines.extend(rows(jobs, look));
        lines.push(format!("{EMBEDDED}; {} concurrent attempts", report.in_flight));
    }
    lines
}

fn rows(jobs: &BTreeMap<String, JobResult>, look: &OutputStyle) -> Vec<String> {
    let mut table = Table::new(&[
        ("JOB", 6),
        ("OPS/SECOND", 12),
        ("RANGE", 20),
        ("CPU/OP", 10),
        ("DESCRIPTION", usize::MAX),
    ]);
    for (name, row) in jobs {
        let job = BenchJob::ALL.into_iter().find(|job| job.to_string() == *name);
        let mut what = job.map_or("", BenchJob::description).to_owned();
        if let Some(latency) = row.latency {
            what += &format!(": p50 {:.2} ms, p99 {:.2} ms", latency.p50_ms, latency.p99_ms);
        }
        table.row(vec![
            name.clone(),
            format!("{:.0}", row.rate.median),
            format!("{:.0} to {:.0}", row.rate.min, row.rate.max),
            format!("{:.0} µs", row.process.cpu_us_each),
            what,
        ]);
    }
    table.lines(look)
}

impl BenchBackend {
    async fn folder(folder: &Path) -> Result<Self, CliError> {
        let store = stores::folder(folder.to_owned()).await?;
        Ok(Self::Folder(Arc::new(store), Arc::new(InProcessBroker::new())))
    }

    async fn services(redis: &str, amqp: &str) -> Result<Self, CliError> {
        let prefix = name();
        let store = stores::redis(redis, &prefix, stores::ReplicaArgs::default())?;
        let fault = |fault| CliError::usage(format!("failed to {fault}"));
        let settings = RabbitSettings::parse(amqp).map_err(fault)?;
        let settings = settings.with_prefix(&prefix).map_err(fault)?;
        let exchange = IntakeExchange { url: amqp.to_owned(), name: settings.names().exchange() };
        let broker = RabbitBroker::connect(settings, Some(BROKER_WAIT)).await;
        let broker = broker.map_err(brokers::failure)?;
        Ok(Self::Services(Arc::new(store), Arc::new(broker), exchange))
    }

    /// Returns the exchange for AMQP submissions.
    fn exchange(&self) -> Option<IntakeExchange> {
        match self {
            Self::Folder(..) => None,
            Self::Services(_, _, exchange) => Some(exchange.clone()),
        }
    }

    /// Returns the engine, worker and broker counters.
    fn counts(&self, site: &BenchInstallation) -> BTreeMap<&'static str, u64> {
        let mut counts = site.counts();
        if let Self::Services(_, broker, _) = self {
            let broker = broker.counters();
            counts.extend([("confirmed", broker.confirmed), ("returned", broker.returned)]);
            counts.extend([("nacked", broker.nacked), ("unanswered", broker.unanswered)]);
        }
        counts
    }

    /// Deletes the data in Redis and RabbitMQ. The caller removes the directory.
    async fn clear(&self) -> Result<(), CliError> {
        let Self::Services(store, broker, _) = self else { return Ok(()) };
        let failed = |error| CliError::new(format!("failed to delete benchmark data: {error}"));
        store.remove_all().await.map_err(|error| failed(error.to_string()))?;
        broker
            .remove_all(&[standfast_bench::queue()])
            .await
            .map_err(|error| failed(error.to_string()))
    }
}

/// Generates a unique name.
fn name() -> String {
    format!("bench-{}", &uuid::Uuid::new_v4().simple().to_string()[..12])
}
