//! Redis over TLS, with a certificate from a private CA.

use serde_json::json;
use standfast_tests::certificates::Certificates;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::namespace::amqp_url;
use standfast_tests::ports::free_port;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::processes::{ServiceInstallation, output_text};

/// An installation, and where its Redis speaks TLS.
struct TlsInstallation {
    own: ServiceInstallation,
    port: u16,
    certificates: Certificates,
}

impl TlsInstallation {
    async fn start() -> Self {
        let (certificates, port) = (Certificates::make(), free_port());
        let tls = certificates.redis_arguments(port);
        let sound = ["--appendonly", "yes", "--appendfsync", "always"];
        let arguments: Vec<&str> =
            sound.into_iter().chain(tls.iter().map(String::as_str)).collect();
        let redis = PrivateRedis::start(&arguments).await;
        Self {
            own: ServiceInstallation::start_with_servers(redis, &amqp_url(), "30s").await,
            port,
            certificates,
        }
    }

    fn url(&self, host: &str) -> String {
        format!("rediss://{host}:{}", self.port)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_process_and_doctor_reach_a_redis_over_tls() {
    let tls = TlsInstallation::start().await;
    let (url, authority) = (tls.url("localhost"), tls.certificates.authority());
    let variables = [("STANDFAST_REDIS", &*url), ("SSL_CERT_FILE", &*authority)];
    let processes = ["api", "scheduler", "worker"]
        .map(|kind| ManagedProcess::start(&tls.own, kind, &[kind], &variables));
    for process in &processes {
        process.wait_until_ready().await;
    }
    let plan = json!({ "kind": "small", "steps": [
        { "id": "only", "uses": "exec", "with": { "command": ["true"] } },
    ]});
    let task = tls.own.client().submit(plan).await.unwrap().id;
    tls.own.wait_all_completed(&[task]).await;
    let output = tls.own.command(&["doctor"]).envs(variables).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert!(output_text(&output).contains("durability: full"), "{}", output_text(&output));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untrusted_certificate_fails_startup_with_the_reason() {
    let tls = TlsInstallation::start().await;
    let (authority, other) = (tls.certificates.authority(), Certificates::make());
    for (host, file, clients, wanted) in [
        ("localhost", &*other.authority(), "no", "SSL_CERT_FILE"),
        ("localhost", "/nowhere.pem", "no", "/nowhere.pem"),
        ("127.0.0.1", &authority, "no", "localhost"),
        ("localhost", &authority, "yes", "tls-auth-clients no"),
    ] {
        tls.own.redis.command(&["CONFIG", "SET", "tls-auth-clients", clients]).await;
        let url = tls.url(host);
        let variables = [("STANDFAST_REDIS", &*url), ("SSL_CERT_FILE", file)];
        let mut scheduler = ManagedProcess::start(&tls.own, "refused", &["scheduler"], &variables);
        let code = scheduler.wait_for_exit().await;
        let log = scheduler.log();
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains(wanted), "{wanted}: {log}");
        assert_eq!(scheduler.count_log_lines("Redis is unavailable; retrying"), 0, "{log}");
        let output = tls.own.command(&["doctor"]).envs(variables).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
        assert!(output_text(&output).contains(wanted), "{wanted}: {}", output_text(&output));
    }
}
