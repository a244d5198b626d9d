//! An S3 outage costs no attempts and holds up only the tasks that need blobs.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use standfast_domain::ids::TaskId;
use standfast_engine::blobs::BlobStore;
use standfast_protocol::tasks::{StopMode, StopRequest, TaskState};
use standfast_tests::private_s3::{BUCKET, PrivateS3};
use standfast_tests::wait;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::installation::{S3Installation, shell_step};

const CLAIM_LENGTH: &str = "12s";
/// Longer than a claim, so that one without heartbeats would expire.
const OUTAGE: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
async fn tasks_survive_a_killed_and_a_frozen_service_without_another_attempt() {
    let mut installation = S3Installation::start(CLAIM_LENGTH).await;

    let waiting = WaitingTasks::start(&installation, "killed").await;
    installation.s3.kill();
    waiting.run_into_outage(&installation).await;
    installation.s3.start_again().await;
    waiting.assert_completed(&installation).await;
    let worker = &installation.processes[2];
    assert_eq!(worker.count_log_lines("the blob store is unavailable"), 1, "{}", worker.log());

    let waiting = WaitingTasks::start(&installation, "frozen").await;
    installation.s3.signal("STOP");
    waiting.run_into_outage(&installation).await;
    installation.s3.signal("CONT");
    waiting.assert_completed(&installation).await;

    let starts = installation.own.start_counts();
    assert!(starts.values().all(|times| *times == 1), "{starts:?}");
}

/// Tasks that each wait just before they need a blob.
struct WaitingTasks {
    gates: Vec<std::path::PathBuf>,
    functions: [String; 2],
    plans: Vec<String>,
    cancelled: String,
}

impl WaitingTasks {
    async fn start(installation: &S3Installation, name: &str) -> Self {
        let directory = installation.own.path().join(name);
        let [fetching, saving] = ["fetching", "saving"].map(|name| directory.join(name));
        for gate in [&fetching, &saving] {
            std::fs::create_dir_all(gate).unwrap();
        }
        for open in [fetching.join("save"), saving.join("fetch")] {
            std::fs::write(open, "").unwrap();
        }
        let functions = [
            installation.start_research(fetching.to_str().unwrap()).await,
            installation.start_research(saving.to_str().unwrap()).await,
        ];
        let mut starts = vec![format!("{}/fetch", functions[0]), format!("{}/save", functions[1])];

        let (gate, ledger) = (directory.join("go"), installation.own.start_log_path());
        let mut plans = Vec::new();
        for steps in plans_that_need_blobs(&format!(
            "echo $STANDFAST_TASK >> {}; until test -e {}; do sleep 0.1; done",
            ledger.display(),
            gate.display()
        )) {
            plans.push(installation.submit(json!({ "kind": "waiting", "steps": steps })).await);
        }
        starts.extend(plans.iter().cloned());
        wait::until("all tasks to wait", async || {
            let started = installation.own.start_counts();
            starts.iter().all(|start| started.contains_key(start)).then_some(())
        })
        .await;
        let gates = vec![gate, fetching.join("fetch"), saving.join("save")];
        Self { gates, functions, cancelled: plans.remove(0), plans }
    }

    async fn run_into_outage(&self, installation: &S3Installation) {
        self.gates.iter().for_each(|gate| std::fs::write(gate, "").unwrap());
        wait::elapse(OUTAGE).await;
        let mut unaffected = Vec::new();
        for _ in 0..20 {
            let plan = json!({ "kind": "plain", "steps": [shell_step("a", &[], "true")] });
            unaffected.push(installation.submit(plan).await);
        }
        installation.own.wait_all_completed(&unaffected).await;

        let (client, own) = (installation.own.client(), &installation.own);
        let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
        client.stop(&self.cancelled, &request).await.unwrap();
        assert_eq!(own.wait_for_end(&self.cancelled).await.state, TaskState::Cancelled);
        for task in self.plans.iter().chain(&self.functions) {
            let view = client.get(task).await.unwrap();
            assert!(!view.state.is_ended(), "{view:?}");
        }
    }

