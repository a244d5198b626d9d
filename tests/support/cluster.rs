//! Clusters of service processes, with access to their health, metrics and logs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use lapin::{Channel, Connection, ConnectionProperties};
use serde_json::{Value, json};
use standfast_protocol::tasks::SubmitRequest;

use crate::binary::ChildProcess;
use crate::ports::free_port;
use crate::private_rabbit::PrivateRabbit;
use crate::processes::ServiceInstallation;
use crate::wait;

/// The share of a core that a process may use while it waits for the broker.
const WAITING_SHARE_MAX: f64 = 0.3;

/// An installation and its processes, usually with a private broker. Field order is drop order.
pub struct ProcessCluster {
    pub processes: Vec<ManagedProcess>,
    pub installation: ServiceInstallation,
    rabbit: Option<PrivateRabbit>,
}

/// A service process with an admin port and a log file.
pub struct ManagedProcess {
    pub name: String,
    pub child: ChildProcess,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    admin_port: u16,
    log: PathBuf,
}

/// The log size and CPU time of a process at one moment.
pub struct UsageBaseline {
    log_bytes: usize,
    cpu: Duration,
    at: Instant,
}

impl ProcessCluster {
    /// Starts a node, a Redis, and one process for each command.
    pub async fn start(settings: &[&str], claim_length: &'static str, words: &[&[&str]]) -> Self {
        let node = PrivateRabbit::start(settings).await;
        let own = ServiceInstallation::start_with_broker(&node.url(), claim_length).await;
        Self::start_processes(own, Some(node), words).await
    }

    /// Starts a cluster on the shared broker, for tests that inject no broker faults.
    pub async fn start_on_shared_broker(claim_length: &'static str, words: &[&[&str]]) -> Self {
        Self::start_processes(ServiceInstallation::start(claim_length).await, None, words).await
    }

    async fn start_processes(
        installation: ServiceInstallation,
        rabbit: Option<PrivateRabbit>,
        words: &[&[&str]],
    ) -> Self {
        let mut fleet = Self { processes: Vec::new(), installation, rabbit };
        for words in words {
            fleet.add_process(words);
        }
        for number in 0..fleet.processes.len() {
            fleet.wait_until_ready(number).await;
        }
        fleet
    }

    /// Returns the private broker.
    pub fn rabbit(&self) -> &PrivateRabbit {
        self.rabbit.as_ref().expect("it was started with a broker of its own")
    }

    /// Starts another process and returns its index.
    pub fn add_process(&mut self, words: &[&str]) -> usize {
        let number = self.processes.len();
        let name = format!("{}-{number}", words[0]);
        self.processes.push(ManagedProcess::start(&self.installation, &name, words, &[]));
        number
    }

    /// Restarts a process that has exited.
    pub fn restart_process(&mut self, number: usize) {
        self.processes[number].restart(&self.installation);
    }

    /// Waits until a process passes its readiness check.
    pub async fn wait_until_ready(&self, number: usize) {
        self.processes[number].wait_until_ready().await;
    }

    /// Waits until a process fails its readiness check with `cause` in the response.
    pub async fn wait_until_unready(&self, number: usize, cause: &str) -> String {
        self.processes[number].wait_until_unready(cause).await
    }

    /// Opens a separate connection and channel to the cluster's broker.
    pub async fn channel(&self) -> (Connection, Channel) {
        wait::until("a channel", async || {
            let properties = ConnectionProperties::default();
            let connection = Connection::connect(&self.installation.amqp, properties).await.ok()?;
            let channel = connection.create_channel().await.ok()?;
            Some((connection, channel))
        })
        .await
    }

    pub fn steps_queue(&self, queue: &str) -> String {
        format!("{}.steps.{queue}", self.installation.namespace.prefix)
    }

    /// Waits until a step queue has that many consumers.
    pub async fn wait_for_consumers(&self, queue: &str, wanted: u32) {
        let name = self.steps_queue(queue);
        wait::until(&format!("{wanted} consumers of {name}"), async || {
            let (_connection, channel) = self.channel().await;
            let passive =
                lapin::options::QueueDeclareOptions { passive: true, ..Default::default() };
            let found = channel.queue_declare(name.as_str().into(), passive, Default::default());
            (found.await.ok()?.consumer_count() == wanted).then_some(())
        })
        .await;
    }

