//! What browsers and reverse proxies need from pages and streams.

use serde_json::json;

use crate::tests::history::SseTestReader;
use crate::tests::{TestApi, chain, request};

const ACCEPT: (&str, &str) = ("accept", "text/event-stream");

#[tokio::test]
async fn a_page_refers_to_its_files_relative_to_its_own_path() {
    let world = TestApi::open().await;
    for (path, script) in [
        ("/", "console/index.js"),
        ("/inbox", "console/index.js"),
        ("/tasks/report", "../console/index.js"),
        ("/tasks/t07-4k9v2mq8r5x1c/", "../../console/index.js"),
    ] {
        let page = String::from_utf8(world.get(path).await.body.to_vec()).unwrap();
        assert!(page.contains(&format!("src=\"{script}\"")), "{path}: {page}");
        assert!(!page.contains("=\"/"), "{path}: {page}");
    }
}

#[tokio::test]
async fn only_a_client_that_has_received_the_end_is_told_to_stop_reconnecting() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let claim = world.claim().await;
    let chunks = json!({ "worker": "w", "attempt": 1, "epoch": 1, "offset": 0, "chunks": ["x"] });
    assert_eq!(world.post(&format!("/v1/claims/{task}/a/chunks"), &chunks).await.status, 200);
    world.complete(&claim, json!({ "status": "succeeded" })).await;
    let mut ends = Vec::new();
    for (route, end) in [("events", "ended"), ("stream", "end")] {
        let path = format!("/v1/tasks/{task}/{route}");
        let (mut reader, mut ids) = (SseTestReader::open(&world, &path, &[ACCEPT]).await, vec![]);
        while let Some((id, _)) = reader.next().await {
            ids.push(id);
        }
        let [.., last_event, end_id] = &ids[..] else { panic!("{route}: {ids:?}") };
        let again = world.send(request("GET", &path, &[ACCEPT, ("last-event-id", end_id)], ""));
        assert_eq!(again.await.status, 204, "{route}");
        // The SDKs resume after the last event, and expect the final message.
        let headers = [ACCEPT, ("last-event-id", last_event)];
        let mut resumed = SseTestReader::open(&world, &path, &headers).await;
        assert_eq!(resumed.next().await, Some((end_id.clone(), end.to_owned())));
        let by_query = format!("{path}?after={end_id}");
        let mut resumed = SseTestReader::open(&world, &by_query, &[ACCEPT]).await;
        assert_eq!(resumed.next().await.unwrap().1, end);
        ends.push((path, end_id.clone()));
    }
    // A rewind reopens the task, and both IDs become ordinary cursors.
    let rewind = format!("/v1/tasks/{task}/rewind");
    let digest = world.get(&format!("{rewind}?to=a")).await.json()["digest"].take();
    assert_eq!(world.post(&rewind, &json!({ "to": "a", "digest": digest })).await.status, 200);
    for (path, end_id) in ends {
        SseTestReader::open(&world, &path, &[ACCEPT, ("last-event-id", &end_id)]).await;
    }
}
