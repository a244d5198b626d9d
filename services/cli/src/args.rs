//! The subcommands and the top-level help.

#[cfg(test)]
mod reference;
mod synonyms;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::commands::admin::{
    backup, bench, completions, dead, doctor, health, help, limit, purge, queue, recovery, tenant,
    token, transfer, verify, webhook,
};
use crate::commands::automate::{conversation, schedule, trigger};
use crate::commands::control::{
    amend, answer, approve, attempt, correct, escalate, fork, hand_over, lease, pause, retry,
    rewind, signal, source, standing, stop, take,
};
use crate::commands::inspect::{
    artifacts, check, checkpoints, children, cost, effects, events, explain, inbox, list, logs,
    queues, report, signals, status, steps, workers,
};
use crate::commands::serve::ServeCommand;
use crate::commands::start::{function, init, plan, result, run, submit};

/// Durable tasks for long-running agents.
#[derive(Debug, Parser)]
#[command(name = "standfast", version, max_term_width = 100, disable_help_subcommand = true)]
pub struct CliArgs {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: CliCommand,
}

/// The subcommands, implemented in `commands`.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Create a Python or TypeScript project with an example task and a test
    Init(init::InitArgs),
    /// Start a durable function
    Start(function::StartArgs),
    /// Run a plan locally, without a server
    Run(run::RunArgs),
    /// Start a plan, or a batch of plans or functions
    Submit(submit::SubmitArgs),
    /// Wait for a task's result and print it as JSON
    Result(result::ResultArgs),
    /// Validate a plan, or print the plan schema
    Plan(plan::PlanCommandArgs),
    /// Show a task's state, progress and result
    Status(status::StatusArgs),
    /// List tasks, newest first
    List(list::ListArgs),
    /// List the approvals and blocked steps that need your attention
    Inbox(inbox::InboxArgs),
    /// List queues with their backlog, workers and throughput
    Queues(queues::QueuesArgs),
    /// List the workers that are online, and the builds that tasks still need
    Workers(workers::WorkersArgs),
    /// Check that your code can replay all open tasks, before you deploy it
    Check(check::CheckArgs),
    /// Show a task's cost per step
    Cost(cost::CostArgs),
    /// Summarize outcomes and costs by function name or plan `kind`
    Report(report::ReportArgs),
    /// Explain why a task is in its current state and what happens next
    Explain(explain::ExplainArgs),
    /// List a task's steps
    Steps(steps::StepsArgs),
    /// List a task's child tasks
    Children(children::ChildrenArgs),
    /// Show a task's event history
    Events(events::EventsArgs),
    /// List the checkpoints that a task can be rewound to
    Checkpoints(checkpoints::CheckpointsArgs),
    /// List a task's side effects
    Effects(effects::EffectsArgs),
    /// Show the logs of a task's steps
    Logs(logs::LogsArgs),
    /// List a task's artifacts, or download one
    Artifacts(artifacts::ArtifactsArgs),
    /// Review and approve a step
    Approve(approve::ApproveArgs),
    /// Reject a step that is waiting for approval
    Reject(approve::RejectArgs),
    /// Retry the failed steps of a blocked or failed task
    Retry(retry::RetryArgs),
    /// Respond to a waiting or blocked step, for example with input or by skipping it
    Answer(answer::AnswerArgs),
    /// Add an approver to a step
    Escalate(escalate::EscalateArgs),
    /// Take over a step from the workers to complete it manually
    Take(take::TakeArgs),
    /// Complete a step manually by providing its output
    Settle(take::SettleArgs),
    /// Change a task's goal, its deadline, or the input of a step that has not started
    Amend(amend::AmendArgs),
    /// Rerun a task from an earlier step, or rerun failed steps in bulk
    Rewind(rewind::RewindArgs),
    /// Correct an input or output and rerun the steps that depend on it
    Correct(correct::CorrectArgs),
    /// Start a new task from another task's checkpoint
    Fork(fork::ForkArgs),
    /// Send a signal
    Signal(signal::SignalArgs),
    /// List kept signals that are waiting or have expired
    Signals(signals::SignalsArgs),
    /// Send to, inspect and close conversations
    Conversation(conversation::ConversationArgs),
    /// List or revoke a task's standing approvals
    Standing(standing::StandingArgs),
    /// Announce a new version of a data source
    Source(source::SourceArgs),
    /// Show or change a task's budget and permissions
    Lease(lease::LeaseArgs),
    /// Pause a task, letting running steps finish
    Pause(pause::PauseArgs),
    /// Resume a paused task
    Resume(pause::PauseArgs),
    /// Cancel a task, or all tasks that match a filter
    Cancel(stop::StopArgs),
    /// Same as `cancel`
    Stop(stop::StopArgs),
    /// Stop a step's running attempt so that a new one starts
    Attempt(attempt::AttemptArgs),
    /// Transfer a task to another owner
    HandOver(hand_over::HandOverArgs),
    /// Check a task's stored state against its event history, or repair it
    Verify(verify::VerifyArgs),
    /// Permanently delete a finished task, or all that match a filter
    Purge(purge::PurgeArgs),
    /// Start tasks on a cron schedule or at an interval
    Schedule(schedule::ScheduleArgs),
    /// Start or signal tasks with RabbitMQ messages and inbound webhooks
    Trigger(trigger::TriggerArgs),
    /// Show or override concurrency and rate limits
    Limit(limit::LimitArgs),
    /// Show or change a tenant's budget
    Tenant(tenant::TenantArgs),
    /// Pause or resume a queue, or limit its depth
    Queue(queue::QueueArgs),
    /// Create, list and revoke API tokens
    Token(token::TokenArgs),
    /// Manage webhooks for task events
    Webhook(webhook::WebhookArgs),
    /// List, requeue or delete dead-lettered AMQP messages
    Dead(dead::DeadArgs),
    /// Back up a running installation, or verify a backup
    Backup(backup::BackupArgs),
    /// Replace the store with a backup
    Restore(backup::RestoreArgs),
    /// Show or end recovery mode, which follows a restore
    Recovery(recovery::RecoveryArgs),
    /// Copy a stopped installation, with its open tasks, into a directory
    Export(transfer::ExportArgs),
    /// Load an export or a local data directory into Redis
    Import(transfer::ImportArgs),
    /// Diagnose problems with the store, broker and workers
    Doctor(doctor::DoctorArgs),
    /// Benchmark throughput and latency
    Bench(bench::BenchArgs),
    #[command(flatten)]
    Serve(ServeCommand),
    /// Check whether a server process is ready
    Health(health::HealthArgs),
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
    /// Show all commands, the help of one, or the troubleshooting guide
    Help(help::HelpArgs),
}

