//! One attempt of a function: replays its journal, sends its calls and decides when to suspend.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde_json::Value;
use standfast_protocol::claims::Claim;
use standfast_protocol::functions::{FunctionStatus, JournalEntry, SyncRequest, SyncResponse};
use tokio::time::{Instant, sleep_until};

use super::execution::Waiting;
use super::journal::PendingCall;
use super::{CallSpec, Execution, Journal, RUNTIME, Target};
use crate::functions::Definition;
use crate::handler::ErasedHandler;
use crate::{Context, HandlerError, lock};

/// The protocol's limits: calls in a request, calls that a completion cancels, and open calls.
const BATCH_MAX: usize = 25;
const CLOSE_MAX: usize = 50;
const OPEN_MAX: usize = 1000;
/// The number of calls that one function runs in its process at once. Others use the queue.
const LOCAL_MAX: usize = 16;
/// A request takes no further calls once their arguments reach this size.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The polling interval of a function that cannot suspend. It doubles while nothing settles.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(500);
/// How long suspension is delayed for code that might await, or does await, more than calls.
const UNKNOWN_GRACE: Duration = Duration::from_millis(250);
const MIXED_GRACE: Duration = Duration::from_secs(2);
/// How long such code may take to make a recorded call.
const MISSING_GRACE: Duration = Duration::from_secs(10);

/// The server and worker as a function sees them. An offline replay provides a recording.
pub(crate) trait Host: Sync {
    fn is_draining(&self) -> bool {
        false
    }

    fn handler(&self, name: &str) -> Option<ErasedHandler>;

    fn sync(&self, request: SyncRequest) -> BoxFuture<'_, Result<SyncResponse, HandlerError>>;

    /// Runs a claim of the last sync until its attempt has ended.
    fn run_call(&self, claim: Claim, body: ErasedHandler) -> BoxFuture<'_, Option<StoredOutput>>;
}

/// The journal position and output of a call that succeeded.
pub(crate) struct StoredOutput {
    pub position: u32,
    pub output: Value,
}

pub(crate) enum Exit {
    Returned(Result<Value, HandlerError>),
    Suspended,
    /// The server ended the attempt for another reason.
    Ended,
    /// The worker is shutting down, and another one should continue.
    HandedOver,
}

/// Returns the response for an attempt that has ended.
pub(crate) fn ended() -> SyncResponse {
    let mut response = SyncResponse::default();
    response.status = FunctionStatus::Ended;
    response
}

/// Runs one attempt. The returned execution can be resumed only after [`Exit::Suspended`].
pub(crate) async fn drive(
    host: &dyn Host,
    definition: &Definition,
    context: &Context,
    cached: Option<Execution>,
) -> (Exit, Execution) {
    let cached = cached.filter(|_| context.attempt() > 1);
    let mut driver = Driver {
        host,
        context,
        execution: cached.unwrap_or_else(|| Execution::new(definition, context)),
        attempts: FuturesUnordered::new(),
        running: HashSet::new(),
        completions: BTreeMap::new(),
        offered: HashSet::new(),
        open: HashSet::new(),
        exit: None,
        is_behind: false,
        is_root: None,
        open_at_close: usize::MAX,
        refused_suspensions: 0,
        poll_interval: POLL_MIN,
        polled_at: Instant::now(),
        active_at: Instant::now(),
    };
    if context.attempt() > 1 {
        driver.read_journal(definition).await;
    }
    let exit = loop {
        if let Some(exit) = driver.exit.take() {
            break exit;
        }
        driver.advance().await;
        tokio::task::consume_budget().await;
    };
    // Local calls have no slots of their own.
    while !driver.running.is_empty() && !context.is_cancelled() {
        driver.idle(None).await;
    }
    (exit, driver.execution)
}

struct Driver<'a> {
    host: &'a dyn Host,
    context: &'a Context,
    execution: Execution,
    /// The calls that run in this process, and their IDs.
    attempts: FuturesUnordered<BoxFuture<'a, (String, Option<StoredOutput>)>>,
    running: HashSet<String>,
    /// The results of local calls by journal position.
    completions: BTreeMap<u32, JournalEntry>,
    /// The inline calls that were listed in `start` since they last may have become ready.
    offered: HashSet<String>,
    open: HashSet<String>,
    exit: Option<Exit>,
    /// Whether the journal may have unread entries.
    is_behind: bool,
    is_root: Option<bool>,
    open_at_close: usize,
    refused_suspensions: u32,
    poll_interval: Duration,
    polled_at: Instant,
    /// When the code last received a result or made a call.
    active_at: Instant,
}

enum Action {
    Continue,
    Sync(SyncRequest),
    /// A request that is expected to end the attempt.
    ReportMismatch(SyncRequest),
    Idle(Option<Instant>),
    Exit(Exit),
}

