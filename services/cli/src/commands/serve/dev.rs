//! `standfast dev`: runs the API, a scheduler and a worker in one process, and optionally
//! supervises the user's own worker.

mod edits;
mod file_watcher;
mod loop_guard;
mod mismatches;
mod sources;
mod supervisor;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use self::supervisor::{Supervisor, SupervisorArgs};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::wiring::embedded::{self, EmbeddedArgs};
use crate::wiring::logging::{self, LogArgs};
use crate::wiring::processes::listen;
use crate::wiring::signals::Interrupts;
use crate::wiring::stores::DATA_DEFAULT;
use crate::wiring::web::WebArgs;

/// Wrappers such as `npx` forward Ctrl-C, so one key press can arrive as two signals.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(250);

/// The arguments of `standfast dev`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast dev -- python app.py                         # the server and your worker
  standfast dev
  standfast submit examples/release-notes.yaml --wait    # in another terminal

Commands that use the same data directory connect to this server automatically. Other clients need a
token: the console's sign-in link and the file `endpoint` in the data directory have one, which is
valid until the server stops.

The worker receives STANDFAST_URL and STANDFAST_TOKEN. It restarts when it crashes, and when a
source file or .env file under the current directory changes. Hidden directories, virtual
environments, node_modules and caches are not watched.")]
pub struct DevArgs {
    /// Loopback address for the API and the web console
    #[arg(long, env = "STANDFAST_LISTEN", value_name = "[HOST:]PORT", hide_env_values = true)]
    #[arg(default_value = "127.0.0.1:8080", value_parser = crate::values::address)]
    listen: SocketAddr,
    /// Data directory
    #[arg(long, env = "STANDFAST_DATA", value_name = "DIR", hide_env_values = true)]
    #[arg(default_value = DATA_DEFAULT)]
    data: PathBuf,
    #[command(flatten)]
    work: EmbeddedArgs,
    #[command(flatten)]
    web: WebArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    worker: SupervisorArgs,
}

/// Serves the data directory until shutdown.
pub async fn execute(args: DevArgs) -> Result<Exit, CliError> {
    if !args.listen.ip().is_loopback() {
        let message = format!("--listen {} is not a loopback address", args.listen);
        let advice = "use 127.0.0.1, or run `standfast api` to accept remote connections";
        return Err(CliError::usage(message).and(advice));
    }
    let supervisor = Supervisor::new(args.worker, &args.data)?;
    logging::start(&args.log)?;
    let mut interrupts = Interrupts::listen()?;
    let listener: TcpListener = listen(args.listen).await?;
    let address = listener.local_addr().unwrap_or(args.listen); // port 0 is any that is free
    let mut web = standfast_api::WebSettings::from(args.web);
    web.public_url.get_or_insert_with(|| format!("http://{address}"));
    let embedded = embedded::work(&args.data, args.work, Some((listener, web))).await?;
    let data = args.data.display();
    let token = match args.log.is_structured() {
        true => format!("TOKEN, with the token in {data}/endpoint"),
        false => embedded.endpoint().token.clone(),
    };
    // Browsers do not send a fragment, so the token appears in no access log.
    output::note(&format!(
        "console and API at http://{address} · data in {data} · press Ctrl-C to stop\n\
         sign in to the console: http://{address}/#token={token}"
    ));
    let shutdown = CancellationToken::new();
    let serve = async {
        // The server outlives the worker, which needs it to hand back its attempts.
        let supervised = match supervisor {
            Some(supervisor) => tokio::select! {
                result = supervisor.run(embedded.endpoint(), &shutdown) => result,
                () = mismatches::report(embedded.endpoint()) => Ok(()),
            },
            None => {
                shutdown.cancelled().await;
                Ok(())
            }
        };
        embedded.close().await;
        supervised.map(|()| Exit::Completed)
    };
    let forced = async {
        interrupts.next().await;
        output::note("shutting down and requeueing running steps; press Ctrl-C again to force");
        shutdown.cancel();
        let first = Instant::now();
        while first.elapsed() < DUPLICATE_SIGNAL_WINDOW {
            interrupts.next().await;
        }
    };
    tokio::select! {
        result = serve => result,
        () = forced => Ok(Exit::Interrupted),
    }
}
