//! Tests of the `http` handler against local test servers.

mod formats;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use standfast_http_client::addresses::check_literal_host;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::super::testing::{NOW, assert_documented, effect, failed, job, send_allowed, succeeded};
use super::super::{HandlerEffect, SendPermission};
use super::*;

/// A server that records the head of each request, and passes its path to a function that returns
/// the response.
struct HttpTestServer {
    base_url: String,
    requests: Arc<Mutex<Vec<String>>>,
    _serving: AbortOnDropHandle<()>,
}

impl HttpTestServer {
    async fn new(answer: impl Fn(&str) -> Vec<u8> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        let asked = Arc::new(Mutex::new(Vec::new()));
        let (list, answer) = (Arc::clone(&asked), Arc::new(answer));
        let serving = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let (list, answer) = (Arc::clone(&list), Arc::clone(&answer));
                tokio::spawn(async move {
                    let mut head = Vec::new();
                    while !head.ends_with(b"\r\n\r\n") {
                        let Ok(byte) = stream.read_u8().await else { return };
                        head.push(byte);
                    }
                    let head = String::from_utf8(head).unwrap();
                    let path = head.split(' ').nth(1).unwrap().to_owned();
                    list.lock().unwrap().push(head);
                    let _ = stream.write_all(&answer(&path)).await;
                });
            }
        });
        Self { base_url: base, requests: asked, _serving: AbortOnDropHandle::new(serving) }
    }

    async fn fixed(status: &str, headers: &str, body: &[u8]) -> Self {
        let whole = whole(status, headers, body);
        Self::new(move |_| whole.clone()).await
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn whole(status: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n{headers}\r\n"
    );
    [head.as_bytes(), body].concat()
}

async fn run_with(allow_private: bool, input: Value) -> HandlerReport {
    let directory = tempfile::tempdir().unwrap();
    HttpHandler::new(allow_private).unwrap().run(job(directory.path(), input)).await
}

async fn run(input: Value) -> HandlerReport {
    run_with(true, input).await
}

#[test]
fn a_manual_receipt_must_have_the_shape_of_a_response() {
    let http = HttpHandler::new(false).unwrap();
    for receipt in [json!({"status": 201, "body": {"id": "p-7"}}), json!({"status": 204})] {
        assert_eq!(http.check_receipt(&receipt), Ok(()), "{receipt}");
    }
    for receipt in [json!({"id": "p-7"}), json!("p-7"), json!({"status": "201"})] {
        let why = http.check_receipt(&receipt).unwrap_err();
        assert!(why.contains("\"status\": 201"), "{receipt}: {why}");
    }
}

