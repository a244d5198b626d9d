//! `standfast verify`: checks a task's records against its event history, and repairs them.

use clap::Args;
use standfast_protocol::verify::{RepairReport, VerifyFault, VerifyReport};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::show::quantities::count;
use crate::text;

/// The arguments of `standfast verify`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast verify t07-4k9v2mq8r5x1c
  standfast verify t07-4k9v2mq8r5x1c --repair

A repair rebuilds the task's records and index entries from its event history. The replaced records
are backed up in blob storage. Exits with code 1 if any inconsistency remains.")]
pub struct VerifyArgs {
    /// Task ID
    task: String,
    /// Rebuild damaged records and let the task continue; requires the admin role
    #[arg(long)]
    repair: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Verifies or repairs the task. Exits with 1 if inconsistencies remain.
pub async fn execute(args: VerifyArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let idle = connection.embedded.is_some();
    let (client, task) = (&connection.client, args.task.as_str());
    let ok = if args.repair {
        let done = client.repair(task).await?;
        match args.json {
            true => output::json(&done)?,
            false => output::lines(repair_lines(&done))?,
        }
        if idle && !done.restored.is_empty() {
            output::note(&args.server.idle_note(Some(task)));
        }
        done.verified.ok
    } else {
        let report = client.verify(task).await?;
        match args.json {
            true => output::json(&report)?,
            false => output::lines(lines(&report))?,
        }
        if report.faults.iter().any(|fault| fault.repairable) {
            let place = args.server.arguments();
            output::note(&format!("to repair it: standfast verify {task} --repair{place}"));
        }
        report.ok
    };
    connection.close().await;
    Ok(if ok { Exit::Completed } else { Exit::Error })
}

fn repair_lines(done: &RepairReport) -> Vec<String> {
    let restored =
        done.restored.iter().map(|record| format!("✓ restored: {}", text::plain(record)));
    let copies = done.copies.iter();
    let copies = copies.map(|copy| format!("  backup saved as blob {}", text::plain(copy)));
    restored.chain(copies).chain(lines(&done.verified)).collect()
}

fn lines(report: &VerifyReport) -> Vec<String> {
    let events = count(report.events, "event");
    if report.ok {
        return vec![format!("✓ {events}: the hash chain is intact and the records match")];
    }
    let line =
        |fault: &VerifyFault| format!("✗ {}{}", fault_location(fault), text::plain(&fault.message));
    report.faults.iter().map(line).collect()
}

fn fault_location(fault: &VerifyFault) -> String {
    let event = fault.sequence.map(|sequence| format!("event {sequence}: "));
    let record = fault.record.as_deref().map(|record| format!("record {}: ", text::plain(record)));
    format!("{}{}", event.unwrap_or_default(), record.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(sequence: Option<u64>, record: Option<&str>, message: &str) -> VerifyFault {
        let (record, message) = (record.map(ToOwned::to_owned), message.to_owned());
        VerifyFault { sequence, record, message, repairable: false }
    }

    #[test]
    fn each_fault_names_its_event_and_record() {
        let first = fault(Some(12), Some("out/log/1"), "the output of step `log` is missing");
        let faults = vec![first, fault(None, Some("gate"), "it is missing")];
        let report = VerifyReport { ok: false, events: 12, faults };
        let first = "✗ event 12: record out/log/1: the output of step `log` is missing";
        assert_eq!(lines(&report), [first, "✗ record gate: it is missing"]);
        let report = VerifyReport { ok: true, events: 1, faults: Vec::new() };
        assert!(lines(&report)[0].starts_with("✓ 1 event: "));
    }

    #[test]
    fn a_repair_says_what_it_restored_and_where_the_copy_is() {
        let verified = VerifyReport { ok: true, events: 3, faults: Vec::new() };
        let (restored, copies) = (vec!["gate".to_owned()], vec!["t1/ab".to_owned()]);
        let lines = repair_lines(&RepairReport { restored, copies, verified });
        assert_eq!(lines[..2], ["✓ restored: gate", "  backup saved as blob t1/ab"]);
        assert!(lines[2].starts_with("✓ 3 events: "));
    }
}
