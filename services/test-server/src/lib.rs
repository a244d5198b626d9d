//! Runs the real engine for the SDKs' test kits: in memory, in virtual time, and over a pipe.
//!
//! Each test gets a namespace, which is a whole installation. Nothing in it runs between two
//! requests, so a test's outcome does not depend on the speed of the machine.

mod answers;
mod call_order;
mod clock;
mod installation;
mod messages;
mod namespace;
mod state;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::sync::Arc;

use standfast_engine::commands::submission::HandlerCatalog;
use standfast_protocol::problem::ProblemKind;

use crate::messages::{Failure, Request, Response};
use crate::namespace::Namespace;

/// The stack that [`serve`] needs. All of the engine runs on the calling thread.
pub const STACK_BYTES: usize = 16 << 20;

/// Answers requests until `input` ends. Must not be called in a Tokio runtime.
pub fn serve(
    mut input: impl BufRead,
    mut output: impl Write,
    handlers: Arc<dyn HandlerCatalog>,
) -> io::Result<()> {
    let mut server = TestServer { namespaces: BTreeMap::new(), handlers };
    while let Some(request) = Request::read(&mut input)? {
        server.respond(&request).write(&mut output)?;
    }
    Ok(())
}

struct TestServer {
    namespaces: BTreeMap<String, Namespace>,
    handlers: Arc<dyn HandlerCatalog>,
}

impl TestServer {
    fn respond(&mut self, request: &Request) -> Response {
        self.route(request).unwrap_or_else(Response::from)
    }

    fn route(&mut self, request: &Request) -> Result<Response, Failure> {
        let name = &request.namespace;
        match request.route() {
            ("PUT", "/test") => {
                let opened = Namespace::open(&request.json()?, self.handlers.clone())?;
                self.namespaces.insert(name.clone(), opened);
                Ok(Response::empty())
            }
            ("DELETE", "/test") => {
                self.namespaces.remove(name);
                Ok(Response::empty())
            }
            _ => match self.namespaces.get(name) {
                Some(namespace) => namespace.respond(request),
                None => {
                    let detail = format!("unknown namespace `{name}`; open it with `PUT /test`");
                    Err(Failure::new(ProblemKind::NotFound, detail))
                }
            },
        }
    }
}
