//! Tests of the driver, with Tokio's clock paused.

use standfast_attempt::{HandlerResult, HeartbeatAnswer, ReportAnswer};
use tokio::time::Instant;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn driver() -> AttemptDriver {
    let terms = ClaimTerms {
        requested_at: Duration::ZERO,
        expires: 30 * SECOND,
        heartbeat: 10 * SECOND,
        attempt_deadline: None,
        heartbeat_timeout: None,
    };
    let start = Instant::now();
    AttemptDriver::new(&terms, AttemptSettings::default(), Arc::new(move || start.elapsed()))
}

/// Runs a future while the driver forwards timer ticks and cancel notices to the machine.
async fn within<T>(driver: &AttemptDriver, notice: &Notify, run: impl Future<Output = T>) -> T {
    let force_shutdown = CancellationToken::new();
    tokio::select! {
        ended = run => ended,
        never = driver.pass_on(notice, &force_shutdown) => match never {},
    }
}

fn heartbeat(action: &Action) -> Option<()> {
    matches!(action, Action::SendHeartbeat { .. }).then_some(())
}

#[tokio::test(start_paused = true)]
async fn timers_and_cancel_notices_trigger_heartbeats() {
    let (driver, notice) = (driver(), Notify::new());
    within(&driver, &notice, async {
        driver.next(heartbeat).await.unwrap();
        assert_eq!(driver.now().as_secs(), 10);
        driver.handle(Input::HeartbeatAnswered {
            answer: HeartbeatAnswer::Renewed { expires: 30 * SECOND },
        });
        notice.notify_one();
        driver.next(heartbeat).await.unwrap();
        assert_eq!(driver.now().as_secs(), 10, "a notice triggers an immediate heartbeat");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn each_waiter_receives_its_own_actions_until_the_attempt_ends() {
    let (driver, notice) = (driver(), Notify::new());
    let run = async {
        driver.handle(Input::HandlerReady);
        assert_eq!(driver.next_step().await, Some(AttemptStep::StartHandler));
        driver.handle(Input::HandlerEnded { result: HandlerResult::Succeeded });
        assert_eq!(driver.next_step().await, Some(AttemptStep::Complete(None)));
        driver.handle(Input::ReportAnswered { answer: ReportAnswer::Accepted });
        assert_eq!(driver.next_step().await, Some(AttemptStep::End { acknowledge: true }));
        driver.next_step().await
    };
    let others = async { driver.next(heartbeat).await };
    let ended = within(&driver, &notice, async { tokio::join!(run, others) }).await;
    assert_eq!(ended, (None, None));
    assert!(!driver.cancellation().is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn a_forced_shutdown_cancels_and_then_abandons_the_handler() {
    let (driver, force_shutdown) = (driver(), CancellationToken::new());
    driver.handle(Input::HandlerReady);
    force_shutdown.cancel();
    let (notice, no_shutdown) = (Notify::new(), CancellationToken::new());
    tokio::select! {
        never = driver.pass_on(&notice, &force_shutdown) => match never {},
        () = driver.cancellation().cancelled() => {}
    }
    tokio::select! {
        never = driver.pass_on(&notice, &no_shutdown) => match never {},
        () = driver.handler_abandoned() => {}
    }
}
