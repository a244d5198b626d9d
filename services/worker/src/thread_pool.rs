//! A thread pool for handlers, which grows when a handler blocks its thread.
//!
//! Handlers may block. On the runtime that sends heartbeats, enough blocking handlers would make
//! the worker's claims expire, while a thread per attempt would cost more than a short attempt's
//! work. Handlers are therefore polled on separate threads, within the runtime's context so that
//! its timers and sockets work. One thread serves all non-blocking handlers. A thread is added when
//! a ready handler has waited longer than [`WAIT_MAX`], and a thread exits after being idle for
//! [`IDLE_MAX`].
//!
//! ```text
//!  waker ──▶ queue of ready handlers ──▶ thread polls ──▶ finished, or waits for its waker
//!                     │ the oldest waits too long
//!                     └──▶ monitor adds a thread
//! ```

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

/// How long a ready handler may wait before a thread is added.
const WAIT_MAX: Duration = Duration::from_millis(2);
/// How long an idle thread is kept.
const IDLE_MAX: Duration = Duration::from_secs(10);

type PooledFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The thread pool. After it is dropped, its threads exit once no handler is ready.
pub(crate) struct HandlerThreadPool {
    shared: Arc<PoolState>,
    _watch: AbortOnDropHandle<()>,
}

struct PoolState {
    queue: Mutex<ReadyQueue>,
    /// Signalled when a handler is ready or the pool is dropped.
    ready: Condvar,
    /// Notified when there are more ready handlers than idle threads.
    needs_thread: Notify,
    runtime: Handle,
}

#[derive(Default)]
struct ReadyQueue {
    /// Ready handlers, with the time at which each was queued.
    waiting: VecDeque<(Arc<PooledTask>, Instant)>,
    threads: usize,
    idle: usize,
    ended: bool,
}

/// A running handler.
struct PooledTask {
    /// `None` once the future has completed.
    running: Mutex<Option<PooledFuture>>,
    state: AtomicU8,
    pool: Arc<PoolState>,
}

/// Waiting to be woken.
const WAITING: u8 = 0;
/// In the ready queue.
const QUEUED: u8 = 1;
/// Being polled.
const RUNNING: u8 = 2;
/// Being polled, and woken during the poll.
const RUNNING_AND_WOKEN: u8 = 3;

impl HandlerThreadPool {
    /// Creates a pool without threads, on the current runtime.
    pub(crate) fn new() -> Self {
        let shared = Arc::new(PoolState {
            queue: Mutex::default(),
            ready: Condvar::new(),
            needs_thread: Notify::new(),
            runtime: Handle::current(),
        });
        let watch = tokio::spawn(add_threads_when_needed(shared.clone()));
        Self { shared, _watch: AbortOnDropHandle::new(watch) }
    }

    /// Spawns a future on the pool. Fails if the pool has no thread and cannot start one.
    pub(crate) fn run(&self, future: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        if self.shared.lock().threads == 0 {
            self.shared.clone().add_thread()?;
        }
        let running = Mutex::new(Some(Box::pin(future) as PooledFuture));
        let task = PooledTask { running, state: AtomicU8::new(QUEUED), pool: self.shared.clone() };
        self.shared.enqueue(Arc::new(task));
        Ok(())
    }
}

impl Drop for HandlerThreadPool {
    fn drop(&mut self) {
        self.shared.lock().ended = true;
        self.shared.ready.notify_all();
    }
}