#[tokio::test]
async fn json_is_parsed() {
    let headers = "Content-Type: application/problem+json; charset=utf-8\r\nX-A: 1\r\nx-a: 2\r\n\
                   Set-Cookie: id=1\r\n";
    let server = HttpTestServer::fixed("200", headers, br#"{"a":[1]}"#).await;
    let url = format!("{}/x?q=1", server.base_url);
    let output = succeeded(run(json!({ "url": url, "query": { "b": "c d" } })).await).output;
    assert_eq!(output["status"], 200);
    assert_eq!(output["url"], format!("{}/x", server.base_url));
    assert_eq!(output["body"], json!({ "a": [1] }));
    assert_eq!(output["headers"]["x-a"], "1, 2");
    assert!(output["headers"].get("set-cookie").is_none());
    assert!(server.requests()[0].starts_with("GET /x?q=1&b=c+d HTTP/1.1\r\n"));
}

#[tokio::test]
async fn other_bodies_are_text_or_base64() {
    let json = "content-type: application/json\r\n";
    let cases: [(&str, &[u8], &str, &str); 4] = [
        ("", b"{}", "body", "{}"),
        (json, b"{\"a\":1,\"a\":2}", "body", "{\"a\":1,\"a\":2}"),
        (json, b"99999999999999999999", "body", "99999999999999999999"),
        ("", b"\xff\x00", "body_base64", "/wA="),
    ];
    for (headers, body, name, expected) in cases {
        let server = HttpTestServer::fixed("200", headers, body).await;
        let output = succeeded(run(json!({ "url": server.base_url })).await).output;
        assert_eq!(output[name], expected);
    }
}

#[tokio::test]
async fn a_head_response_has_no_body() {
    let server = HttpTestServer::fixed("200", "x-b: 3\r\n", b"").await;
    let output = succeeded(run(json!({ "url": server.base_url, "method": "HEAD" })).await).output;
    assert_eq!((&output["body"], &output["headers"]["x-b"]), (&Value::Null, &json!("3")));
    assert!(server.requests()[0].starts_with("HEAD / "));
}

async fn send(input: Value, effect: Arc<HandlerEffect>) -> HandlerReport {
    let directory = tempfile::tempdir().unwrap();
    let job = HandlerJob { effect: Some(effect), ..job(directory.path(), input) };
    HttpHandler::new(true).unwrap().run(job).await
}

#[tokio::test]
async fn other_methods_are_refused_before_anything_is_sent() {
    let server = HttpTestServer::fixed("200", "", b"").await;
    for method in ["OPTIONS", "CONNECT", "trace"] {
        let input = json!({ "url": server.base_url, "method": method });
        failed(run(input).await, HandlerFailureClass::Permanent, "expected one of `GET`, `HEAD`");
    }
    assert_eq!(server.requests(), [""; 0]);
}

#[test]
fn the_method_determines_the_effect_class() {
    let http = HttpHandler::new(false).unwrap();
    for (input, class) in [
        (json!({}), EffectClass::None),
        (json!({ "method": "HEAD" }), EffectClass::None),
        (json!({ "method": "PUT" }), EffectClass::Idempotent),
        (json!({ "method": "DELETE" }), EffectClass::Idempotent),
        (json!({ "method": "POST" }), EffectClass::Irreversible),
        (json!({ "method": "PATCH" }), EffectClass::Irreversible),
    ] {
        assert_eq!(http.effect(&input), Ok(class), "{input}");
    }
    http.effect(&json!({ "method": "${{ input.x }}" })).unwrap_err();
}

#[tokio::test]
async fn a_write_records_one_intent_and_sends_its_key_and_body() {
    let server = HttpTestServer::fixed("201", "", br#""made""#).await;
    let (effect, recorder) = effect(EffectClass::Irreversible, send_allowed);
    let input = json!({ "url": server.base_url, "method": "POST", "body": { "a": [1] } });
    let success = succeeded(send(input, effect.clone()).await);
    assert_eq!(success.output["status"], 201);
    assert_eq!((recorder.requests.load(SeqCst), effect.may_have_been_sent()), (1, true));
    let asked = &server.requests()[0];
    assert!(asked.starts_with("POST / "), "{asked}");
    for header in
        ["idempotency-key: t1/pay/main/1", "content-type: application/json", "content-length: 9"]
    {
        assert!(asked.contains(header), "expected `{header}` in {asked}");
    }
}

#[tokio::test]
async fn a_conflict_of_a_repeated_key_means_that_the_first_request_is_still_running() {
    let server = HttpTestServer::fixed("409", "Retry-After: 7\r\n", b"").await;
    let input = json!({ "url": server.base_url, "method": "PUT", "body": 1 });
    let answered = async |repeated: bool| {
        let new = Arc::into_inner(effect(EffectClass::Idempotent, send_allowed).0).unwrap();
        let report = send(input.clone(), Arc::new(new.repeated(repeated))).await;
        let HandlerReport::Failed(failure) = report else { panic!("{report:?}") };
        (failure.class, failure.send_outcome, failure.retry_after)
    };
    let first = (HandlerFailureClass::Permanent, SendOutcome::Refused, None);
    assert_eq!(answered(false).await, first);
    let pause = Some(Duration::from_secs(7));
    let repeat = (HandlerFailureClass::Retryable, SendOutcome::Unknown, pause);
    assert_eq!(answered(true).await, repeat);
}

#[tokio::test]
async fn nothing_is_sent_without_permission() {
    let server = HttpTestServer::fixed("200", "", b"").await;
    let input = json!({ "url": server.base_url, "method": "POST" });
    let kept = || SendPermission::AlreadyConfirmed(json!({ "id": 7 }));
    let success = succeeded(send(input.clone(), effect(EffectClass::Irreversible, kept).0).await);
    assert_eq!((success.output, success.is_already_confirmed), (json!({ "id": 7 }), true));
    let late = || SendPermission::Before(NOW);
    let report = send(input.clone(), effect(EffectClass::Irreversible, late).0).await;
    let failure = failed(report, HandlerFailureClass::Retryable, "send window expired");
    assert_eq!(failure.send_outcome, SendOutcome::NotSent);
    let over =
        || SendPermission::Ended(HandlerFailure::new(HandlerFailureClass::Cancelled, "over"));
    failed(
        send(input, effect(EffectClass::Irreversible, over).0).await,
        HandlerFailureClass::Cancelled,
        "over",
    );
    assert_eq!(server.requests(), [""; 0]);
}

#[tokio::test]
async fn a_failure_reports_the_send_outcome() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nobody = format!("http://{}", closed.local_addr().unwrap());
    drop(closed);
    let mut cases = vec![(nobody, SendOutcome::NotSent)];
    let mut servers = Vec::new();
    for (status, sent) in [
        ("302", SendOutcome::Unknown),
        ("307", SendOutcome::Refused),
        ("400", SendOutcome::Refused),
        ("409", SendOutcome::Refused),
        ("429", SendOutcome::Refused),
        ("500", SendOutcome::Unknown),
        ("501", SendOutcome::Refused),
        ("503", SendOutcome::Unknown),
    ] {
        let server = HttpTestServer::fixed(status, "location: /x\r\n", b"").await;
        cases.push((server.base_url.clone(), sent));
        servers.push(server);
    }
    let silent = HttpTestServer::new(|_| Vec::new()).await; // closes without a response
    cases.push((silent.base_url.clone(), SendOutcome::Unknown));
    for (url, sent) in cases {
        let input = json!({ "url": url, "method": "POST", "body": "x" });
        match send(input, effect(EffectClass::Irreversible, send_allowed).0).await {
            HandlerReport::Failed(failure) => assert_eq!(failure.send_outcome, sent, "{failure:?}"),
            HandlerReport::Succeeded(success) => panic!("expected a failure, found {success:?}"),
        }
    }
}

#[tokio::test]
async fn cancellation_does_not_abort_a_write_in_flight() {
    let directory = tempfile::tempdir().unwrap();
    let job = job(directory.path(), json!({}));
    let cancel = job.cancel.clone();
    let server = HttpTestServer::new(move |_| {
        cancel.cancel(); // cancel the attempt once its request has arrived
        whole("200", "", b"paid")
    })
    .await;
    let input = json!({ "url": server.base_url, "method": "POST" });
    let job = HandlerJob {
        input,
        effect: Some(effect(EffectClass::Irreversible, send_allowed).0),
        ..job
    };
    let success = succeeded(HttpHandler::new(true).unwrap().run(job).await);
    assert_eq!(success.output["body"], "paid");
}

#[tokio::test]
async fn literal_fields_are_sent_without_resolving_secrets() {
    let server = HttpTestServer::new(|_| whole("200", "", b"")).await;
    let directory = tempfile::tempdir().unwrap();
    let text = json!({ "k": "${{secrets.TOKEN}}" });
    let input = json!({ "url": server.base_url, "headers": text, "query": text });
    let mut job = job(directory.path(), input);
    job.literal = standfast_domain::plan::LiteralInput::Fields(["headers".to_owned()].into());
    succeeded(HttpHandler::new(true).unwrap().run(job).await);
    let request = &server.requests()[0];
    assert!(request.starts_with("GET /?k=hunter2-hunter2 "), "{request}");
    assert!(request.contains("k: ${{secrets.TOKEN}}\r\n"), "{request}");
}

#[tokio::test]
async fn header_values_are_sent_as_utf8() {
    let server = HttpTestServer::fixed("200", "", b"").await;
    succeeded(run(json!({ "url": server.base_url, "headers": { "x-name": "Müller" } })).await);
    let request = &server.requests()[0];
    assert!(request.contains("x-name: Müller\r\n"), "{request}");
}

#[tokio::test]
async fn secrets_are_sent_and_masked() {
    let server = HttpTestServer::new(|path| {
        let echo = format!("x-echo: {path}\r\n");
        whole("500", &echo, format!("you sent {path} hunter2-hunter2").as_bytes())
    })
    .await;
    let directory = tempfile::tempdir().unwrap();
    let input = json!({
        "url": format!("{}/${{{{ secrets.PIN }}}}", server.base_url),
        "headers": { "Authorization": "Bearer ${{ secrets.TOKEN }}" },
        "query": { "k": "${{ secrets.TOKEN }}" },
    });
    let job = job(directory.path(), input);
    let log = job.log.clone();
    let failure = failed(
        HttpHandler::new(true).unwrap().run(job).await,
        HandlerFailureClass::Retryable,
        "/*** returned 500",
    );
    let asked = &server.requests()[0];
    assert!(asked.starts_with("GET /8471-2233?k=hunter2-hunter2 "), "{asked}");
    assert!(asked.contains("authorization: Bearer hunter2-hunter2\r\n"), "{asked}");
    let all = format!("{failure:?}{:?}", log.snapshot());
    assert!(!all.contains("hunter2") && !all.contains("8471"), "{all}");
    assert!(all.contains("standfast: GET"), "{all}");
}

#[tokio::test]
async fn statuses_map_to_failure_classes() {
    let pause = "retry-after: 7\r\n";
    let date = "date: Thu, 01 Jan 1970 00:00:01 GMT\r\n\
                retry-after: Thu, 01 Jan 1970 00:00:10 GMT\r\n";
    let cases = [
        ("429", pause, HandlerFailureClass::RateLimited, Some(7)),
        ("429", date, HandlerFailureClass::RateLimited, Some(9)),
        ("429", "", HandlerFailureClass::RateLimited, None),
        ("503", pause, HandlerFailureClass::RateLimited, Some(7)),
        ("503", date, HandlerFailureClass::RateLimited, Some(9)),
        ("503", "", HandlerFailureClass::Retryable, None),
        ("500", pause, HandlerFailureClass::Retryable, None),
        ("408", "", HandlerFailureClass::Retryable, None),
        ("404", "", HandlerFailureClass::Permanent, None),
        ("304", "", HandlerFailureClass::Permanent, None),
    ];
    for (status, headers, class, seconds) in cases {
        let body: &[u8] = if status == "304" { b"" } else { b"why" };
        let server = HttpTestServer::fixed(status, headers, body).await;
        let part = format!("returned {status}");
        let failure = failed(run(json!({ "url": server.base_url })).await, class, &part);
        assert_eq!(failure.retry_after, seconds.map(Duration::from_secs), "{status}");
        let output = failure.output.unwrap();
        assert_eq!(output["status"].to_string(), status);
        assert_eq!(output["body"], String::from_utf8_lossy(body).as_ref());
    }
}

#[tokio::test]
async fn other_statuses_can_be_expected() {
    let server = HttpTestServer::fixed("404", "", b"none").await;
    for expected in [json!([404]), json!(["4xx", 200])] {
        let input = json!({ "url": server.base_url, "expect_status": expected });
        assert_eq!(succeeded(run(input).await).output["body"], "none");
    }
    let server = HttpTestServer::fixed("302", "location: /x\r\n", b"").await;
    let input = json!({ "url": server.base_url, "expect_status": [302] });
    assert_eq!(succeeded(run(input).await).output["headers"]["location"], "/x");
}

#[tokio::test]
async fn an_oversized_response_is_refused() {
    let server = HttpTestServer::fixed("200", "", &[b'x'; 1001]).await;
    let input = json!({ "url": server.base_url, "response_limit": "1 kB" });
    failed(run(input).await, HandlerFailureClass::Permanent, "more than 1000 bytes");
    let input = json!({ "url": server.base_url, "response_limit": 1001 });
    succeeded(run(input).await);
    let server = HttpTestServer::fixed("500", "", &vec![b'x'; 200_000]).await;
    let failure =
        failed(run(json!({ "url": server.base_url })).await, HandlerFailureClass::Retryable, "500");
    let body = failure.output.unwrap()["body"].as_str().unwrap().len();
    assert!(body <= crate::handlers::FAILURE_TEXT_BYTES_MAX);
}

#[tokio::test]
async fn connection_errors_dns_errors_and_truncated_responses_are_retryable() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", closed.local_addr().unwrap());
    drop(closed);
    failed(run(json!({ "url": url })).await, HandlerFailureClass::Retryable, &url);
    let input = json!({ "url": "http://no-such-host.invalid/?q=private" });
    let failure = failed(run(input).await, HandlerFailureClass::Retryable, "no-such-host.invalid");
    assert!(!failure.message.contains("private"));
    let broken = b"HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\nabc".to_vec();
    let server = HttpTestServer::new(move |_| broken.clone()).await;
    failed(
        run(json!({ "url": server.base_url })).await,
        HandlerFailureClass::Retryable,
        "was interrupted",
    );
}

