//! Kills, freezes or disconnects a random component, and restores it later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lapin::{Connection, ConnectionProperties};
use standfast_tests::binary::TestRng;
use standfast_tests::wait;
use tokio::task::JoinHandle;

use crate::installation::ChaosInstallation;
use crate::load::LoadGenerator;

/// The pause between two looks at what is due.
const TICK: Duration = Duration::from_millis(100);
/// How long a process may take to end after SIGTERM, whatever else is broken.
const ENDING_MAX: Duration = Duration::from_secs(120);
/// How long the broker may take to come back after a kill before it is started once more.
const BROKER_START_MAX: Duration = Duration::from_secs(90);
/// How long one thing asked of the broker may take.
const BROKER_CALL: Duration = Duration::from_secs(10);
/// Freezes are shorter than a request's time and the window before it (`plans.rs`: 20 and 10 s).
/// A worker that is frozen for longer between its last look at the clock and the write to the
/// socket may send once more than it should, which decision 16 says.
const FROZEN_MS_MAX: u64 = 20_000;

/// How a process is.
enum ProcessFaultState {
    Up,
    /// Killed; it starts again then.
    Down(Instant),
    /// Frozen; it goes on then.
    Frozen(Instant),
    /// Told to end at that time.
    Ending(Instant),
}

/// Breaks things, and counts what it broke.
pub struct FaultInjector {
    pub installation: ChaosInstallation,
    load: Arc<LoadGenerator>,
    rng: TestRng,
    states: Vec<ProcessFaultState>,
    /// The broker on its way back.
    broker_restart: Option<Instant>,
    broker_frozen: Option<Instant>,
    store_frozen: Option<Instant>,
    background_jobs: Vec<JoinHandle<()>>,
    pub fault_counts: BTreeMap<String, u64>,
}

impl FaultInjector {
    pub fn new(installation: ChaosInstallation, load: Arc<LoadGenerator>, rng: TestRng) -> Self {
        let states = installation.processes.iter().map(|_| ProcessFaultState::Up).collect();
        Self {
            installation,
            load,
            rng,
            states,
            broker_restart: None,
            broker_frozen: None,
            store_frozen: None,
            background_jobs: Vec::new(),
            fault_counts: BTreeMap::new(),
        }
    }

    /// Breaks things until the time is over, then brings everything back.
    pub async fn inject_until(&mut self, until: Instant) {
        let mut next = Instant::now();
        while Instant::now() < until {
            self.recover_due().await;
            if Instant::now() >= next {
                self.inject_one().await;
                next = Instant::now() + Duration::from_millis(300 + self.rng.below(3_500));
            }
            wait::elapse(TICK).await;
        }
        self.recover_all().await;
    }

    fn count(&mut self, what: impl Into<String>) {
        *self.fault_counts.entry(what.into()).or_default() += 1;
    }

    async fn inject_one(&mut self) {
        match self.rng.below(100) {
            0..34 => self.kill(),
            34..48 => self.terminate(),
            48..70 => self.freeze(),
            70..75 => self.kill_broker(),
            75..80 => self.freeze_broker(),
            80..85 => self.close_connections(),
            85..90 => self.kill_store().await,
            90..94 => self.freeze_store(),
            94..97 => self.lose_queue(true),
            _ => self.lose_queue(false),
        }
    }

    /// Draws a process that is up.
    fn pick_running_process(&mut self) -> Option<usize> {
        let up = |state: &ProcessFaultState| matches!(state, ProcessFaultState::Up);
        let up: Vec<usize> =
            (0..).zip(&self.states).filter(|(_, state)| up(state)).map(|(n, _)| n).collect();
        let drawn = self.rng.below(u64::MAX) as usize;
        (!up.is_empty()).then(|| up[drawn % up.len()])
    }

    fn later(&mut self, millis: u64) -> Instant {
        Instant::now() + Duration::from_millis(self.rng.below(millis))
    }

    fn kill(&mut self) {
        let Some(number) = self.pick_running_process() else { return };
        self.installation.processes[number].running().kill();
        self.states[number] = ProcessFaultState::Down(self.later(4_000));
        self.count(format!("kill -9 {}", self.installation.processes[number].kind));
    }

    fn terminate(&mut self) {
        let Some(number) = self.pick_running_process() else { return };
        if !self.installation.processes[number].handles_signals() {
            return;
        }
        self.installation.processes[number].signal("TERM");
        self.states[number] = ProcessFaultState::Ending(Instant::now());
        self.count(format!("SIGTERM {}", self.installation.processes[number].kind));
    }

    fn freeze(&mut self) {
        let Some(number) = self.pick_running_process() else { return };
        self.installation.processes[number].signal("STOP");
        self.states[number] = ProcessFaultState::Frozen(self.later(FROZEN_MS_MAX));
        self.count(format!("freeze {}", self.installation.processes[number].kind));
    }

    fn broker_is_up(&self) -> bool {
        self.broker_restart.is_none() && self.broker_frozen.is_none()
    }

    fn kill_broker(&mut self) {
        if !self.broker_is_up() {
            return;
        }
        self.installation.rabbit.signal("-9");
        self.installation.rabbit.spawn_node();
        self.broker_restart = Some(Instant::now());
        self.count("kill -9 broker");
    }

    fn freeze_broker(&mut self) {
        if !self.broker_is_up() {
            return;
        }
        self.installation.rabbit.signal("-STOP");
        self.broker_frozen = Some(self.later(15_000));
        self.count("freeze broker");
    }

