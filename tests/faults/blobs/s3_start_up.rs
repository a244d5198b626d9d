//! A process with a wrong S3 setting exits and names it.
//!
//! Every case keeps a loopback endpoint. Those without keys also name a loopback metadata service.

use standfast_tests::mock_http::{MockHttpResponse, MockHttpServer};
use standfast_tests::ports::free_port;
use standfast_tests::private_s3::PrivateS3;
use standfast_tests::processes::{ServiceInstallation, output_text};
use standfast_tests::{length, wait};

use super::installation::s3_variables;

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_with_a_wrong_setting_exits_and_names_it() {
    let (s3, own) = tokio::join!(PrivateS3::start_cold(), ServiceInstallation::start("30s"));
    let check = async |changes: &[(&str, &str)], expected: &str| {
        let mut command = own.command(&["worker"]);
        command.envs(s3_variables(&s3)).envs(changes.iter().copied());
        let output = tokio::process::Command::from(command).kill_on_drop(true).output();
        let output = tokio::time::timeout(wait::WAIT_MAX, output).await;
        let output = output.unwrap_or_else(|_| panic!("{changes:?} was accepted")).unwrap();
        let text = output_text(&output);
        assert_eq!(output.status.code(), Some(1), "{changes:?}: {text}");
        assert!(text.contains(expected) && !text.contains("-secret"), "{changes:?}: {text}");
    };
    let (key, secret, endpoint) =
        ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_ENDPOINT_URL");
    check(&[("STANDFAST_BLOBS", "s3://absent/x")], "create the bucket `absent`").await;
    check(&[(key, "unknown")], "check AWS_ACCESS_KEY_ID").await;
    check(&[(secret, "wrong-secret")], "check AWS_SECRET_ACCESS_KEY").await;
    check(&[(key, "reader"), (secret, "reader-secret")], "s3:PutObject").await;
    check(&[(endpoint, &format!("http://127.0.0.1:{}", free_port()))], "refused").await;
    check(&[(endpoint, "127.0.0.1:1")], "expected a URL").await;
    let tls = s3.endpoint().replace("http:", "https:");
    check(&[(endpoint, &tls)], "does not use TLS").await;

    let not_found = MockHttpServer::start(|_, _| Some(404)).await;
    check(&[(endpoint, &not_found.url)], "HTTP 404 Not Found; check AWS_ENDPOINT_URL").await;
    let no_keys = [(key, ""), (secret, ""), ("AWS_METADATA_ENDPOINT", &not_found.url)];
    check(&no_keys, "found no credentials").await;
    assert_eq!(not_found.count_requests("PUT /latest/api/token"), 1);

    if length::is_long() {
        let silent = MockHttpServer::start(|_, _| MockHttpResponse::NoResponse).await;
        check(&[(endpoint, &silent.url)], "did not respond").await;
    }
}
