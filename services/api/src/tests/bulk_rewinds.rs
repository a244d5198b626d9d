//! Taking back many tasks in which something has failed, by a filter.

use serde_json::{Value, json};
use standfast_engine::installation::tokens::Role;

use super::{JSON, TestApi, chain, request};

/// Submits tasks of two steps, of which the first fails; by its plan the task waits or ends.
async fn submit_failed(world: &TestApi, count: usize, label: &str, then: &str) -> Vec<String> {
    let mut plan = chain(&["fetch", "save"]);
    plan["labels"] = json!({ "batch": label });
    plan["steps"][0]["on_failure"] = json!(then);
    let tasks = futures::future::join_all((0..count).map(|_| world.submit(&plan))).await;
    for _ in 0..count {
        fail_next(world, "timeout").await;
    }
    for task in &tasks {
        can_go_back(world, task).await;
    }
    tasks
}

/// Waits until the end of a task is written, if it has ended.
async fn can_go_back(world: &TestApi, task: &str) {
    while world.get(&format!("/v1/tasks/{task}/rewind")).await.status != 200 {}
}

async fn fail_next(world: &TestApi, class: &str) {
    let claim = world.claim().await;
    let outcome = json!({ "status": "failed", "class": class, "message": "the shop is away" });
    assert_eq!(world.complete(&claim, outcome).await.status, 200);
}

fn of(label: &str) -> Value {
    json!({ "labels": { "batch": label } })
}

/// Repeats a call with its cursor to the end; gives all pages.
async fn walk(world: &TestApi, path: &str, mut body: Value) -> Vec<Value> {
    let mut pages = Vec::new();
    loop {
        let answer = world.post(path, &body).await;
        assert_eq!(answer.status, 200, "{}", answer.json());
        pages.push(answer.json());
        match pages[pages.len() - 1].get("next_cursor") {
            Some(cursor) => body["cursor"] = cursor.clone(),
            None => return pages,
        }
    }
}

fn sum(pages: &[Value], field: &str) -> u64 {
    pages.iter().map(|page| page[field].as_u64().unwrap()).sum()
}

async fn state(world: &TestApi, task: &str) -> Value {
    world.get(&format!("/v1/tasks/{task}")).await.json()["state"].clone()
}

#[tokio::test]
async fn what_has_failed_is_taken_back_once_and_page_by_page() {
    let world = TestApi::open().await;
    let held = submit_failed(&world, 250, "mine", "pause").await;
    let ended = submit_failed(&world, 5, "mine", "fail").await;
    let stopped = submit_failed(&world, 1, "mine", "pause").await;
    world.post(&format!("/v1/tasks/{}/stop", stopped[0]), &json!({})).await;
    let others = submit_failed(&world, 1, "other", "fail").await;
    let mut plan = chain(&["fetch"]);
    plan["labels"] = json!({ "batch": "mine" });
    let sound = world.submit(&plan).await;

    let counted = walk(&world, "/v1/rewinds/count", json!({ "filter": of("mine") })).await;
    let sums = ["tasks", "ended", "steps", "effects"].map(|field| sum(&counted, field));
    assert_eq!(sums, [255, 5, 510, 0]);
    let rewind = json!({ "filter": of("mine"), "expected": 255, "reason": "the shop is back" });
    let first = world.post("/v1/rewinds", &rewind).await.json();
    assert!(first["next_cursor"].is_string(), "one page does not hold them: {first}");
    assert_eq!(first["rewound"], 200);
    let rest = walk(&world, "/v1/rewinds", rewind.clone()).await; // restarted after a break
    assert_eq!(sum(&rest, "rewound"), 55);
    assert_eq!(sum(&walk(&world, "/v1/rewinds", rewind).await, "rewound"), 0, "once");

    for task in held.iter().chain(&ended) {
        assert_eq!(state(&world, task).await, "running");
    }
    assert_eq!(state(&world, &stopped[0]).await, "cancelled", "a stop cannot be taken back");
    assert_eq!(state(&world, &others[0]).await, "failed");
    let events = world.get(&format!("/v1/tasks/{sound}/events")).await.json();
    assert!(!events.to_string().contains("task_rewound"), "nothing had failed in it: {events}");
    let events = world.get(&format!("/v1/tasks/{}/events", ended[0])).await.json();
    assert!(events.to_string().contains("the shop is back"), "{events}");
}

