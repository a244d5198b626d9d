//! `standfast doctor`: reports deployment problems and how to fix them.

use clap::Args;
use standfast_protocol::health::{DoctorCheck, DoctorReport, Severity};

use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle, Tone};
use crate::text;
use crate::wiring::brokers::AnyBrokerArgs;
use crate::wiring::diagnostics;
use crate::wiring::stores::{DurabilityArgs, StoreArgs};

/// The arguments of `standfast doctor`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast doctor --redis redis://127.0.0.1:6379 --amqp amqp://127.0.0.1:5672/%2f
  standfast doctor --data ./.standfast --counts

Exits with code 1 if any check reports an error. Warnings do not affect the exit code.")]
pub struct DoctorArgs {
    /// Also show the sizes of the store's internal indexes, such as timers and ready steps
    #[arg(long)]
    counts: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    durability: DurabilityArgs,
    #[command(flatten)]
    broker: AnyBrokerArgs,
    /// Blob storage location, such as file:///var/lib/standfast/blobs
    #[arg(long, env = "STANDFAST_BLOBS", hide_env_values = true, value_name = "URL")]
    blobs: Option<String>,
}

/// Runs the checks and prints the findings.
pub async fn execute(args: DoctorArgs) -> Result<Exit, CliError> {
    let mut checks =
        diagnostics::store(&args.store, args.durability, args.blobs.as_deref(), args.counts).await;
    checks.extend(diagnostics::broker(&args.broker).await);
    let report = DoctorReport { checks };
    match args.json {
        true => output::json(&report)?,
        false => output::lines(lines(&report, &OutputStyle::for_stdout()))?,
    }
    Ok(if report.is_ok() { Exit::Completed } else { Exit::Error })
}

fn lines(report: &DoctorReport, look: &OutputStyle) -> Vec<String> {
    report.checks.iter().flat_map(|check| check_lines(check, look)).collect()
}

fn check_lines(check: &DoctorCheck, look: &OutputStyle) -> Vec<String> {
    let (word, tone) = match (check.ok, check.severity) {
        (true, _) => ("ok", Tone::Good),
        (false, Severity::Info) => ("note", Tone::Dim),
        (false, Severity::Warning) => ("warning", Tone::Warning),
        (false, Severity::Error) => ("error", Tone::Bad),
    };
    let word = look.paint(tone, &format!("{word:<8}"));
    let mut lines = vec![format!("{word} {}: {}", check.name, text::plain(&check.found))];
    if !check.advice.is_empty() {
        lines.push(format!("{:9}→ {}", "", text::plain(&check.advice)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::terminal;

    fn check(name: &str, ok: bool, severity: Severity, advice: &str) -> DoctorCheck {
        DoctorCheck {
            name: name.into(),
            ok,
            severity,
            found: "found\u{1b}".into(),
            advice: advice.into(),
        }
    }

    #[test]
    fn each_check_shows_its_severity_and_advice() {
        let report = DoctorReport {
            checks: vec![
                check("store", true, Severity::Error, ""),
                check("clock", false, Severity::Warning, "correct it"),
                check("broker", false, Severity::Error, "start it"),
                check("index timers", false, Severity::Info, ""),
            ],
        };
        assert_eq!(
            lines(&report, &terminal(80)),
            [
                "ok       store: found␛",
                "warning  clock: found␛",
                "         → correct it",
                "error    broker: found␛",
                "         → start it",
                "note     index timers: found␛",
            ]
        );
    }
}
