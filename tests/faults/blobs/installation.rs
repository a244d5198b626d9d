//! An installation whose processes share an S3 bucket and no directory.

use serde_json::{Value, json};
use standfast_protocol::tasks::TaskState;
use standfast_tests::binary::ChildProcess;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::private_s3::{BUCKET, PrivateS3};
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::sdk_workers::sdk_worker;
use standfast_tests::wait;

/// The prefix of the installation's objects.
pub const PREFIX: &str = "team/prod/";

/// Field order is drop order.
pub struct S3Installation {
    _python: ChildProcess,
    /// An API, a scheduler and a worker.
    pub processes: [ManagedProcess; 3],
    pub own: ServiceInstallation,
    pub s3: PrivateS3,
}

impl S3Installation {
    /// Starts all processes at once on an empty bucket.
    pub async fn start(claim_length: &'static str) -> Self {
        let (s3, own) = tokio::join!(PrivateS3::start(), ServiceInstallation::start(claim_length));
        let processes = ["api", "scheduler", "worker"].map(|name| {
            let temporary = own.path().join(name);
            std::fs::create_dir(&temporary).unwrap();
            let mut variables = s3_variables(&s3);
            variables.push(("TMPDIR".to_owned(), temporary.display().to_string()));
            let variables: Vec<_> = variables.iter().map(|(a, b)| (&**a, &**b)).collect();
            ManagedProcess::start(&own, name, &[name], &variables)
        });
        let token = own.make_token("worker", "worker:python");
        let mut python = sdk_worker("faults/blobs/researcher.py", &own.url(), &token);
        python.env("LEDGER", own.start_log_path());
        let python = ChildProcess::start(python, &own.path().join("python.log"));
        for process in &processes {
            process.wait_until_ready().await;
        }
        Self { _python: python, processes, own, s3 }
    }

    pub async fn submit(&self, plan: Value) -> String {
        self.own.client().submit(plan).await.unwrap().id
    }

    /// Starts the durable function. With a `gate`, its steps wait for files in that directory.
    pub async fn start_research(&self, gate: &str) -> String {
        let client = self.own.client();
        wait::until("the Python worker", async || {
            let workers = serde_json::to_string(&client.workers().await.ok()?).unwrap();
            workers.contains("research").then_some(())
        })
        .await;
        let step = json!({ "id": "main", "uses": "research", "args": { "gate": gate } });
        self.submit(json!({ "kind": "research", "steps": [step] })).await
    }

    /// Waits until the durable function has counted the words in its workspace.
    pub async fn assert_researched(&self, task: &str) {
        let view = self.own.wait_for_end(task).await;
        assert_eq!(view.state, TaskState::Completed, "{view:?}\n{}", self.own.log("python"));
        let client = self.own.client();
        assert_eq!(client.step(task, "count-1").await.unwrap().output, Some(json!(80_000)));
        assert!(client.verify(task).await.unwrap().ok);
    }

    /// Downloads an artifact through the API.
    pub async fn artifact(&self, task: &str, name: &str) -> bytes::Bytes {
        let client = self.own.client();
        let artifacts = client.artifacts(task).await.unwrap().artifacts;
        let artifact = artifacts.iter().find(|artifact| artifact.name == name).unwrap();
        client.artifact(task, artifact).await.unwrap()
    }
}

/// Returns the variables that select the bucket.
pub fn s3_variables(s3: &PrivateS3) -> Vec<(String, String)> {
    let mut variables = s3.variables();
    variables.push(("STANDFAST_BLOBS".to_owned(), format!("s3://{BUCKET}/{PREFIX}")));
    variables
}

/// Returns an `exec` step with a single attempt.
pub fn shell_step(id: &str, needs: &[&str], script: &str) -> Value {
    json!({ "id": id, "uses": "exec", "needs": needs, "retry": { "max_attempts": 1 },
            "with": { "command": ["sh", "-c", script] } })
}
