//! Runs the user's worker in a process group that cannot outlive this process.
//!
//! A group covers the children of wrappers such as `npm run` and `uv run`. Its leader is a
//! watchdog that kills the group when its input closes, which also happens after `kill -9`.

use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{env, io};

use rustix::process::{Pid, Signal, kill_process_group};
use standfast_worker::handlers::exec::start_unrelated_group;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Prints a line once it ignores the signals that are meant for the worker.
const WATCHDOG: &str = "trap '' HUP INT TERM; echo; read -r _; kill -s KILL 0";
/// How long running steps may continue after the first SIGTERM. Short, because a user is waiting.
const FINISH_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long to wait after the second SIGTERM, which makes an SDK hand back its attempts.
const HAND_BACK_WAIT_MAX: Duration = Duration::from_secs(5);

/// Points a worker at a server on the loopback interface.
pub fn connect_to(command: &mut Command, url: &str, token: &str) {
    // These replace inherited values, which may point to a production server.
    command.env("STANDFAST_URL", url).env("STANDFAST_TOKEN", token);
    if env::var_os("PYTHONUNBUFFERED").is_none() {
        command.env("PYTHONUNBUFFERED", "1");
    }
    // A proxy could not reach the server, and must not see its token.
    let direct = match env::var("no_proxy").or_else(|_| env::var("NO_PROXY")) {
        Ok(hosts) if hosts == "*" => hosts,
        Ok(hosts) if !hosts.is_empty() => format!("{hosts},127.0.0.1"),
        Ok(_) | Err(_) => "127.0.0.1".to_owned(),
    };
    command.env("no_proxy", &direct).env("NO_PROXY", &direct);
}

/// A running worker. Dropping it kills its process group.
pub struct WorkerProcess {
    worker: Child,
    /// Until it is reaped, the group's ID cannot be reused.
    watchdog: Child,
    group: Pid,
    /// The peer of the worker's standard input. Reaches EOF once every process that inherited
    /// the input has exited, so it also tracks a worker whose wrapper exits first.
    input: UnixStream,
}

impl WorkerProcess {
    /// Starts the command with an empty standard input.
    pub async fn start(mut command: Command) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", WATCHDOG]).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut watchdog = start_unrelated_group(&mut shell)?;
        let group = watchdog.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let (Some(group), Some(mut ready)) = (group, watchdog.stdout.take()) else {
            return Err(io::Error::other("the watchdog process exited"));
        };
        ready.read_u8().await?;

        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.shutdown(Shutdown::Write)?;
        ours.set_nonblocking(true)?;
        let input = UnixStream::from_std(ours)?;
        command.stdin(OwnedFd::from(theirs)).process_group(group.as_raw_nonzero().get());
        let worker = command.kill_on_drop(true).spawn()?;
        Ok(Self { worker, watchdog, group, input })
    }

    /// Waits for the command to exit. Cancel safe.
    pub async fn exited(&mut self) -> io::Result<ExitStatus> {
        self.worker.wait().await
    }

    /// Stops the worker gracefully, and then kills what is left of its group.
    pub async fn stop(mut self) {
        for limit in [FINISH_WAIT_MAX, HAND_BACK_WAIT_MAX] {
            self.signal(Signal::TERM);
            if timeout(limit, self.all_exited()).await.is_ok() {
                break;
            }
        }
        self.signal(Signal::KILL);
        // Errors mean that the process is already gone.
        let _ = self.worker.kill().await;
        let _ = self.watchdog.wait().await;
    }

    async fn all_exited(&mut self) {
        let _ = self.worker.wait().await;
        let _ = tokio::io::copy(&mut self.input, &mut tokio::io::sink()).await;
    }

    fn signal(&self, signal: Signal) {
        // Fails only if the group is empty.
        let _ = kill_process_group(self.group, signal);
    }
}
