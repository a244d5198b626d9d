//! An installation of separate `standfast` processes, with RabbitMQ and a private Redis.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::events::{EventQuery, EventView};
use standfast_protocol::tasks::{TaskState, TaskView};
use standfast_sdk::Client;

use crate::binary::{self, ChildProcess};
use crate::namespace::{TestNamespace, amqp_url};
use crate::ports::free_port;
use crate::private_redis::PrivateRedis;
use crate::wait;

/// Redis settings that survive a kill of Redis, without the cost of syncing each write.
const RELAXED_REDIS_OPTIONS: [&str; 4] =
    ["--appendonly", "yes", "--maxmemory-policy", "noeviction"];

/// Redis settings that services accept by default.
const SYNCED_REDIS_OPTIONS: [&str; 6] =
    ["--appendonly", "yes", "--appendfsync", "always", "--maxmemory-policy", "noeviction"];

/// The shared state of one test's processes. Dropping it deletes the queues, so declare processes
/// after it.
pub struct ServiceInstallation {
    pub directory: tempfile::TempDir,
    pub redis: PrivateRedis,
    pub namespace: TestNamespace,
    pub port: u16,
    pub token: String,
    pub claim_length: &'static str,
    /// Queues to remove besides the usual ones.
    pub queues: Vec<String>,
    /// The broker: the shared one, or a node of the test's own.
    pub amqp: String,
    /// Environment variables that override the usual ones.
    variables: Vec<(&'static str, String)>,
}

impl ServiceInstallation {
    /// Starts a Redis whose relaxed durability is accepted, and creates an admin token. Starts no
    /// services.
    pub async fn start(claim_length: &'static str) -> Self {
        Self::start_with_broker(&amqp_url(), claim_length).await
    }

    /// Like [`Self::start_with_broker`], with `appendfsync always` and no accepted risk.
    pub async fn start_synced(amqp: &str, claim_length: &'static str) -> Self {
        Self::start_with_servers(
            PrivateRedis::start(&SYNCED_REDIS_OPTIONS).await,
            amqp,
            claim_length,
        )
        .await
    }

    /// Like [`Self::start`], with the given broker.
    pub async fn start_with_broker(amqp: &str, claim_length: &'static str) -> Self {
        let redis = PrivateRedis::start(&RELAXED_REDIS_OPTIONS).await;
        let mut own = Self::start_with_servers(redis, amqp, claim_length).await;
        own.variables.push(("STANDFAST_ACCEPT_RELAXED_DURABILITY", "true".to_owned()));
        own
    }

    /// Like [`Self::start_synced`], with the given Redis.
    pub async fn start_with_servers(
        redis: PrivateRedis,
        amqp: &str,
        claim_length: &'static str,
    ) -> Self {
        let mut own = Self {
            directory: tempfile::tempdir().unwrap(),
            redis,
            namespace: TestNamespace::new(),
            port: free_port(),
            token: String::new(),
            claim_length,
            queues: Vec::new(),
            amqp: amqp.to_owned(),
            variables: Vec::new(),
        };
        own.token = own.make_token("admin", "user:operator");
        own
    }

    /// Points later commands at a durable Redis deployment whose primaries have that many replicas.
    pub fn use_redis(&mut self, url: String, replicas: u32) {
        self.variables =
            vec![("STANDFAST_REDIS", url), ("STANDFAST_REDIS_REPLICAS", replicas.to_string())];
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Returns a `standfast` command configured for this installation.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = binary::command(self.path());
        command.args(arguments);
        command.env("STANDFAST_REDIS", self.redis.url());
        command.env("STANDFAST_REDIS_PREFIX", &self.namespace.prefix);
        command.env("STANDFAST_AMQP", &self.amqp);
        command.env("STANDFAST_AMQP_PREFIX", &self.namespace.prefix);
        command.env("STANDFAST_BLOBS", self.path().join("blobs"));
        command.env("STANDFAST_ATTEMPTS", self.path().join("attempts"));
        command.env("STANDFAST_CLAIM_LENGTH", self.claim_length);
        command.env("STANDFAST_TOKEN", &self.token);
        command.env("STANDFAST_LISTEN", format!("127.0.0.1:{}", self.port));
        command.envs(self.variables.iter().cloned());
        command
    }

