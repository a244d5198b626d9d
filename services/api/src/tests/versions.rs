//! The exchange of protocol versions.

use super::{ALLOWED_ORIGIN, PROTOCOL, TestApi, TestResponse, request};

async fn send(api: &TestApi, route: &str, version: Option<&str>) -> TestResponse {
    let (method, path) = route.split_once(' ').unwrap();
    let mut request = request(method, path, &[], "");
    request.headers_mut().remove(PROTOCOL);
    request.headers_mut().extend(version.map(|it| (PROTOCOL.parse().ok(), it.parse().unwrap())));
    api.send(request).await
}

#[tokio::test]
async fn plain_http_is_served_and_every_response_has_the_version() {
    let api = TestApi::open().await;
    for (route, status) in [
        ("GET /v1/tasks", 200),
        ("GET /v1/workers", 200),
        ("GET /healthz", 200),
        ("GET /v1/scope", 401),
        ("GET /v1/unknown", 404),
        ("GET /v1/claims", 405),
    ] {
        for version in [None, Some("1")] {
            let response = send(&api, route, version).await;
            assert_eq!(response.status, status, "{route}");
            assert_eq!(response.headers[PROTOCOL], "1", "{route}");
        }
    }
    let anonymous = api.send_as_is(request("GET", "/v1/tasks", &[], "")).await;
    assert_eq!(anonymous.status, 401);
    assert_eq!(anonymous.headers[PROTOCOL], "1");
}

#[tokio::test]
async fn another_version_is_told_which_side_to_upgrade() {
    let api = TestApi::open().await;
    let older = "protocol 0, and the server speaks protocol 1; upgrade the SDK";
    let newer = "protocol 2, and the server speaks protocol 1; upgrade the server";
    for (route, version, expected) in [
        ("POST /v1/workers", None, older),
        ("POST /v1/claims", None, older),
        ("GET /v1/workers/connect", None, older),
        ("GET /v1/tasks", Some("0"), older),
        ("GET /v1/tasks", Some("2"), newer),
        ("GET /v1/scope", Some("2"), newer),
        ("GET /v1/unknown", Some("2"), newer),
        ("GET /v1/tasks", Some("one"), "must be a number; the server speaks protocol 1"),
    ] {
        let response = send(&api, route, version).await;
        assert_eq!(response.status, 400, "{route}");
        assert_eq!(response.problem(), "protocol_mismatch");
        let problem = response.json();
        assert!(problem["detail"].as_str().unwrap().contains(expected), "{route}: {problem}");
        assert!(problem.get("retry_after_ms").is_none());
    }
}

#[tokio::test]
async fn a_browser_can_send_its_version_and_read_the_refusal() {
    let api = TestApi::open().await;
    let origin = [("origin", ALLOWED_ORIGIN)];
    let lists_version = |response: &TestResponse, name: &str| {
        response.headers[name].to_str().unwrap().contains(PROTOCOL)
    };
    let preflight = api.send_as_is(request("OPTIONS", "/v1/scope", &origin, "")).await;
    assert!(lists_version(&preflight, "access-control-allow-headers"));

    let mut newer = request("GET", "/v1/scope", &origin, "");
    newer.headers_mut().insert(PROTOCOL, 2.into());
    let refusal = api.send_as_is(newer).await;
    assert_eq!(refusal.problem(), "protocol_mismatch");
    assert_eq!(refusal.headers["access-control-allow-origin"], ALLOWED_ORIGIN);
    assert!(lists_version(&refusal, "access-control-expose-headers"));
}
