//! Commands that arrive while a rewind is still stopping the tasks that it replaces.

use std::sync::Arc;

use serde_json::json;
use standfast_domain::ids::StepId;
use standfast_domain::state::record::{FORKS_KEPT_MAX, Key};

use super::{Function, Scenario};

impl Function {
    async fn claim_of(task: &Scenario) -> Self {
        let function = Self::claim(task).await;
        assert_eq!(function.task.id(), task.id());
        function
    }

    pub(super) async fn pay_refundable(&mut self, id: &str, usd: u32) {
        self.pay_with(id, usd, json!({ "undo": { "uses": "echo", "with": {} } })).await;
    }

    /// Ends the attempt that keeps a cancelled task open.
    pub(super) async fn end_attempt(&self) {
        self.task.idle().await;
        self.task.complete(&self.claim, json!({})).await;
        self.task.idle().await;
    }

    /// Checks that the task ends after refunding exactly these payments, in this order.
    pub(super) async fn assert_refunds(&self, payments: &[&str]) {
        for payment in payments {
            self.task.assert_state("cancelling").await;
            self.task.run(&format!("{payment}~undo-1"), json!({})).await;
        }
        self.task.assert_state("cancelled").await;
        assert!(self.task.claims_nothing().await);
    }

    /// Checks the payments that a preview or report lists as undone, and their order.
    async fn assert_lists_refunds(&self, path: &str, payments: &[&str]) {
        self.task.idle().await;
        let plan = self.task.get(path).await;
        let mut items = plan["items"].as_array().unwrap().clone();
        items.retain(|item| item["fate"] == "undone");
        items.sort_by_key(|item| item["position"].as_u64());
        let steps = items.iter().filter_map(|item| item["step"].as_str()?.rsplit('/').next());
        assert_eq!(Vec::from_iter(steps), payments, "{plan}");
    }

    async fn assert_waits_for(&self, replaced: &Self) {
        self.task.idle().await;
        let why = self.task.get("explain").await["why"]["text"].to_string();
        assert!(why.contains(&format!("standfast explain {}", replaced.task.task)), "{why}");
    }
}

/// Runs three generations, which pay `a`, `b` and `c`. The last one is still running.
async fn paying_chain() -> [Function; 3] {
    let mut first = Function::begin().await;
    first.pay_refundable("a", 1).await;
    let mut second = first.continue_as_new(json!({})).await;
    second.mark("start").await;
    second.pay_refundable("b", 2).await;
    let mut third = second.continue_as_new(json!({})).await;
    third.pay_refundable("c", 3).await;
    [first, second, third]
}

#[tokio::test]
async fn an_undo_covers_the_generations_that_are_still_stopping() {
    for (rewound, refunds) in [(0, ["a", "c", "b"]), (1, ["b", "c", "a"])] {
        let chain = paying_chain().await;
        let [current, last] = [&chain[rewound], &chain[2]];
        current.task.rewind(json!({ "to": "start" })).await;
        current.assert_waits_for(last).await;
        current.assert_lists_refunds("stop-plan?mode=undo", &refunds).await;
        current.task.ok("own", "stop", json!({ "mode": "undo" })).await;
        current.assert_waits_for(last).await;
        current.assert_lists_refunds("settlement", &refunds).await;
        last.end_attempt().await;
        current.assert_refunds(&refunds).await;
    }
}

#[tokio::test]
async fn a_task_that_was_halted_during_its_rewind_can_undo_the_replaced_generations() {
    let [first, _, third] = paying_chain().await;
    first.task.rewind(json!({ "to": "start" })).await;
    first.task.ok("own", "stop", json!({})).await;
    third.end_attempt().await;
    first.task.assert_state("cancelled").await;
    first.assert_lists_refunds("stop-plan?mode=undo", &["a", "c", "b"]).await;
    first.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    first.assert_refunds(&["a", "c", "b"]).await;
}

#[tokio::test]
async fn an_undo_covers_a_generation_that_was_replaced_during_its_own_rewind() {
    for is_stopping in [true, false] {
        let [first, second, third] = paying_chain().await;
        for generation in [&second, &first] {
            generation.task.rewind(json!({ "to": "start" })).await;
        }
        if !is_stopping {
            third.end_attempt().await;
        }
        first.assert_lists_refunds("stop-plan?mode=undo", &["a", "b", "c"]).await;
        first.task.ok("own", "stop", json!({ "mode": "undo" })).await;
        if is_stopping {
            third.end_attempt().await;
        }
        first.assert_refunds(&["a", "b", "c"]).await;
    }
}

#[tokio::test]
async fn a_rewind_collects_the_successor_of_a_generation_whose_own_rewind_crashed() {
    let [first, second, third] = paying_chain().await;
    let preview = second.task.ok("own", "rewind/plan", json!({ "to": "start" })).await;
    let request = json!({ "to": "start", "digest": preview["digest"] });
    second.task.ok_then_crash("rewind", request).await;
    first.task.rewind(json!({ "to": "start" })).await;
    third.end_attempt().await;
    let mut current = Function::claim_of(&first.task).await;
    assert_eq!(current.pay("b", 2).await["do"], "kept");
    assert_eq!(current.pay("c", 3).await["do"], "kept");
}

#[tokio::test]
async fn a_fork_is_refused_until_the_replaced_tasks_have_ended() {
    let [first, _, third] = paying_chain().await;
    first.task.rewind(json!({ "to": "start" })).await;
    let refusal = first.task.send("own", "POST", "forks", json!({ "from": "0" })).await.json();
    assert!(refusal["detail"].to_string().contains("a rewind is in progress"), "{refusal}");
    third.end_attempt().await;
    Function::claim_of(&first.task).await.suspend().await;
    let mut fork = Function::claim_of(&first.task.fork(json!({ "from": "0" })).await).await;
    assert_eq!(fork.pay("c", 3).await["do"], "kept");
}

