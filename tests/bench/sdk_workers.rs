//! The workers that `--sdks` compares, one for each SDK. Their queues are named like the languages.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use standfast_sdk::{Context, Worker};
use standfast_tests::binary::ChildProcess;
use tokio_util::task::AbortOnDropHandle;

/// The languages; the others are compared with the first.
pub const LANGUAGES: [&str; 3] = ["rust", "python", "typescript"];

/// Fails with what to install if Python or Node.js cannot load its SDK.
pub fn check_interpreters() -> anyhow::Result<()> {
    anyhow::ensure!(
        succeeds(python().args(["-c", "import standfast"])),
        "{} cannot load the Python SDK: install Python 3.10 or newer and run `pip install \
         aiohttp certifi typing-extensions`, or name a Python that has them in \
         STANDFAST_TEST_PYTHON",
        python().get_program().display()
    );
    let built = repository().join("shared/sdks/typescript/dist/index.js");
    anyhow::ensure!(
        succeeds(Command::new("node").args(["-e", "import(process.argv[1])"]).arg(built)),
        "node cannot load the TypeScript SDK: install Node.js 20.3 or newer and run `npm ci && npm \
         run build` in shared/sdks/typescript"
    );
    Ok(())
}

/// Starts the worker of the Rust SDK in this process.
pub fn start_rust_worker(
    url: &str,
    token: &str,
    concurrency: u16,
) -> anyhow::Result<AbortOnDropHandle<()>> {
    let worker = Worker::connect(url, token)?.queue("rust").concurrency(concurrency.into());
    let worker = worker.handler("noop", |_: Context, _: Value| async { Ok(()) });
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        if let Err(error) = worker.run_until(std::future::pending()).await {
            eprintln!("the Rust worker ended: {error}");
        }
    })))
}

/// Starts the workers of the other SDKs; what they complain about is shown.
pub fn start_other_workers(
    url: &str,
    token: &str,
    concurrency: u16,
) -> anyhow::Result<Vec<ChildProcess>> {
    let programs = [(python(), "sdk_worker.py"), (Command::new("node"), "sdk_worker.mjs")];
    let start = |(mut command, program): (Command, &str)| {
        command.arg(repository().join("tests/bench").join(program)).arg(concurrency.to_string());
        command.env("STANDFAST_URL", url).env("STANDFAST_TOKEN", token);
        Ok(ChildProcess(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?))
    };
    programs.into_iter().map(start).collect()
}

fn python() -> Command {
    let program = std::env::var("STANDFAST_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let mut command = Command::new(program);
    command.env("PYTHONPATH", repository().join("shared/sdks/python/src"));
    command
}

fn succeeds(command: &mut Command) -> bool {
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}