impl Action {
    fn fail(error: HandlerError) -> Self {
        Self::Exit(Exit::Returned(Err(error)))
    }
}

fn request(fill: impl FnOnce(&mut SyncRequest)) -> SyncRequest {
    let mut request = SyncRequest::default();
    fill(&mut request);
    request
}

impl Driver<'_> {
    async fn read_journal(&mut self, definition: &Definition) {
        let run = self.execution.run.clone();
        self.sync(SyncRequest::default()).await;
        if run.is_some() && run != self.execution.run {
            self.execution = Execution::new(definition, self.context);
            self.is_behind = true;
        }
        while self.is_behind && self.exit.is_none() {
            self.sync(SyncRequest::default()).await;
        }
        let mut journal = lock(&self.execution.journal);
        self.open.iter().for_each(|id| journal.note_recorded(id));
        self.active_at = Instant::now();
    }

    async fn advance(&mut self) {
        if !self.context.is_cancelled() && self.execution.poll() {
            return;
        }
        while let Some(Some((id, stored))) = self.attempts.next().now_or_never() {
            self.end_call(id, stored);
        }
        let journal = Arc::clone(&self.execution.journal);
        let action = self.next_action(&mut lock(&journal));
        match action {
            Action::Continue => {}
            Action::Sync(request) => self.sync(request).await,
            Action::ReportMismatch(request) => {
                self.sync(request).await;
                let error = || HandlerError::retryable("the journal changed during replay");
                self.exit.get_or_insert_with(|| Exit::Returned(Err(error())));
            }
            Action::Idle(until) => self.idle(until).await,
            Action::Exit(exit) => self.exit = Some(exit),
        }
    }

    /// Chooses the most urgent action.
    fn next_action(&mut self, journal: &mut Journal) -> Action {
        // The calls that a failure dropped stay open for the retry.
        if let Some(Err(error)) = &journal.ending {
            return Action::fail(error.clone());
        }
        if self.context.is_cancelled() {
            let is_complete = journal.pending.is_empty() && journal.expected.is_empty();
            let ending = journal.ending.take().filter(|_| is_complete);
            return Action::Exit(Exit::Returned(ending.unwrap_or(Err(HandlerError::cancelled()))));
        }
        self.take_completions(journal);
        if let Some(action) = self.deliver(journal) {
            return action;
        }
        if self.is_behind || !self.completions.is_empty() {
            return Action::Sync(SyncRequest::default());
        }
        if !journal.cancelled.is_empty() {
            let ids = std::iter::from_fn(|| journal.cancelled.pop_first()).take(BATCH_MAX);
            return Action::Sync(request(|it| it.cancel = ids.collect()));
        }
        if self.host.is_draining() && journal.unsent.len() + journal.inline.len() > 0 {
            return match self.running.is_empty() {
                true => Action::Exit(Exit::HandedOver),
                false => Action::Idle(None),
            };
        }
        match self.report_discarded(journal).or_else(|| self.send(journal)) {
            Some(action) => action,
            None if journal.ending.is_some() => self.finish(journal),
            None => self.wait(journal),
        }
    }

    fn take_completions(&mut self, journal: &mut Journal) {
        while let Some(first) = self.completions.first_entry()
            && *first.key() <= journal.received()
        {
            let (position, entry) = first.remove_entry();
            self.open.remove(&entry.step);
            if position == journal.received() {
                journal.receive(entry);
            }
        }
    }

    /// Handles the next entry, if there is one.
    fn deliver(&mut self, journal: &mut Journal) -> Option<Action> {
        let entry = journal.entries.front()?;
        Some(match (&entry.fingerprint, journal.pending.get(&entry.step)) {
            (Some(_), None) => self.await_call(journal, &entry.step),
            (Some(recorded), Some(call)) if *recorded != call.spec.fingerprint => {
                Action::ReportMismatch(request(|it| it.calls = vec![call.message()]))
            }
            _ => {
                journal.deliver();
                (self.poll_interval, self.refused_suspensions) = (POLL_MIN, 0);
                self.active_at = Instant::now();
                self.report_progress(journal);
                Action::Continue
            }
        })
    }

    /// Gives the code time to make a recorded call, and then reports it as missing.
    fn await_call(&self, journal: &Journal, id: &str) -> Action {
        let until = self.active_at + MISSING_GRACE;
        match self.execution.waiting(journal) {
            Waiting::Other => Action::Idle(None),
            Waiting::Unknown | Waiting::Mixed if Instant::now() < until => {
                Action::Idle(Some(until))
            }
            _ => Action::ReportMismatch(request(|it| it.missing = Some(id.to_owned()))),
        }
    }

    /// Reports the cancellations that came too late, before a new call can repeat their effects.
    fn report_discarded(&self, journal: &mut Journal) -> Option<Action> {
        // Open calls go first, because the code may have made them before it cancelled.
        if journal.discarded.is_empty() || self.open.contains(&self.next_batch(journal).first()?.id)
        {
            return None;
        }
        let ids = std::iter::from_fn(|| journal.discarded.pop_first()).take(BATCH_MAX);
        Some(Action::Sync(request(|it| it.cancel = ids.collect())))
    }

    /// Sends new calls and starts local ones, if there are any.
    fn send(&mut self, journal: &mut Journal) -> Option<Action> {
        let calls = self.next_batch(journal);
        if let Some(action) = calls.iter().find_map(|call| self.check(&call.spec)) {
            return Some(action);
        }
        let is_idle = |id: &&String| !self.offered.contains(*id) && !self.running.contains(*id);
        let local = calls.iter().filter(|it| self.body(&it.spec).is_some()).map(|it| &it.id);
        let start = journal.inline.iter().filter(is_idle).chain(local);
        let request = request(|it| {
            it.start = start.take(LOCAL_MAX.saturating_sub(self.running.len())).cloned().collect();
            it.calls = calls.iter().map(|call| call.message()).collect();
        });
        let sent: Vec<u64> = calls.iter().map(|call| call.sequence).collect();
        for id in sent.iter().filter_map(|sequence| journal.unsent.remove(sequence)) {
            if matches!(journal.pending[&id].spec.target, Target::Inline(_)) {
                journal.inline.insert(id);
            }
            (self.open_at_close, self.active_at) = (usize::MAX, Instant::now());
        }
        self.offered
            .extend(request.start.iter().filter(|id| journal.inline.contains(*id)).cloned());
        (request.calls.len() + request.start.len() > 0).then_some(Action::Sync(request))
    }

    /// Open calls go first, so that a mismatch is found before anything new runs.
    fn next_batch<'j>(&self, journal: &'j Journal) -> Vec<&'j PendingCall> {
        if journal.unsent.is_empty() {
            return Vec::new();
        }
        let known = self.open.iter().filter_map(|id| journal.pending.get(id));
        let mut calls: Vec<_> =
            known.filter(|it| journal.unsent.contains_key(&it.sequence)).collect();
        calls.sort_by_key(|call| call.sequence);
        if calls.is_empty() {
            let room = OPEN_MAX.saturating_sub(self.open.len()).min(BATCH_MAX);
            calls.extend(journal.unsent.values().take(room).map(|id| &journal.pending[id]));
        }
        let mut bytes = 0;
        let fitting = calls.iter().take_while(|call| {
            bytes += call.spec.bytes;
            bytes <= BATCH_BYTES_MAX
        });
        let count = fitting.count().clamp(1, BATCH_MAX);
        calls.truncate(count);
        calls
    }

    /// Returns the action to take instead of sending a call.
    fn check(&self, spec: &CallSpec) -> Option<Action> {
        let message = match (&spec.target, self.is_root) {
            (Target::Continuation { .. }, None) => {
                return Some(Action::Sync(SyncRequest::default()));
            }
            (Target::Continuation { .. }, Some(false)) => {
                "`continue_as_new` is not available in a child task or a larger plan".to_owned()
            }
            (Target::Step, _) if spec.step["queue"].is_null() && self.body(spec).is_none() => {
                format!("the step `{}` is not registered; add it with `App::step`", spec.name)
            }
            _ => return None,
        };
        Some(Action::fail(HandlerError::permanent(message)))
    }

    /// Returns the code of a call that can run in this process.
    fn body(&self, spec: &CallSpec) -> Option<ErasedHandler> {
        match &spec.target {
            Target::Inline(body) => Some(Arc::clone(body)),
            Target::Step | Target::Handler if spec.step["queue"].is_null() => {
                self.host.handler(&spec.name)
            }
            _ => None,
        }
    }

    fn finish(&mut self, journal: &mut Journal) -> Action {
        let open = self.open.len();
        if !self.running.is_empty() {
            return Action::Idle(None);
        }
        if (open > CLOSE_MAX || !journal.inline.is_empty()) && open < self.open_at_close {
            self.open_at_close = open;
            return Action::Sync(request(|it| it.close = true));
        }
        let is_done = journal.unsent.is_empty() && journal.inline.is_empty();
        match journal.ending.take_if(|_| is_done) {
            Some(ending) => Action::Exit(Exit::Returned(ending)),
            None => self.suspend(journal),
        }
    }

    fn wait(&mut self, journal: &Journal) -> Action {
        if journal.pending.len() <= self.running.len() {
            return Action::Idle(None);
        }
        if !self.running.is_empty() {
            return self.poll();
        }
        let waiting = self.execution.waiting(journal);
        let grace = match waiting {
            Waiting::Calls => Duration::ZERO,
            Waiting::Unknown => UNKNOWN_GRACE,
            Waiting::Mixed => MIXED_GRACE,
            Waiting::Other => Duration::MAX,
        };
        if self.active_at.elapsed() < grace {
            return self.poll();
        }
        if matches!(waiting, Waiting::Mixed) {
            tracing::warn!(
                task = self.context.task(),
                "the function is suspended while it awaits something that is not durable, which \
                 cannot wake it; use `functions::timeout` or `sleep`, and move I/O into a step"
            );
        }
        self.suspend(journal)
    }

    /// Reads the journal and offers inline calls again, when that is due.
    fn poll(&mut self) -> Action {
        let due = self.polled_at + self.poll_interval;
        if Instant::now() < due {
            return Action::Idle(Some(due));
        }
        (self.polled_at, self.refused_suspensions) = (Instant::now(), 0);
        self.poll_interval = (self.poll_interval * 2).min(POLL_MAX);
        self.offered.clear();
        Action::Sync(SyncRequest::default())
    }

    fn suspend(&mut self, journal: &Journal) -> Action {
        // An inline call is ready, but this code has no closure for it or cannot claim it yet.
        if self.refused_suspensions > 1 {
            return match journal.expected.first() {
                Some(id) => self.await_call(journal, id),
                None => self.poll(),
            };
        }
        self.refused_suspensions += 1;
        self.offered.clear();
        Action::Sync(request(|it| it.suspend = true))
    }

    /// A function's timeout runs from its last settled call, and not while its calls run here.
    fn report_progress(&self, journal: &Journal) {
        self.context.heartbeat(format!("{} calls settled", journal.received()));
    }

    /// Waits for the code, a local call, a cancellation or a point in time.
    async fn idle(&mut self, mut until: Option<Instant>) {
        if let Some(timeout_ms) = self.context.claim().heartbeat_timeout_ms
            && !self.running.is_empty()
        {
            self.report_progress(&lock(&self.execution.journal));
            let again = Instant::now() + Duration::from_millis(timeout_ms) / 4;
            until = Some(until.map_or(again, |until| until.min(again)));
        }
        tokio::select! {
            biased;
            () = self.execution.wakeup.notify.notified() => {}
            Some((id, stored)) = self.attempts.next() => self.end_call(id, stored),
            () = self.context.cancellation().cancelled() => {}
            () = sleep_until(until.unwrap_or(self.active_at)), if until.is_some() => {}
        }
    }

    async fn sync(&mut self, mut request: SyncRequest) {
        request.from = lock(&self.execution.journal).received();
        (request.recorded, request.runtime) = (self.execution.recorded, Some(RUNTIME));
        let response = match self.host.sync(request).await {
            Ok(response) => response,
            Err(error) => {
                self.exit = Some(Exit::Returned(Err(error)));
                return;
            }
        };
        self.exit = match response.status {
            FunctionStatus::Running => None,
            FunctionStatus::Suspended => Some(Exit::Suspended),
            _ => Some(Exit::Ended),
        };
        (self.execution.run, self.is_root) = (Some(response.run), Some(response.is_root));
        self.open = response.open.into_iter().collect();
        let recorded = response.length + self.open.len() as u32;
        self.execution.recorded = self.execution.recorded.max(recorded);
        let mut journal = lock(&self.execution.journal);
        journal.is_version_1 = response.runtime == 1;
        response.entries.into_iter().for_each(|entry| journal.receive(entry));
        self.is_behind = response.length > journal.received();
        for mut claim in response.claims {
            if let Some(call) = journal.pending.get(&claim.step)
                && let Some(body) = self.body(&call.spec)
                && self.running.insert(call.id.clone())
            {
                if claim.input.is_null() {
                    claim.input = call.spec.args.clone();
                }
                let id = call.id.clone();
                self.attempts.push(self.host.run_call(claim, body).map(|it| (id, it)).boxed());
                self.refused_suspensions = 0;
            }
        }
    }

    fn end_call(&mut self, id: String, stored: Option<StoredOutput>) {
        self.running.remove(&id);
        self.offered.remove(&id);
        let mut journal = lock(&self.execution.journal);
        let Some(call) = journal.pending.get(&id) else { return };
        // Only the journal says whether an operator removed the fingerprint of an older call.
        if let Some(StoredOutput { position, output }) = stored.filter(|_| !call.is_recorded) {
            let mut entry = JournalEntry::default();
            (entry.step, entry.output) = (id, output);
            entry.fingerprint = Some(call.spec.fingerprint.clone());
            self.completions.insert(position, entry);
            return;
        }
        self.is_behind = true;
        // A running call cannot be cancelled, but its retry can.
        if call.waker.is_none() {
            journal.cancelled.insert(id);
        }
    }
}
