//! The state of one simulation: store, processes, clients and observations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::{Commit, Scope};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::event::{Change, Event, decode_event};
use standfast_domain::state::hold::Answer;
use standfast_domain::state::record::{EffectStatus, Key, Record};
use standfast_domain::time::{Span, Time};
use standfast_engine::Engine;
use standfast_engine::blobs::BlobStore;
use standfast_engine::dispatch::claims::CLAIM_DURATION;
use standfast_stores::memory::{AppliedCommit, MemoryStore, MemoryStoreContents};
use tokio_util::sync::CancellationToken;

use crate::external_system::{EffectCheckRecord, ExternalSystem, ReceivedRequest};
use crate::faults::FaultInjection;
use crate::handlers::{HandlerStart, HandlerStartLog};
use crate::process::SimulatedProcess;
use crate::random::SimulationRng;
use crate::stops::StopRecorder;
use crate::trace::Trace;
use crate::workload::Workload;

/// When every world begins: 2027-01-15, in milliseconds.
/// It is 20 seconds before midnight, when daily budgets are renewed.
const START_TIME_MS: i64 = 1_800_057_580_000;

/// An event, and when it was stored.
#[derive(Clone, Debug)]
pub struct RecordedEvent {
    /// As a line of the trace.
    pub moment: u64,
    /// The line of its commit.
    pub commit: u64,
    /// Since the world began.
    pub elapsed: Duration,
    pub event: Event,
}

/// A claim, and when it was stored first.
#[derive(Clone, Copy, Debug)]
pub struct RecordedClaim {
    pub moment: u64,
    pub epoch: u32,
    /// Since the world began.
    pub elapsed: Duration,
}

/// Everything that is to be judged, as it was at one moment.
pub struct SimulationSnapshot {
    pub contents: MemoryStoreContents,
    pub history: CommitHistory,
    pub starts: Vec<HandlerStart>,
    pub sent: Vec<ReceivedRequest>,
    pub checks: Vec<EffectCheckRecord>,
    pub operator_answers: Vec<OperatorAnswer>,
}

/// What a person said of an effect, or wants to be done about it.
#[derive(Clone, Debug)]
pub struct OperatorAnswer {
    pub task: TaskId,
    pub step: StepId,
    pub answer: Answer,
    /// When the person had looked at the outside's ledger, as a line of the trace.
    pub checked_at: u64,
}

/// What commits have brought.
#[derive(Clone, Default)]
pub struct CommitHistory {
    pub events: BTreeMap<TaskId, Vec<RecordedEvent>>,
    pub claims: BTreeMap<(TaskId, StepId, u32), RecordedClaim>,
}

/// A task whose submission was acknowledged, and what its client was told later.
#[derive(Clone, Debug, Default)]
pub struct ClientStopView {
    /// When a stop was acknowledged, as a line of the trace.
    pub stop_acknowledged: Option<u64>,
    /// True if somebody asked for a stop, or answered with one, whether that was taken or not.
    pub stop_requested: bool,
    /// Attempts that somebody wanted stopped.
    pub stopped_attempts: BTreeSet<(StepId, u32)>,
    /// Signals that were acknowledged.
    pub signals: BTreeSet<u32>,
}

/// A change, and for how long who commits it is cut off.
type CutOffRule = (fn(&Change) -> bool, Duration);

/// Says of a commit whether it fails.
type CommitFailureRule = fn(&Commit) -> bool;

/// The world.
pub struct Simulation {
    /// Replaces the scripted handler and the commit history, if set.
    pub workload: Option<Arc<dyn Workload>>,
    pub trace: Arc<Trace>,
    pub random: Mutex<SimulationRng>,
    pub faults: Arc<FaultInjection>,
    pub store: Arc<MemoryStore>,
    pub blobs: BlobStore,
    pub handler_log: HandlerStartLog,
    pub external: ExternalSystem,
    pub history: Mutex<CommitHistory>,
    /// By the task's key.
    pub client_views: Mutex<BTreeMap<String, (TaskId, ClientStopView)>>,
    /// What the person has said of effects, whether that was taken or not.
    pub operator_answers: Mutex<Vec<OperatorAnswer>>,
    /// All processes that ever ran, by name.
    pub processes: Mutex<BTreeMap<String, Arc<SimulatedProcess>>>,
    /// Which change cuts off the process that commits it, before it hears so, and for how long.
    pub cut_off_rule: Mutex<Option<CutOffRule>>,
    /// Which commits fail, as if the store were away for that moment.
    pub commit_failure_rule: Mutex<Option<CommitFailureRule>>,
    /// What stops were to do, looked at in the very commits that brought them.
    pub stops: Mutex<StopRecorder>,
    /// Ids of the notifications that the broker has.
    pub notifications: Mutex<BTreeSet<String>>,
    /// Where the api is, while one runs.
    pub api: Mutex<Option<Engine>>,
    /// The queues that messages go through now.
    pub queues: Mutex<InProcessBroker>,
    /// How long a claim lasts unless renewed.
    pub claim_length: Span,
    /// Cancelled when nothing goes wrong any more.
    pub faults_ended: CancellationToken,
    /// Cancelled when nobody asks for anything any more.
    pub finished: CancellationToken,
}

