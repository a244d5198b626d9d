//! `standfast api`: runs the HTTP API server.

use std::net::SocketAddr;

use clap::Args;
use standfast_api::auth::AuthMode;
use standfast_api::serve;

use crate::exit::Exit;
use crate::failure::CliError;
use crate::wiring::claims::ClaimArgs;
use crate::wiring::processes::{InstallationArgs, InstallationProcess, listen};
use crate::wiring::retention::RetainArgs;
use crate::wiring::web::WebArgs;

/// The arguments of `standfast api`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast api --redis redis://127.0.0.1:6379 --amqp amqp://127.0.0.1:5672/%2f \\
      --blobs file:///var/lib/standfast/blobs

Every caller needs a token. Create the first one with the same Redis settings:
  standfast token create --role admin --principal user:NAME")]
pub struct ApiArgs {
    /// Address to listen on
    #[arg(long, env = "STANDFAST_LISTEN", value_name = "[HOST:]PORT", hide_env_values = true)]
    #[arg(default_value = "127.0.0.1:8080", value_parser = crate::values::address)]
    listen: SocketAddr,
    /// Allowed Host header, without the port; may be repeated. By default, authenticated requests
    /// may use any host
    #[arg(long = "public-host", env = "STANDFAST_PUBLIC_HOST", value_name = "HOST")]
    #[arg(hide_env_values = true, value_delimiter = ',')]
    public_hosts: Vec<String>,
    #[command(flatten)]
    web: WebArgs,
    #[command(flatten)]
    retain: RetainArgs,
    #[command(flatten)]
    claim: ClaimArgs,
    #[command(flatten)]
    installation: InstallationArgs,
}

/// Serves until shutdown.
pub async fn execute(args: ApiArgs) -> Result<Exit, CliError> {
    // Submissions are accepted without the broker, so the API does not wait for it.
    let started = InstallationProcess::start(&args.installation, None, false).await?;
    let Some(mut process) = started else { return Ok(Exit::Completed) };
    process.dependencies.claim_length = args.claim.length;
    process.dependencies.retention = args.retain.retain;
    process.dependencies.public_hosts = args.public_hosts;
    process.dependencies.web = args.web.into();
    let loopback = args.listen.ip().is_loopback();
    let listener = listen(args.listen).await?;
    let address = listener.local_addr().unwrap_or(args.listen); // port 0 is any that is free
    let admin = process.start_monitoring().await?;
    let api = process.dependencies.api(AuthMode::Tokens, loopback, admin, process.shutdown.clone());
    tracing::info!(%address, "API listening");
    let served = tokio::select! {
        served = serve(listener, api) => served,
        () = process.force_shutdown.cancelled() => Ok(()),
    };
    served.map_err(|error| CliError::new(format!("failed to serve: {error}")))?;
    Ok(process.wait_for_end().await)
}
