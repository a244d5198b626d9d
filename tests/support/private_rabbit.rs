//! A private RabbitMQ node, on free ports and in a temporary directory.
//!
//! A watcher process stops the node when the test exits, even if the test is killed.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use lapin::{Connection, ConnectionProperties};
use tempfile::TempDir;

use crate::ports::free_port;
use crate::{tools, wait};

/// A node starts in about five seconds, but takes over ten times as long on a saturated machine.
const START_BOUND: Duration = Duration::from_secs(150);

/// One Erlang scheduler that does not spin, and cluster traffic on loopback only.
const CLUSTER_NODE_ARGUMENTS: &str = "+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none \
                                      -kernel inet_dist_use_interface {127,0,0,1}";

/// Where packages put the scripts that take their settings from the environment.
const FOLDERS: [&str; 4] = [
    "/usr/lib/rabbitmq/bin",
    "/opt/rabbitmq/sbin",
    "/usr/local/sbin",
    "/usr/local/opt/rabbitmq/sbin",
];

/// A node; see [`PrivateRabbit::start_and_wait`].
pub struct PrivateRabbit {
    name: String,
    port: u16,
    dist_port: u16,
    scripts: PathBuf,
    /// The directory of `erl`, if the node does not use the one in `PATH`.
    erlang: Option<PathBuf>,
    folder: TempDir,
    /// The script that was started last: it runs as long as its node.
    started: Mutex<Option<Child>>,
    /// Stops the node when its pipe from this process closes.
    watcher: Child,
}

impl PrivateRabbit {
    /// Starts a node with additional lines in `rabbitmq.conf`.
    pub async fn start(settings: &[&str]) -> Self {
        let node = Self::create(settings);
        node.start_and_wait().await;
        node
    }

    /// Starts a cluster of RabbitMQ 4 nodes.
    pub async fn start_cluster(size: usize) -> Vec<Self> {
        let server = tools::program("rabbitmq-server=4.2", "rabbitmq-server");
        // In a conda package, this is a wrapper that overrides the node's home directory.
        let scripts = server.canonicalize().unwrap().parent().unwrap().to_owned();
        let scripts = if scripts.join("rabbitmq-env").exists() { scripts } else { self::scripts() };
        let create =
            |_| Self::create_with(scripts.clone(), server.parent().map(Path::to_owned), &[]);
        let nodes: Vec<Self> = (0..size).map(create).collect();
        let mut discovery =
            "cluster_formation.peer_discovery_backend = classic_config\n".to_owned();
        for (number, node) in nodes.iter().enumerate() {
            discovery +=
                &format!("cluster_formation.classic_config.nodes.{number} = {}\n", node.name);
        }
        let cookie = uuid::Uuid::new_v4().simple().to_string();
        for node in &nodes {
            let path = node.folder.path();
            let config = File::options().append(true).open(path.join("rabbitmq.conf"));
            config.unwrap().write_all(discovery.as_bytes()).unwrap();
            let file = File::options()
                .create_new(true)
                .write(true)
                .mode(0o600)
                .open(path.join(".erlang.cookie"));
            file.unwrap().write_all(cookie.as_bytes()).unwrap();
            node.spawn_node();
        }
        for node in &nodes {
            node.start_and_wait().await;
        }
        nodes
    }

    /// Configures a node without starting it. It checks consumer timeouts every second.
    pub fn create(settings: &[&str]) -> Self {
        Self::create_with(scripts(), None, settings)
    }

    fn create_with(scripts: PathBuf, erlang: Option<PathBuf>, settings: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (port, dist_port) = (free_port(), free_port());
        let path = folder.path();
        let config = format!(
            "listeners.tcp.local = 127.0.0.1:{port}\ndisk_free_limit.absolute = 1MB\n\
             log.file.level = warning\n{}\n",
            settings.join("\n")
        );
        let ticks = "[{rabbit,[{channel_tick_interval,1000}]}].";
        std::fs::write(path.join("rabbitmq.conf"), config).unwrap();
        std::fs::write(path.join("advanced.config"), ticks).unwrap();
        std::fs::write(path.join("environment.conf"), "").unwrap();
        std::fs::write(path.join("enabled_plugins"), "[].").unwrap();
        Self {
            name: format!("standfast-test-{port}@localhost"),
            port,
            dist_port,
            scripts,
            erlang,
            started: Mutex::default(),
            watcher: spawn_watcher(path),
            folder,
        }
    }