    /// Submits a plan with an idempotency key and returns the task ID.
    pub async fn submit(&self, key: &str, plan: &Value) -> String {
        let request = SubmitRequest { plan: plan.clone(), plan_dir: None };
        self.installation.client().submit_keyed(&request, key).await.unwrap().id
    }

    /// Submits that many tasks of one plan.
    pub async fn submit_all(&self, key: &str, plan: &Value, count: usize) -> Vec<String> {
        let mut tasks = Vec::new();
        for number in 0..count {
            tasks.push(self.submit(&format!("{key}-{number}"), plan).await);
        }
        tasks
    }

    /// Returns a chain of steps that each log their start and sleep for `seconds`.
    pub fn chain_plan(&self, steps: usize, seconds: &str) -> Value {
        let steps: Vec<Value> = (0..steps)
            .map(|n| {
                let needs: Vec<String> = (0..n).last().iter().map(|n| format!("s{n}")).collect();
                self.logged_step(&format!("s{n}"), &needs, &format!("sleep {seconds}"))
            })
            .collect();
        json!({ "kind": "chain", "steps": steps })
    }

    /// Returns a step that logs its start and runs a script.
    pub fn logged_step(&self, id: &str, needs: &[String], script: &str) -> Value {
        let script = format!("echo $STANDFAST_TASK/$STANDFAST_STEP >> $LEDGER; {script}");
        json!({ "id": id, "uses": "exec", "needs": needs,
                "retry": { "max_attempts": 100, "backoff": "0s" },
                "with": { "command": ["sh", "-c", script],
                          "env": { "LEDGER": self.installation.start_log_path() } } })
    }

    /// Waits until a step has logged its start.
    pub async fn wait_for_start(&self, task: &str, step: &str) {
        let name = format!("{task}/{step}");
        wait::until(&format!("{name} to start"), async || {
            self.installation.start_counts().contains_key(&name).then_some(())
        })
        .await;
    }

    /// Waits until all tasks are completed, and checks that each of their steps has started once.
    pub async fn assert_completed_once(&self, tasks: &[String], steps: usize) {
        self.installation.wait_all_completed(tasks).await;
        let starts = self.installation.start_counts();
        for task in tasks {
            let of_task: BTreeMap<&String, &usize> =
                starts.iter().filter(|(name, _)| name.starts_with(task.as_str())).collect();
            assert_eq!(of_task.len(), steps, "{task}: {of_task:?}");
            assert!(of_task.values().all(|times| **times == 1), "{task}: {of_task:?}");
        }
    }

    /// Asserts that no process has repeated a warning or busy-waited since the baselines.
    pub fn assert_quiet_since(&self, marks: &[UsageBaseline]) {
        for (member, mark) in self.processes.iter().zip(marks) {
            let used = member.cpu_time() - mark.cpu;
            let share = used.as_secs_f64() / mark.at.elapsed().as_secs_f64();
            assert!(share < WAITING_SHARE_MAX, "{} used {share:.2} of a core", member.name);
            let mut said: BTreeMap<String, usize> = BTreeMap::new();
            for line in member.log()[mark.log_bytes..].lines() {
                if line.contains(" WARN ") || line.contains(" ERROR ") {
                    // Without the time and the reason, which may be worded anew.
                    let text = line.split_once(' ').unwrap_or_default().1;
                    let text = text.split(" reason=").next().unwrap_or(text);
                    *said.entry(text.to_owned()).or_default() += 1;
                }
            }
            let twice: Vec<_> = said.iter().filter(|(_, times)| **times > 1).collect();
            assert!(twice.is_empty(), "{} said more than once: {twice:?}", member.name);
        }
    }

    pub fn usage_baselines(&self) -> Vec<UsageBaseline> {
        self.processes.iter().map(ManagedProcess::usage_baseline).collect()
    }

    /// Sums a metric over all processes. `name` includes the labels.
    pub async fn metric(&self, name: &str) -> f64 {
        let mut sum = 0.0;
        for member in &self.processes {
            sum += member.metric(name).await;
        }
        sum
    }
}

impl ManagedProcess {
    /// Starts a process with additional environment variables.
    pub fn start(
        own: &ServiceInstallation,
        name: &str,
        words: &[&str],
        variables: &[(&str, &str)],
    ) -> Self {
        let log = own.path().join(format!("{name}.log"));
        let arguments: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let variables: Vec<(String, String)> =
            variables.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let admin_port = free_port();
        let child = ChildProcess::start(command(own, &arguments, &variables, admin_port), &log);
        Self { name: name.to_owned(), child, arguments, variables, admin_port, log }
    }