#[tokio::test]
async fn redirects_are_followed_up_to_the_limit() {
    let server = HttpTestServer::new(|path| match path.trim_start_matches('/').parse::<u32>() {
        Ok(left @ 1..) => whole("302", &format!("location: /{}\r\n", left - 1), b""),
        Ok(0) | Err(_) => whole("200", "", b"there"),
    })
    .await;
    let ask = |from: u32, limit: u32| {
        run(json!({ "url": format!("{}/{from}", server.base_url), "follow_redirects": limit }))
    };
    assert_eq!(succeeded(ask(5, 5).await).output["url"], format!("{}/0", server.base_url));
    failed(ask(6, 5).await, HandlerFailureClass::Permanent, "more than 5 redirects");
    failed(ask(2, 1).await, HandlerFailureClass::Permanent, "more than 1 redirects");
    failed(ask(1, 0).await, HandlerFailureClass::Permanent, "returned 302");
}

#[tokio::test]
async fn redirect_loops_are_detected() {
    let server = HttpTestServer::new(|path| {
        let next = if path == "/a" { "/b" } else { "/a#x" };
        whole("301", &format!("location: {next}\r\n"), b"")
    })
    .await;
    let input = json!({ "url": format!("{}/a", server.base_url) });
    failed(run(input).await, HandlerFailureClass::Permanent, "redirect loop at");
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn credentials_are_removed_on_cross_origin_redirects() {
    let other = HttpTestServer::fixed("200", "", b"").await;
    let away = format!("location: {}/\r\n", other.base_url);
    let first = HttpTestServer::new(move |path| {
        let to = if path == "/1" { "location: /2\r\n" } else { &away };
        whole("307", to, b"")
    })
    .await;
    let input = json!({
        "url": format!("{}/1", first.base_url),
        "headers": { "Authorization": "a", "Cookie": "b", "X-Key": "${{ secrets.PIN }}",
                     "X-Plain": "c" },
    });
    succeeded(run(input).await);
    let names = ["authorization:", "cookie:", "x-key:", "x-plain:"];
    for asked in first.requests() {
        assert!(names.iter().all(|name| asked.contains(name)), "{asked}");
    }
    let asked = &other.requests()[0];
    assert!(names[..3].iter().all(|name| !asked.contains(name)), "{asked}");
    assert!(asked.contains("x-plain: c"));
}

#[tokio::test]
async fn redirects_may_not_leave_http_or_carry_a_password() {
    for (location, part) in [
        ("file:///etc/passwd", "scheme `file`"),
        ("ftp://example.com/", "scheme `ftp`"),
        ("http://a:b@example.com/", "user or password"),
        ("http://[", "invalid redirect"),
    ] {
        let server = HttpTestServer::fixed("302", &format!("location: {location}\r\n"), b"").await;
        failed(run(json!({ "url": server.base_url })).await, HandlerFailureClass::Permanent, part);
    }
}

#[tokio::test]
async fn private_addresses_are_refused_in_every_notation() {
    let server = HttpTestServer::fixed("200", "", b"inside").await;
    let port = server.base_url.rsplit(':').next().unwrap();
    for host in [
        "127.0.0.1",
        "127.0.0.1.",
        "127.1",
        "2130706433",
        "0x7f000001",
        "0177.0.0.1",
        "0x7f.1",
        "localhost",
        "LOCALHOST",
        "0",
        "0.0.0.0",
        "[::1]",
        "[::]",
        "[::ffff:127.0.0.1]",
        "[::ffff:7f00:1]",
        "[::127.0.0.1]",
        "[64:ff9b::127.0.0.1]",
        "[2002:7f00:1::]",
        "169.254.169.254",
        "10.1.2.3",
        "%31%32%37.0.0.1",
        "127。0。0。1",
        "[fe80::1]",
        "[fd00::1]",
        "100.64.0.1",
        "192.168.0.1",
    ] {
        let input = json!({ "url": format!("http://{host}:{port}/") });
        failed(
            run_with(false, input).await,
            HandlerFailureClass::Permanent,
            "allow_private_addresses",
        );
    }
    assert_eq!(server.requests(), [""; 0]);
}

#[test]
fn literal_hosts_must_be_public_addresses() {
    for (url, allowed) in [
        ("http://169.254.169.254/latest", false),
        ("http://[::ffff:127.0.0.1]/", false),
        ("http://2130706433/", false),
        ("http://1.1.1.1/", true),
        ("http://[2606:4700:4700::1111]/", true),
        ("http://example.com/", true),
    ] {
        let judged = check_literal_host(&Url::parse(url).unwrap());
        assert_eq!(judged.is_ok(), allowed, "{url}");
    }
}

#[tokio::test]
async fn a_timeout_or_cancellation_aborts_a_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let mut late = job(directory.path(), json!({ "url": url }));
    late.deadline = Duration::from_millis(50);
    let http = HttpHandler::new(true).unwrap();
    failed(http.run(late).await, HandlerFailureClass::Timeout, "timed out after 50ms");
    let ended = job(directory.path(), json!({ "url": url }));
    let cancel = ended.cancel.clone();
    let running = tokio::spawn(async move { http.run(ended).await });
    listener.accept().await.unwrap();
    cancel.cancel();
    failed(running.await.unwrap(), HandlerFailureClass::Cancelled, "cancelled");
}

