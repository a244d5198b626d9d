//! What `start` and `submit` do with a new task: print its ID, or wait for its outcome.

use std::time::Duration;

use standfast_protocol::tasks::SubmitResponse;
use standfast_sdk::Client;

use crate::commands::control::continuation::next_to_follow;
use crate::connect::{ServerArgs, WAIT_RETRY_TIMEOUT, connect_to};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::progress::{self, FollowOptions, FollowResult, ProgressDisplay, Prompts};
use crate::wiring::endpoint;

const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(250);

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

/// Shows the progress of a task and its continuations until they end or need outside action.
pub async fn follow(
    client: &mut Client,
    task: &str,
    is_new: bool,
    options: &WaitOptions<'_>,
) -> Result<FollowResult, CliError> {
    let mut task = task.to_owned();
    loop {
        let ended = follow_generation(client, &task, is_new, options).await?;
        match next_to_follow(client, &task, &ended.result.output).await {
            Some(next) => task = next,
            None => return Ok(ended),
        }
    }
}

/// Survives a restart of the server, after which `client` is connected to the new one.
async fn follow_generation(
    client: &mut Client,
    task: &str,
    mut is_new: bool,
    options: &WaitOptions<'_>,
) -> Result<FollowResult, CliError> {
    let server = options.server;
    if server.url.is_some() {
        let client = client.clone().retry_timeout(WAIT_RETRY_TIMEOUT);
        return follow_on(&client, task, is_new, options).await;
    }
    // A local server has a new address and token after each start.
    let pid = async || endpoint::find_answering(&server.data).await.map(|endpoint| endpoint.pid);
    loop {
        let before = pid().await;
        match follow_on(client, task, is_new, options).await {
            Err(error)
                if error.exit == Exit::Error && (before.is_none() || pid().await != before) =>
            {
                output::note("the server has stopped; waiting for it to restart");
                *client = reconnect(server).await.ok_or(error)??;
                is_new = false;
            }
            result => return result,
        }
    }
}

/// Returns `None` if no server starts in time.
async fn reconnect(server: &ServerArgs) -> Option<Result<Client, CliError>> {
    let restarted = async {
        loop {
            match endpoint::find_answering(&server.data).await {
                Some(endpoint) => return endpoint,
                None => tokio::time::sleep(RESTART_POLL_INTERVAL).await,
            }
        }
    };
    let endpoint = tokio::time::timeout(WAIT_RETRY_TIMEOUT, restarted).await.ok()?;
    Some(
        connect_to(&endpoint, server.acting_as.as_ref(), None)
            .and_then(|it| server.configure(it.client)),
    )
}

async fn follow_on(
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