#[tokio::test]
async fn a_step_and_a_class_of_failure_say_which_tasks_are_meant() {
    let world = TestApi::open().await;
    submit_failed(&world, 2, "mine", "fail").await;
    let paid = world.submit(&chain(&["pay"])).await;
    fail_next(&world, "permanent").await;
    can_go_back(&world, &paid).await;
    for (more, tasks) in [
        (json!({ "step": "fetch" }), 2),
        (json!({ "step": "save" }), 0),
        (json!({ "step": "pay" }), 1),
        (json!({ "class": "timeout" }), 2),
        (json!({ "class": "permanent" }), 1),
        (json!({ "class": "lost" }), 0),
        (json!({ "step": "pay", "class": "timeout" }), 0),
        (json!({ "step": "fetch", "filter": { "state": "failed" } }), 2),
        (json!({ "step": "fetch", "filter": { "state": "blocked" } }), 0),
        (json!({ "filter": { "waiting": "failures" } }), 1),
        (json!({ "filter": { "older_ms": 3_600_000 } }), 0),
        (json!({ "step": "fetch", "filter": { "as_of": "2020-01-01T00:00:00Z" } }), 0),
    ] {
        let mut body = json!({ "filter": {} });
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let counted = walk(&world, "/v1/rewinds/count", body.clone()).await;
        assert_eq!(sum(&counted, "tasks"), tasks, "{body}");
    }
    let rewind = json!({ "filter": {}, "step": "fetch", "class": "timeout", "expected": 2 });
    assert_eq!(sum(&walk(&world, "/v1/rewinds", rewind).await, "rewound"), 2);
}

#[tokio::test]
async fn what_fails_after_the_count_is_not_taken_back_nor_more_than_was_counted() {
    let world = TestApi::open().await;
    submit_failed(&world, 3, "mine", "fail").await;
    let counted = walk(&world, "/v1/rewinds/count", json!({ "filter": of("mine") })).await;
    let mut bound = of("mine");
    bound["as_of"] = counted[0]["now"].clone();
    let count = json!({ "filter": of("nobody") });
    while world.post("/v1/rewinds/count", &count).await.json()["now"] == bound["as_of"] {}
    submit_failed(&world, 1, "mine", "fail").await;
    let many = world.post("/v1/rewinds", &json!({ "filter": of("mine"), "expected": 3 })).await;
    assert_eq!(many.status, 409, "{}", many.json());
    assert_eq!(many.problem(), "not_applicable");
    let rewind = json!({ "filter": bound, "expected": 3, "limit": 2 });
    let done = walk(&world, "/v1/rewinds", rewind.clone()).await;
    let each: Vec<u64> = done.iter().map(|page| page["rewound"].as_u64().unwrap()).collect();
    assert_eq!(each.iter().sum::<u64>(), 3);
    assert!(each.iter().all(|rewound| *rewound <= 2), "a page has its limit: {each:?}");
    for _ in 0..3 {
        fail_next(&world, "timeout").await;
    }
    assert_eq!(sum(&walk(&world, "/v1/rewinds", rewind).await, "rewound"), 0, "they failed again");
}

