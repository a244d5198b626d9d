//! A `standfast dev` process, and Rust SDK workers that run inside the test.

use std::num::ParseIntError;
use std::path::Path;

use serde_json::{Value, json};
use standfast_sdk::{Client, Context, Error, HandlerError, Worker};
use standfast_tests::binary::{self, ChildProcess};
use standfast_tests::wait::{self, WAIT_MAX};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

pub struct Dev {
    pub url: String,
    pub token: String,
    pub client: Client,
    _process: ChildProcess,
    directory: tempfile::TempDir,
}

impl Dev {
    pub async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let _process = binary::start_dev(directory.path(), &[]).await;
        let bytes = std::fs::read(directory.path().join(".standfast/endpoint")).unwrap();
        let endpoint: Value = serde_json::from_slice(&bytes).unwrap();
        let [url, token] = ["url", "token"].map(|name| endpoint[name].as_str().unwrap().to_owned());
        Self { client: Client::new(&url, &token).unwrap(), url, token, _process, directory }
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns a worker with the handlers `echo` and `parse`.
    pub fn worker(&self) -> Worker {
        worker(&self.url, &self.token)
    }
}

pub fn worker(url: &str, token: &str) -> Worker {
    let echo = |_, input: Value| async { Ok(input) };
    Worker::connect(url, token).unwrap().handler("echo", echo).handler("parse", parse)
}

#[derive(Debug)]
struct BadAmount(ParseIntError);

impl std::fmt::Display for BadAmount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("bad amount")
    }
}

impl std::error::Error for BadAmount {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

async fn parse(context: Context, text: String) -> Result<i64, HandlerError> {
    context.log(format!("parsing {text}"));
    Ok(text.parse().map_err(BadAmount)?)
}

/// Returns a plan that calls a handler once.
pub fn plan(handler: &str, input: impl Into<Value>) -> Value {
    json!({ "kind": handler, "steps": [
        { "id": "main", "uses": handler, "args": input.into(), "retry": { "max_attempts": 1 } },
    ]})
}

/// Returns a plan whose result is the payload of the signal `go`.
pub fn signal_plan() -> Value {
    json!({ "kind": "wait", "steps": [{ "id": "go", "uses": "signal", "with": { "name": "go" } }] })
}

pub struct Running {
    stop: oneshot::Sender<()>,
    task: AbortOnDropHandle<Result<(), Error>>,
}

impl Running {
    /// Starts a worker and waits until it is listed under this process's ID.
    pub async fn start(worker: Worker, client: &Client) -> Self {
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(worker.run_until(async { stopped.await.unwrap_or_default() }));
        wait::until("the worker's announcement", async || {
            let workers = client.workers().await.unwrap().workers;
            workers.into_iter().find(|worker| worker.pid == Some(std::process::id()))
        })
        .await;
        Self { stop, task: AbortOnDropHandle::new(task) }
    }

    pub async fn stop(self) {
        drop(self.stop);
        tokio::time::timeout(WAIT_MAX, self.task).await.unwrap().unwrap().unwrap();
    }
}
