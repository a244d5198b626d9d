//! Runs the `standfast` binary.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

/// Returns `STANDFAST_TEST_BINARY`, or else the binary in this build's target directory.
pub fn binary_path() -> PathBuf {
    if let Some(path) = std::env::var_os("STANDFAST_TEST_BINARY") {
        return path.into();
    }
    let path = profile_directory().join("standfast");
    assert!(path.exists(), "{} is missing: run `cargo build -p standfast`", path.display());
    path
}

/// Returns the directory of this build's binaries, such as `target/debug`.
pub fn profile_directory() -> PathBuf {
    let executable = std::env::current_exe().unwrap();
    let directory = executable.parent().unwrap();
    // Cargo puts tests in `PROFILE/build/PACKAGE/HASH/out`.
    let depth = if directory.ends_with("out") { 4 } else { 0 };
    directory.ancestors().nth(depth).expect("Cargo has a target directory").to_owned()
}

/// Makes a command with a clean environment and a working directory.
pub fn command(directory: &Path) -> Command {
    let mut command = Command::new(binary_path());
    command.current_dir(directory).env_clear().stdin(Stdio::null());
    for name in ["PATH", "HOME", "LANG", "TMPDIR"] {
        if let Some(value) = std::env::var_os(name) {
            command.env(name, value);
        }
    }
    command
}

/// Runs a command to its end.
pub fn run(directory: &Path, arguments: &[&str]) -> Output {
    command(directory).args(arguments).output().unwrap()
}

/// Runs a command with `--json` to its end; panics unless its code is one of `codes`.
pub fn run_json(directory: &Path, arguments: &[&str], codes: &[i32]) -> Value {
    let output = command(directory).args(arguments).arg("--json").output().unwrap();
    let code = output.status.code();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        code.is_some_and(|code| codes.contains(&code)),
        "{arguments:?} ended with {code:?}\n{text}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {text}"))
}

/// Starts `standfast dev` on a free port and waits until it is ready. It logs to the file `log`.
pub async fn start_dev(directory: &Path, options: &[&str]) -> ChildProcess {
    let mut command = command(directory);
    command.args(["dev", "--listen", "127.0.0.1:0"]).args(options);
    let log = directory.join("log");
    let mut dev = ChildProcess::start(command, &log);
    crate::wait::until("standfast dev to be ready", async || {
        assert_eq!(dev.0.try_wait().unwrap(), None, "{:?}", std::fs::read_to_string(&log));
        directory.join(".standfast/endpoint").exists().then_some(())
    })
    .await;
    dev
}

/// A process that is killed when it is dropped.
pub struct ChildProcess(pub Child);

impl ChildProcess {
    /// Starts a process and appends its output to `log`.
    pub fn start(mut command: Command, log: &Path) -> Self {
        let file = std::fs::File::options().create(true).append(true).open(log).unwrap();
        command.stdout(file.try_clone().unwrap()).stderr(file);
        Self(command.spawn().unwrap())
    }

    /// Kills it with -9.
    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    /// Sends SIGTERM and returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        let pid = self.0.id().to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
        self.0.wait().unwrap().code()
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A seeded random number generator that prints its seed.
pub struct TestRng(u64);

impl TestRng {
    /// Takes the seed from `STANDFAST_TEST_SEED`, else the clock.
    pub fn new() -> Self {
        let clock = || {
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            now.unwrap().as_nanos() as u64
        };
        let given = std::env::var("STANDFAST_TEST_SEED").ok().and_then(|text| text.parse().ok());
        let seed = given.unwrap_or_else(clock);
        println!("STANDFAST_TEST_SEED={seed}");
        Self(seed)
    }

    /// Takes a given seed.
    pub const fn from_seed(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        // SplitMix64, by Steele, Lea and Flood (2014).
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }
}

impl Default for TestRng {
    fn default() -> Self {
        Self::new()
    }
}
