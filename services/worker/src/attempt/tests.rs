//! Handlers that block their threads, or panic.

use std::sync::mpsc::{Receiver, channel};
use std::sync::{Mutex, PoisonError};

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::state::record::EffectClass;

use super::*;
use crate::handlers::testing::job;
use crate::handlers::{HandlerSuccess, InputFault};
use crate::thread_pool::HandlerThreadPool;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Blocks its thread until it is released.
struct BlockingHandler(Mutex<Receiver<()>>);

#[async_trait]
impl Handler for BlockingHandler {
    fn name(&self) -> &str {
        "blocking"
    }

    fn check(&self, _: &Value) -> Vec<InputFault> {
        Vec::new()
    }

    fn effect(&self, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }

    async fn run(&self, _: HandlerJob) -> HandlerReport {
        let gate = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match gate.recv_timeout(WAIT_TIMEOUT) {
            Ok(()) => HandlerReport::Succeeded(HandlerSuccess::default()),
            Err(error) => panic!("never released: {error}"),
        }
    }
}

// The runtime has one thread, so a handler running on it would block the code that releases it.
#[tokio::test(flavor = "current_thread")]
async fn blocking_handlers_do_not_block_the_runtime() {
    let folder = tempfile::tempdir().unwrap();
    let run = HandlerExecutor::OnThreads(Arc::new(HandlerThreadPool::new()));
    let mut running = Vec::new();
    let mut gates = Vec::new();
    for _ in 0..5 {
        let (gate, opened) = channel();
        gates.push(gate);
        let handler = Arc::new(BlockingHandler(Mutex::new(opened)));
        let job = job(folder.path(), Value::Null);
        let run = run.clone();
        running.push(tokio::spawn(async move { run_handler(handler, job, &run).await }));
    }
    tokio::task::yield_now().await; // let all handlers start
    for gate in gates {
        gate.send(()).unwrap();
    }
    for running in running {
        let report = running.await.unwrap();
        assert_eq!(report, HandlerReport::Succeeded(HandlerSuccess::default()));
    }
}

/// A non-blocking handler that panics.
struct PanickingHandler;

#[async_trait]
impl Handler for PanickingHandler {
    fn name(&self) -> &str {
        "panicking"
    }

    fn check(&self, _: &Value) -> Vec<InputFault> {
        Vec::new()
    }

    fn effect(&self, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }

    fn may_block(&self) -> bool {
        false
    }

    async fn run(&self, _: HandlerJob) -> HandlerReport {
        panic!("intentional panic")
    }
}

#[tokio::test]
async fn a_panic_fails_only_its_own_attempt() {
    let folder = tempfile::tempdir().unwrap();
    let run = HandlerExecutor::OnThreads(Arc::new(HandlerThreadPool::new()));
    let (gate, opened) = channel();
    drop(gate);
    let blocking = Arc::new(BlockingHandler(Mutex::new(opened)));
    let handlers: [(Arc<dyn Handler>, _); 2] =
        [(blocking, "never released"), (Arc::new(PanickingHandler), "intentional panic")];
    for (handler, text) in handlers {
        let report = run_handler(handler, job(folder.path(), Value::Null), &run).await;
        let HandlerReport::Failed(failure) = report else { panic!("{report:?}") };
        assert_eq!(failure.class, HandlerFailureClass::Retryable);
        assert!(failure.message.contains(&format!("panicked: {text}")), "{failure:?}");
    }
}
