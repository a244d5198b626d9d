//! `standfast test-server`: the engine of the SDKs' test kits.

use std::sync::Arc;

use clap::Args;

use crate::exit::Exit;
use crate::failure::CliError;
use crate::wiring::handlers;

/// The arguments of `standfast test-server`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast test-server < requests

The test kits start it themselves. It exits when its input closes.")]
pub struct TestServerArgs {}

/// Runs until the standard input closes.
pub async fn execute() -> Result<Exit, CliError> {
    let handlers = Arc::new(handlers::built_in("test", false)?);
    let (ended, result) = tokio::sync::oneshot::channel();
    // Each namespace has a runtime of its own, which cannot be nested in this one.
    let serve = move || {
        let (input, output) = (std::io::stdin().lock(), std::io::stdout().lock());
        ended.send(standfast_test_server::serve(input, output, handlers))
    };
    let failure =
        |error: &dyn std::fmt::Display| CliError::new(format!("failed to serve: {error}"));
    let thread = std::thread::Builder::new().stack_size(standfast_test_server::STACK_BYTES);
    thread.spawn(serve).map_err(|error| failure(&error))?;
    result.await.map_err(|_| failure(&"the engine panicked"))?.map_err(|error| failure(&error))?;
    Ok(Exit::Completed)
}
