//! The names and sizes of the benchmark jobs.

use std::fmt;

use serde::{Serialize, Serializer};

/// The jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BenchJob {
    /// Tasks of one step.
    A,
    /// Chains of ten steps.
    B,
    /// Child tasks of one step, followed by a join.
    C,
    /// The time of one task of one step, from submission to completion, on an idle system.
    D,
    /// Submissions only, by the most direct path.
    E,
    /// Submissions over HTTP.
    EHttp,
    /// Submissions as messages to the intake.
    EAmqp,
    /// Timers that are due at once.
    G,
    /// One task of many parallel steps and a join.
    H,
}

impl BenchJob {
    /// All, in the order they run.
    pub const ALL: [Self; 9] =
        [Self::A, Self::B, Self::C, Self::D, Self::E, Self::EHttp, Self::EAmqp, Self::G, Self::H];
    /// The default jobs.
    pub const DEFAULT: &str = "a,b,d,h";

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
            Self::C => "c",
            Self::D => "d",
            Self::E => "e",
            Self::EHttp => "e-http",
            Self::EAmqp => "e-amqp",
            Self::G => "g",
            Self::H => "h",
        }
    }

    /// Returns the job of a name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|job| job.name() == name)
    }

    /// Returns a short description.
    pub fn description(self) -> &'static str {
        match self {
            Self::A => "single-step tasks",
            Self::B => "steps in ten-step chains",
            Self::C => "child tasks of one task",
            Self::D => "latency from submission to completion",
            Self::E => "submissions",
            Self::EHttp => "acknowledged HTTP submissions",
            Self::EAmqp => "acknowledged AMQP submissions",
            Self::G => "simultaneous timers",
            Self::H => "parallel steps of one task",
        }
    }

    /// Lists all jobs for `--help`.
    pub fn help() -> String {
        let one = |job: Self| format!("  {:<8}{}", job.name(), job.description());
        let lines: Vec<String> = Self::ALL.into_iter().map(one).collect();
        format!("Jobs:\n{}", lines.join("\n"))
    }
}

/// Formats the name for tables and JSON, such as `A` and `E-http`.
impl fmt::Display for BenchJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, rest) = self.name().split_at(1);
        f.pad(&format!("{}{rest}", first.to_ascii_uppercase()))
    }
}

impl Serialize for BenchJob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// How large the jobs are.
#[derive(Clone, Copy, Debug)]
pub struct BenchSize {
    /// Tasks of job A.
    pub singles: usize,
    /// Chains of job B, of ten steps each.
    pub chains: usize,
    /// Child tasks of job C.
    pub children: usize,
    /// Tasks of job D, one after the other.
    pub latencies: usize,
    /// Submissions of job E, whichever way they come.
    pub submissions: usize,
    /// Timers of job G.
    pub timers: usize,
    /// Parallel steps of job H.
    pub parallel: usize,
}

impl BenchSize {
    /// The full jobs.
    pub const FULL: Self = Self {
        singles: 5_000,
        chains: 500,
        children: 1_000,
        latencies: 300,
        submissions: 5_000,
        timers: 10_000,
        parallel: 1_000,
    };

    /// Smaller jobs, for a quick estimate.
    pub const QUICK: Self = Self {
        singles: 1_000,
        chains: 100,
        children: 200,
        latencies: 50,
        submissions: 1_000,
        timers: 1_000,
        parallel: 200,
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_job_is_found_by_its_name_and_shown_with_a_capital() {
        for job in BenchJob::ALL {
            assert_eq!(BenchJob::from_name(job.name()), Some(job));
        }
        assert_eq!(BenchJob::from_name("f"), None);
        assert_eq!(BenchJob::EHttp.to_string(), "E-http");
        assert_eq!(serde_json::to_value(BenchJob::A).unwrap(), "A");
        assert!(BenchJob::DEFAULT.split(',').all(|name| BenchJob::from_name(name).is_some()));
    }
}
