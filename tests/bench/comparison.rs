//! Alternates between Standfast and the baseline, so that both run under the same conditions.

use std::collections::BTreeMap;
use std::sync::Arc;

use standfast_bench::{
    BenchInstallationOptions, BenchJob, BenchSize, JobSample, ResourceMeter, run, singles,
};

use crate::backends::{
    ComparisonBackend, ComparisonRabbit, ComparisonServers, CounterValues, per_unit,
};
use crate::baseline::BaselineLoop;
use crate::options::Options;
use crate::report::{ComparisonReport, ComparisonRow, ComparisonSetup, MeasuredRun};

/// Tasks that each side runs before it is measured: a new quorum queue elects its leader first,
/// and may refuse what comes before that.
pub const WARM_UP: usize = 200;
/// Tries of opening the least loop.
const OPENINGS_MAX: usize = 3;

/// Runs everything that was asked for.
pub async fn run_all(options: &Options) -> anyhow::Result<ComparisonReport> {
    let rabbit = Arc::new(ComparisonRabbit::open(options).await);
    let mut report = ComparisonReport::default();
    for persistence in &options.persistence {
        let servers = ComparisonServers::open(rabbit.clone(), *persistence).await;
        let ground = ComparisonBackend::Services(servers);
        rows(&ground, ComparisonSetup::Services(*persistence), options, &mut report).await?;
    }
    if options.embedded {
        rows(&ComparisonBackend::Folder, ComparisonSetup::Folder, options, &mut report).await?;
    }
    Ok(report)
}

async fn rows(
    ground: &ComparisonBackend,
    on: ComparisonSetup,
    options: &Options,
    report: &mut ComparisonReport,
) -> anyhow::Result<()> {
    for in_flight in &options.in_flight {
        let how = BenchInstallationOptions {
            in_flight: *in_flight,
            chained_steps_max: options.stay,
            exchange: None,
        };
        for job in &options.jobs {
            if *job == BenchJob::EAmqp && ground.servers().is_none() {
                continue; // there is no RabbitMQ to publish to
            }
            let mut row = ComparisonRow::new(*job, *in_flight, on, options.stay);
            compare_job(ground, &how, options, &mut row).await?;
            if !options.json {
                row.print();
            }
            report.rows.push(row);
        }
    }
    Ok(())
}

/// Runs one job on both sides, in turn; the first run of each only warms up.
async fn compare_job(
    ground: &ComparisonBackend,
    how: &BenchInstallationOptions,
    options: &Options,
    row: &mut ComparisonRow,
) -> anyhow::Result<()> {
    let size = size(options.factor);
    for round in 0..=options.repeats {
        let counted = round == options.repeats;
        let folder = tempfile::tempdir()?;
        let sides = if round % 2 == 0 { [true, false] } else { [false, true] };
        for ours in sides {
            if let Some(servers) = ground.servers() {
                servers.empty().await;
            }
            if ours {
                let (site, left) = ground.start_installation(folder.path(), how).await?;
                singles(&site, WARM_UP).await?;
                let before = site.counts();
                let side = measured(ground, counted, async || {
                    anyhow::Ok(run(&site, row.job, size).await?)
                });
                let side = side.await;
                let counts = site.counts().into_iter();
                let counts = counts
                    .map(|(name, count)| (name, count - before.get(name).copied().unwrap_or(0)));
                let counts = counts.collect();
                site.close().await;
                left.clear().await?;
                row.standfast.add(round, MeasuredRun { counts, ..side? });
            } else if let Some(servers) = ground.servers()
                && has_baseline(row.job)
            {
                let (redis, amqp) = (servers.redis.url(), &servers.rabbit.url);
                let least = open_baseline(&redis, amqp, how.in_flight).await?;
                least.tasks(WARM_UP, 1).await?;
                let side =
                    measured(ground, counted, async || run_baseline(&least, row.job, size).await);
                let side = side.await;
                least.close().await?;
                row.baseline.add(round, side?);
            }
        }
    }
    Ok(())
}

/// Gives the jobs' size; A, B and C may be some times as large.
pub fn size(factor: usize) -> BenchSize {
    let full = BenchSize::FULL;
    BenchSize {
        singles: full.singles * factor,
        chains: full.chains * factor,
        children: full.children * factor,
        ..full
    }
}

fn has_baseline(job: BenchJob) -> bool {
    match job {
        BenchJob::A | BenchJob::B | BenchJob::C | BenchJob::D | BenchJob::H => true,
        BenchJob::E | BenchJob::EHttp | BenchJob::EAmqp | BenchJob::G => false,
    }
}

/// Opens the least loop. RabbitMQ 3.10 answers the declaration of a quorum queue with an internal
/// error now and then, which is no part of the measure.
async fn open_baseline(redis: &str, amqp: &str, in_flight: u16) -> anyhow::Result<BaselineLoop> {
    for _ in 1..OPENINGS_MAX {
        match BaselineLoop::open(redis, amqp, in_flight).await {
            Ok(least) => return Ok(least),
            Err(error) => eprintln!("reconnecting the baseline: {error}"),
        }
    }
    BaselineLoop::open(redis, amqp, in_flight).await
}

/// The least that comes near: it has no joins, so jobs C and H are compared with as many single
/// steps.
async fn run_baseline(
    least: &BaselineLoop,
    job: BenchJob,
    size: BenchSize,
) -> anyhow::Result<JobSample> {
    match job {
        BenchJob::A | BenchJob::E | BenchJob::EHttp | BenchJob::EAmqp | BenchJob::G => {
            least.tasks(size.singles, 1).await
        }
        BenchJob::B => least.tasks(size.chains, 10).await,
        BenchJob::C => least.tasks(size.children, 1).await,
        BenchJob::D => least.latency(size.latencies).await,
        BenchJob::H => least.tasks(size.parallel / 10, 10).await,
    }
}

/// Runs a job and says what it used; what RabbitMQ counted is asked for only where `counted`,
/// since it takes seconds.
async fn measured(
    ground: &ComparisonBackend,
    counted: bool,
    job: impl AsyncFnOnce() -> anyhow::Result<JobSample>,
) -> anyhow::Result<MeasuredRun> {
    let before = counts(ground, counted).await;
    let meter = ResourceMeter::start(ground.processes());
    let sample = job().await?;
    let used = meter.read(sample.units);
    let after = counts(ground, counted).await;
    let [commands, messages] =
        [0, 1].map(|which| per_unit(&before[which], &after[which], sample.units));
    Ok(MeasuredRun { sample, used, commands, messages, counts: BTreeMap::new() })
}

/// Counts the commands of Redis and the messages of RabbitMQ.
async fn counts(ground: &ComparisonBackend, messages: bool) -> [CounterValues; 2] {
    let Some(servers) = ground.servers() else { return Default::default() };
    let messages = match messages {
        true => servers.rabbit.messages().await,
        false => CounterValues::new(),
    };
    [servers.commands().await, messages]
}
