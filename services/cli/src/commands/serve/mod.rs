//! Commands that run a server process.

pub mod api;
pub mod dev;
pub mod scheduler;
pub mod test_server;
pub mod worker;

use crate::exit::Exit;
use crate::failure::CliError;

/// The commands of this group.
#[derive(clap::Subcommand, Debug)]
pub enum ServeCommand {
    /// Start a local development server with a web console and a worker
    Dev(dev::DevArgs),
    /// Start the HTTP API server (requires Redis and RabbitMQ)
    Api(api::ApiArgs),
    /// Start a scheduler for timers, retries, crash recovery and AMQP submissions
    Scheduler(scheduler::SchedulerArgs),
    /// Start a worker for the built-in `exec` and `http` handlers
    Worker(worker::WorkerArgs),
    /// Serve the SDKs' test kits on standard input and output, in memory and in virtual time
    TestServer(test_server::TestServerArgs),
}

/// Runs a server until it ends.
pub async fn execute(command: ServeCommand) -> Result<Exit, CliError> {
    match command {
        ServeCommand::Dev(args) => dev::execute(args).await,
        ServeCommand::Api(args) => api::execute(args).await,
        ServeCommand::Scheduler(args) => scheduler::execute(args).await,
        ServeCommand::Worker(args) => worker::execute(args).await,
        ServeCommand::TestServer(_) => test_server::execute().await,
    }
}