    fn close_connections(&mut self) {
        if !self.broker_is_up() {
            return;
        }
        let node = self.installation.rabbit.clone();
        let closing = async move { node.close_connections().await };
        self.background_jobs.push(tokio::spawn(closing));
        self.count("close all connections");
    }

    async fn kill_store(&mut self) {
        if self.store_frozen.is_none() {
            let down = Duration::from_millis(self.rng.below(6_000));
            self.installation.installation.redis.kill();
            wait::elapse(down).await;
            self.installation.installation.redis.start_again().await;
            self.count("kill -9 store");
        }
    }

    fn freeze_store(&mut self) {
        if self.store_frozen.is_none() {
            self.installation.installation.redis.signal("STOP");
            self.store_frozen = Some(self.later(12_000));
            self.count("freeze store");
        }
    }

    /// Purges or deletes a queue of steps; submissions are not the product's to remember once
    /// their queue is gone.
    fn lose_queue(&mut self, delete: bool) {
        let names = ["default", "research", "outside"];
        let queue = names[self.rng.below(names.len() as u64) as usize];
        let name = format!("{}.steps.{queue}", self.installation.installation.namespace.prefix);
        let url = self.installation.rabbit.url();
        let losing = async move {
            let properties = ConnectionProperties::default();
            let connection = Connection::connect(&url, properties).await.ok()?;
            let channel = connection.create_channel().await.ok()?;
            match delete {
                true => channel.queue_delete(name.as_str().into(), Default::default()).await,
                false => channel.queue_purge(name.as_str().into(), Default::default()).await,
            }
            .ok()
        };
        self.background_jobs.push(tokio::spawn(async move {
            let _ = tokio::time::timeout(BROKER_CALL, losing).await;
        }));
        self.count(if delete { "delete a queue" } else { "purge a queue" });
    }

    /// Brings back what is due, and finds who has ended unasked.
    async fn recover_due(&mut self) {
        let now = Instant::now();
        for number in 0..self.states.len() {
            self.recover_process(number, now);
        }
        if self.broker_frozen.is_some_and(|at| at <= now) {
            self.installation.rabbit.signal("-CONT");
            self.broker_frozen = None;
        }
        if self.store_frozen.is_some_and(|at| at <= now) {
            self.installation.installation.redis.signal("CONT");
            self.store_frozen = None;
        }
        if let Some(since) = self.broker_restart {
            if self.installation.rabbit.accepts_clients().await {
                self.broker_restart = None;
            } else if now.duration_since(since) > BROKER_START_MAX {
                // one that runs all the same keeps its name and port
                self.installation.rabbit.spawn_node();
                self.broker_restart = Some(now);
                self.count("retry the broker start");
            }
        }
    }

    fn recover_process(&mut self, number: usize, now: Instant) {
        let kind = self.installation.processes[number].kind;
        let ended = self.installation.processes[number].running().0.try_wait().unwrap();
        let state = match &self.states[number] {
            ProcessFaultState::Up => match ended {
                Some(_) if self.installation.processes[number].found_no_service() => {
                    self.count("start-up failed during an outage");
                    ProcessFaultState::Down(now)
                }
                Some(status) => {
                    self.load.report_fault(format!("{kind} {number} ended by itself: {status}"));
                    ProcessFaultState::Down(now)
                }
                None => return,
            },
            ProcessFaultState::Down(at) if *at <= now => {
                self.installation.restart_process(number);
                ProcessFaultState::Up
            }
            ProcessFaultState::Frozen(at) if *at <= now => {
                self.installation.processes[number].signal("CONT");
                ProcessFaultState::Up
            }
            ProcessFaultState::Ending(since) => match ended {
                Some(status) => {
                    // The signal may arrive while its start-up is failing.
                    let process = &self.installation.processes[number];
                    if !status.success() && !process.found_no_service() {
                        let what = format!("{kind} {number} ended after SIGTERM with {status}");
                        self.load.report_fault(what);
                    }
                    ProcessFaultState::Down(now)
                }
                None if now.duration_since(*since) > ENDING_MAX => {
                    self.load.report_fault(format!("{kind} {number} has not ended after SIGTERM"));
                    self.installation.processes[number].running().kill();
                    ProcessFaultState::Down(now)
                }
                None => return,
            },
            ProcessFaultState::Down(_) | ProcessFaultState::Frozen(_) => return,
        };
        self.states[number] = state;
    }

    /// Brings everything back.
    async fn recover_all(&mut self) {
        let now = Instant::now();
        self.broker_frozen = self.broker_frozen.map(|_| now);
        self.store_frozen = self.store_frozen.map(|_| now);
        for state in &mut self.states {
            match state {
                ProcessFaultState::Down(at) | ProcessFaultState::Frozen(at) => *at = now,
                ProcessFaultState::Up | ProcessFaultState::Ending(_) => {}
            }
        }
        loop {
            self.recover_due().await;
            let up = self.states.iter().all(|state| matches!(state, ProcessFaultState::Up));
            if up && self.broker_restart.is_none() {
                break;
            }
            wait::elapse(TICK).await;
        }
        for aside in std::mem::take(&mut self.background_jobs) {
            aside.await.unwrap();
        }
    }

    /// Watches over the processes while the rest runs out.
    pub async fn supervise(&mut self) {
        loop {
            self.recover_due().await;
            wait::elapse(TICK).await;
        }
    }
}