    /// Restarts the process after it has exited, with the same port and log.
    pub fn restart(&mut self, own: &ServiceInstallation) {
        let command = command(own, &self.arguments, &self.variables, self.admin_port);
        self.child = ChildProcess::start(command, &self.log);
    }

    /// Runs the readiness check. The error is the response body or the connection error.
    pub async fn readiness(&self) -> Result<(), String> {
        match self.get_admin("/readyz").await {
            Ok((true, _)) => Ok(()),
            Ok((false, text)) => Err(text),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn get_admin(&self, path: &str) -> reqwest::Result<(bool, String)> {
        let url = format!("http://127.0.0.1:{}{path}", self.admin_port);
        let client =
            standfast_http_client::http_client().timeout(Duration::from_secs(5)).build()?;
        let answer = client.get(url).send().await?;
        Ok((answer.status().is_success(), answer.text().await?))
    }

    /// Reads a metric, or zero if it is absent. `name` includes the labels.
    pub async fn metric(&self, name: &str) -> f64 {
        let (_, text) = self.get_admin("/metrics").await.unwrap();
        let found = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        found.map_or(0.0, |value| value.parse().unwrap())
    }

    /// Waits until the readiness check passes.
    pub async fn wait_until_ready(&self) {
        wait::until_ok(&format!("{} to be ready", self.name), async || self.readiness().await)
            .await;
    }

    /// Waits until the readiness check fails with `cause` in its response, and returns that.
    pub async fn wait_until_unready(&self, cause: &str) -> String {
        let what = format!("{} to report `{cause}`", self.name);
        wait::until_ok(&what, async || match self.readiness().await {
            Err(response) if response.contains(cause) => Ok(response),
            other => Err(other),
        })
        .await
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Counts the log lines that contain `text`.
    pub fn count_log_lines(&self, text: &str) -> usize {
        self.log().lines().filter(|line| line.contains(text)).count()
    }

    /// Returns the user and system CPU time.
    #[cfg(target_os = "linux")]
    pub fn cpu_time(&self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).unwrap();
        let after_name = stat.rsplit_once(')').unwrap().1;
        let fields: Vec<&str> = after_name.split_whitespace().collect();
        // Behind the name comes field 3 of proc(5); utime and stime are 14 and 15, in hundredths.
        let ticks = |field: usize| fields[field - 3].parse::<u64>().unwrap();
        Duration::from_millis((ticks(14) + ticks(15)) * 10)
    }

    /// Returns the user and system CPU time.
    #[cfg(not(target_os = "linux"))]
    pub fn cpu_time(&self) -> Duration {
        let pid = self.pid().to_string();
        let output = Command::new("ps").args(["-o", "time=", "-p", &pid]).output().unwrap();
        // The format is `MINUTES:SECONDS.HUNDREDTHS`.
        let time = String::from_utf8(output.stdout).unwrap();
        let parts = time.trim().split(':').map(|part| part.parse::<f64>().unwrap());
        Duration::from_secs_f64(parts.fold(0.0, |total, part| total * 60.0 + part))
    }

    /// Returns the resident set size.
    #[cfg(target_os = "linux")]
    pub fn resident_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    }

    /// Counts its open files and connections.
    #[cfg(target_os = "linux")]
    pub fn open_files(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.pid())).unwrap().count()
    }

    pub fn pid(&self) -> u32 {
        self.child.0.id()
    }

    /// Sends a signal by name, such as `STOP`.
    pub fn signal(&self, name: &str) {
        let pid = self.pid().to_string();
        assert!(Command::new("kill").args(["-s", name, &pid]).status().unwrap().success());
    }

    /// Waits for the process to exit and returns its exit code.
    pub async fn wait_for_exit(&mut self) -> Option<i32> {
        let what = format!("{} to end", self.name);
        let status = wait::until(&what, async || self.child.0.try_wait().unwrap()).await;
        status.code()
    }

    fn usage_baseline(&self) -> UsageBaseline {
        UsageBaseline { log_bytes: self.log().len(), cpu: self.cpu_time(), at: Instant::now() }
    }
}

impl Drop for ManagedProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- {}\n{}", self.name, self.log());
        }
    }
}

fn command(
    own: &ServiceInstallation,
    words: &[String],
    variables: &[(String, String)],
    admin: u16,
) -> Command {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut command = own.command(&words);
    command.env("STANDFAST_ADMIN_ADDR", admin.to_string());
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    command
}
