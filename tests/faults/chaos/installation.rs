//! The processes of a chaos run: services, SDK workers, RabbitMQ and Redis.

use std::path::PathBuf;
use std::sync::Arc;

use standfast_tests::binary::ChildProcess;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::ports::free_port;
use standfast_tests::private_rabbit::PrivateRabbit;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::sdk_workers::sdk_worker;

/// How long claims last: short, so that many are taken over.
const CLAIM: &str = "6s";

/// The site. Fields are dropped in this order.
pub struct ChaosInstallation {
    pub processes: Vec<ChaosProcess>,
    pub installation: ServiceInstallation,
    pub rabbit: Arc<PrivateRabbit>,
    /// Addresses of the two apis.
    pub urls: [String; 2],
    worker_token: String,
}

/// A process that faults may hit.
pub struct ChaosProcess {
    pub kind: &'static str,
    pub process: ChaosProcessHandle,
    log_path: PathBuf,
    /// The length of the log when the process was last started.
    log_start: usize,
}

/// What it is.
pub enum ChaosProcessHandle {
    Service(ManagedProcess),
    ExternalWorker(ChildProcess),
}

impl ChaosInstallation {
    /// Starts everything but the workers outside, which want an api.
    pub async fn start() -> Self {
        let node = Arc::new(PrivateRabbit::start(&[]).await);
        let own = ServiceInstallation::start_synced(&node.url(), CLAIM).await;
        let second = format!("127.0.0.1:{}", free_port());
        let urls = [own.url(), format!("http://{second}")];
        let worker_token = own.make_token("worker", "worker:outside");
        let mut members = Vec::new();
        let mut add = |kind, name: &str, words: &[&str], variables: &[(&str, &str)]| {
            let process =
                ChaosProcessHandle::Service(ManagedProcess::start(&own, name, words, variables));
            let log_path = own.path().join(format!("{name}.log"));
            members.push(ChaosProcess { kind, process, log_path, log_start: 0 });
        };
        add("api", "api-1", &["api"], &[]);
        add("api", "api-2", &["api"], &[("STANDFAST_LISTEN", &second)]);
        add("scheduler", "scheduler-1", &["scheduler"], &[]);
        add("scheduler", "scheduler-2", &["scheduler"], &[]);
        for (name, queue) in
            [("d-1", "default"), ("d-2", "default"), ("r-1", "research"), ("r-2", "research")]
        {
            let words =
                ["worker", "--queue", queue, "--concurrency", "4", "--allow-private-addresses"];
            add("worker", &format!("worker-{name}"), &words, &[("STANDFAST_GRACE", "5s")]);
        }
        Self { processes: members, installation: own, rabbit: node, urls, worker_token }
    }

    /// Starts the workers outside, each with an api of its own.
    pub fn start_external_workers(&mut self) {
        for number in 0..2 {
            let running = self.outside(number);
            self.processes.push(ChaosProcess {
                kind: "outside",
                process: ChaosProcessHandle::ExternalWorker(running),
                log_path: self.outside_log(number),
                log_start: 0,
            });
        }
    }

    fn outside(&self, number: usize) -> ChildProcess {
        let script = ["faults/chaos/worker.py", "faults/chaos/worker.mjs"][number];
        let mut command = sdk_worker(script, &self.urls[number], &self.worker_token);
        command.env("STANDFAST_LEDGER", self.installation.start_log_path());
        ChildProcess::start(command, &self.outside_log(number))
    }

    fn outside_log(&self, number: usize) -> PathBuf {
        self.installation.path().join(format!("outside-{number}.log"))
    }

    /// Starts a process again that has ended.
    pub fn restart_process(&mut self, number: usize) {
        let process = &mut self.processes[number];
        process.log_start = std::fs::read(&process.log_path).unwrap().len();
        let first_outside = self.processes.iter().position(|member| member.kind == "outside");
        let outside = first_outside.map(|first| number.wrapping_sub(first));
        let started = match (&self.processes[number].process, outside) {
            (ChaosProcessHandle::ExternalWorker(_), Some(of)) => Some(self.outside(of)),
            (ChaosProcessHandle::ExternalWorker(_) | ChaosProcessHandle::Service(_), _) => None,
        };
        match (&mut self.processes[number].process, started) {
            (ChaosProcessHandle::ExternalWorker(running), Some(started)) => *running = started,
            (ChaosProcessHandle::Service(process), _) => process.restart(&self.installation),
            (ChaosProcessHandle::ExternalWorker(_), None) => {}
        }
    }
}

impl ChaosProcess {
    pub fn running(&mut self) -> &mut ChildProcess {
        match &mut self.process {
            ChaosProcessHandle::Service(process) => &mut process.child,
            ChaosProcessHandle::ExternalWorker(running) => running,
        }
    }

    /// Returns what it has logged since its last start.
    fn log(&self) -> String {
        let log = std::fs::read(&self.log_path).unwrap();
        String::from_utf8_lossy(&log[self.log_start..]).into_owned()
    }

    /// Returns true once it has installed its signal handlers. Until then, SIGTERM kills it.
    pub fn handles_signals(&self) -> bool {
        let log = self.log();
        ["API listening", " started", " is serving "].iter().any(|text| log.contains(text))
    }

    /// Returns true if it has exited because the store or broker was down when it started.
    pub fn found_no_service(&self) -> bool {
        let log = self.log();
        let mut last = log.lines().rev().take(3);
        last.any(|line| line.starts_with("standfast: failed to reach the "))
    }

    /// Sends a signal by name.
    pub fn signal(&mut self, name: &str) {
        let pid = self.running().0.id().to_string();
        let _ = std::process::Command::new("kill").args(["-s", name, &pid]).status();
    }
}
