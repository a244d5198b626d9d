//! Child tasks draw on the leases of their ancestors.

use futures::future::join_all;
use serde_json::{Value, json};

use super::{fan, plan, with};
use crate::tests::{TestApi, TestResponse, claim_path};

/// Returns a plan with one step `a`, which may have an estimate.
fn call(usd: Option<f64>) -> Value {
    let step = json!({"id": "a", "uses": "echo"});
    plan(&[usd
        .into_iter()
        .fold(step, |it, usd| with(it, "cost", json!({"estimate": {"usd": usd}})))])
}

fn limited(plan: Value, usd: f64) -> Value {
    with(plan, "lease", json!({"limits": {"usd": usd}}))
}

/// Submits a fan-out with a budget of one dollar.
async fn start(fan: Value) -> (TestApi, String, Vec<String>) {
    let world = TestApi::open().await;
    let root = world.submit(&limited(plan(&[fan]), 1.0)).await;
    let children = world.fan_children(&root).await;
    (world, root, children)
}

async fn reserve(world: &TestApi, claim: &Value, usd: f64) -> TestResponse {
    let body = json!({"worker": "w", "attempt": 1, "epoch": 1, "cost": {"usd": usd}});
    world.post(&claim_path(claim, "reserve"), &body).await
}

/// Returns the cents spent and reserved.
async fn usage(world: &TestApi, task: &str) -> [u64; 2] {
    let limit = &world.read(task, "/lease").await["limits"][0];
    ["spent_micros", "reserved_micros"].map(|field| limit[field].as_u64().unwrap() / 10_000)
}

async fn claim_all(world: &TestApi, tasks: &[String]) -> Vec<Value> {
    join_all(tasks.iter().map(|task| world.try_claim(task, "a")))
        .await
        .into_iter()
        .flatten()
        .collect()
}

#[tokio::test]
async fn a_child_may_spend_more_than_an_equal_share() {
    let (world, root, children) = start(fan(4, &call(Some(0.0)))).await;
    let claims = claim_all(&world, &children).await;
    assert_eq!(reserve(&world, &claims[0], 0.4).await.status, 200);
    assert_eq!(reserve(&world, &claims[1], 0.7).await.problem(), "limit_reached");
    assert_eq!(usage(&world, &root).await, [0, 40]);
    for (claim, cents) in claims.iter().zip([40, 1, 1, 1]) {
        world.succeed_costing(claim, cents).await;
    }
    world.assert_verified(&root, "completed").await;
    assert_eq!(usage(&world, &root).await, [43, 0]);
}

#[tokio::test]
async fn nested_children_stop_at_the_limit_and_only_the_root_asks() {
    let (world, root, parents) = start(fan(2, &plan(&[fan(3, &call(Some(0.3)))]))).await;
    let leaves = join_all(parents.iter().map(|it| world.fan_children(it))).await.concat();
    for is_granted in [false, true] {
        let claims = claim_all(&world, &leaves).await;
        assert_eq!(claims.len(), 3);
        join_all(claims.iter().map(|claim| world.succeed_costing(claim, 30))).await;
        if !is_granted {
            assert!(claim_all(&world, &leaves).await.is_empty());
            assert_eq!(usage(&world, &root).await, [90, 0]);
            let inbox = world.get("/v1/inbox").await.json();
            assert_eq!(inbox["items"].as_array().unwrap().len(), 1, "{inbox}");
            world.assert_verified(&root, "blocked").await;
            world.command(&root, "/answers", json!({"answer": "grant"})).await;
        }
    }
    for task in leaves.iter().chain(&parents).chain([&root]) {
        world.assert_verified(task, "completed").await;
    }
    assert_eq!(usage(&world, &root).await, [180, 0]);
}

#[tokio::test]
async fn siblings_that_start_together_rarely_conflict() {
    let (world, root, children) = start(fan(64, &call(Some(0.01)))).await;
    assert_eq!(claim_all(&world, &children).await.len(), 64);
    assert_eq!(usage(&world, &root).await, [0, 64]);
    let [_, conflicts, ..] = world.api.engine().counters().read();
    assert!(conflicts < 10 * 64, "{conflicts} conflicts");
}

#[tokio::test]
async fn a_limit_of_the_child_plan_bounds_what_it_reserves() {
    let (world, root, children) = start(fan(5, &limited(call(None), 0.25))).await;
    assert_eq!(claim_all(&world, &children).await.len(), 4);
    assert_eq!(usage(&world, &root).await, [0, 100]);
}

#[tokio::test]
async fn explain_says_why_steps_without_an_estimate_wait() {
    let (world, root, children) = start(fan(2, &call(None))).await;
    let steps = ["a", "b"].map(|id| json!({"id": id, "uses": "echo"}));
    let flat = world.submit(&limited(plan(&steps), 1.0)).await;
    assert_eq!(claim_all(&world, &[flat.clone(), children[0].clone()]).await.len(), 2);
    assert_eq!(world.try_claim(&children[1], "a").await, None);
    for task in [&flat, &root, &children[1]] {
        let why = world.read(task, "/explain").await["why"]["text"].to_string();
        assert!(why.contains("for budget") && why.contains("{estimate: {usd:"), "{why}");
    }
}

