//! Starts a process with an armed crash point.

use std::os::unix::process::ExitStatusExt;

use standfast_engine::ports::crash::POINTS;
use standfast_tests::binary::ChildProcess;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

/// What the kernel sends a process that dies at a point.
const SIGKILL: i32 = 9;

/// Starts a process that dies when it passes `point` for the `nth` time.
pub fn start_with_crash_point(
    own: &ServiceInstallation,
    arguments: &[&str],
    point: &str,
    nth: u64,
) -> ChildProcess {
    assert!(POINTS.contains(&point), "{point} is a crash point");
    let mut command = own.command(arguments);
    command.env("STANDFAST_CRASH", format!("{point}:{nth}"));
    ChildProcess::start(command, &own.path().join(format!("{}.log", arguments[0])))
}

/// Waits until a process has died by its own hand.
pub async fn wait_for_crash(process: &mut ChildProcess, what: &str) {
    let status =
        wait::until(&format!("the death of {what}"), async || process.0.try_wait().unwrap()).await;
    assert_eq!(status.signal(), Some(SIGKILL), "{what}");
}
