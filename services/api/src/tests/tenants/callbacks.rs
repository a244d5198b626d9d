//! Callback URLs.

use serde_json::{Value, json};
use standfast_engine::installation::tokens::Role;

use super::Client;
use crate::tests::functions::call;
use crate::tests::scenario::{Scenario, with};

/// Creates a callback as the function's first call. Returns its path and its signal.
async fn create(task: &Scenario, main: &Value) -> (String, Value) {
    let call = with(call("callback-1", 0, Value::Null), json!({ "kind": "callback" }));
    let mut output = task.make(main, call).await["entries"][0]["output"].take();
    (output["path"].as_str().unwrap().to_owned(), output["signal"].take())
}

async fn wait(task: &Scenario, main: &Value, seen: usize, signal: &Value) {
    let step = json!({ "id": "callback-1.wait", "uses": "signal", "with": signal });
    task.make(main, json!({ "step": step, "seen": seen, "fingerprint": "f" })).await;
}

async fn post(task: &Scenario, path: &str, body: u32) -> u16 {
    task.world.post(path, &json!(body)).await.status.as_u16()
}

#[tokio::test]
async fn the_first_post_wins_before_or_during_the_wait() {
    for is_early in [true, false] {
        let (task, main) = Client::back_end().await.tenant("acme").function(json!({})).await;
        let (path, signal) = create(&task, &main).await;
        if !is_early {
            wait(&task, &main, 1, &signal).await;
        }
        assert_eq!(task.world.get(&path).await.status, 405);
        assert_eq!(post(&task, &path[..path.len() - 1], 9).await, 404);
        for (body, status) in [(1, 200), (1, 200), (2, 409)] {
            assert_eq!(post(&task, &path, body).await, status);
        }
        if is_early {
            wait(&task, &main, 1, &signal).await;
        }
        assert_eq!(task.get("steps/callback-1.wait").await["output"], 1);
        task.complete(&main, json!({})).await;
        assert_eq!([post(&task, &path, 1).await, post(&task, &path, 2).await], [200, 409]);
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn a_callback_is_gone_with_its_wait_or_task() {
    let shop = Client::back_end().await;
    let keyed = json!({ "idempotency_key": "k" });
    let (task, main) = shop.function(keyed.clone()).await;
    let (old, signal) = create(&task, &main).await;
    wait(&task, &main, 1, &signal).await;
    task.report(&main, "sync", json!({ "from": 1, "suspend": true })).await;
    task.ok("own", "stop", json!({})).await;
    assert_eq!(post(&task, &old, 1).await, 410);
    task.assert_state("cancelled").await;
    assert_eq!(task.send("own", "DELETE", "", Value::Null).await.status, 200);
    assert_eq!(post(&task, &old, 1).await, 410);
    // The same key creates a task with the same ID.
    let (task, main) = shop.function(keyed).await;
    let (new, signal) = create(&task, &main).await;
    wait(&task, &main, 1, &signal).await;
    assert_eq!(post(&task, &old, 1).await, 410);
    task.report(&main, "sync", json!({ "from": 1, "cancel": ["callback-1.wait"] })).await;
    assert_eq!(post(&task, &new, 1).await, 410);
}

#[tokio::test]
async fn a_rewind_delivers_the_body_again_only_if_the_url_was_not_sent_again() {
    for (has_effect, after) in [(true, "succeeded"), (false, "signal")] {
        let (task, mut main) = Client::back_end().await.function(json!({})).await;
        let mut paths = Vec::new();
        for round in [1, 2] {
            let (path, signal) = create(&task, &main).await;
            task.make(&main, with(call("send", 1, json!(path)), json!({ "fingerprint": "f" })))
                .await;
            match has_effect {
                true => task.pay("send", 1).await,
                false => task.run("send", json!({})).await,
            };
            wait(&task, &main, 2, &signal).await;
            if round == 1 {
                assert_eq!(post(&task, &path, 1).await, 200);
                task.complete(&main, json!({})).await;
                task.rewind(json!({ "to": "callback-1" })).await;
                main = task.claim("main").await;
            }
            paths.push(path);
        }
        assert_eq!(paths[0], paths[1]);
        assert_eq!(task.status("callback-1.wait").await, after);
        assert_eq!(post(&task, &paths[0], 2).await, if has_effect { 409 } else { 200 });
        task.complete(&main, json!({})).await;
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn a_fork_never_waits_for_the_url_of_its_source() {
    let (task, main) = Client::back_end().await.function(json!({})).await;
    let (path, signal) = create(&task, &main).await;
    task.make(&main, call("send", 1, Value::Null)).await;
    task.run("send", json!({})).await;
    wait(&task, &main, 2, &signal).await;
    let refused = task.send("own", "POST", "forks", json!({ "from": "send" })).await.json();
    assert!(refused.to_string().contains("new URL"), "{refused}");

    let early = task.fork(json!({ "from": "callback-1" })).await;
    assert_ne!(create(&early, &early.claim("main").await).await.0, path);

    assert_eq!(post(&task, &path, 1).await, 200);
    let late = task.fork(json!({ "from": "callback-1.wait" })).await;
    late.idle().await;
    assert_eq!(late.get("steps/callback-1.wait").await["output"], 1);
    late.rewind(json!({ "to": "callback-1.wait" })).await;
    let main = late.claim("main").await;
    wait(&late, &main, 2, &signal).await;
    assert_eq!(late.get("steps/callback-1.wait").await["output"], 1);
    late.complete(&main, json!({})).await;

    late.rewind(json!({ "to": "send" })).await;
    let main = late.claim("main").await;
    late.make(&main, call("send", 1, Value::Null)).await;
    late.run("send", json!({})).await;
    wait(&late, &main, 2, &signal).await;
    assert_eq!(late.get("steps/callback-1.wait").await["state"], "failed");
}

/// Sends a callback's URL in an effect, and answers if that differs from an earlier request.
async fn send(task: &Scenario, main: &Value, args: Value, answer: Option<&str>) {
    let send = with(call("send", 1, args.clone()), json!({ "fingerprint": args["hotel"] }));
    task.make(main, send).await;
    task.request_effect("send", &args).await;
    if let Some(answer) = answer {
        task.answer("own", "send", answer).await;
        task.request_effect("send", &args).await;
    }
}

#[tokio::test]
async fn the_reply_to_a_rewound_request_never_answers_a_new_one() {
    // The first reply is 1 and arrives before or after the rewind, or not yet. The second is 2.
    for (before, after, next, state) in [
        (true, false, 2, "succeeded"),
        (true, true, 2, "succeeded"),
        (false, true, 2, "succeeded"),
        (true, false, 1, "failed"),
        (false, false, 1, "failed"),
    ] {
        for is_early in [true, false] {
            let (task, main) = Client::back_end().await.function(json!({})).await;
            let (path, signal) = create(&task, &main).await;
            send(&task, &main, json!({ "url": path, "hotel": "a" }), None).await;
            wait(&task, &main, 2, &signal).await;
            assert!(!before || post(&task, &path, 1).await == 200);
            task.rewind(json!({ "to": "send" })).await;
            assert!(!after || post(&task, &path, 1).await == 200);
            let main = task.claim("main").await;
            send(&task, &main, json!({ "url": path, "hotel": "b" }), Some("send_also")).await;
            assert!(!is_early || post(&task, &path, next).await == 200);
            wait(&task, &main, 2, &signal).await;
            assert!(is_early || post(&task, &path, next).await == 200);
            let wait = task.get("steps/callback-1.wait").await;
            assert!(wait["state"] == state && wait["output"] != 1, "{before} {after}: {wait}");
        }
    }
}

#[tokio::test]
async fn a_fork_that_keeps_the_old_request_does_not_wait_for_ever() {
    let (task, main) = Client::back_end().await.function(json!({})).await;
    let (path, _) = create(&task, &main).await;
    send(&task, &main, json!({ "url": path, "hotel": "a" }), None).await;
    let fork = task.fork(json!({ "from": "callback-1" })).await;
    let main = fork.claim("main").await;
    let (path, signal) = create(&fork, &main).await;
    send(&fork, &main, json!({ "url": path, "hotel": "a" }), Some("keep")).await;
    wait(&fork, &main, 2, &signal).await;
    assert_eq!(fork.get("steps/callback-1.wait").await["state"], "failed");
}

#[tokio::test]
async fn an_old_reply_is_recognised_however_the_url_was_sent() {
    let encodings: [fn(&str) -> String; 3] =
        [str::to_owned, |it| it.replace('/', "%2F"), |it| it.chars().rev().collect()];
    for (encode, name) in encodings.into_iter().flat_map(|it| [(it, "send"), (it, "renamed")]) {
        for (has_replied, next, state) in [(false, 1, "failed"), (true, 2, "succeeded")] {
            let (task, mut main) = Client::back_end().await.function(json!({})).await;
            let (path, signal) = create(&task, &main).await;
            for (step, hotel) in [("send", "a"), (name, "b")] {
                let send = call(step, 1, json!([encode(&path), hotel]));
                task.make(&main, with(send, json!({ "fingerprint": hotel }))).await;
                task.run(step, json!({})).await;
                wait(&task, &main, 2, &signal).await;
                if hotel == "a" {
                    assert!(!has_replied || post(&task, &path, 1).await == 200);
                    task.rewind(json!({ "to": "send" })).await;
                    main = task.claim("main").await;
                }
            }
            assert_eq!(post(&task, &path, next).await, 200);
            assert_eq!(task.status("callback-1.wait").await, state, "{name} {}", encode(&path));
        }
    }
}

#[tokio::test]
async fn only_a_changed_effect_after_the_sender_outdates_the_reply() {
    for (has_effect, state) in [(true, "failed"), (false, "succeeded")] {
        let (task, mut main) = Client::back_end().await.function(json!({})).await;
        let (path, signal) = create(&task, &main).await;
        send(&task, &main, json!({ "url": path, "hotel": "any" }), None).await;
        for hotel in ["a", "b"] {
            let book = with(call("book", 2, json!(hotel)), json!({ "fingerprint": hotel }));
            task.make(&main, book).await;
            if !has_effect {
                task.run("book", json!({})).await;
            } else {
                task.request_effect("book", &json!(hotel)).await;
                if hotel == "b" {
                    task.answer("own", "book", "send_also").await;
                    task.request_effect("book", &json!(hotel)).await;
                }
            }
            wait(&task, &main, 3, &signal).await;
            if hotel == "a" {
                assert_eq!(post(&task, &path, 1).await, 200);
                task.rewind(json!({ "to": "book" })).await;
                main = task.claim("main").await;
            }
        }
        assert_eq!(task.status("callback-1.wait").await, state);
    }
}

#[tokio::test]
async fn a_viewer_cannot_read_the_url() {
    let shop = Client::back_end().await;
    let (task, main) = shop.function(json!({ "viewers": ["user:vic"] })).await;
    let (path, _) = create(&task, &main).await;
    send(&task, &main, json!({ "url": path.replace('/', "%2F"), "hotel": "a" }), None).await;
    let viewer = shop.bearer(&task.world.token(Role::Participant, "user:vic").await);
    let (_, signature) = path.split_once('.').unwrap();
    for (route, status) in
        [("steps/callback-1", 200), ("steps/send", 200), ("steps/main/journal", 403)]
    {
        let route = format!("/v1/tasks/{}/{route}", task.task);
        assert!(shop.get(&route).await.to_string().contains(signature), "{route}");
        let seen = viewer.send("GET", &route, Value::Null).await;
        assert!(seen.status == status && !seen.json().to_string().contains(signature), "{route}");
    }
}