impl Simulation {
    pub fn new(seed: u64) -> Arc<Self> {
        let mut random = SimulationRng::new(seed);
        let faults = FaultInjection::generate(&mut random);
        let ledger = ExternalSystem::generate(&mut random);
        let claim_length = Span::from_secs(random.between(5, 30));
        Self::with_parts(random, faults, ledger, claim_length, None)
    }

    /// Makes a world where nothing goes wrong by itself, with claims of the usual length.
    pub fn without_faults(seed: u64) -> Arc<Self> {
        Self::with_parts(
            SimulationRng::new(seed),
            FaultInjection::none(),
            ExternalSystem::failing(0),
            CLAIM_DURATION,
            None,
        )
    }

    pub fn with_parts(
        random: SimulationRng,
        faults: FaultInjection,
        ledger: ExternalSystem,
        claim_length: Span,
        workload: Option<Arc<dyn Workload>>,
    ) -> Arc<Self> {
        let trace = Arc::new(Trace::new());
        let faults = Arc::new(faults);
        let (clock, jumps) = (trace.clone(), faults.clone());
        let now = move || {
            let elapsed = i64::try_from(clock.elapsed().as_millis()).unwrap();
            Time(START_TIME_MS + elapsed + jumps.clock_offset_ms())
        };
        Arc::new(Self {
            workload,
            trace,
            random: Mutex::new(random),
            faults,
            store: Arc::new(MemoryStore::new(now)),
            blobs: BlobStore::in_memory(),
            handler_log: HandlerStartLog::default(),
            external: ledger,
            history: Mutex::default(),
            client_views: Mutex::default(),
            operator_answers: Mutex::default(),
            processes: Mutex::default(),
            cut_off_rule: Mutex::default(),
            commit_failure_rule: Mutex::default(),
            stops: Mutex::default(),
            notifications: Mutex::default(),
            api: Mutex::default(),
            queues: Mutex::default(),
            claim_length,
            faults_ended: CancellationToken::new(),
            finished: CancellationToken::new(),
        })
    }

    /// Takes down how everything stands.
    pub fn snapshot(&self) -> SimulationSnapshot {
        SimulationSnapshot {
            contents: self.store.contents().clone(),
            history: self.history.lock().unwrap().clone(),
            starts: self.handler_log.starts(),
            sent: self.external.sent(),
            checks: self.external.checks(),
            operator_answers: self.operator_answers.lock().unwrap().clone(),
        }
    }

    /// Draws a span of so many milliseconds.
    pub fn random_duration(&self, first: u64, last: u64) -> Duration {
        self.random.lock().unwrap().millis(first, last)
    }

    /// Draws a number from `first` to `last`, both included.
    pub fn random_between(&self, first: u64, last: u64) -> u64 {
        self.random.lock().unwrap().between(first, last)
    }

    pub fn chance(&self, permille: u64) -> bool {
        self.random.lock().unwrap().chance(permille)
    }

    /// Writes down what a commit has come to.
    pub fn record_commit(&self, process: &str, commit: &Commit, applied: &AppliedCommit) {
        let came = match (applied.written, applied.answer.applied) {
            (true, _) => "written",
            (false, true) => "repeated",
            (false, false) => "refused",
        };
        let mut text = format!("commit {} {came} {}", commit.id, scope_name(&commit.scope));
        for (field, bytes) in &commit.writes {
            let _ = write!(text, " {field}={:x}", bytes.as_deref().map_or(0, digest));
        }
        for change in &commit.indexes {
            let sign = if change.add { '+' } else { '-' };
            let _ = write!(text, " {sign}{}:{}", change.index, change.member);
        }
        let moment = self.trace.record(process, format_args!("{text}"));
        self.trace.count(&format!("commit {came}"));
        if !applied.written {
            return;
        }
        if let Scope::Task(task) = &commit.scope {
            self.record_claims(task, commit, moment);
            self.record_events(process, task, commit, moment);
        }
    }

