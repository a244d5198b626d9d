//! `standfast check`: replays the open tasks against the user's code, and changes nothing.
//!
//! The user's worker runs as usual, but connects to a stand-in server in this process. That gives
//! it only functions, and has the real server decide their requests without storing them.

mod report;
mod trials;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::process::Stdio;
use std::sync::Arc;

use clap::Args;
use standfast_api::stand_in;
use standfast_sdk::Client;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::net::unix::pipe;
use tokio::process::Command;

use self::report::Report;
use self::trials::Trials;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::show::quantities;
use crate::wiring::worker_process::{WorkerProcess, connect_to};
use crate::{output, text};

/// The lines of the worker's output that an error shows.
const OUTPUT_LINES_MAX: usize = 20;

/// The arguments of `standfast check`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast check -- python app.py
  standfast check --build v41 --json -- node dist/worker.js

Starts your worker and lets it replay each open task up to its next call. No step runs, and no task
changes. The token must be able to see all tasks.

The exit code is 0 if the code can replay all tasks on its queues, and 2 if not.")]
pub struct CheckArgs {
    /// Only the tasks that are on this build
    #[arg(long)]
    build: Option<String>,
    /// Skip this function, such as one of another application on the same queue; may be repeated
    #[arg(long, value_name = "FUNCTION")]
    ignore: Vec<String>,
    /// Show the worker's output
    #[arg(long, short)]
    verbose: bool,
    /// Print JSON, with every incompatible task
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
    /// Command that runs your worker, after --
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs the check and prints its report.
pub async fn execute(args: CheckArgs) -> Result<Exit, CliError> {
    // The code has to replay the real values.
    let server = ServerArgs { reveal: true, ..args.server.clone() };
    let connection = connect(&server, IfMissing::Refuse).await?;
    let report = check(&connection.client, &args).await;
    connection.close().await;
    let report = report?;
    match args.json {
        true => output::json(&report)?,
        false => output::lines(report.lines())?,
    }
    Ok(if report.incompatible.is_empty() { Exit::Completed } else { Exit::Failed })
}

async fn check(client: &Client, args: &CheckArgs) -> Result<Report, CliError> {
    let mut open = client.open_functions(args.build.as_deref()).await?;
    if open.hidden > 0 {
        let hidden = quantities::count(open.hidden.into(), "open task");
        return Err(CliError::new(format!("the token may not see {hidden}"))
            .and("use an admin token, or one that is among the `viewers` of every task"));
    }
    if let Some(build) = args.build.as_ref().filter(|_| open.functions.is_empty())
        && client.builds().await?.builds.iter().all(|it| it.build != *build)
    {
        return Err(CliError::new(format!("build `{build}` has neither workers nor open tasks"))
            .and("to list the builds: standfast workers"));
    }
    open.functions.retain(|it| !args.ignore.contains(&it.function));
    let trials = Arc::new(Trials::new(client.clone(), open.functions));
    run_worker(&trials, args).await?;
    Ok(trials.report(&client.workers().await?.workers))
}

/// Runs the user's worker until it has replayed all functions that it defines.
async fn run_worker(trials: &Arc<Trials>, args: &CheckArgs) -> Result<(), CliError> {
    let failed = |error| CliError::new(format!("failed to start the check: {error}"));
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
    let url = format!("http://{}", listener.local_addr().map_err(failed)?);
    let token = uuid::Uuid::new_v4().simple().to_string();
    let server = tokio::spawn(stand_in::serve(listener, trials.clone(), token.clone()));

    let (writer, reader) = pipe::pipe().map_err(failed)?;
    let writer = writer.into_blocking_fd().map_err(failed)?;
    let mut command = Command::new(&args.command[0]);
    command.args(&args.command[1..]).stderr(Stdio::from(writer.try_clone().map_err(failed)?));
    // The SDKs prefer these even to a URL in the code.
    command.stdout(writer).env("STANDFAST_CHECK_URL", &url).env("STANDFAST_CHECK_TOKEN", &token);
    connect_to(&mut command, &url, &token);
    let mut worker = WorkerProcess::start(command).await.map_err(|error| {
        CliError::new(format!("failed to run `{}`: {error}", args.command[0].display()))
            .and("check the command after --")
    })?;
    let output = tokio::spawn(last_lines(reader, args.verbose));

    let result = tokio::select! {
        result = trials.finished() => result,
        status = worker.exited() => {
            let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
            Err(CliError::new(format!("the worker exited before the check was done ({status})")))
        }
    };
    worker.stop().await;
    server.abort();
    match result {
        Err(error) if !args.verbose => {
            Err(error.with_fault_lines(output.await.unwrap_or_default()))
        }
        result => result,
    }
}

/// Reads the worker's output to its end, and returns the last lines.
async fn last_lines(output: pipe::Receiver, is_shown: bool) -> VecDeque<String> {
    let (mut lines, mut last) = (BufReader::new(output).split(b'\n'), VecDeque::new());
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = text::plain(&String::from_utf8_lossy(&line));
        if is_shown {
            output::note(&line);
        }
        last.push_back(line);
        if last.len() > OUTPUT_LINES_MAX {
            last.pop_front();
        }
    }
    last
}