/// The sections of `help --all`, one for each folder of `commands`.
const GROUPS: &[(&str, &[&str])] = &[
    ("Start", &["init", "start", "run", "submit", "result", "plan"]),
    (
        "Inspect",
        &[
            "status",
            "explain",
            "list",
            "inbox",
            "signals",
            "steps",
            "logs",
            "events",
            "children",
            "effects",
            "checkpoints",
            "artifacts",
            "cost",
            "report",
            "queues",
            "workers",
            "check",
        ],
    ),
    (
        "Control",
        &[
            "approve",
            "reject",
            "retry",
            "cancel",
            "stop",
            "pause",
            "resume",
            "signal",
            "answer",
            "escalate",
            "take",
            "settle",
            "amend",
            "rewind",
            "correct",
            "fork",
            "lease",
            "standing",
            "source",
            "attempt",
            "hand-over",
        ],
    ),
    ("Automate", &["conversation", "schedule", "trigger"]),
    ("Serve", &["dev", "api", "scheduler", "worker", "test-server"]),
    (
        "Admin",
        &[
            "doctor",
            "health",
            "verify",
            "purge",
            "limit",
            "tenant",
            "queue",
            "token",
            "webhook",
            "dead",
            "backup",
            "restore",
            "recovery",
            "export",
            "import",
            "bench",
            "completions",
            "help",
        ],
    ),
];

/// The commands that `--help` lists.
const EVERYDAY: &[(&str, &[&str])] = &[
    ("Develop", &["init", "dev", "check"]),
    ("Start", &["start", "result", "conversation", "schedule"]),
    ("Inspect", &["list", "status", "explain", "steps", "logs", "inbox", "workers", "doctor"]),
    ("Control", &["approve", "reject", "retry", "signal", "rewind", "cancel"]),
];

const EXAMPLES: &str = "\
Examples:
  standfast dev -- python app.py
  standfast start support ticket=\"Order 17 arrived broken\" --wait
  standfast list --state blocked
  standfast explain t07-4k9v2mq8r5x1c";

const MORE: &str = "\
More help:
  standfast help --all              All commands and exit codes
  standfast help COMMAND            A command's options
  standfast help troubleshooting    What to do about an error or a blocked task";

const EXIT_CODES: &str = "\
Exit codes:
  0    Success
  1    Error
  2    The awaited task failed
  3    The awaited task was cancelled
  4    The awaited task is blocked, or needs an approval, input or a signal
  64   Invalid usage
  124  Timed out
  130  Interrupted";

/// Parses the command line.
pub fn parse(words: impl IntoIterator<Item = std::ffi::OsString>) -> clap::error::Result<CliArgs> {
    CliArgs::from_arg_matches(&command().try_get_matches_from(words)?)
}