#[tokio::test]
async fn a_child_that_does_without_withdraws_its_question() {
    let (world, root, children) = start(fan(1, &call(None))).await;
    let claim = world.try_claim(&children[0], "a").await.unwrap();
    assert_eq!(reserve(&world, &claim, 1.5).await.problem(), "limit_reached");
    assert_eq!(world.hold_reasons(&root).await, ["limit", "task"]);
    world.succeed_costing(&claim, 10).await;
    world.assert_verified(&root, "completed").await;
}

#[tokio::test]
async fn a_child_fails_at_the_limit_if_its_stopped_parent_cannot_ask() {
    let (world, root, children) =
        start(with(fan(1, &call(Some(2.0))), "on_stop", json!("wait"))).await;
    world.command(&root, "/stop", json!({})).await;
    assert_eq!(world.try_claim(&children[0], "a").await, None);
    world.assert_verified(&children[0], "failed").await;
    world.assert_verified(&root, "cancelled").await;
}

#[tokio::test]
async fn tasks_that_outlive_a_child_take_a_fixed_share_of_the_roots_budget() {
    let detached = with(fan(2, &limited(call(None), 0.25)), "on_stop", json!("detach"));
    let child = plan(&[detached, json!({"id": "a", "uses": "echo"})]);
    let (world, root, children) = start(fan(1, &child)).await;
    assert_eq!(usage(&world, &root).await, [0, 50]);
    world.succeed_costing(&world.try_claim(&children[0], "a").await.unwrap(), 10).await;
    assert_eq!(usage(&world, &root).await, [10, 50]);
}

#[tokio::test]
async fn changes_to_a_lease_reach_running_children() {
    let world = TestApi::open().await;
    let root = world.submit(&plan(&[fan(3, &call(Some(0.6)))])).await;
    let children = world.fan_children(&root).await;
    let narrow = |lease| json!({"action": "narrow", "lease": lease});
    world.command(&root, "/lease", narrow(json!({"limits": {"usd": 1}}))).await;
    let claim = world.try_claim(&children[0], "a").await.unwrap();
    assert_eq!(world.try_claim(&children[1], "a").await, None);

    world.command(&root, "/lease", narrow(json!({"tools": ["other"]}))).await;
    assert_eq!(world.try_claim(&children[2], "a").await, None);
    assert_eq!(world.hold_reasons(&children[2]).await, ["lease"]);
    let grant = world.try_command(&children[2], "/answers", json!({"answer": "grant"})).await;
    assert_eq!(grant.status, 409);

    world.command(&root, "/lease", json!({"action": "revoke"})).await;
    let beat = json!({"worker": "w", "attempt": 1, "epoch": 1});
    assert_eq!(world.post(&claim_path(&claim, "heartbeat"), &beat).await.json()["stop"], true);
}

#[tokio::test]
async fn terms_that_would_have_no_effect_are_rejected() {
    let world = TestApi::open().await;
    let task = world.submit(&call(None)).await;
    for (action, lease, says) in [
        ("narrow", json!({"approve": ["irreversible"]}), "cannot be changed"),
        ("narrow", json!({"limits": {"USD": 1}}), "write `usd`"),
        ("renew", json!({"limits": {"idle-steps": 1}}), "write `idle_steps`"),
        ("revoke", json!({"limits": {"usd": 9}}), "takes no terms"),
    ] {
        let body = json!({"action": action, "lease": lease});
        let problem = world.try_command(&task, "/lease", body).await.json();
        assert!(problem.to_string().contains(says), "{problem}");
    }
    let misspelled = with(call(None), "lease", json!({"limits": {"Tokens": 1}}));
    assert_eq!(world.post("/v1/tasks", &misspelled).await.status, 422);
}

#[tokio::test]
async fn a_first_limit_counts_what_was_already_spent() {
    let world = TestApi::open().await;
    let task = world.submit(&crate::tests::chain(&["a", "b"])).await;
    world.succeed_costing(&world.claim().await, 150).await;
    world
        .command(&task, "/lease", json!({"action": "narrow", "lease": {"limits": {"usd": 1}}}))
        .await;
    assert_eq!(world.try_claim(&task, "b").await, None);
    world.assert_verified(&task, "blocked").await;
}

#[tokio::test]
async fn a_claim_says_whether_an_ancestor_restricts_tools() {
    for (lease, restricts) in
        [(json!({"tools": ["echo"]}), json!(true)), (json!({"for": "1h"}), Value::Null)]
    {
        let world = TestApi::open().await;
        let root = world.submit(&with(plan(&[fan(1, &call(None))]), "lease", lease)).await;
        let claims = claim_all(&world, &world.fan_children(&root).await).await;
        assert_eq!(claims[0]["restricts_tools"], restricts);
    }
}
