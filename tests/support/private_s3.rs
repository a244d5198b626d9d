//! A private S3 service (SeaweedFS) on loopback, stopped when the test ends.

use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::binary::ChildProcess;
use crate::ports::free_port;
use crate::{http_client, tools, wait};

/// The only bucket.
pub const BUCKET: &str = "blobs";
/// SeaweedFS's components. Each has an HTTP port and a gRPC port.
const COMPONENTS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// A running service with the users `writer` and `reader`. A secret key is `USER-secret`.
pub struct PrivateS3 {
    process: Option<ChildProcess>,
    ports: [(u16, u16); COMPONENTS.len()],
    directory: TempDir,
}

impl PrivateS3 {
    /// Starts the service, creates [`BUCKET`] and waits until writes are fast.
    pub async fn start() -> Self {
        let s3 = Self::start_cold().await;
        s3.write().await;
        s3
    }

    /// Like [`Self::start`], but returns while SeaweedFS still delays writes, as it does with all
    /// but one for its first 15 seconds.
    pub async fn start_cold() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let user = |name: &str, actions: &[&str]| {
            let keys = json!({ "accessKey": name, "secretKey": format!("{name}-secret") });
            json!({ "name": name, "credentials": [keys], "actions": actions })
        };
        let users = [user("writer", &["List", "Read", "Write"]), user("reader", &["List", "Read"])];
        let config = json!({ "identities": users }).to_string();
        std::fs::write(directory.path().join("s3.json"), config).unwrap();
        let ports = COMPONENTS.map(|_| (free_port(), free_port()));
        let mut s3 = Self { process: None, ports, directory };
        s3.start_again().await;
        s3
    }

    /// Starts the service on its existing data, and waits until it accepts requests.
    pub async fn start_again(&mut self) {
        let path = self.directory.path();
        let mut command = Command::new(tools::program("seaweedfs", "weed"));
        command.current_dir(path).env_clear().env("HOME", path);
        command.env("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1");
        command.args(["server", "-dir=.", "-filer", "-s3", "-s3.config=s3.json"]);
        command.args(["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1"]);
        command.args(["-master.telemetry=false", "-master.peers=none", "-s3.port.iceberg=0"]);
        command.args(["-master.volumeSizeLimitMB=256", "-volume.max=50"]);
        command.args(["-volume.minFreeSpace=1MiB"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        for (name, (http, grpc)) in COMPONENTS.iter().zip(self.ports) {
            command.args([format!("-{name}.port={http}"), format!("-{name}.port.grpc={grpc}")]);
        }
        self.process = Some(ChildProcess::start(command, &path.join("log")));
        let status = format!("{}/status", self.endpoint());
        wait::until("SeaweedFS to start", async || http_client().get(&status).send().await.ok())
            .await;
        self.write().await;
    }

    /// Writes an object, which also creates the bucket.
    async fn write(&self) {
        let url = self.filer_url("ready");
        wait::until_ok("SeaweedFS to accept a write", async || {
            http_client().put(&url).body("ready").send().await?.error_for_status()
        })
        .await;
    }

    /// Kills the service with -9.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends a signal by name, such as `STOP`.
    pub fn signal(&self, name: &str) {
        let pid = self.process.as_ref().expect("it is running").0.id().to_string();
        assert!(Command::new("kill").args(["-s", name, &pid]).status().unwrap().success());
    }

    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[3].0)
    }

    /// Returns the `AWS_*` variables of the user `writer`.
    pub fn variables(&self) -> Vec<(String, String)> {
        let variables = [
            ("AWS_ENDPOINT_URL", &*self.endpoint()),
            ("AWS_ACCESS_KEY_ID", "writer"),
            ("AWS_SECRET_ACCESS_KEY", "writer-secret"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// Returns the keys of all objects below a prefix that is empty or ends with a slash.
    pub async fn keys(&self, prefix: &str) -> Vec<String> {
        let (mut keys, mut directories) = (Vec::new(), vec![prefix.to_owned()]);
        while let Some(directory) = directories.pop() {
            for (name, is_directory) in self.entries(&directory).await {
                match is_directory {
                    true => directories.push(format!("{directory}{name}/")),
                    false => keys.push(format!("{directory}{name}")),
                }
            }
        }
        keys.sort();
        keys
    }

    /// Counts the multipart uploads that were neither completed nor aborted.
    pub async fn open_uploads(&self) -> usize {
        self.entries(".uploads/").await.len()
    }

    async fn entries(&self, directory: &str) -> Vec<(String, bool)> {
        /// Go's file mode bit of a directory.
        const DIRECTORY: u64 = 1 << 31;
        let request = http_client().get(self.filer_url(directory) + "?limit=10000");
        let response = request.header("accept", "application/json").send().await.unwrap();
        if response.status() == 404 {
            return Vec::new();
        }
        let listing: Value = response.json().await.unwrap();
        let entry = |entry: &Value| {
            let name = entry["FullPath"].as_str().unwrap().rsplit('/').next().unwrap();
            (name.to_owned(), entry["Mode"].as_u64().unwrap() & DIRECTORY != 0)
        };
        listing["Entries"].as_array().into_iter().flatten().map(entry).collect()
    }

    fn filer_url(&self, directory: &str) -> String {
        format!("http://127.0.0.1:{}/buckets/{BUCKET}/{directory}", self.ports[2].0)
    }
}

impl Drop for PrivateS3 {
    fn drop(&mut self) {
        self.kill();
        // SeaweedFS has no option for the location of these.
        for (name, (_, grpc)) in COMPONENTS.iter().zip(self.ports) {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{name}-grpc-{grpc}.sock"));
        }
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.directory.path().join("log"));
            let log = log.unwrap_or_default();
            let problems = log.lines().filter(|line| !line.starts_with('I'));
            println!("--- SeaweedFS\n{}", problems.collect::<Vec<_>>().join("\n"));
        }
    }
}