/// Returns the command definition.
pub fn command() -> clap::Command {
    command_with_help(false)
}

/// Returns the command definition, whose help lists all commands or only the everyday ones.
pub fn command_with_help(lists_all: bool) -> clap::Command {
    let command = synonyms::add(CliArgs::command());
    let (groups, footer) = if lists_all { (GROUPS, EXIT_CODES) } else { (EVERYDAY, MORE) };
    let groups = grouped(&command, groups);
    command
        .help_template(
            "{about-with-newline}\n{usage-heading} {usage}\n{before-help}Options:\n\
         {options}{after-help}",
        )
        .before_help(groups)
        .after_help(format!("{EXAMPLES}\n\n{footer}"))
}

fn grouped(command: &clap::Command, groups: &[(&str, &[&str])]) -> String {
    let mut text = String::new();
    for (group, names) in groups {
        text.push_str(&format!("\n{group}:\n"));
        for name in *names {
            let about = command.find_subcommand(name).and_then(clap::Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            text.push_str(&format!("  {name:<12} {about}\n"));
        }
    }
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::exit::Exit;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    /// Renders help at a fixed width.
    fn help(line: &str) -> String {
        command().term_width(100).try_get_matches_from(words(line)).unwrap_err().to_string()
    }

    #[test]
    fn the_command_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn every_subcommand_is_in_one_group() {
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        let command = command();
        let mut all: Vec<&str> = command.get_subcommands().map(clap::Command::get_name).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn help_groups_match_the_command_folders() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/commands");
        for (group, names) in GROUPS {
            for name in *names {
                let module = match *name {
                    "start" => "function",
                    "reject" => "approve",
                    "cancel" => "stop",
                    "resume" => "pause",
                    "settle" => "take",
                    "restore" => "backup",
                    "export" | "import" => "transfer",
                    other => other,
                };
                let file = format!("{}/{}.rs", group.to_lowercase(), module.replace('-', "_"));
                assert!(root.join(&file).exists(), "{file}");
            }
        }
    }

    #[test]
    fn top_level_help() {
        insta::assert_snapshot!(help("standfast --help"));
    }

    #[test]
    fn flags_with_the_same_meaning_have_the_same_spellings() {
        for line in [
            "cancel t --note why",
            "cancel t --dry-run",
            "answer t skip --reason why",
            "attempt stop t/s --note why",
            "list --function support --older-than 1h",
            "run plan.yaml -y",
            "start support --input a=1 b=2",
            "dev --listen 9000",
            "dev --listen localhost:9000 --admin-addr localhost:9001",
        ] {
            parse(words(&format!("standfast {line}"))).unwrap_or_else(|it| panic!("{line}: {it}"));
        }
    }

    #[test]
    fn every_subcommand_has_help_with_an_example() {
        let command = command();
        for name in command.get_subcommands().map(clap::Command::get_name) {
            let text = help(&format!("standfast {name} --help"));
            assert!(text.contains(&format!("standfast {name}")), "{name}");
            assert!(text.contains("Example"), "{name} has no example");
        }
    }

    #[test]
    fn an_argument_consumed_by_an_optional_flag_value_gets_a_hint() {
        let id = "t07-4k9v2mq8r5x1c";
        for (line, says) in [
            (format!("stop --waiting {id}"), format!("`standfast cancel {id}`")),
            (format!("list --waiting {id}"), format!("`standfast explain {id}`")),
            ("run --resume plan.yaml".to_owned(), "omit --resume to run a plan".to_owned()),
        ] {
            let error = parse(words(&format!("standfast {line}"))).unwrap_err();
            assert_eq!(Exit::of_parsing(&error), Exit::Usage, "{line}");
            assert!(error.to_string().contains(&says), "{line}: {error}");
        }
        for line in [
            "stop --waiting failures".to_owned(),
            "list --waiting".to_owned(),
            format!("run --resume {id}"),
            "run --resume".to_owned(),
        ] {
            assert!(parse(words(&format!("standfast {line}"))).is_ok(), "{line}");
        }
    }

    #[test]
    fn invalid_arguments_are_usage_errors_but_help_is_not() {
        for line in ["standfast", "standfast nothing", "standfast explain", "standfast list --x"] {
            let error = parse(words(line)).unwrap_err();
            assert_eq!(Exit::of_parsing(&error), Exit::Usage, "{line}");
        }
        for line in ["standfast --help", "standfast --version", "standfast run --help"] {
            let error = parse(words(line)).unwrap_err();
            assert_eq!(Exit::of_parsing(&error), Exit::Completed, "{line}");
        }
    }
}
