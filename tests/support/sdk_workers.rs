//! Starts worker programs that use the Python and TypeScript SDKs.

use std::path::Path;
use std::process::Command;

use crate::processes::python_with_pika;

/// Returns the command that runs a `.py` or `.mjs` worker, given relative to `tests/`.
pub fn sdk_worker(script: &str, url: &str, token: &str) -> Command {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sdks = tests.join("../shared/sdks");
    let mut command = if script.ends_with(".py") {
        let mut python = python_with_pika();
        python.env("PYTHONPATH", sdks.join("python/src")).env("PYTHONDONTWRITEBYTECODE", "1");
        python
    } else {
        let built = sdks.join("typescript/dist/index.js").exists();
        assert!(built, "the TypeScript SDK is not built: run `./tests/run --stage typescript`");
        Command::new("node")
    };
    command.arg(tests.join(script)).env("STANDFAST_URL", url).env("STANDFAST_TOKEN", token);
    command
}
