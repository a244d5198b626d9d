//! Runs the example Python worker with a handler supplied by the test.

use serde_json::Value;
use standfast_tests::binary::ChildProcess;
use standfast_tests::processes::{ServiceInstallation, examples_directory, python_with_pika};
use standfast_tests::wait;

/// Starts the worker with `shout` as the body of its handler.
pub fn python_worker(
    own: &ServiceInstallation,
    token: &str,
    name: &str,
    shout: &str,
) -> ChildProcess {
    let script = own.path().join(format!("{name}.py"));
    let folder = examples_directory().join("python").display().to_string();
    let text = format!(
        "import sys, os, time\nsys.path.insert(0, {folder:?})\nimport worker\n\
         from worker import Cancelled, Permanent, RateLimited\n\
         def shout(text_input, attempt):\n{shout}\n\
         worker.HANDLERS['shout'] = shout\nsys.exit(worker.main())\n"
    );
    std::fs::write(&script, text).unwrap();
    let mut command = python_with_pika();
    command.arg(&script).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env("STANDFAST_URL", own.url()).env("STANDFAST_TOKEN", token);
    ChildProcess::start(command, &own.path().join(format!("{name}.log")))
}

/// Submits a plan as soon as the handler is known.
pub async fn submit(own: &ServiceInstallation, plan: Value) -> String {
    let client = own.client();
    wait::until("the handler to be announced", async || {
        client.submit(plan.clone()).await.ok().map(|submitted| submitted.id)
    })
    .await
}
