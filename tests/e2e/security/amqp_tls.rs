//! RabbitMQ over TLS, with a certificate from a private CA.

use std::process::Command;

use serde_json::{Value, json};
use standfast_tests::binary::ChildProcess;
use standfast_tests::certificates::Certificates;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::ports::free_port;
use standfast_tests::private_rabbit::PrivateRabbit;
use standfast_tests::processes::{ServiceInstallation, output_text};
use standfast_tests::wait;

/// The SDK's worker knows no other prefix; the node is the test's own.
const PREFIX: (&str, &str) = ("STANDFAST_AMQP_PREFIX", "standfast");

/// Makes a command of a program that uses the SDK.
fn outside(own: &ServiceInstallation, roots: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_standfast-test-worker"));
    command.env("AMQP", &own.amqp).env("SSL_CERT_FILE", roots);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn all_processes_and_the_sdk_work_over_amqps() {
    let (certificates, port) = (Certificates::make(), free_port());
    let settings = certificates.rabbitmq_settings(port);
    let node = PrivateRabbit::start(&settings.each_ref().map(String::as_str)).await;
    let url = format!("amqps://guest:guest@localhost:{port}/%2f");
    let own = ServiceInstallation::start_with_broker(&url, "30s").await;

    let mut wary = ManagedProcess::start(&own, "wary", &["worker"], &[PREFIX]);
    assert_eq!(wary.wait_for_exit().await, Some(1), "{}", wary.log());
    for _ in 0..3 {
        if wary.log().contains("UnknownIssuer") {
            break;
        }
        wary.restart(&own); // the node has only just begun, and was too slow
        assert_eq!(wary.wait_for_exit().await, Some(1), "{}", wary.log());
    }
    let log = wary.log();
    assert!(log.contains("UnknownIssuer") && log.contains("SSL_CERT_FILE"), "{log}");

    let certificate = certificates.authority();
    let trusting = [PREFIX, ("SSL_CERT_FILE", certificate.as_str())];
    let start = |word: &str| ManagedProcess::start(&own, word, &[word], &trusting);
    let members = ["api", "scheduler", "worker"].map(start);
    for member in &members {
        member.wait_until_ready().await;
    }
    let mut worker = outside(&own, &certificate);
    worker.env("STANDFAST_URL", own.url()).env("QUEUE", "outside");
    worker.env("STANDFAST_TOKEN", own.make_token("worker", "worker:outside"));
    let mut worker = ChildProcess::start(worker, &own.path().join("outside.log"));

    let plan = json!({ "kind": "private", "steps": [
        { "id": "here", "uses": "exec", "with": { "command": ["true"] } },
        { "id": "there", "uses": "same", "queue": "outside", "needs": ["here"], "with": {} },
    ]});
    let task = submitted(&own, &plan, &certificate).await;
    own.wait_all_completed(&[task]).await;

    // Before it connects again, a process looks whether the broker greets.
    node.close_connections().await;
    let task = submitted(&own, &plan, &certificate).await;
    own.wait_all_completed(&[task]).await;
    assert_eq!(worker.terminate(), Some(0), "{}", own.log("outside"));
}

/// Publishes a plan until it is accepted: its handlers are known once both workers have come.
async fn submitted(own: &ServiceInstallation, plan: &Value, certificate: &str) -> String {
    wait::until("a submission to be accepted", async || {
        let mut command = outside(own, certificate);
        command.env("SUBMIT", plan.to_string());
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let task = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        assert!(
            output.status.success() || !output_text(&output).contains("ertificate"),
            "{output:?}"
        );
        output.status.success().then_some(task)
    })
    .await
}