    fn record_claims(&self, task: &TaskId, commit: &Commit, moment: u64) {
        for (field, bytes) in &commit.writes {
            let Some(bytes) = bytes else { continue };
            match field.split_once('/') {
                None if field == "header" => self.count_marked("task", bytes, "\"state\":\""),
                None => {}
                Some(("step", _)) => self.count_marked("step", bytes, "\"status\":\""),
                Some(("claim", name)) => {
                    let step = StepId::new(name).unwrap();
                    let key = Key::Claim(step.clone());
                    let Ok(Record::Claim(claim)) = Record::decode(&key, bytes) else { continue };
                    self.trace.count("step running");
                    let mut history = self.history.lock().unwrap();
                    let place = (task.clone(), step, claim.attempt);
                    let (epoch, elapsed) = (claim.epoch, self.trace.elapsed());
                    let granted = RecordedClaim { moment, epoch, elapsed };
                    history.claims.entry(place).or_insert(granted);
                }
                Some(("effects", name)) => self.count_effects(name, bytes),
                Some(_) => {}
            }
        }
    }

    fn apply_cut_off_rule(&self, process: &str, change: &Change) {
        let mut cuts_off = self.cut_off_rule.lock().unwrap();
        if let Some((_, span)) = cuts_off.take_if(|(wanted, _)| wanted(change)) {
            let process = self.processes.lock().unwrap()[process].clone();
            process.cut_off(self.trace.elapsed() + span);
        }
    }

    fn count_effects(&self, step: &str, bytes: &[u8]) {
        let key = Key::Effects(StepId::new(step).unwrap());
        let Ok(Record::Effects(effects)) = Record::decode(&key, bytes) else { return };
        for effect in effects.values() {
            let standing = match &effect.status {
                EffectStatus::InFlight => "in flight",
                EffectStatus::Uncertain { .. } => "uncertain",
                EffectStatus::Confirmed { .. } => "landed",
                EffectStatus::NotApplied { how, .. } => how.as_str(),
            };
            self.trace.count(&format!("effect {standing}"));
        }
    }

    /// Counts the word that stands behind a mark in a record.
    fn count_marked(&self, what: &str, bytes: &[u8], mark: &str) {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        let word = text.split_once(mark).and_then(|(_, rest)| rest.split('"').next());
        self.trace.count(&format!("{what} {}", word.unwrap_or("?")));
    }

    fn record_events(&self, process: &str, task: &TaskId, commit: &Commit, line: u64) {
        for (number, bytes) in (commit.first_event..).zip(&commit.events) {
            let event = decode_event(number, bytes).expect("an event as it was encoded").event;
            let said = serde_json::to_string(&event).expect("events are plain data");
            let moment = self.trace.record(process, format_args!("event {task} {said}"));
            self.trace.count(&format!("event {}", event.change.type_name()));
            match &event.change {
                Change::AttemptFailed { class, .. } => {
                    self.trace.count(&format!("failure {}", class.as_str()));
                }
                Change::StepHeld { hold, .. } | Change::TaskHeld { hold } => {
                    self.trace.count(&format!("hold {}", hold.reason));
                }
                Change::HoldAnswered { answer, .. } => {
                    self.trace.count(&format!("answer {answer}"));
                }
                Change::StepSkipped { reason, .. } => {
                    self.trace.count(&format!("skipped {reason:?}"));
                }
                Change::StopRequested { mode, plan_sha256, .. } => {
                    self.trace.count(&format!("stop with {}", mode.as_str()));
                    if plan_sha256.is_some() {
                        self.trace.count("stop by digest");
                    }
                }
                Change::StepSucceeded { step, .. } if step.undo_target().is_some() => {
                    self.trace.count("undo landed");
                }
                _ => {}
            }
            self.apply_cut_off_rule(process, &event.change);
            let mut history = self.history.lock().unwrap();
            let elapsed = self.trace.elapsed();
            let seen = RecordedEvent { moment, commit: line, elapsed, event };
            history.events.entry(task.clone()).or_default().push(seen);
        }
    }
}

fn scope_name(scope: &Scope) -> String {
    match scope {
        Scope::Task(task) => task.to_string(),
        Scope::Partition(partition) => format!("partition {}", partition.number()),
        Scope::Installation => "installation".to_owned(),
    }
}

/// Gives a short digest (FNV-1a), for comparison only.
pub fn digest(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