impl PoolState {
    fn lock(&self) -> MutexGuard<'_, ReadyQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(&self, task: Arc<PooledTask>) {
        let mut line = self.lock();
        line.waiting.push_back((task, Instant::now()));
        let (idle, short) = (line.idle > 0, line.waiting.len() > line.idle);
        drop(line);
        if idle {
            self.ready.notify_one();
        }
        if short {
            self.needs_thread.notify_one();
        }
    }

    fn add_thread(self: Arc<Self>) -> io::Result<()> {
        self.lock().threads += 1;
        let shared = self.clone();
        let name = "standfast-attempt".to_owned();
        let spawned =
            std::thread::Builder::new().name(name).spawn(move || shared.run_worker_thread());
        if spawned.is_err() {
            self.lock().threads -= 1;
        }
        spawned.map(|_| ())
    }

    /// Polls ready handlers until the idle timeout expires or the pool is dropped.
    fn run_worker_thread(&self) {
        let _context = self.runtime.enter();
        while let Some(task) = self.next() {
            // Handlers catch their own panics, but a panic in a destructor must not kill the
            // thread.
            let _ = catch_unwind(AssertUnwindSafe(|| task.poll()));
        }
    }

    fn next(&self) -> Option<Arc<PooledTask>> {
        let mut line = self.lock();
        loop {
            if let Some((task, _)) = line.waiting.pop_front() {
                return Some(task);
            }
            if line.ended {
                line.threads -= 1;
                return None;
            }
            line.idle += 1;
            let waited = self.ready.wait_timeout(line, IDLE_MAX);
            let (woken, result) = waited.unwrap_or_else(PoisonError::into_inner);
            line = woken;
            line.idle -= 1;
            if result.timed_out() && line.waiting.is_empty() {
                line.threads -= 1;
                return None;
            }
        }
    }

    /// Returns how long the oldest ready handler has waited.
    fn oldest_wait(&self) -> Option<Duration> {
        self.lock().waiting.front().map(|(_, since)| since.elapsed())
    }
}

/// Adds threads while ready handlers wait longer than [`WAIT_MAX`].
async fn add_threads_when_needed(shared: Arc<PoolState>) {
    loop {
        shared.needs_thread.notified().await;
        while let Some(waited) = shared.oldest_wait() {
            if waited >= WAIT_MAX
                && let Err(error) = shared.clone().add_thread()
            {
                tracing::warn!(%error, "failed to start a thread; handlers wait for one");
            }
            tokio::time::sleep(WAIT_MAX).await;
        }
    }
}

impl PooledTask {
    fn poll(self: Arc<Self>) {
        self.state.store(RUNNING, Ordering::Release);
        let waker = Waker::from(self.clone());
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(future) = running.as_mut() else { return };
        if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            *running = None;
            return;
        }
        drop(running);
        let waits =
            self.state.compare_exchange(RUNNING, WAITING, Ordering::AcqRel, Ordering::Acquire);
        if waits.is_err() {
            self.state.store(QUEUED, Ordering::Release);
            let pool = self.pool.clone();
            pool.enqueue(self);
        }
    }
}

impl Wake for PooledTask {
    fn wake(self: Arc<Self>) {
        let next = |state| match state {
            WAITING => Some(QUEUED),
            RUNNING => Some(RUNNING_AND_WOKEN),
            _ => None,
        };
        if self.state.try_update(Ordering::AcqRel, Ordering::Acquire, next) == Ok(WAITING) {
            let pool = self.pool.clone();
            pool.enqueue(self);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use tokio::sync::oneshot;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn non_blocking_futures_share_threads() {
        let pool = HandlerThreadPool::new();
        let (ended, mut seen) = tokio::sync::mpsc::unbounded_channel();
        for _ in 0..100 {
            let ended = ended.clone();
            let waits = async move {
                for _ in 0..10 {
                    tokio::task::yield_now().await;
                }
                ended.send(std::thread::current().id()).unwrap();
            };
            pool.run(waits).unwrap();
        }
        for _ in 0..100 {
            tokio::time::timeout(PATIENCE, seen.recv()).await.unwrap().unwrap();
        }
        assert!(pool.shared.lock().threads < 100);
    }

    // With a single runtime thread, this passes only if the futures block neither it nor each
    // other.
    #[tokio::test(flavor = "current_thread")]
    async fn blocking_futures_do_not_delay_others() {
        let pool = HandlerThreadPool::new();
        let (mut gates, mut ends) = (Vec::new(), Vec::new());
        for _ in 0..20 {
            let (gate, opened) = channel::<()>();
            let (end, ended) = oneshot::channel();
            pool.run(async move {
                let _ = end.send(opened.recv_timeout(PATIENCE).is_ok());
            })
            .unwrap();
            gates.push(gate);
            ends.push(ended);
        }
        // Release in reverse order, which works only if each future has its own thread.
        while let (Some(gate), Some(ended)) = (gates.pop(), ends.pop()) {
            gate.send(()).unwrap();
            assert!(ended.await.unwrap());
        }
    }
}
