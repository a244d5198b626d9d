//! A function passes its limits once, and its task keeps the slot until it ends.

use serde_json::{Value, json};
use standfast_domain::flow::{LimitId, LimitKind, Upkeep};

use super::{Function, Scenario, with};

fn main_step(limits: Value) -> Value {
    with(json!({ "id": "main", "uses": "other", "function": true }), limits)
}

/// A function of which one may be open for each value of `usd`.
fn exclusive() -> Value {
    main_step(json!({ "concurrency": { "key": "k${{ input.usd }}", "max": 1 } }))
}

async fn first() -> Function {
    Function::claim(&Scenario::start(json!([exclusive()])).await).await
}

/// Submits another such task, and waits until its limit has queued it.
async fn waiter(any: &Scenario) -> Scenario {
    let plan = json!({ "kind": "test", "input": { "usd": 10 }, "steps": [exclusive()],
        "wait_for_handlers": true });
    let task = any.of(&any.ok("own", "/v1/tasks", plan).await["id"]);
    assert_waits(&task).await;
    task
}

/// Repairs the limit as a scheduler would.
async fn check_holders(task: &Scenario) {
    let engine = task.world.api.engine();
    let id = LimitId { kind: LimitKind::Concurrency, key: "k10".to_owned() };
    for status in engine.read_limits(std::slice::from_ref(&id)).await.unwrap() {
        let holders = status.limit.holders.into_iter().map(|it| it.ticket).collect();
        engine.check_holders(&id, &Upkeep { holders, overdue: Vec::new() }).await.unwrap();
    }
    engine.override_limit(id, None).await.unwrap(); // follows any release in the limiter's inbox
}

async fn assert_waits(task: &Scenario) {
    check_holders(task).await;
    assert!(task.claims_nothing().await);
    while task.get("steps/main").await["throttled_by"].is_null() {
        assert!(task.claims_nothing().await);
    }
}

async fn assert_starts(task: &Scenario) -> Function {
    let function = Function::claim(task).await;
    assert_eq!(function.task.id(), task.id());
    function
}

impl Function {
    /// Starts an exclusive child task, or a detached or continued one, with this value of `usd`.
    async fn start_exclusive(&mut self, id: &str, usd: u32, join: &str, more: Value) {
        let plan = json!({ "steps": [exclusive()] });
        self.start_task(id, json!({ "usd": usd }), join, plan, more).await;
    }

    async fn continue_exclusive(&mut self, usd: u32) -> Self {
        self.start_exclusive("next", usd, "none", json!({ "kind": "continue" })).await;
        let output = json!({ "$continued_as": self.started("next").await });
        self.task.complete(&self.claim, json!({ "output": output })).await;
        Self::claim(&self.task).await
    }
}

#[tokio::test]
async fn a_task_keeps_its_slot_while_it_waits_and_is_blocked() {
    let mut holder = first().await;
    holder.wait_for("go", "go").await;
    holder.await_last().await;
    let second = waiter(&holder.task).await;
    let explained = second.get("explain").await.to_string();
    assert!(explained.contains(&format!("held by {}/main", holder.task.id())), "{explained}");

    holder.task.ok("own", "signals", json!({ "name": "go" })).await;
    let holder = assert_starts(&holder.task).await;
    let failed = json!({ "status": "failed", "class": "permanent", "message": "uncaught" });
    holder.task.complete(&holder.claim, failed).await;
    holder.task.assert_state("blocked").await;
    assert_waits(&second).await;
    holder.task.ok("own", "stop", json!({})).await;
    holder.task.assert_state("cancelled").await;
    assert_starts(&second).await;
}

#[tokio::test]
async fn a_slot_lasts_through_the_steps_that_follow_a_cancellation() {
    let finally = json!({ "finally": [{ "id": "tidy", "uses": "echo" }] });
    let task = Scenario::start_with(json!([exclusive()]), finally).await;
    Function::claim(&task).await.suspend().await;
    let second = waiter(&task).await;
    task.ok("own", "stop", json!({})).await;
    let tidy = task.claim("tidy").await;
    assert_waits(&second).await;
    task.complete(&tidy, json!({})).await;
    assert_starts(&second).await;
}

#[tokio::test]
async fn a_chain_keeps_its_slot_until_it_ends_or_its_key_changes() {
    for changes_key in [false, true] {
        let mut holder = first().await;
        let second = waiter(&holder.task).await;
        for _ in 0..2 {
            holder = holder.continue_exclusive(10).await;
            assert_waits(&second).await;
        }
        if changes_key {
            holder.continue_exclusive(11).await;
        } else {
            holder.finish().await;
        }
        assert_starts(&second).await;
    }
}

#[tokio::test]
async fn a_scheduler_frees_the_slot_that_a_dead_process_has_not() {
    let mut holder = first().await;
    holder.suspend().await;
    let second = waiter(&holder.task).await;
    holder.task.ok_then_crash("stop", json!({})).await;
    second.world.api.engine().continue_task(&holder.task.id()).await.unwrap();
    check_holders(&second).await;
    assert_starts(&second).await;
}

#[tokio::test]
async fn child_tasks_with_the_key_of_their_ancestor_take_turns_in_its_slot() {
    let mut parent = first().await;
    let outsider = waiter(&parent.task).await;
    parent.start_exclusive("a", 10, "all", json!({})).await;
    let mut child = Function::claim(&parent.task).await;
    parent.seen = 0;
    parent.start_exclusive("b", 10, "all", json!({})).await;
    assert_waits(&outsider).await;
    child.start_exclusive("deeper", 10, "all", json!({})).await;
    Function::claim(&parent.task).await.finish().await;
    assert_waits(&outsider).await;
    child.finish().await;
    let sibling = Function::claim(&parent.task).await;
    assert_ne!(sibling.task.id(), outsider.id());
}

#[tokio::test]
async fn a_call_with_the_key_of_its_function_runs_in_its_slot() {
    let mut function = first().await;
    let limit = json!({ "concurrency": { "key": "k10", "max": 1 } });
    function.call("write", json!(0), limit, json!({})).await;
    function.task.claim("write").await;
}

#[tokio::test]
async fn a_function_among_other_steps_frees_its_slot_when_it_settles() {
    let later = with(exclusive(), json!({ "id": "later", "needs": ["main"] }));
    let task = Scenario::start(json!([exclusive(), later])).await;
    task.run("main", json!({})).await;
    task.claim("later").await;
}

#[tokio::test]
async fn a_rate_counts_the_start_of_a_task_and_not_its_wake_ups() {
    let task = Scenario::start(json!([main_step(json!({ "rate": "1/h" }))])).await;
    Function::claim(&task).await.suspend().await;
    task.ok("own", "signals", json!({ "name": "never" })).await;
    assert_starts(&task).await;
    assert_eq!(task.get("/v1/limits").await["limits"][0]["used"], 1);
}