    /// Returns the URL, with a short heartbeat so that clients detect a frozen node quickly.
    pub fn url(&self) -> String {
        self.url_of("guest")
    }

    /// Returns the URL for a user whose password equals its name.
    pub fn url_of(&self, user: &str) -> String {
        format!("amqp://{user}:{user}@127.0.0.1:{}/%2f?heartbeat=5", self.port)
    }

    fn command(&self, script: &str) -> Command {
        let path = self.folder.path();
        let mut command = Command::new(self.scripts.join(script));
        command
            .env("HOME", path)
            .env("RABBITMQ_NODENAME", &self.name)
            .env("RABBITMQ_NODE_PORT", self.port.to_string())
            .env("RABBITMQ_DIST_PORT", self.dist_port.to_string())
            .env("RABBITMQ_MNESIA_BASE", path.join("mnesia"))
            .env("RABBITMQ_LOG_BASE", path.join("log"))
            .env("RABBITMQ_PID_FILE", path.join("pid"))
            .env("RABBITMQ_CONF_ENV_FILE", path.join("environment.conf"))
            .env("RABBITMQ_CONFIG_FILE", path.join("rabbitmq.conf"))
            .env("RABBITMQ_ADVANCED_CONFIG_FILE", path.join("advanced.config"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", path.join("enabled_plugins"))
            .env("RABBITMQ_GENERATED_CONFIG_DIR", path.join("generated"))
            // Erlang schedulers that spin or are pinned to a core start slowly on a busy machine.
            .env("RABBITMQ_CTL_ERL_ARGS", "+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none")
            .env("RABBITMQ_SCHEDULER_BIND_TYPE", "u")
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_CRASH_DUMP", path.join("crash.dump"))
            .stdin(Stdio::null());
        if let Some(erlang) = &self.erlang {
            let path = std::env::var_os("PATH").unwrap_or_default();
            let path = [erlang.clone()].into_iter().chain(std::env::split_paths(&path));
            command.env("PATH", std::env::join_paths(path).unwrap());
            command.env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", CLUSTER_NODE_ARGUMENTS);
        }
        command
    }

    /// Returns whether the node accepts connections.
    pub async fn accepts_clients(&self) -> bool {
        let url = self.url();
        let attempt = Connection::connect(&url, ConnectionProperties::default());
        matches!(tokio::time::timeout(Duration::from_secs(2), attempt).await, Ok(Ok(_)))
    }

    /// Starts or restarts the node and waits until it accepts connections.
    pub async fn start_and_wait(&self) {
        self.spawn_node();
        wait::within(START_BOUND, "the node to let clients in", async || {
            let exit = self.started.lock().unwrap().as_mut().and_then(|it| it.try_wait().unwrap());
            assert_eq!(exit, None, "the RabbitMQ node exited during startup");
            self.accepts_clients().await.then_some(())
        })
        .await;
    }

    /// Starts the node unless it is running. A duplicate would exit and delete the PID file.
    pub fn spawn_node(&self) {
        let mut started = self.started.lock().unwrap();
        if started.as_mut().is_some_and(|script| script.try_wait().unwrap().is_none()) {
            return;
        }
        let output = File::create(self.folder.path().join("output")).unwrap();
        let mut command = self.command("rabbitmq-server");
        command.stdout(output.try_clone().unwrap()).stderr(output);
        *started = Some(command.spawn().expect("rabbitmq-server is started"));
    }

    /// Runs `rabbitmqctl`, asserts success and returns its output.
    pub async fn rabbitmqctl(&self, arguments: &[&str]) -> String {
        let mut command = self.command("rabbitmqctl");
        command.arg("-q").arg("-n").arg(&self.name).args(arguments);
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "rabbitmqctl {arguments:?}: {said}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Closes all connections. Ignores errors, because the node may be down.
    pub async fn close_connections(&self) {
        let mut command = self.command("rabbitmqctl");
        command.arg("-q").arg("-n").arg(&self.name).args(["close_all_connections", "drill"]);
        let _ = tokio::task::spawn_blocking(move || command.output()).await;
    }

    /// Restarts the node without the Raft state of these quorum queues, but with their
    /// declarations. A badly timed crash has the same effect.
    pub async fn drop_queue_servers(&self, queues: &[&str]) {
        self.rabbitmqctl(&["stop_app"]).await;
        self.signal("-9");
        let node = self.folder.path().join("mnesia").join(&self.name);
        let servers = node.join("quorum").join(&self.name);
        let mut lost = 0;
        for folder in std::fs::read_dir(servers).unwrap().map(|found| found.unwrap().path()) {
            let Ok(said) = std::fs::read_to_string(folder.join("config")) else { continue };
            if queues.iter().any(|queue| said.contains(&format!("'%2F_{queue}'"))) {
                std::fs::remove_dir_all(folder).unwrap();
                lost += 1;
            }
        }
        assert_eq!(lost, queues.len(), "each of {queues:?} had a server");
        self.start_and_wait().await;
    }

    /// Makes a quorum queue's server hang, as one that finds no leader does.
    pub async fn hang_queue_server(&self, queue: &str) {
        let hang = format!("sys:suspend(whereis('%2F_{queue}')).");
        assert!(self.rabbitmqctl(&["eval", &hang]).await.contains("ok"));
    }

    /// Tells the consumers of a queue that they are cancelled, and keeps them and their channels:
    /// what RabbitMQ does from 4.3 on when a delivery is not acknowledged in time.
    pub async fn cancel_consumers(&self, queue: &str) {
        let cancel = format!(
            "{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<\"/\">>, queue, <<\"{queue}\">>)), \
             [rabbit_channel:send_command(element(1, C), {{'basic.cancel', element(2, C), true}}) \
             || C <- rabbit_amqqueue:consumers(Q)]."
        );
        assert!(self.rabbitmqctl(&["eval", &cancel]).await.contains("ok"), "{queue} has consumers");
    }

    /// Sends a signal to the Erlang VM. After `-9`, waits for it to exit.
    pub fn signal(&self, signal: &str) {
        let pid = std::fs::read_to_string(self.folder.path().join("pid")).unwrap();
        let status = Command::new("kill").arg(signal).arg(pid.trim()).status().unwrap();
        assert!(status.success(), "kill {signal} {pid}");
        if signal == "-9"
            && let Some(mut script) = self.started.lock().unwrap().take()
        {
            script.wait().unwrap();
        }
    }

    /// Returns the process ID of the Erlang VM.
    pub fn pid(&self) -> u32 {
        let pid = std::fs::read_to_string(self.folder.path().join("pid")).unwrap();
        pid.trim().parse().unwrap()
    }

    /// Returns the node's log.
    pub fn log(&self) -> String {
        let Ok(files) = std::fs::read_dir(self.folder.path().join("log")) else {
            return String::new();
        };
        let texts = files.map(|file| std::fs::read_to_string(file.unwrap().path()));
        texts.filter_map(Result::ok).collect()
    }
}

impl Drop for PrivateRabbit {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let output = std::fs::read_to_string(self.folder.path().join("output"));
            println!("--- {}\n{}\n{}", self.name, output.unwrap_or_default(), self.log());
        }
        drop(self.watcher.stdin.take()); // the watcher now ends the node
        let _ = self.watcher.wait();
    }
}

fn scripts() -> PathBuf {
    let chosen = std::env::var_os("STANDFAST_TEST_RABBITMQ_BIN").map(PathBuf::from);
    let mut folders = chosen.into_iter().chain(FOLDERS.iter().map(PathBuf::from));
    folders.find(|folder| folder.join("rabbitmq-server").exists()).expect(
        "these tests start a RabbitMQ node and found no rabbitmq-server; install it or set \
         STANDFAST_TEST_RABBITMQ_BIN to the folder of its scripts",
    )
}

/// Starts the watcher: it waits for the end of its input, which is at the latest the end of this
/// process.
fn spawn_watcher(folder: &Path) -> Child {
    let script = "cat > /dev/null; \
                  [ -f \"$1/pid\" ] && kill -9 \"$(cat \"$1/pid\")\"; sleep 1; rm -rf \"$1\"";
    let mut watcher = Command::new("sh")
        .args(["-c", script, "watcher"])
        .arg(folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the watcher is started");
    let input = watcher.stdin.as_mut().expect("the watcher has an input");
    input.write_all(b"\n").expect("the watcher listens");
    watcher
}
