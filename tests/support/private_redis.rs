//! A private Redis server on a free port, stopped when the test ends.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::ports::free_port;
use crate::wait;

/// The server on the `PATH`.
pub const SYSTEM_REDIS: &str = "redis-server";
const CONFIGURATION: &str = "server.conf";
const LOG: &str = "server.log";
/// The folder of the append-only files within that of the server.
const APPEND_ONLY_DIRECTORY: &str = "appendonlydir";

/// A running redis-server.
pub struct PrivateRedis {
    program: PathBuf,
    child: Child,
    pub port: u16,
    directory: tempfile::TempDir,
    arguments: Vec<String>,
}

impl PrivateRedis {
    /// Starts one; `arguments` come after the port and folder.
    pub async fn start(arguments: &[&str]) -> Self {
        Self::start_program(Path::new(SYSTEM_REDIS), arguments).await
    }

    /// Like [`Self::start`], with another build of Redis or Valkey.
    pub async fn start_program(program: &Path, arguments: &[&str]) -> Self {
        Self::start_configured(program, "", arguments).await
    }

    /// Like [`Self::start_program`], with the lines of a configuration file.
    pub async fn start_configured(program: &Path, configuration: &str, arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = free_port();
        let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
        std::fs::write(directory.path().join(CONFIGURATION), configuration).unwrap();
        let child = spawn(program, port, directory.path(), &arguments);
        let mut redis = Self { program: program.to_owned(), child, port, directory, arguments };
        redis.wait_until_ready().await;
        redis
    }

    /// Returns the connection URL.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Returns the data directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns what the server has logged since it last started.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path().join(LOG)).unwrap()
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills it with -9 and starts it again on the same files.
    pub async fn restart(&mut self) {
        self.kill();
        self.start_again().await;
    }

    /// Kills it with -9.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Starts it on its files after a kill.
    pub async fn start_again(&mut self) {
        self.child = spawn(&self.program, self.port, self.directory.path(), &self.arguments);
        self.wait_until_ready().await;
    }

    /// Sends a signal by name, such as `STOP`.
    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args(["-s", name, &pid]).status().unwrap().success());
    }

    /// Copies its append-only files as they are at one moment.
    pub fn copy_files(&self, to: &Path) {
        self.signal("STOP");
        copy(&self.directory.path().join(APPEND_ONLY_DIRECTORY), to);
        self.signal("CONT");
    }

    /// Replaces the append-only files with a copy. The server must be stopped.
    pub fn restore_files(&self, from: &Path) {
        let files = self.directory.path().join(APPEND_ONLY_DIRECTORY);
        std::fs::remove_dir_all(&files).unwrap();
        copy(from, &files);
    }

    async fn wait_until_ready(&mut self) {
        let url = self.url();
        wait::until("redis-server to answer", async || {
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("redis-server did not start ({status}):\n{}", self.log());
            }
            let client = redis::Client::open(url.as_str()).unwrap();
            let mut connection = client.get_multiplexed_async_connection().await.ok()?;
            match redis::cmd("PING").query_async::<String>(&mut connection).await {
                Err(error) if error.code() != Some("NOAUTH") => None, // one that is locked answers
                Ok(_) | Err(_) => Some(()),
            }
        })
        .await;
    }

    /// Runs a command that returns a string or a number.
    pub async fn command(&self, words: &[&str]) -> String {
        let client = redis::Client::open(self.url()).unwrap();
        let mut connection = client.get_multiplexed_async_connection().await.unwrap();
        connection.set_response_timeout(std::time::Duration::from_secs(30));
        let mut command = redis::cmd(words[0]);
        for word in &words[1..] {
            command.arg(*word);
        }
        command.query_async(&mut connection).await.unwrap()
    }
}

impl Drop for PrivateRedis {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(program: &Path, port: u16, directory: &Path, arguments: &[String]) -> Child {
    Command::new(program)
        .arg(directory.join(CONFIGURATION))
        .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
        .arg("--dir")
        .arg(directory)
        .args(arguments)
        .stdout(File::create(directory.join(LOG)).unwrap())
        .spawn()
        .expect("these tests start a Redis of their own: install redis-server")
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}