#[tokio::test]
async fn a_fork_knows_the_payments_of_tasks_that_are_replaced_before_it_starts() {
    for (is_continued, later_forks) in [(true, 0), (false, 0), (false, FORKS_KEPT_MAX)] {
        let mut source = Function::begin().await;
        let mut payer = match is_continued {
            true => source.continue_as_new(json!({})).await,
            false => source.child("order", json!({}), "all").await,
        };
        payer.pay("pay", 5).await;
        let created = source.task.ok_then_crash("forks", json!({ "from": "0" })).await;
        let fork = source.task.of(&created["id"]);
        for number in 0..later_forks {
            let later = source.task.fork_with_key(&format!("later-{number}")).await;
            source.task.of(&later["id"]).ok("own", "stop", json!({})).await;
        }
        source.task.rewind(json!({ "to": "start" })).await;
        fork.idle().await;
        fork.world.api.engine().continue_task(&fork.id()).await.unwrap();
        assert_eq!(Function::claim_of(&fork).await.pay("pay", 5).await["do"], "kept");
    }
}

#[tokio::test]
async fn a_fork_is_refused_if_a_rewind_overtakes_its_creation() {
    for key in [Key::Prewrite, Key::Meta] {
        let [first, ..] = paying_chain().await;
        let mut other = first.task.clone();
        other.world = Arc::new(other.world.second_api().await);
        let barrier = other.world.store.pause_before(key.field());
        let rewind = async {
            barrier.wait().await;
            first.task.rewind(json!({ "to": "start" })).await;
            first.task.idle().await;
            barrier.wait().await;
        };
        let fork = other.send("own", "POST", "forks", json!({ "from": "0" }));
        let refusal = tokio::join!(fork, rewind).0.json();
        assert!(refusal["detail"].to_string().contains("a rewind is in progress"), "{refusal}");
    }
}

#[tokio::test]
async fn a_stalled_fork_does_not_use_the_reservation_of_its_retry() {
    let [first, _, third] = paying_chain().await;
    let paused_fork = async || {
        let mut other = first.task.clone();
        other.world = Arc::new(other.world.second_api().await);
        let barrier = other.world.store.pause_before(Key::Meta.field());
        let request = tokio::spawn(async move { other.fork_with_key("fork").await });
        barrier.wait().await;
        (barrier, request)
    };
    let stalled = paused_fork().await;
    first.task.rewind(json!({ "to": "start" })).await;
    third.end_attempt().await;
    Function::claim_of(&first.task).await.suspend().await;
    let mut replies = Vec::new();
    for (barrier, request) in [stalled, paused_fork().await] {
        barrier.wait().await;
        replies.push(request.await.unwrap());
    }
    assert!(replies[0]["detail"].to_string().contains("a rewind is in progress"), "{replies:?}");
    let fork = first.task.of(&replies[1]["id"]);
    fork.world.api.engine().continue_task(&fork.id()).await.unwrap();
    assert_eq!(Function::claim_of(&fork).await.pay("c", 3).await["do"], "kept");
}

#[tokio::test]
async fn an_undo_covers_a_child_task_that_is_still_stopping() {
    for is_continued in [true, false] {
        let mut first = Function::begin().await;
        let mut child = if is_continued {
            let mut second = first.continue_as_new(json!({})).await;
            let child = second.child("order", json!({}), "all").await;
            second.await_last().await;
            child
        } else {
            first.child("order", json!({}), "all").await
        };
        child.pay_refundable("pay", 5).await;
        first.task.rewind(json!({ "to": "start" })).await;
        first.assert_lists_refunds("stop-plan?mode=undo", &["pay"]).await;
        first.task.ok("own", "stop", json!({ "mode": "undo" })).await;
        child.end_attempt().await;
        first.assert_refunds(&["pay"]).await;
    }
}

#[tokio::test]
async fn a_cancelled_task_waits_for_a_replaced_detached_task_but_does_not_undo_it() {
    let mut parent = Function::begin().await;
    let mut detached = parent.child("notify", json!({}), "none").await;
    detached.pay_refundable("pay", 5).await;
    parent.task.rewind(json!({ "to": "start" })).await;
    parent.assert_lists_refunds("stop-plan?mode=undo", &[]).await;
    parent.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    parent.task.assert_state("cancelling").await;
    let waits_for = parent.task.get("settlement").await["waits_for"].to_string();
    assert!(waits_for.contains("a rewind replaced"), "{waits_for}");
    detached.end_attempt().await;
    parent.assert_refunds(&[]).await;
}

#[tokio::test]
async fn a_stalled_collection_does_not_stop_the_tasks_of_the_new_run() {
    let mut parent = Function::begin().await;
    let old = parent.child("notify", json!({}), "none").await;
    parent.task.rewind(json!({ "to": "start" })).await;
    parent.task.idle().await;
    let (other, id) = (parent.task.world.second_api().await, parent.task.id());
    let children = Key::Children(StepId::new("notify").unwrap(), 0);
    let barrier = other.store.pause_before_read(children.field());
    let stalled = tokio::spawn(async move { other.api.engine().continue_task(&id).await });
    barrier.wait().await;
    old.end_attempt().await;
    let mut parent = Function::claim_of(&parent.task).await;
    parent.mark("start").await;
    let new = parent.child("notify", json!({}), "none").await;
    barrier.wait().await;
    stalled.await.unwrap().unwrap();
    new.finish().await;
}
