//! The built-in handlers.

use std::sync::Arc;

use standfast_worker::BuiltinHandlers;
use standfast_worker::handlers::Handler;
use standfast_worker::handlers::exec::{ExecHandler, ExecSettings};
use standfast_worker::handlers::http::HttpHandler;

use crate::failure::CliError;

/// Creates the built-in handlers. `home_id` tags their processes, so that orphans can be found
/// after a crash.
pub fn built_in(home_id: &str, allow_private_addresses: bool) -> Result<BuiltinHandlers, CliError> {
    let exec: Arc<dyn Handler> = Arc::new(ExecHandler::new(ExecSettings::new(home_id)));
    let http = HttpHandler::new(allow_private_addresses)
        .map_err(|error| CliError::new(format!("failed to make an HTTP client: {error}")))?;
    Ok(BuiltinHandlers::new([exec, Arc::new(http)]))
}
