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

/// Blocks its thread until it is let go.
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
            Err(error) => panic!("nobody let it go: {error}"),
        }
    }
}

// The runtime has one thread: on it, the handler would block what lets it go.
#[tokio::test(flavor = "current_thread")]
async fn handlers_that_block_their_threads_hold_nobody_up() {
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
    tokio::task::yield_now().await; // all of them have begun
    for gate in gates {
        gate.send(()).unwrap();
    }
    for running in running {
        let report = running.await.unwrap();
        assert_eq!(report, HandlerReport::Succeeded(HandlerSuccess::default()));
    }
}

/// Says that it never keeps its thread, and panics.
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
        panic!("it was to panic")
    }
}

#[tokio::test]
async fn a_panic_is_a_failure_of_its_own_attempt() {
    let folder = tempfile::tempdir().unwrap();
    let run = HandlerExecutor::OnThreads(Arc::new(HandlerThreadPool::new()));
    let (gate, opened) = channel();
    drop(gate);
    let blocking = Arc::new(BlockingHandler(Mutex::new(opened)));
    let handlers: [(Arc<dyn Handler>, _); 2] =
        [(blocking, "nobody let it go"), (Arc::new(PanickingHandler), "it was to panic")];
    for (handler, text) in handlers {
        let report = run_handler(handler, job(folder.path(), Value::Null), &run).await;
        let HandlerReport::Failed(failure) = report else { panic!("{report:?}") };
        assert_eq!(failure.class, HandlerFailureClass::Retryable);
        assert!(failure.message.contains(&format!("panicked: {text}")), "{failure:?}");
    }
}