    /// Runs a command, asserts its exit code and returns its output.
    pub fn run(&self, arguments: &[&str], code: i32) -> String {
        let output = self.command(arguments).output().unwrap();
        let text = output_text(&output);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}\n{text}");
        text
    }

    /// Creates a token and returns its secret.
    pub fn make_token(&self, role: &str, name: &str) -> String {
        let arguments = ["token", "create", "--role", role, "--principal", name];
        let output = self.command(&arguments).output().unwrap();
        assert!(output.status.success(), "{}", output_text(&output));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Starts a process that logs to `SUBCOMMAND.log`.
    pub fn start_process(&self, arguments: &[&str]) -> ChildProcess {
        let log = self.path().join(format!("{}.log", arguments[0]));
        ChildProcess::start(self.command(arguments), &log)
    }

    /// Starts an API process and waits until it is ready.
    pub async fn start_api(&self) -> ChildProcess {
        let mut api = self.start_process(&["api"]);
        let url = format!("{}/readyz", self.url());
        wait::until("the api to be ready", async || {
            let ended = api.0.try_wait().unwrap();
            assert!(ended.is_none(), "the api ended: {}", self.log("api"));
            crate::http_client()
                .get(&url)
                .send()
                .await
                .ok()
                .filter(|answer| answer.status().is_success())
        })
        .await;
        api
    }

    /// Returns the contents of `KIND.log`.
    pub fn log(&self, kind: &str) -> String {
        std::fs::read_to_string(self.path().join(format!("{kind}.log"))).unwrap_or_default()
    }

    pub fn client(&self) -> Client {
        let client = Client::new(&self.url(), &self.token).unwrap();
        client.retry_timeout(Duration::from_secs(30))
    }

    /// Waits until a scheduler consumes the intake queue.
    pub async fn wait_for_intake(&self) {
        let properties = lapin::ConnectionProperties::default();
        let connection = lapin::Connection::connect(&self.amqp, properties).await.unwrap();
        let name = format!("{}.intake", self.namespace.prefix);
        let passive = lapin::options::QueueDeclareOptions { passive: true, ..Default::default() };
        wait::until("a scheduler to take messages", async || {
            let channel = connection.create_channel().await.ok()?;
            let name = name.as_str().into();
            let queue = channel.queue_declare(name, passive, Default::default()).await.ok()?;
            (queue.consumer_count() > 0).then_some(())
        })
        .await;
    }

    /// Removes the messages of a queue.
    pub async fn purge(&self, queue: &str) {
        let properties = lapin::ConnectionProperties::default();
        let connection = lapin::Connection::connect(&self.amqp, properties).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        let name = format!("{}.steps.{queue}", self.namespace.prefix);
        channel.queue_purge(name.as_str().into(), Default::default()).await.unwrap();
        connection.close(200, "done".into()).await.unwrap();
    }

    /// Publishes plans with the example script and returns the task IDs.
    pub async fn publish(&self, plan: &Value, count: usize) -> Vec<String> {
        self.wait_for_intake().await;
        let file = self.path().join("published.json");
        std::fs::write(&file, plan.to_string()).unwrap();
        let mut command = python_with_pika();
        command.arg(examples_directory().join("python/publish.py")).arg(&file);
        command.args(["--amqp", &self.amqp, "--exchange", &self.namespace.prefix]);
        command.args(["--count", &count.to_string(), "--wait", "--timeout", "60"]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}\n{}", output_text(&output), self.log("scheduler"));
        let text = String::from_utf8(output.stdout).unwrap();
        let answers = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        answers.map(|answer| answer["submitted"]["id"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits until all tasks have completed, and verifies their event logs.
    pub async fn wait_all_completed(&self, tasks: &[String]) {
        let client = self.client();
        for task in tasks {
            let view = self.wait_for_end(task).await;
            assert_eq!(view.state, TaskState::Completed, "{task}: {:?}", view.failure);
            let report = client.verify(task).await.unwrap();
            assert!(report.ok, "{task}: {:?}", report.faults);
        }
    }

    /// Waits until a task has ended.
    pub async fn wait_for_end(&self, task: &str) -> TaskView {
        let client = self.client();
        wait::until(&format!("the end of {task}"), async || {
            client.get(task).await.ok().filter(|view| view.state.is_ended())
        })
        .await
    }

    /// Reads a task's events, up to the 200 that fit a page.
    pub async fn events(&self, task: &str) -> Vec<EventView> {
        let query = EventQuery { limit: Some(200), ..EventQuery::default() };
        self.client().event_page(task, &query).await.unwrap().events
    }

    pub fn start_log_path(&self) -> PathBuf {
        self.path().join("ledger")
    }

    /// Counts the logged starts of each `TASK/STEP`.
    pub fn start_counts(&self) -> BTreeMap<String, usize> {
        let mut starts = BTreeMap::new();
        let text = std::fs::read_to_string(self.start_log_path()).unwrap_or_default();
        for line in text.lines() {
            *starts.entry(line.to_owned()).or_insert(0) += 1;
        }
        starts
    }

    /// Returns three steps on two queues that each log their start and sleep for `seconds`.
    pub fn two_queue_plan(&self, seconds: &str) -> Value {
        let script = "echo $STANDFAST_TASK/$STANDFAST_STEP >> $LEDGER; sleep $SECONDS";
        let step = |id: &str, queue: &str, needs: &[&str]| {
            json!({ "id": id, "uses": "exec", "queue": queue, "needs": needs,
                    "retry": { "max_attempts": 100, "backoff": "0s" },
                    "with": { "command": ["sh", "-c", script],
                              "env": { "LEDGER": self.start_log_path(), "SECONDS": seconds } } })
        };
        json!({ "kind": "fleet", "steps": [
            step("gather", "default", &[]), step("study", "research", &["gather"]),
            step("report", "default", &["study"]),
        ]})
    }
}

impl Drop for ServiceInstallation {
    fn drop(&mut self) {
        if self.amqp != amqp_url() {
            return; // a node of the test's own goes with all it has
        }
        let place = TestNamespace { prefix: self.namespace.prefix.clone() };
        let queues = std::mem::take(&mut self.queues);
        let cleaning = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let named = queues.iter().map(String::as_str).chain(["default", "research"]);
            runtime.unwrap().block_on(place.clean(&named.collect::<Vec<_>>()));
        });
        if cleaning.join().is_err() && !std::thread::panicking() {
            panic!("queues of {} were left behind", self.namespace.prefix);
        }
    }
}

/// Returns the path of `examples/`.
pub fn examples_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").canonicalize().unwrap()
}

/// Returns the test Python. Panics with instructions if it lacks pika.
pub fn python_with_pika() -> Command {
    let program = std::env::var("STANDFAST_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let found = Command::new(&program).args(["-c", "import pika"]).stderr(Stdio::null()).status();
    assert!(
        found.is_ok_and(|status| status.success()),
        "{program} cannot import pika: run `pip install pika`, or name a Python that has it in \
         STANDFAST_TEST_PYTHON"
    );
    let mut python = Command::new(program);
    python.env("STANDFAST_BINARY", binary::binary_path()); // For the SDK's test kit.
    python
}

/// Returns stdout followed by stderr.
pub fn output_text(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}{}", text(&output.stdout), text(&output.stderr))
}