#[test]
fn wrong_inputs_are_refused_by_pointer() {
    let url = "http://example.com/";
    let cases = [
        (json!({}), "", "`url` is missing"),
        (json!({ "url": 1 }), "/url", "expected a string"),
        (json!({ "url": "example.com" }), "/url", "invalid URL"),
        (json!({ "url": "file:///etc/passwd" }), "/url", "scheme `file`"),
        (json!({ "url": "http://a@b.c/" }), "/url", "user or password"),
        (json!({ "url": url, "bdoy": "x" }), "/bdoy", "unknown field `bdoy`"),
        (json!({ "url": url, "body": "x" }), "/body", "GET request cannot have a body"),
        (json!({ "url": url, "method": "TRACE" }), "/method", "expected one of `GET`"),
        (json!({ "url": url, "method": 1 }), "/method", "expected one of `GET`"),
        (
            json!({ "url": url, "method": "POST", "follow_redirects": 1 }),
            "/follow_redirects",
            "from 0 to 0",
        ),
        (json!({ "url": url, "headers": { "a b": "x" } }), "/headers/a b", "invalid header name"),
        (json!({ "url": url, "headers": { "Host": "x" } }), "/headers/Host", "cannot be set"),
        (json!({ "url": url, "headers": { "x": "a\nb" } }), "/headers/x", "one line"),
        (json!({ "url": url, "query": { "x": null } }), "/query/x", "expected a string"),
        (json!({ "url": url, "expect_status": [] }), "/expect_status", "one or more statuses"),
        (json!({ "url": url, "expect_status": [99] }), "/expect_status", "200 to 599"),
        (json!({ "url": url, "expect_status": ["xx"] }), "/expect_status", "`2xx`"),
        (json!({ "url": url, "response_limit": 0 }), "/response_limit", "from 1 to 67108864"),
        (json!({ "url": url, "follow_redirects": 6 }), "/follow_redirects", "from 0 to 5"),
    ];
    let http = HttpHandler::new(false).unwrap();
    for (input, pointer, part) in cases {
        let faults = http.check(&input);
        assert_eq!(faults.len(), 1, "{input}: {faults:?}");
        assert_eq!(faults[0].pointer, pointer, "{input}");
        assert!(faults[0].message.contains(part), "{input}: {faults:?}");
    }
    let template = "${{ input.x }}";
    let names = [
        "url",
        "method",
        "headers",
        "query",
        "expect_status",
        "response_limit",
        "follow_redirects",
    ];
    let all = names.into_iter().map(|name| (name.to_owned(), template.into())).collect();
    assert_eq!(http.check(&Value::Object(all)), []);
}

#[test]
fn every_field_has_its_row_in_the_page_of_handlers() {
    assert_documented("http", &FIELDS);
}
