//! What `start` and `submit` do with a new task: print its ID, or wait for its outcome.

use standfast_protocol::tasks::SubmitResponse;
use standfast_sdk::Client;

use crate::connect::ServerArgs;
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::progress::{self, FollowOptions, FollowResult, ProgressDisplay, Prompts};

/// How `--wait` behaves.
pub struct WaitOptions<'a> {
    /// The connection flags, for suggested commands.
    pub server: &'a ServerArgs,
    /// Whether to print JSON instead of progress.
    pub json: bool,
    /// Whether to keep waiting for a task that needs outside action.
    pub for_people: bool,
}

/// Prints the task's ID, and its state on standard error.
pub fn print(submitted: &SubmitResponse, server: &ServerArgs, json: bool) -> Result<(), CliError> {
    if json {
        return output::json(submitted);
    }
    output::line(&submitted.id)?;
    let outcome = if submitted.created { "accepted" } else { "already exists" };
    let (id, state) = (&submitted.id, submitted.state);
    output::note(&format!("{outcome}, {state}; see: standfast explain {id}{}", server.arguments()));
    Ok(())
}

/// Shows a task's progress until it ends or needs outside action.
pub async fn follow(
    client: &Client,
    task: &str,
    is_new: bool,
    options: &WaitOptions<'_>,
) -> Result<FollowResult, CliError> {
    let style = OutputStyle::for_stdout();
    let prompts = Prompts::of_terminal(&style, options.json);
    let watch =
        FollowOptions { client, task, is_new, wait_for_people: options.for_people, prompts, style };
    let explain = format!("standfast explain {task}{}", options.server.arguments());
    let screen = ProgressDisplay::of(&style, options.json);
    for line in progress::head(&client.get(task).await?, &format!("details: {explain}"), &style) {
        screen.settled(&line)?;
    }
    tokio::select! {
        ended = progress::follow(&watch, &screen) => ended,
        _ = tokio::signal::ctrl_c() => {
            screen.finish();
            output::note(&format!("the task continues; see: {explain}"));
            Err(CliError::silent(Exit::Interrupted))
        }
    }
}

/// Prints the result, the failure or what the task waits for, and returns the exit code.
pub fn print_outcome(ended: &FollowResult, options: &WaitOptions<'_>) -> Result<Exit, CliError> {
    if options.json {
        output::json(&ended.to_json())?;
    } else {
        let style = OutputStyle::for_stdout();
        output::line(&ended.summary(&style))?;
        output::lines(ended.reasons(&options.server.arguments(), None, &style))?;
    }
    Ok(ended.exit)
}
