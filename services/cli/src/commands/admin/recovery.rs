//! `standfast recovery`: shows and ends recovery mode.

use clap::{Args, Subcommand};
use standfast_protocol::recovery::{RecoveryRequest, RecoveryView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::show::quantities::count;
use crate::{confirm, output};

/// The arguments of `standfast recovery`.
#[derive(Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  standfast recovery
  standfast recovery finish

After the store has gone back in time, side effects and schedules wait until you run `finish`."
)]
pub struct RecoveryArgs {
    #[command(subcommand)]
    command: Option<RecoveryCommand>,
    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(Args, Debug)]
struct SharedArgs {
    /// Print JSON, which also lists the effects that are known to have happened
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum RecoveryCommand {
    /// Let side effects and schedules continue
    Finish {
        /// Accept that the recovery log is incomplete, so that side effects may be repeated
        #[arg(long)]
        without_log: bool,
        /// Skip confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        shared: SharedArgs,
    },
    /// Forget effects, so that a step which reaches one sends it
    Dismiss {
        /// The keys that `standfast recovery` lists
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        shared: SharedArgs,
    },
}

/// Runs the subcommand, and shows the state afterwards.
pub async fn execute(args: RecoveryArgs) -> Result<Exit, CliError> {
    let (mut request, mut must_ask) = (RecoveryRequest::default(), false);
    let shared = match args.command {
        None => args.shared,
        Some(RecoveryCommand::Finish { without_log, yes, shared }) => {
            (request.finish, request.without_log, must_ask) = (true, without_log, !yes);
            shared
        }
        Some(RecoveryCommand::Dismiss { keys, shared }) => {
            request.dismiss = keys;
            shared
        }
    };
    let connection = connect(&shared.server, IfMissing::Refuse).await?;
    let mut view = connection.client.recovery().await?;
    if must_ask && view.active {
        lines(&view).iter().for_each(|line| output::note(line));
        request.finish = confirm::ask("Let side effects and schedules continue?", "add --yes")?;
    }
    if request.finish || !request.dismiss.is_empty() {
        view = connection.client.change_recovery(&request).await?;
    }
    connection.close().await;
    match shared.json {
        true => output::json(&view)?,
        false => output::lines(lines(&view))?,
    }
    Ok(Exit::Completed)
}

fn lines(view: &RecoveryView) -> Vec<String> {
    let mut lines = vec!["Recovery mode is off.".to_owned()];
    if let (true, Some(cause), Some(since)) = (view.active, &view.cause, &view.since) {
        let log = match (view.reapplying, view.log_complete) {
            (true, _) => "The recovery log is still being reapplied.",
            (false, true) => "Cancellations and revocations have been reapplied.",
            (false, false) => {
                "The recovery log does not reach back that far. Check all later side effects, \
                 cancellations and revocations manually."
            }
        };
        lines = vec![
            format!("Recovery mode is on: {cause}."),
            format!("Changes after {since} may be lost."),
            log.to_owned(),
        ];
    }
    let effects = |number: usize| count(number as u64, "effect");
    if !view.sent.is_empty() {
        lines.push(format!(
            "Sent: {} that no step has accounted for (--json lists them). A step with another key \
             or request is held: standfast list --waiting uncertain_effect",
            effects(view.sent.len())
        ));
    }
    if !view.uncertain.is_empty() {
        lines.push(format!(
            "Uncertain: {}. A step that reaches one is held for you:",
            effects(view.uncertain.len())
        ));
        lines.extend(
            view.uncertain.iter().map(|it| format!("  {}  {}  {}", it.at, it.handler, it.key)),
        );
    }
    lines.extend(view.active.then(|| "To continue: standfast recovery finish".to_owned()));
    lines
}
