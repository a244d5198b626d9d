//! Runs one attempt of `exec`.
//!
//! ```text
//! resolve secrets ─ start ─┬─ the leader exits ─────────────────────────┬─ SIGKILL ─ report
//!    (the pipes are served ├─ cancelled or timed out ─ SIGTERM ─ grace ─┤
//!     concurrently)        └─ too much output ──────────────────────────┘
//! ```

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures::future::join;
use serde_json::Value;
use standfast_engine::ports::crash;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::super::secrets::{SecretMasker, SecretResolver};
use super::super::{
    HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, LogSink, LogSource,
    ProgressSignal, SecretError, SendOutcome, effect,
};
use super::progress::{Fingerprints, ProgressFiles};
use super::report::{self, CapturedStream, ExitCause, ProgramResult};
use super::tracker::{DATA_DIR_MARK, ProcessTracker};
use super::{ExecInput, ExecSettings};

/// Bytes kept from the tail of standard error. The log receives all of it.
pub(super) const STDERR_BYTES_MAX: usize = 64 * 1024;
/// The subdirectory for the attempt's outcome, progress and temporary files.
const PRIVATE_DIRECTORY: &str = ".standfast";
/// How long to read the pipes after the attempt's processes have exited. Only an escaped process
/// can hold them open.
const PIPES_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often to check during the grace period whether all processes have exited.
const GRACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Used if the worker has no `LANG`. Older versions of macOS lack `C.UTF-8`.
const DEFAULT_LANG: &str = if cfg!(target_os = "macos") { "en_US.UTF-8" } else { "C.UTF-8" };

/// Runs one attempt with a validated input.
pub(super) async fn run<T: ProcessTracker>(
    settings: &ExecSettings,
    job: &HandlerJob,
    input: ExecInput,
) -> HandlerReport {
    let started = Instant::now();
    let (input, masker) = match resolve(job, input) {
        Ok(resolved) => resolved,
        Err(fault) => {
            return HandlerFailure::new(HandlerFailureClass::Permanent, format!("exec: {fault}"))
                .into();
        }
    };
    job.log.hide(masker.clone());
    if job.cancel.is_cancelled() {
        return HandlerFailure::new(
            HandlerFailureClass::Cancelled,
            "exec: cancelled before starting",
        )
        .into();
    }
    let effect = job.effect.as_deref();
    if let Some(report) = effect::request_permission(effect, job.deadline).await {
        return report;
    }
    let private = job.directory.join(PRIVATE_DIRECTORY);
    let progress = ProgressFiles {
        file: private.join("progress"),
        outcome: private.join("outcome.json"),
        masker: masker.clone(),
        progress: job.progress.clone(),
    };
    crash::point("send.before");
    let mut processes = match start::<T>(settings, job, &input, &progress) {
        Ok(started) => started,
        Err(failure) => {
            return HandlerFailure { send_outcome: SendOutcome::NotSent, ..*failure }.into();
        }
    };
    crash::point("send.sent"); // the program may send its effect at any time from here on
    let pipes = ProcessPipes::serve(processes.leader(), &input, job, settings.output_bytes_max);
    let following = AbortOnDropHandle::new(tokio::spawn(progress.clone().follow()));
    let left = job.deadline.saturating_sub(started.elapsed());
    let (exit_cause, status) = wait(processes.leader(), job, left, &pipes.output_exceeded).await;
    match exit_cause {
        ExitCause::Cancelled | ExitCause::TimedOut => {
            terminate(&mut processes, settings.grace).await
        }
        ExitCause::Exit | ExitCause::OutputTooLarge => {}
    }
    if !processes.kill().await {
        job.log.note("some processes of this attempt could not be terminated");
    }
    let (stdout, stderr) = pipes.finish().await;
    drop(following);
    crash::point("send.answered");
    progress.check_files(Fingerprints::default()); // picks up the final progress line
    let result = ProgramResult {
        exit_cause,
        status,
        stdout: stdout.bytes,
        stderr,
        outcome: progress.outcome,
        masker,
    };
    report::report(settings, job, &input, &result)
}

/// Substitutes secrets, before anything is started or written.
fn resolve(job: &HandlerJob, input: ExecInput) -> Result<(ExecInput, SecretMasker), SecretError> {
    let mut resolver = SecretResolver::new(&*job.secrets, &job.literal);
    let mut text = |field, text: &String| resolver.text(field, text).map(|(text, _)| text);
    let command = input.command.iter().map(|it| text("command", it)).collect::<Result<_, _>>()?;
    let env = input.env.iter().map(|(name, value)| Ok((name.clone(), text("env", value)?)));
    let env = env.collect::<Result<_, SecretError>>()?;
    let stdin = input.stdin.as_ref().map(|value| resolver.value("stdin", value)).transpose()?;
    Ok((ExecInput { command, env, stdin, ..input }, resolver.masker()))
}

