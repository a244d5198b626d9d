//! Command-line options.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum};
use standfast_bench::BenchJob;

/// Measures Standfast and a minimal durable loop side by side.
#[derive(Clone, Debug, Parser)]
#[command(name = "bench", max_term_width = 100, after_help = BenchJob::help())]
pub struct Options {
    /// Jobs to run
    #[arg(long, value_name = "JOB", value_delimiter = ',', default_value = BenchJob::DEFAULT)]
    #[arg(value_parser = job(), hide_possible_values = true)]
    pub jobs: Vec<BenchJob>,
    /// Concurrent attempts; one run per value
    #[arg(long, value_delimiter = ',', default_value = "32,256")]
    pub in_flight: Vec<u16>,
    /// Redis persistence modes; one run per value
    #[arg(long, value_delimiter = ',', default_value = "everysec")]
    pub persistence: Vec<RedisPersistence>,
    /// Runs of each job, after one warm-up run
    #[arg(long, default_value_t = 5)]
    pub repeats: usize,
    /// Consecutive steps that a worker may claim without a broker message
    #[arg(long, default_value_t = 0)]
    pub stay: u32,
    /// Workload multiplier for jobs A, B and C
    #[arg(long, default_value_t = 1)]
    pub factor: usize,
    /// Also run the jobs in embedded mode, without a baseline
    #[arg(long)]
    pub embedded: bool,
    /// Run the jobs against separate API, scheduler and worker processes
    #[arg(long, conflicts_with = "embedded")]
    pub processes: bool,
    /// Measure how step cost and memory scale with task size and the number of stored tasks
    #[arg(long, conflicts_with = "processes")]
    pub growth: bool,
    /// Compare workers of the Rust, Python and TypeScript SDKs
    #[arg(long, conflicts_with_all = ["embedded", "processes", "growth"])]
    pub sdks: bool,
    /// Steps per task, for --growth; every run executes the same total number of steps
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "10,100,1000,10000")]
    pub steps: Vec<usize>,
    /// Tasks that are stored before the jobs run, for --growth
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1000,100000")]
    pub stored: Vec<usize>,
    /// Use this RabbitMQ instead of starting a private node
    #[arg(long, value_name = "URL")]
    pub amqp: Option<String>,
    /// Process ID of that RabbitMQ, to measure its resource usage
    #[arg(long, value_name = "PID", requires = "amqp")]
    pub amqp_pid: Option<u32>,
    /// Print one JSON document instead of tables
    #[arg(long)]
    pub json: bool,
}

/// Reads a job's name.
fn job() -> impl TypedValueParser<Value = BenchJob> {
    PossibleValuesParser::new(BenchJob::ALL.map(BenchJob::name))
        .map(|name| BenchJob::from_name(&name).expect("one of the possible values"))
}

/// The persistence mode of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RedisPersistence {
    /// Synced to disk before each response.
    Always,
    /// On disk within a second.
    Everysec,
    /// In memory only.
    None,
}

impl RedisPersistence {
    /// Returns the arguments of `redis-server`.
    pub fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::Always => &["--appendonly", "yes", "--appendfsync", "always"],
            Self::Everysec => &["--appendonly", "yes", "--appendfsync", "everysec"],
            Self::None => &["--appendonly", "no"],
        }
    }

    /// Returns its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Everysec => "everysec",
            Self::None => "none",
        }
    }
}
