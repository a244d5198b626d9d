//! Who may ask for what: tokens, hosts, origins, rights.

use serde_json::json;
use standfast_domain::commit::Scope;
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::{Role, TokenGrant};

use super::{JSON, OWNER_TOKEN, TestApi, chain, dev_access, request};
use crate::middleware::auth::{AuthMode, OwnerToken};
use crate::routes::admin::health::AdminEndpoints;

fn bearer(secret: &str) -> String {
    format!("Bearer {secret}")
}

#[tokio::test]
async fn every_route_needs_a_token_before_any_is_stored() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    for (path, item) in crate::document()["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            let path = path.replace("{id}", &task).replace("{task}", &task);
            let path = path.replace("{step}", "a").replace("{name}", "x");
            let query = if path.contains("events") { "?token=x" } else { "" };
            let method = method.to_uppercase();
            let answer =
                world.send_as_is(request(&method, &format!("{path}{query}"), &[JSON], "{}")).await;
            let open = ["/healthz", "/readyz", "/openapi.json"].contains(&path.as_str());
            let expected = match path.as_str() {
                "/v1/hooks/x" => 404,     // its trigger would require a signature
                "/v1/callbacks/x" => 404, // the path is the credential
                _ if open => 200,
                _ => 401,
            };
            assert_eq!(answer.status.as_u16(), expected, "{method} {path}");
        }
    }
    for wrong in ["Bearer sf_wrong", "Bearer ", "Basic eDp5", "x"] {
        let answer = world.send(request("GET", "/v1/tasks", &[("authorization", wrong)], "")).await;
        assert_eq!(answer.status, 401, "{wrong}");
        assert_eq!(answer.headers["www-authenticate"], "Bearer");
    }
}

#[tokio::test]
async fn only_the_apis_own_pages_can_submit() {
    let world = TestApi::open().await;
    let plan = chain(&["a"]).to_string();
    for (origin, status) in
        [("http://127.0.0.1:8080", 201), ("https://evil.example", 403), ("null", 403)]
    {
        let headers = [JSON, ("origin", origin)];
        let answer = world.send(request("POST", "/v1/tasks", &headers, plan.clone())).await;
        assert_eq!(answer.status.as_u16(), status, "{origin}");
        assert!(!answer.headers.contains_key("access-control-allow-origin"));
    }
}

