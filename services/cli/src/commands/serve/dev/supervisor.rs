//! Keeps the user's worker running, and restarts it when its files change.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use std::{env, io};

use clap::Args;
use tokio::process::Command;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::edits::Edits;
use super::sources::Selection;
use crate::failure::CliError;
use crate::output;
use crate::wiring::endpoint::Endpoint;
use crate::wiring::worker_process::{WorkerProcess, connect_to};

/// The delay after a first crash. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// The longest delay. A worker that has run for this long starts again from the shortest.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Options for the user's worker.
#[derive(Args, Debug)]
pub struct SupervisorArgs {
    /// Also restart the worker when this file, or any file in this directory, changes; may be
    /// repeated
    #[arg(long, value_name = "PATH", requires = "command")]
    watch: Vec<PathBuf>,
    /// Do not restart the worker for this file or directory; may be repeated
    #[arg(long, value_name = "PATH", requires = "command")]
    ignore: Vec<PathBuf>,
    /// Do not restart the worker when files change
    #[arg(long, requires = "command", conflicts_with_all = ["watch", "ignore"])]
    no_watch: bool,
    /// Command that runs your worker, after --
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs a worker command.
pub struct Supervisor {
    program: OsString,
    arguments: Vec<OsString>,
    data: PathBuf,
    selection: Option<Selection>,
}

impl Supervisor {
    /// Validates the options. Returns `None` if there is no command.
    pub fn new(args: SupervisorArgs, data: &Path) -> Result<Option<Self>, CliError> {
        let mut arguments = args.command.into_iter();
        let Some(program) = arguments.next() else { return Ok(None) };
        let root = env::current_dir().map_err(|error| {
            CliError::new(format!("failed to read the current directory: {error}"))
        })?;
        // Ignored paths may not exist yet.
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| root.join(path));
        let data = resolve(data);
        let ignored = args.ignore.iter().map(|path| resolve(path)).chain([data.clone()]).collect();
        let included = args.watch.iter().map(|path| {
            let invalid = |error| CliError::usage(format!("--watch {}: {error}", path.display()));
            path.canonicalize().map_err(invalid)
        });
        let included = included.collect::<Result<_, _>>()?;
        let selection = (!args.no_watch).then_some(Selection { root, included, ignored });
        Ok(Some(Self { program, arguments: arguments.collect(), data, selection }))
    }

    /// Runs the worker until shutdown. Fails only if it cannot be started the first time.
    pub async fn run(
        self,
        server: &Endpoint,
        shutdown: &CancellationToken,
    ) -> Result<(), CliError> {
        let watching = shutdown.run_until_cancelled(Edits::watch(self.selection.clone())).await;
        let Some(mut edits) = watching.transpose()? else { return Ok(()) };
        let mut backoff = BACKOFF_MIN;
        let mut has_started = false;
        while !shutdown.is_cancelled() {
            edits.worker_starts();
            let start = Instant::now();
            let (reason, failed) = match self.run_once(server, &mut edits, shutdown).await {
                Ok(None) => {
                    (has_started, backoff) = (true, BACKOFF_MIN);
                    continue;
                }
                Ok(Some(status)) => (format!("the worker exited ({status})"), !status.success()),
                Err(error) => {
                    let reason = format!("failed to run `{}`: {error}", self.program.display());
                    if !has_started {
                        return Err(CliError::new(reason).and("check the command after --"));
                    }
                    (reason, true)
                }
            };
            has_started = true;
            if start.elapsed() >= BACKOFF_MAX {
                backoff = BACKOFF_MIN;
            }
            output::note(&match (failed, edits.is_watching()) {
                (true, _) => format!("{reason}; restarting in {} s", backoff.as_secs()),
                (false, true) => format!("{reason}; waiting for a file to change"),
                (false, false) => format!("{reason}; the server is still running"),
            });
            backoff = tokio::select! {
                () = sleep(backoff), if failed => BACKOFF_MAX.min(backoff * 2),
                () = edits.require_restart() => BACKOFF_MIN,
                () = shutdown.cancelled() => break,
            };
        }
        Ok(())
    }

    /// Returns the worker's exit status, or `None` if it was stopped for an edit or the shutdown.
    async fn run_once(
        &self,
        server: &Endpoint,
        edits: &mut Edits,
        shutdown: &CancellationToken,
    ) -> io::Result<Option<ExitStatus>> {
        let mut worker = WorkerProcess::start(self.command(server)).await?;
        let status = tokio::select! {
            status = worker.exited() => Some(status),
            () = edits.require_restart() => None,
            () = shutdown.cancelled() => None,
        };
        worker.stop().await;
        status.transpose()
    }

    fn command(&self, server: &Endpoint) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).env("STANDFAST_DATA", &self.data);
        connect_to(&mut command, &server.url, &server.token);
        command
    }
}