fn start<T: ProcessTracker>(
    settings: &ExecSettings,
    job: &HandlerJob,
    input: &ExecInput,
    progress: &ProgressFiles,
) -> Result<T, Box<HandlerFailure>> {
    let fail = |class, message: String| Box::new(HandlerFailure::new(class, message));
    let Some((program, arguments)) = input.command.split_first() else {
        return Err(fail(HandlerFailureClass::Permanent, "exec: the command is empty".to_owned()));
    };
    let temporary = job.directory.join(PRIVATE_DIRECTORY).join("tmp");
    std::fs::create_dir_all(&temporary).map_err(|error| {
        fail(HandlerFailureClass::Retryable, format!("exec: the attempt's directory: {error}"))
    })?;
    let directory = job.workspace.as_ref().unwrap_or(&job.directory);
    let program = resolve_program(program, directory);
    let mut command = Command::new(&program);
    command
        .args(arguments)
        .current_dir(directory)
        .env_clear()
        .envs(environment(settings, job, progress, temporary))
        .envs(input.env.iter().map(|(name, value)| (name, value)))
        .stdin(if input.stdin.is_some() { Stdio::piped() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    T::start(&mut command).map_err(|error| {
        let (class, why) = explain_start_error(&error, &program, directory);
        let program = &input.command[0];
        let text = format!("exec: `{program}` could not be started: {why}");
        fail(class, progress.masker.text(&text))
    })
}

/// Resolves a relative path in the attempt's directory. Otherwise, some platforms would resolve it
/// in the worker's.
fn resolve_program(program: &str, directory: &Path) -> PathBuf {
    if program.contains('/') { directory.join(program) } else { PathBuf::from(program) }
}

fn environment(
    settings: &ExecSettings,
    job: &HandlerJob,
    progress: &ProgressFiles,
    temporary: PathBuf,
) -> Vec<(&'static str, OsString)> {
    let own = |name, default: &str| std::env::var_os(name).unwrap_or_else(|| default.into());
    // A variable cannot contain NUL, but the progress of another handler can.
    let last = job.last_details.as_ref().map(|details| details.replace('\0', ""));
    let last = last.map(|details| ("STANDFAST_LAST_DETAILS", OsString::from(details)));
    let effect = job.effect.as_ref();
    let effect = effect.map(|effect| ("STANDFAST_EFFECT_KEY", effect.key.clone().into()));
    let trace = job.traceparent.clone().map(|trace| ("TRACEPARENT", trace.into()));
    let mut variables = vec![
        ("PATH", own("PATH", "/usr/local/bin:/usr/bin:/bin")),
        ("HOME", own("HOME", "/")),
        ("LANG", own("LANG", DEFAULT_LANG)),
        ("TMPDIR", temporary.into()),
        ("STANDFAST_TASK", job.task.clone().into()),
        ("STANDFAST_STEP", job.step.clone().into()),
        ("STANDFAST_ATTEMPT", job.attempt.to_string().into()),
        ("STANDFAST_ROUND", job.round.to_string().into()),
        ("STANDFAST_INPUTS", job.directory.join("inputs").into()),
        ("STANDFAST_OUTCOME", progress.outcome.clone().into()),
        ("STANDFAST_PROGRESS", progress.file.clone().into()),
        (DATA_DIR_MARK, settings.home_id.clone().into()),
    ];
    variables.extend(last);
    variables.extend(effect);
    variables.extend(trace);
    variables
}

/// Explains why a program did not start. "No such file" can refer to the program, its directory,
/// its interpreter or the attempt's directory. Only the last is retryable, because the worker
/// creates a new one for each attempt.
pub(super) fn explain_start_error(
    error: &io::Error,
    program: &Path,
    directory: &Path,
) -> (HandlerFailureClass, String) {
    if !directory.is_dir() {
        return (
            HandlerFailureClass::Retryable,
            format!("the attempt's directory no longer exists: {error}"),
        );
    }
    let class = start_class(error);
    let missing = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
    let folder = program.parent().filter(|folder| !folder.as_os_str().is_empty());
    let why = match folder {
        _ if !missing => error.to_string(),
        None => "it is not in the worker's `PATH`".to_owned(),
        Some(folder) if !folder.is_dir() => {
            format!("directory {} does not exist", folder.display())
        }
        Some(_) if program.exists() => {
            "the file exists, but its interpreter was not found".to_owned()
        }
        Some(folder) => format!("there is no such file in {}", folder.display()),
    };
    (class, why)
}

/// A missing or unusable program is a permanent failure. A shortage of memory, processes or file
/// descriptors is transient.
fn start_class(error: &io::Error) -> HandlerFailureClass {
    let transient = [
        io::ErrorKind::OutOfMemory,
        io::ErrorKind::WouldBlock,
        io::ErrorKind::Interrupted,
        io::ErrorKind::ExecutableFileBusy,
        io::ErrorKind::ResourceBusy,
    ];
    let files = [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE];
    let no_files = files.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()));
    if transient.contains(&error.kind()) || no_files {
        HandlerFailureClass::Retryable
    } else {
        HandlerFailureClass::Permanent
    }
}

