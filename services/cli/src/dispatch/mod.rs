//! Starts the runtime and dispatches to the selected subcommand.

use std::time::Duration;

use crate::args::{self, CliCommand};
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
use crate::commands::serve;
use crate::commands::start::{function, init, plan, result, run, submit};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;

/// How long to wait for blocked threads at exit.
const SHUTDOWN_MAX: Duration = Duration::from_secs(2);

/// Runs a command and returns its exit code.
pub fn execute(command: CliCommand) -> Exit {
    run_to_end(command).unwrap_or_else(|failure| {
        failure.to_lines().iter().for_each(|line| output::note(line));
        failure.exit
    })
}

fn run_to_end(command: CliCommand) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::new(format!("failed to start: {error}")))?;
    let result = runtime.block_on(dispatch(command));
    // Cancels remaining tasks and closes the store, even if a thread is blocked.
    runtime.shutdown_timeout(SHUTDOWN_MAX);
    result
}

/// Prints a usage error or the requested help.
pub fn refuse(error: &clap::Error) -> Exit {
    // Ignore a closed pipe.
    let _ = error.print();
    Exit::of_parsing(error)
}

async fn dispatch(command: CliCommand) -> Result<Exit, CliError> {
    match command {
        CliCommand::Init(args) => init::execute(&args),
        CliCommand::Start(args) => interruptible(function::execute(args)).await,
        CliCommand::Run(args) => run::execute(args).await,
        CliCommand::Submit(args) => interruptible(submit::execute(args)).await,
        CliCommand::Result(args) => interruptible(result::execute(args)).await,
        CliCommand::Plan(args) => plan::execute(args),
        CliCommand::Help(args) => help::execute(&args, args::command_with_help(args.all)),
        CliCommand::Completions(args) => completions::execute(&args, args::command()),
        CliCommand::Status(args) => interruptible(status::execute(args)).await,
        CliCommand::Retry(args) => interruptible(retry::execute(args)).await,
        CliCommand::List(args) => interruptible(list::execute(args)).await,
        CliCommand::Inbox(args) => interruptible(inbox::execute(args)).await,
        CliCommand::Queues(args) => interruptible(queues::execute(args)).await,
        CliCommand::Workers(args) => interruptible(workers::execute(args)).await,
        CliCommand::Check(args) => interruptible(check::execute(args)).await,
        CliCommand::Cost(args) => interruptible(cost::execute(args)).await,
        CliCommand::Report(args) => interruptible(report::execute(args)).await,
        CliCommand::Explain(args) => interruptible(explain::execute(args)).await,
        CliCommand::Steps(args) => interruptible(steps::execute(args)).await,
        CliCommand::Children(args) => interruptible(children::execute(args)).await,
        CliCommand::Events(args) => interruptible(events::execute(args)).await,
        CliCommand::Effects(args) => interruptible(effects::execute(args)).await,
        CliCommand::Logs(args) => interruptible(logs::execute(args)).await,
        CliCommand::Artifacts(args) => interruptible(artifacts::execute(args)).await,
        CliCommand::Approve(args) => interruptible(approve::approve(args)).await,
        CliCommand::Reject(args) => interruptible(approve::reject(args)).await,
        CliCommand::Answer(args) => interruptible(answer::execute(args)).await,
        CliCommand::Escalate(args) => interruptible(escalate::execute(args)).await,
        CliCommand::Take(args) => interruptible(take::take(args)).await,
        CliCommand::Settle(args) => interruptible(take::settle(args)).await,
        CliCommand::Rewind(args) => interruptible(rewind::execute(args)).await,
        CliCommand::Checkpoints(args) => interruptible(checkpoints::execute(args)).await,
        CliCommand::Correct(args) => interruptible(correct::execute(args)).await,
        CliCommand::Fork(args) => interruptible(fork::execute(args)).await,
        CliCommand::Amend(args) => interruptible(amend::execute(args)).await,
        CliCommand::Lease(args) => interruptible(lease::execute(args)).await,
        CliCommand::Signal(args) => interruptible(signal::execute(args)).await,
        CliCommand::Signals(args) => interruptible(signals::execute(args)).await,
        CliCommand::Conversation(args) => interruptible(conversation::execute(args)).await,
        CliCommand::Standing(args) => interruptible(standing::execute(args)).await,
        CliCommand::Source(args) => interruptible(source::execute(args)).await,
        CliCommand::Attempt(args) => interruptible(attempt::execute(args)).await,
        CliCommand::Pause(args) => interruptible(pause::pause(args)).await,
        CliCommand::Resume(args) => interruptible(pause::resume(args)).await,
        CliCommand::Cancel(it) | CliCommand::Stop(it) => interruptible(stop::execute(it)).await,
        CliCommand::HandOver(args) => interruptible(hand_over::execute(args)).await,
        CliCommand::Verify(args) => interruptible(verify::execute(args)).await,
        CliCommand::Purge(args) => interruptible(purge::execute(args)).await,
        CliCommand::Token(args) => interruptible(token::execute(args)).await,
        CliCommand::Webhook(args) => interruptible(webhook::execute(args)).await,
        CliCommand::Schedule(args) => interruptible(schedule::execute(args)).await,
        CliCommand::Trigger(args) => interruptible(trigger::execute(args)).await,
        CliCommand::Tenant(args) => interruptible(tenant::execute(args)).await,
        CliCommand::Limit(args) => interruptible(limit::execute(args)).await,
        CliCommand::Queue(args) => interruptible(queue::execute(args)).await,
        CliCommand::Dead(args) => interruptible(dead::execute(args)).await,
        CliCommand::Export(args) => interruptible(transfer::export(args)).await,
        CliCommand::Backup(args) => interruptible(backup::backup(args)).await,
        CliCommand::Restore(args) => interruptible(backup::restore(args)).await,
        CliCommand::Recovery(args) => interruptible(recovery::execute(args)).await,
        CliCommand::Import(args) => interruptible(transfer::import(args)).await,
        CliCommand::Doctor(args) => interruptible(doctor::execute(args)).await,
        CliCommand::Serve(command) => serve::execute(command).await,
        CliCommand::Bench(args) => interruptible(bench::execute(args)).await,
        CliCommand::Health(args) => interruptible(health::execute(args)).await,
    }
}

/// Interrupts a command on Ctrl-C. Requests that the server has accepted still take effect.
async fn interruptible(
    command: impl Future<Output = Result<Exit, CliError>>,
) -> Result<Exit, CliError> {
    tokio::select! {
        result = command => result,
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
    }
}
