//! The worker's connection, through outages and misbehaving handlers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::limits::COMPLETE_BYTES_MAX;
use standfast_protocol::steps::StepState;
use standfast_sdk::{Client, Context, HandlerError, ResultError, Worker};
use standfast_tests::wait::{self, WAIT_MAX};
use tokio::sync::Semaphore;

use super::proxy::{Mode, Proxy};
use crate::dev_server::{Dev, Running, worker};

/// Controls the handler `gated`, which returns its attempt number once it gets a permit.
struct Gate {
    starts: AtomicU32,
    permits: Semaphore,
}

impl Gate {
    fn add_to(worker: Worker) -> (Worker, Arc<Self>) {
        let gate = Arc::new(Self { starts: 0.into(), permits: Semaphore::new(0) });
        let shared = Arc::clone(&gate);
        (worker.handler("gated", move |context, (): ()| Arc::clone(&shared).pass(context)), gate)
    }

    async fn pass(self: Arc<Self>, context: Context) -> Result<u32, HandlerError> {
        self.starts.fetch_add(1, SeqCst);
        let permit = context.cancellation().run_until_cancelled(self.permits.acquire()).await;
        permit.ok_or_else(HandlerError::cancelled)??.forget();
        Ok(context.attempt())
    }

    async fn started(&self, count: u32) {
        wait::until("a start", async || (self.starts.load(SeqCst) == count).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_slot_serves_two_queues_on_either_transport() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    for (mode, polls) in [(Mode::Forward, 0..=0), (Mode::WithoutWebSockets, 10..=13)] {
        let proxy = Proxy::start(&dev.url, mode).await;
        let worker = worker(&proxy.url, &dev.token).queue("idle").queue("busy");
        let worker = Running::start(worker, &dev.client).await;
        for n in 0..10 {
            let task = dev.client.start::<u32>("echo", n).queue("busy").await?;
            assert_eq!(task.result(WAIT_MAX).await?, n);
        }
        assert!(polls.contains(&proxy.count("/v1/claims ")), "{}", proxy.count("/v1/claims "));
        assert_eq!(proxy.count("/complete"), *polls.start());
        worker.stop().await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_polling_worker_returns_to_the_socket() {
    let dev = Dev::start().await;
    let proxy = Proxy::start(&dev.url, Mode::WithoutWebSockets).await;
    let worker = Running::start(worker(&proxy.url, &dev.token), &dev.client).await;
    proxy.wait_for("/v1/claims ", 1).await;
    proxy.switch(Mode::Forward);
    wait::until("a completion on the socket", async || {
        let over_http = proxy.count("/complete");
        dev.client.start::<()>("echo", ()).await.unwrap().result(WAIT_MAX).await.unwrap();
        (proxy.count("/complete") == over_http).then_some(())
    })
    .await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_and_waits_survive_the_pages_of_a_proxy() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    let proxy = Proxy::start(&dev.url, Mode::Forward).await;
    let client = Client::new(&proxy.url, &dev.token)?;
    let (worker, gate) = Gate::add_to(worker(&proxy.url, &dev.token));
    let worker = Running::start(worker, &client).await;
    for (count, status) in (1..).zip(["404 Not Found", "200 OK", "302 Found\r\nlocation: /"]) {
        let task = client.start::<u32>("gated", ()).await?;
        gate.started(count).await;
        proxy.switch(Mode::Page(status));
        gate.permits.add_permits(1);
        let outage = async {
            proxy.wait_for("/complete", 2).await;
            proxy.wait_for("/results", 2).await;
            proxy.switch(Mode::Forward);
        };
        assert_eq!(tokio::join!(task.result(WAIT_MAX), outage).0?, 1);
    }
    worker.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reconnect_keeps_attempts_and_a_shutdown_hands_them_back() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    let (client, proxy) = (&dev.client, Proxy::start(&dev.url, Mode::Forward).await);
    let (worker, gate) = Gate::add_to(worker(&proxy.url, &dev.token));
    let worker = Running::start(worker.concurrency(2).grace(Duration::ZERO), client).await;
    let kept = client.start::<u32>("gated", ()).await?;
    gate.started(1).await;
    proxy.switch(Mode::Forward);
    let cancelled = client.start::<u32>("gated", ()).await?;
    gate.started(2).await;
    let queued = client.start::<u32>("gated", ()).await?;
    assert_eq!(client.step(queued.id(), "main").await?.attempt, 0, "both slots are occupied");

    cancelled.cancel().await?;
    gate.started(3).await;
    gate.permits.add_permits(1);
    assert_eq!(kept.result(WAIT_MAX).await?, 1);
    worker.stop().await;
    let step = client.step(queued.id(), "main").await?;
    assert_eq!((step.state, step.attempt, step.charged), (StepState::Ready, 1, 0));
    Ok(())
}

async fn misbehave(context: Context, how: String) -> Result<Value, HandlerError> {
    match how.as_str() {
        "huge" => Ok("x".repeat(COMPLETE_BYTES_MAX).into()),
        "deep" => Ok((0..200).fold(json!(0), |inner, _| Value::Array(vec![inner]))),
        "verbose" => Err(HandlerError::permanent("ü".repeat(COMPLETE_BYTES_MAX / 2))),
        _ => fall_over(&context),
    }
}

/// Has a stack frame of its own in an optimised build too.
#[inline(never)]
fn fall_over(context: &Context) -> ! {
    panic!("attempt {} fell over", context.attempt())
}

async fn count_down(context: Context, left: u32) -> Result<(), HandlerError> {
    match left {
        0 => context.set_result("lift-off")?,
        _ => {
            context.add_step(json!({ "id": format!("s{left}"), "uses": "count", "args": left - 1 }))
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_survives_its_handlers_and_runs_a_chain() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    let worker = dev.worker().handler("bad", misbehave).handler("count", count_down);
    let worker = Running::start(worker, &dev.client).await;
    for (input, expected) in [
        (json!("panic"), "sdks::rust::worker::fall_over"),
        (json!("huge"), "the outcome was rejected"),
        (json!("deep"), "the outcome was rejected"),
        (json!("verbose"), "üüü"),
        (json!(7), "expected a string"),
    ] {
        let task = dev.client.start::<Value>("bad", &input).max_attempts(1).await?;
        let error = format!("{:?}", task.result(WAIT_MAX).await.unwrap_err());
        assert!(error.contains(expected) && !error.contains("tokio::"), "{input}: {error}");
    }
    assert_eq!(dev.client.start::<String>("count", 20).await?.result(WAIT_MAX).await?, "lift-off");
    worker.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_outlives_its_timeout_keeps_its_slot() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Arc::new(std::sync::Mutex::new(blocked));
    let block = move |_, (): ()| {
        let blocked = Arc::clone(&blocked);
        async move { Ok(tokio::task::block_in_place(|| blocked.lock().unwrap().recv().is_ok())) }
    };
    let worker = Running::start(dev.worker().handler("block", block), &dev.client).await;
    let stuck = dev.client.start::<bool>("block", ()).attempt_timeout(Duration::from_secs(2));
    let stuck = stuck.max_attempts(1).await?.result(WAIT_MAX).await;
    assert!(matches!(stuck, Err(ResultError::Blocked { .. })), "{stuck:?}");
    let next = dev.client.start::<u32>("echo", 1).await?;
    let early = next.result(Duration::from_millis(500)).await;
    assert!(matches!(early, Err(ResultError::Timeout { .. })), "{early:?}");
    drop(unblock);
    assert_eq!(next.result(WAIT_MAX).await?, 1);
    worker.stop().await;
    Ok(())
}