async fn wait(
    child: &mut Child,
    job: &HandlerJob,
    left: Duration,
    output_exceeded: &CancellationToken,
) -> (ExitCause, Option<ExitStatus>) {
    tokio::select! {
        // Cancellation and the output limit take precedence over the exit status.
        biased;
        () = job.cancel.cancelled() => (ExitCause::Cancelled, None),
        () = output_exceeded.cancelled() => (ExitCause::OutputTooLarge, None),
        status = child.wait() => (ExitCause::Exit, status.ok()),
        () = sleep(left) => (ExitCause::TimedOut, None),
    }
}

/// Sends SIGTERM, and waits up to `grace` for all processes to exit.
async fn terminate(processes: &mut impl ProcessTracker, grace: Duration) {
    let until = Instant::now() + grace;
    processes.terminate();
    while Instant::now() < until && processes.is_running() {
        sleep(GRACE_POLL_INTERVAL.min(until.saturating_duration_since(Instant::now()))).await;
    }
}

/// The leader's standard streams. Each is served by a task that is aborted on drop.
struct ProcessPipes {
    stdin: Option<AbortOnDropHandle<()>>,
    stdout: Option<AbortOnDropHandle<CapturedStream>>,
    stderr: Option<AbortOnDropHandle<CapturedStream>>,
    output_exceeded: CancellationToken,
    /// Makes the readers return without waiting for EOF.
    stop: CancellationToken,
}

impl ProcessPipes {
    fn serve(child: &mut Child, input: &ExecInput, job: &HandlerJob, bytes_max: usize) -> Self {
        let output_exceeded = CancellationToken::new();
        let stop = CancellationToken::new();
        let stdin = child.stdin.take().zip(input.stdin.as_ref()).map(|(mut pipe, value)| {
            let bytes = match value {
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            AbortOnDropHandle::new(tokio::spawn(async move {
                // A program may exit without reading all of its input.
                let _ = pipe.write_all(bytes.as_bytes()).await;
            }))
        });
        let reader = |source, bytes_max, output_exceeded| PipeReader {
            source,
            log: job.log.clone(),
            progress: job.progress.clone(),
            bytes_max,
            output_exceeded,
            stop: stop.clone(),
        };
        let stdout = child.stdout.take().map(|pipe| {
            let reader = reader(LogSource::Stdout, bytes_max, Some(output_exceeded.clone()));
            AbortOnDropHandle::new(tokio::spawn(reader.read(pipe)))
        });
        let stderr = child.stderr.take().map(|pipe| {
            let reader = reader(LogSource::Stderr, STDERR_BYTES_MAX, None);
            AbortOnDropHandle::new(tokio::spawn(reader.read(pipe)))
        });
        Self { stdin, stdout, stderr, output_exceeded, stop }
    }

    /// Returns standard output and standard error. If a pipe is still open after
    /// [`PIPES_WAIT_MAX`], returns the output so far.
    async fn finish(self) -> (CapturedStream, CapturedStream) {
        drop(self.stdin);
        let captured = |reader: Option<AbortOnDropHandle<CapturedStream>>| async {
            match reader {
                Some(reader) => reader.await.unwrap_or_default(),
                None => CapturedStream::default(),
            }
        };
        let mut both = pin!(join(captured(self.stdout), captured(self.stderr)));
        if let Ok(streams) = timeout(PIPES_WAIT_MAX, &mut both).await {
            return streams;
        }
        self.stop.cancel();
        both.await
    }
}

/// Copies an output stream to the log, and captures up to `bytes_max` of it.
struct PipeReader {
    source: LogSource,
    log: LogSink,
    progress: ProgressSignal,
    bytes_max: usize,
    /// If set, the head is kept and this is cancelled at the limit. Otherwise, the tail is kept.
    output_exceeded: Option<CancellationToken>,
    stop: CancellationToken,
}

impl PipeReader {
    async fn read(self, mut pipe: impl AsyncRead + Unpin) -> CapturedStream {
        let mut captured = CapturedStream::default();
        let mut chunk = vec![0; 32 * 1024];
        while let Some(Ok(count @ 1..)) = self.stop.run_until_cancelled(pipe.read(&mut chunk)).await
        {
            self.progress.signal();
            self.log.write(self.source, &chunk[..count]);
            captured.bytes.extend_from_slice(&chunk[..count]);
            let excess = captured.bytes.len().saturating_sub(self.bytes_max);
            if excess == 0 {
                continue;
            }
            captured.truncated = true;
            match &self.output_exceeded {
                Some(output_exceeded) => {
                    output_exceeded.cancel();
                    captured.bytes.truncate(self.bytes_max);
                }
                None => drop(captured.bytes.drain(..excess)),
            }
        }
        self.log.end(self.source);
        captured
    }
}