#[tokio::test]
async fn what_is_wrong_with_a_rewind_of_many_is_named() {
    let world = TestApi::open().await;
    submit_failed(&world, 3, "mine", "fail").await;
    for (path, body, pointer) in [
        ("/v1/rewinds/count", json!({ "filter": {} }), "/filter"),
        ("/v1/rewinds", json!({ "filter": {}, "expected": 1 }), "/filter"),
        ("/v1/rewinds/count", json!({ "filter": { "as_of": "2026-01-01T00:00:00Z" } }), "/filter"),
        ("/v1/rewinds/count", json!({ "filter": of("mine"), "step": "a b" }), "/step"),
        ("/v1/rewinds/count", json!({ "filter": of("mine"), "class": "bad" }), "/class"),
        ("/v1/rewinds", json!({ "filter": of("mine"), "expected": 1, "limit": 0 }), "/limit"),
        ("/v1/rewinds", json!({ "filter": of("mine"), "expected": 1, "limit": 201 }), "/limit"),
        (
            "/v1/rewinds/count",
            json!({ "filter": { "kind": "x", "as_of": "now" } }),
            "/filter/as_of",
        ),
    ] {
        let answer = world.post(path, &body).await;
        assert_eq!(answer.status, 422, "{}", answer.json());
        assert_eq!(answer.json()["errors"][0]["pointer"], pointer, "{}", answer.json());
    }
    let rewind = json!({ "filter": of("mine"), "expected": 3, "limit": 1 });
    let cursor = world.post("/v1/rewinds", &rewind).await.json()["next_cursor"].clone();
    for other in [
        json!({ "filter": of("other"), "expected": 3, "cursor": cursor }),
        json!({ "filter": of("mine"), "expected": 9, "cursor": cursor }),
        json!({ "filter": of("mine"), "expected": 3, "step": "fetch", "cursor": cursor }),
    ] {
        assert_eq!(world.post("/v1/rewinds", &other).await.problem(), "bad_cursor", "{other}");
    }
}

#[tokio::test]
async fn what_one_may_not_take_back_is_named_and_what_one_may_not_see_is_not() {
    let world = TestApi::open().await;
    let ana = world.token(Role::Publisher, "user:ana").await;
    let ben = world.token(Role::Publisher, "user:ben").await;
    let worker = world.token(Role::Worker, "worker:w").await;
    let send = async |token: &str, path: &str, body: Value| {
        let bearer = format!("Bearer {token}");
        let headers = [JSON, ("authorization", bearer.as_str())];
        world.send(request("POST", path, &headers, body.to_string())).await
    };
    let mut plan = chain(&["a"]);
    plan["labels"] = json!({ "batch": "shared" });
    send(&ana, "/v1/tasks", plan.clone()).await; // ben does not see this one
    plan["viewers"] = json!(["user:ben"]);
    let seen = send(&ana, "/v1/tasks", plan.clone()).await.json()["id"].clone();
    plan["viewers"] = json!([]);
    send(&ben, "/v1/tasks", plan).await;
    for _ in 0..3 {
        let body = json!({ "worker": "w", "queue": "default", "handlers": ["echo"] });
        let claim = send(&worker, "/v1/claims", body).await.json();
        let path = format!("/v1/claims/{}/a/complete", claim["task"].as_str().unwrap());
        let outcome = json!({ "status": "failed", "class": "permanent", "message": "no" });
        let body = json!({ "worker": "w", "attempt": 1, "epoch": 1, "outcome": outcome });
        assert_eq!(send(&worker, &path, body).await.status, 200);
    }
    let counted = send(&ben, "/v1/rewinds/count", json!({ "filter": of("shared") })).await.json();
    assert_eq!(counted["tasks"], 1, "{counted}");
    assert_eq!(counted["refused"].as_array().unwrap().len(), 1, "{counted}");
    assert_eq!(counted["refused"][0]["id"], seen);
    let body = json!({ "filter": of("shared"), "expected": 1 });
    let done = send(&ben, "/v1/rewinds", body).await.json();
    assert_eq!((&done["rewound"], &done["refused"][0]["id"]), (&json!(1), &seen), "{done}");
}
