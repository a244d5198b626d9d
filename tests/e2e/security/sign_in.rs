//! No server treats a request without a token as an admin's.

use std::path::Path;

use serde_json::Value;
use standfast_sdk::Client;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{binary, http_client, wait};

use crate::tasks::submissions::small;

/// Returns the address and the token in the link that `dev` has printed.
async fn link(directory: &Path) -> (String, String) {
    wait::until("the sign-in link", async || {
        let log = std::fs::read_to_string(directory.join("log")).unwrap();
        let (line, _) = log.split_once("sign in to the console: ")?.1.split_once('\n')?;
        let (url, token) = line.split_once("/#token=")?;
        Some((url.to_owned(), token.to_owned()))
    })
    .await
}

fn endpoint_token(directory: &Path) -> String {
    let bytes = std::fs::read(directory.join(".standfast/endpoint")).unwrap();
    serde_json::from_slice::<Value>(&bytes).unwrap()["token"].as_str().unwrap().to_owned()
}

/// Asserts that requests without a token fail, forwarded or not, and say how to get one.
async fn assert_closed(url: &str, advice: &str) {
    for path in ["/v1/triggers", "/v1/tasks", "/v1/session", "/metrics"] {
        let direct = || http_client().get(format!("{url}{path}"));
        for request in [direct(), direct().header("x-forwarded-for", "203.0.113.9")] {
            let response = request.send().await.unwrap();
            assert_eq!(response.status(), 401, "{path}");
            assert!(response.text().await.unwrap().contains(advice));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_needs_a_token_and_prints_a_link_that_signs_in() {
    let directory = tempfile::tempdir().unwrap();
    let _dev = binary::start_dev(directory.path(), &[]).await;
    let (url, token) = link(directory.path()).await;
    assert_eq!(token, endpoint_token(directory.path()));
    assert_closed(&url, "`standfast dev` prints a link").await;

    let session = format!("{url}/v1/session");
    let signed_in = http_client().post(&session).bearer_auth(&token).send().await.unwrap();
    let cookie = signed_in.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap();
    let seen = http_client().get(&session).header("cookie", cookie).send().await.unwrap();
    assert_eq!(seen.json::<Value>().await.unwrap()["principal"], "user:local");

    let task = Client::new(&url, &token).unwrap().submit(small()).await.unwrap().id;
    assert_eq!(binary::run_json(directory.path(), &["list"], &[0])["tasks"][0]["id"], task);
}

#[tokio::test(flavor = "multi_thread")]
async fn structured_logs_do_not_have_the_token() {
    let directory = tempfile::tempdir().unwrap();
    let _dev = binary::start_dev(directory.path(), &["--log-format=json", "--log=debug"]).await;
    let ((url, _), token) = (link(directory.path()).await, endpoint_token(directory.path()));
    Client::new(&url, &token).unwrap().submit(small()).await.unwrap();
    assert!(!std::fs::read_to_string(directory.path().join("log")).unwrap().contains(&token));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_installation_is_closed_until_its_first_token_is_created() {
    let own = ServiceInstallation::start("30s").await;
    own.redis.command(&["FLUSHALL"]).await;
    let _api = own.start_api().await;
    assert_closed(&own.url(), "standfast token create --role admin").await;
    let client = Client::new(&own.url(), own.make_token("admin", "user:local")).unwrap();
    let task = client.submit(small()).await.unwrap().id;
    assert_eq!(client.get(&task).await.unwrap().owner, "user:local");
}