#[tokio::test]
async fn no_page_of_another_site_can_change_a_task() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let stop = format!("/v1/tasks/{task}/stop");
    let form = ("content-type", "application/x-www-form-urlencoded");
    let text = ("content-type", "text/plain");
    let (own, evil) = ("http://127.0.0.1:8080", "https://evil.example");
    for (headers, status) in [
        (vec![JSON, ("origin", evil)], 403),
        (vec![form, ("origin", evil)], 403),
        (vec![text, ("origin", "null"), ("sec-fetch-mode", "no-cors")], 403),
        (vec![JSON, ("sec-fetch-site", "cross-site")], 403),
        (vec![JSON, ("sec-fetch-site", "same-site")], 403),
        (vec![form, ("origin", own)], 415),
        (vec![text], 415),
    ] {
        let answer = world.send(request("POST", &stop, &headers, r#"{"mode":"halt"}"#)).await;
        assert_eq!(answer.status.as_u16(), status, "{headers:?}");
        assert!(!answer.headers.contains_key("access-control-allow-origin"));
    }
    let seen = world.get(&format!("/v1/tasks/{task}")).await.json();
    assert_eq!(seen["stop"], json!(null), "nothing has stopped it");
    let own = [JSON, ("origin", own), ("sec-fetch-site", "same-origin")];
    let answer = world.send(request("POST", &stop, &own, r#"{"mode":"halt"}"#)).await;
    assert_eq!(answer.status, 200, "its own page may");
}

#[tokio::test]
async fn a_browser_signs_in_with_a_token_that_scripts_cannot_read() {
    let world = TestApi::open().await;
    let old = [("cookie", "standfast-8080=sf_of-another-installation")];
    let secret = world.token(Role::Publisher, "user:ana").await;
    assert_eq!(world.send(request("GET", "/v1/session", &old, "")).await.status, 401);

    let token = bearer(&secret);
    let headers = [("authorization", token.as_str()), ("origin", "http://127.0.0.1:8080")];
    let signed_in = world.send(request("POST", "/v1/session", &headers, "")).await;
    assert_eq!(signed_in.json()["principal"], "user:ana");
    let set = signed_in.headers["set-cookie"].to_str().unwrap().to_owned();
    assert!(set.ends_with("; HttpOnly; SameSite=Strict") && !set.contains("Path"), "{set}");
    let cookie = format!("other=1; {}", set.split(';').next().unwrap());

    let with = |more: &[(&'static str, &'static str)]| {
        let own = [("cookie", cookie.as_str())];
        own.into_iter().chain(more.iter().copied()).collect::<Vec<_>>()
    };
    let plan = chain(&["a"]).to_string();
    for (headers, status) in [
        (with(&[JSON, ("origin", "http://127.0.0.1:8080")]), 201),
        (with(&[JSON, ("origin", "http://127.0.0.1:3000")]), 403),
        (with(&[JSON, ("sec-fetch-site", "same-site")]), 403),
        (with(&[JSON, ("host", "127.0.0.1:9090")]), 401),
    ] {
        let answer = world.send(request("POST", "/v1/tasks", &headers, plan.clone())).await;
        assert_eq!(answer.status.as_u16(), status, "{headers:?}");
    }
    let signed_out = world.send(request("DELETE", "/v1/session", &with(&[]), "")).await;
    let set = signed_out.headers["set-cookie"].to_str().unwrap();
    assert!(set.starts_with("standfast-8080=; ") && set.ends_with("; Max-Age=0"), "{set}");
}

#[tokio::test]
async fn the_console_needs_no_token_and_runs_no_script_but_its_own() {
    let world = TestApi::open().await;
    world.token(Role::Admin, "user:ana").await;
    for path in ["/", "/tasks/t07-4k9v2mq8r5x1c", "/inbox", "/console/index.js"] {
        let page = world.get(path).await;
        assert_eq!(page.status, 200, "{path}");
        let policy = page.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.contains("script-src 'self';"), "{policy}");
        let tag = page.headers["etag"].to_str().unwrap();
        let again = world.send(request("GET", path, &[("if-none-match", tag)], "")).await;
        assert_eq!(again.status, 304, "{path}");
    }
}

#[tokio::test]
async fn named_hosts_are_served_and_others_are_not() {
    let access = AuthMode::Tokens;
    let hosts = vec!["tasks.example".to_owned()];
    let world = TestApi::with(access, hosts, AdminEndpoints::default()).await;
    let secret = bearer(&world.token(Role::Admin, "user:ana").await);
    for (host, status) in
        [("tasks.example", 200), ("TASKS.example:443", 200), ("127.0.0.1", 200), ("x.example", 421)]
    {
        let headers = [("authorization", secret.as_str()), ("host", host)];
        let answer = world.send(request("GET", "/v1/tasks", &headers, "")).await;
        assert_eq!(answer.status.as_u16(), status, "{host}");
    }
}

#[tokio::test]
async fn each_mode_accepts_its_own_tokens_and_says_how_to_get_one() {
    for (access, owner, stored, advice) in [
        (AuthMode::Owner(OwnerToken::new(OWNER_TOKEN)), 200, 401, ".standfast/endpoint"),
        (dev_access(), 200, 200, ".standfast/endpoint"),
        (AuthMode::Tokens, 401, 200, "standfast token create --role admin"),
    ] {
        let world = TestApi::with(access, Vec::new(), AdminEndpoints::default()).await;
        let refused = world.send_as_is(request("GET", "/v1/tasks", &[], "")).await;
        assert_eq!(refused.status, 401);
        assert!(refused.json()["detail"].as_str().unwrap().contains(advice), "{}", refused.json());
        let secret = world.token(Role::Admin, "user:ana").await;
        for (token, status) in [(OWNER_TOKEN, owner), (&secret, stored), ("other", 401)] {
            let (header, cookie) = (format!("bearer {token}"), format!("standfast-8080={token}"));
            for sent in [("authorization", header.as_str()), ("cookie", cookie.as_str())] {
                let answer = world.send(request("GET", "/v1/tasks", &[sent], "")).await;
                assert_eq!(answer.status.as_u16(), status, "{sent:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_scoped_token_of_the_local_user_lasts_unless_an_earlier_release_has_revoked_it() {
    for was_revoked in [false, true] {
        let dev = TestApi::open().await;
        let task = dev.submit(&chain(&["a"])).await;
        let made = dev.post("/v1/scoped-tokens", &json!({ "task": task })).await.json();
        let token = bearer(made["token"].as_str().unwrap());
        if was_revoked {
            let commit = dev.api.engine().new_commit(Scope::Installation);
            let count = commit.put("tokens", br#"{"made":1,"alive":1}"#);
            dev.api.engine().commit_raw(count).await.unwrap();
        }
        let services = dev.second_api_accepting(AuthMode::Tokens).await;
        services.token(Role::Admin, "user:ana").await;
        let seen = services.send(request("GET", "/v1/scope", &[("authorization", &token)], ""));
        assert_eq!(seen.await.status, if was_revoked { 401 } else { 200 });
    }
}

#[tokio::test]
async fn rights_are_those_of_the_task() {
    let world = TestApi::open().await;
    let owner = bearer(&world.token(Role::Publisher, "user:owner").await);
    let viewer = bearer(&world.token(Role::Publisher, "user:viewer").await);
    let stranger = bearer(&world.token(Role::Publisher, "user:stranger").await);
    let worker = bearer(&world.token(Role::Worker, "worker:w").await);
    let mut plan = chain(&["a"]);
    plan["viewers"] = json!(["user:viewer"]);
    let send = |method: &'static str, path: String, token: &str, body: String| {
        let headers = [JSON, ("authorization", token)];
        world.send(request(method, &path, &headers, body))
    };
    let made = send("POST", "/v1/tasks".into(), &owner, plan.to_string()).await;
    assert_eq!(made.status, 201, "{}", made.json());
    let task = made.json()["id"].as_str().unwrap().to_owned();
    let halt = json!({"mode": "halt"}).to_string();
    for (who, sees, stops) in
        [(&viewer, 200, 403), (&stranger, 404, 404), (&worker, 404, 404), (&owner, 200, 200)]
    {
        let seen = send("GET", format!("/v1/tasks/{task}"), who, String::new()).await;
        let stopped = send("POST", format!("/v1/tasks/{task}/stop"), who, halt.clone()).await;
        assert_eq!((seen.status.as_u16(), stopped.status.as_u16()), (sees, stops));
        if stops == 403 {
            assert!(stopped.json()["detail"].as_str().unwrap().contains("user:owner"));
        }
    }
    let list = send("GET", "/v1/tasks".into(), &stranger, String::new()).await;
    assert_eq!(list.json()["tasks"], json!([]));
    plan["owner"] = json!("user:viewer");
    let named = send("POST", "/v1/tasks".into(), &owner, plan.to_string()).await;
    assert_eq!(named.status, 403);
    let work = json!({"worker": "w", "queue": "default", "handlers": []}).to_string();
    assert_eq!(send("POST", "/v1/claims".into(), &owner, work.clone()).await.status, 403);
    assert_eq!(send("POST", "/v1/claims".into(), &worker, work).await.status, 204);
    let mine = send("POST", "/v1/tasks".into(), &worker, chain(&["a"]).to_string()).await;
    assert_eq!(mine.status, 403);
}

#[tokio::test]
async fn of_two_first_tokens_one_is_made_and_a_revoked_one_is_none() {
    let world = TestApi::open().await;
    let tokens = world.api.tokens();
    let who = Principal::local();
    let (one, two) = tokio::join!(
        tokens.issue_first(TokenGrant::new(who.clone(), Role::Admin)),
        tokens.issue_first(TokenGrant::new(who.clone(), Role::Admin))
    );
    let made: Vec<_> = [one.unwrap(), two.unwrap()].into_iter().flatten().collect();
    assert_eq!(made.len(), 1);
    assert_eq!((made[0].secret.len(), &made[0].secret[..3]), (46, "sf_"));
    assert!(!format!("{:?}", made[0]).contains(&made[0].secret));
    let found = tokens.authenticate(&made[0].secret).await.unwrap().unwrap();
    assert_eq!((&found.principal, found.is_admin()), (&who, true));
    let listed = tokens.list().await.unwrap();
    assert_eq!((listed.len(), &listed[0].id), (1, &made[0].id));
    assert!(tokens.revoke(&made[0].id).await.unwrap());
    assert!(!tokens.revoke(&made[0].id).await.unwrap());
    assert_eq!(tokens.authenticate(&made[0].secret).await.unwrap(), None);
    let without_token = world.send_as_is(request("GET", "/v1/tasks", &[], "")).await;
    assert_eq!(without_token.status, 401, "revoking the last token opens nothing");
    assert!(tokens.issue_first(TokenGrant::new(who.clone(), Role::Admin)).await.unwrap().is_some());
}

#[tokio::test]
async fn no_reading_changes_anything() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a", "b"])).await;
    let claim = world.claim().await;
    world.complete(&claim, json!({"status": "succeeded", "output": 1})).await;
    world.claim().await;
    let before = world.store.written();
    for (path, item) in crate::document()["paths"].as_object().unwrap() {
        if item.get("get").is_none() {
            continue;
        }
        let path = path.replace("{id}", &task).replace("{task}", &task);
        let path = path.replace("{step}", "b").replace("{name}", "x");
        let query = match path.contains("/control") {
            true => "?worker=w&attempt=1&epoch=1",
            // The stream of an open task never ends, unless its cursor is invalid.
            false if path.ends_with("/stream") => "?after=x",
            false => "",
        };
        for method in ["GET", "HEAD"] {
            let answer = world.send(request(method, &format!("{path}{query}"), &[], "")).await;
            assert!(answer.status.as_u16() < 500, "{method} {path}: {}", answer.status);
            assert_eq!(world.store.written(), before, "{method} {path} has written");
        }
    }
}
