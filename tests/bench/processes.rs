//! Runs the jobs over HTTP against separate service processes, and measures each process.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use serde_json::Value;
use standfast_bench::{
    BenchJob, BenchSystem, BenchTaskState, IntakeExchange, ResourceMeter, SubmitClient,
    SubmitProtocol, SystemError, TaskSubmitter, run, singles,
};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_protocol::tasks::TaskState;
use standfast_sdk::{Client, Error};
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::processes::ServiceInstallation;

use crate::backends::{ComparisonRabbit, CounterValues, commands, per_unit};
use crate::comparison::{WARM_UP, size};
use crate::options::{Options, RedisPersistence};
use crate::report::{ComparisonReport, ComparisonRow, ComparisonSetup, MeasuredRun};

/// How often the worker's metrics are read: each reading costs it some of its time.
const LOOK: Duration = Duration::from_millis(20);
/// The worker's count of what has succeeded.
const SUCCEEDED: &str =
    "standfast_worker_attempts_ended_total{queue=\"default\",outcome=\"succeeded\"} ";
/// A claim's length, the usual one.
const CLAIM_LENGTH: &str = "30s";

/// An installation of three processes. Fields are dropped in this order.
struct MeasuredProcesses {
    members: Vec<ManagedProcess>,
    own: ServiceInstallation,
    client: Client,
    front: SubmitClient,
    metrics: reqwest::Client,
}

/// Runs the jobs under each setting.
pub async fn all(options: &Options) -> anyhow::Result<ComparisonReport> {
    let rabbit = Arc::new(ComparisonRabbit::open(options).await);
    let mut report = ComparisonReport::default();
    for persistence in &options.persistence {
        for in_flight in &options.in_flight {
            let fleet =
                MeasuredProcesses::start(&rabbit, *persistence, *in_flight, options.stay).await?;
            singles(&fleet, WARM_UP).await?;
            for job in &options.jobs {
                let on = ComparisonSetup::Processes(*persistence);
                let mut row = ComparisonRow::new(*job, *in_flight, on, options.stay);
                for round in 0..=options.repeats {
                    let counted = round == options.repeats;
                    let side = fleet.measured(&rabbit, counted, *job, options.factor).await?;
                    row.standfast.add(round, side);
                }
                if !options.json {
                    row.print();
                }
                report.rows.push(row);
            }
            fleet.front.close().await;
        }
    }
    Ok(report)
}

impl MeasuredProcesses {
    async fn start(
        rabbit: &ComparisonRabbit,
        persistence: RedisPersistence,
        in_flight: u16,
        stay: u32,
    ) -> anyhow::Result<Self> {
        let redis = PrivateRedis::start(persistence.arguments()).await;
        let own = ServiceInstallation::start_with_servers(redis, &rabbit.url, CLAIM_LENGTH).await;
        let (in_flight, stay) = (in_flight.to_string(), stay.to_string());
        let worker = ["worker", "--noop", "--concurrency", &in_flight, "--stay", &stay];
        let members = vec![
            ManagedProcess::start(&own, "api", &["api"], &[]),
            ManagedProcess::start(&own, "scheduler", &["scheduler"], &[]),
            ManagedProcess::start(&own, "worker", &worker, &[]),
        ];
        for member in &members {
            member.wait_until_ready().await;
        }
        own.wait_for_intake().await;
        let (client, front) = (own.client(), SubmitClient::http(&own.url(), &own.token)?);
        Ok(Self { members, own, client, front, metrics: standfast_tests::http_client() })
    }

    async fn measured(
        &self,
        rabbit: &ComparisonRabbit,
        counted: bool,
        job: BenchJob,
        factor: usize,
    ) -> anyhow::Result<MeasuredRun> {
        let messages = async || match counted {
            true => rabbit.messages().await,
            false => CounterValues::new(),
        };
        let before = [commands(&self.own.redis).await, messages().await];
        let processes = [("client", std::process::id()), ("redis", self.own.redis.pid())];
        let members = self.members.iter().map(|member| (member.name.as_str(), member.pid()));
        let meter =
            ResourceMeter::start(processes.into_iter().chain(rabbit.process()).chain(members));
        let sample = run(self, job, size(factor)).await?;
        let used = meter.read(sample.units);
        let after = [commands(&self.own.redis).await, messages().await];
        let [commands, messages] =
            [0, 1].map(|which| per_unit(&before[which], &after[which], sample.units));
        Ok(MeasuredRun { sample, used, commands, messages, counts: Default::default() })
    }
}

#[async_trait]
impl TaskSubmitter for MeasuredProcesses {
    async fn submit(&self, plan: &Value) -> Result<TaskId, SystemError> {
        self.front.submit(plan).await
    }
}

#[async_trait]
impl BenchSystem for MeasuredProcesses {
    async fn run_task(&self, plan: &Value) -> Result<TaskId, SystemError> {
        let task = self.submit(plan).await?;
        // A long poll would be answered at the api's next look at the store, up to a second later.
        while self.task_state(&task).await? != BenchTaskState::Completed {
            tokio::task::yield_now().await;
        }
        Ok(task)
    }

    async fn succeeded(&self) -> Result<u64, SystemError> {
        let fault = |error: reqwest::Error| SystemError::Unreachable(error.to_string());
        let worker = self.members.last().expect("a worker");
        let answer = self.metrics.get(worker.metrics_url()).send().await.map_err(fault)?;
        let text = answer.text().await.map_err(fault)?;
        let found = text.lines().find_map(|line| line.strip_prefix(SUCCEEDED));
        Ok(found.and_then(|count| count.parse().ok()).unwrap_or(0))
    }

    async fn task_state(&self, task: &TaskId) -> Result<BenchTaskState, SystemError> {
        match self.client.get(task.as_str()).await {
            Ok(view) if view.state == TaskState::Completed => Ok(BenchTaskState::Completed),
            Ok(_) => Ok(BenchTaskState::Open),
            Err(Error::Problem(problem)) if problem.status == 404 => Ok(BenchTaskState::Missing),
            Err(error) => Err(error.into()),
        }
    }

    async fn now(&self) -> Result<Time, SystemError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_err(|error| SystemError::Unreachable(error.to_string()))?;
        Ok(Time(i64::try_from(now.as_millis()).unwrap_or(i64::MAX)))
    }

    async fn open_client(&self, door: SubmitProtocol) -> Result<SubmitClient, SystemError> {
        match door {
            SubmitProtocol::Http => SubmitClient::http(&self.own.url(), &self.own.token),
            SubmitProtocol::Amqp => {
                let (url, name) = (self.own.amqp.clone(), self.own.namespace.prefix.clone());
                SubmitClient::amqp(&IntakeExchange { url, name })
            }
        }
    }

    fn poll_interval(&self) -> Duration {
        LOOK
    }
}