    async fn assert_completed(&self, installation: &S3Installation) {
        installation.own.wait_all_completed(&self.plans).await;
        for task in &self.functions {
            installation.assert_researched(task).await;
        }
    }
}

/// Returns the steps of plans that need a blob after the shell command `wait` returns.
fn plans_that_need_blobs(wait: &str) -> Vec<serde_json::Value> {
    let with = |mut step: serde_json::Value, field: &str, value| {
        step[field] = value;
        step
    };
    let upload = with(shell_step("a", &[], &format!("{wait}; date > f")), "artifact", json!("f"));
    let uploaded = with(shell_step("a", &[], "date > f"), "artifact", json!("f"));
    let download = shell_step("c", &["a", "b"], "cat $STANDFAST_INPUTS/a/f");
    let workspace = shell_step("a", &[], &format!("{wait}; date > f"));
    let mut large_input = shell_step("c", &["a", "b"], "wc");
    large_input["with"]["stdin"] = json!("${{ steps.a.output.stdout + steps.a.output.stdout }}");
    vec![
        json!([upload]),
        json!([upload]),
        json!([uploaded, shell_step("b", &["a"], wait), download]),
        json!([with(workspace, "workspace", json!(true))]),
        json!([shell_step("a", &[], &format!("{wait}; seq 100000"))]),
        json!([shell_step("a", &[], "seq 30000"), shell_step("b", &["a"], wait), large_input]),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_upload_is_aborted() {
    let mut s3 = PrivateS3::start().await;
    let url = format!("s3://{BUCKET}");
    let mut variables = s3.variables();
    // Only once a part is being sent does the client know the ID that an abort needs.
    let stalled = Arc::new(Notify::new());
    let proxy = start_stalling_proxy(&s3, stalled.clone()).await;
    variables.push(("AWS_ENDPOINT_URL_S3".to_owned(), proxy));
    let blobs = BlobStore::open_with(&url, "one", variables).await.unwrap();
    let (task, content) = (TaskId::random([1; 16]), bytes::Bytes::from(vec![7; 9 << 20]));
    let uploads = async |s3: &PrivateS3, count: usize| {
        let what = format!("{count} open uploads");
        wait::until(&what, async || (s3.open_uploads().await == count).then_some(())).await;
    };

    tokio::select! {
        stored = blobs.put(&task, content.clone()) => panic!("it was not dropped: {stored:?}"),
        () = async { stalled.notified().await; uploads(&s3, 1).await } => {}
    }
    uploads(&s3, 0).await;

    let crash = async {
        stalled.notified().await;
        uploads(&s3, 1).await;
        s3.kill();
    };
    let (stored, ()) = tokio::join!(blobs.put(&task, content), crash);
    stored.unwrap_err();
    s3.start_again().await;
    uploads(&s3, 0).await;
    assert_eq!(s3.keys(&format!("{task}/")).await, [""; 0]);
}

/// Starts a proxy that forwards only the first 100 kB of each connection, and returns its URL.
async fn start_stalling_proxy(s3: &PrivateS3, stalled: Arc<Notify>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let address = s3.endpoint().replace("http://", "");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let Ok(server) = TcpStream::connect(&address).await else { continue };
            let stalled = stalled.clone();
            tokio::spawn(async move {
                let (from_client, mut to_client) = client.into_split();
                let mut from_client = from_client.take(100_000);
                let (mut from_server, mut to_server) = server.into_split();
                let requests = async {
                    let _ = tokio::io::copy(&mut from_client, &mut to_server).await;
                    if from_client.limit() == 0 {
                        stalled.notify_waiters();
                    }
                    std::future::pending().await
                };
                tokio::select! {
                    () = requests => {}
                    _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
                }
            });
        }
    });
    url
}
