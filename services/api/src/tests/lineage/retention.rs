//! Deletion of the tasks of a job.

use serde_json::{Value, json};
use standfast_domain::commit::Scope;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::Command;
use standfast_domain::state::index::DEPENDENTS;
use standfast_domain::state::ledger::HELD_ENTRIES;
use standfast_domain::state::record::{ChildPosition, Key};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use standfast_engine::commands::removal::TaskRemover;
use standfast_engine::ports::{BATCH_MAX, IndexRange};

use super::{Function, Scenario};
use crate::tests::scenario::{step, with};

impl Function {
    fn remover(&self) -> TaskRemover<'_> {
        let api = &self.task.world.api;
        TaskRemover { engine: api.engine(), blobs: api.blobs(), artifacts: None }
    }

    /// Returns true if retention would keep the task although its time is up.
    async fn is_retained(&self) -> bool {
        self.task.idle().await;
        let (remover, id) = (self.remover(), self.task.id());
        let (header, _) = remover.read_header(&id).await.unwrap().unwrap();
        remover.engine.retain_for_lineage(&id, &header).await.unwrap()
    }

    /// Deletes this generation alone, as retention does.
    async fn expire(&self) {
        self.task.idle().await;
        self.delete_header().await;
    }

    async fn delete_header(&self) {
        let (remover, id) = (self.remover(), self.task.id());
        let (header, version) = remover.read_header(&id).await.unwrap().unwrap();
        assert!(remover.remove_header(&id, header, version, Vec::new()).await.unwrap());
    }

    async fn assert_cannot_rerun_without(&self, deleted: &Self) {
        for (path, body) in
            [("rewind/plan", json!({ "to": "start" })), ("forks", json!({ "from": "0" }))]
        {
            let response = self.task.send("own", "POST", path, body).await;
            let detail = response.json()["detail"].to_string();
            assert!(detail.contains(&deleted.task.task), "{path}: {detail}");
            assert!(detail.contains("has been deleted"), "{path}: {detail}");
        }
    }

    /// Returns false if the purge is refused.
    async fn purge(&self) -> bool {
        self.task.idle().await;
        let response = self.task.send("own", "DELETE", "", Value::Null).await;
        assert!(response.status == 200 || response.status == 409, "{}", response.json());
        response.status == 200
    }
}

#[tokio::test]
async fn a_budget_is_kept_while_a_detached_task_draws_on_it() {
    let mut root = Function::start(json!({ "lease": { "limits": { "usd": 1 } } })).await;
    let mut child = root.child("child", json!({}), "all").await;
    let detached = child.child("notify", json!({}), "none").await;
    child.finish().await;
    root.finish().await;
    assert!(root.is_retained().await);
    assert!(!root.purge().await);
    detached.finish().await;
    assert!(!root.is_retained().await);
    assert!(root.purge().await);
}

#[tokio::test]
async fn a_purge_deletes_a_finished_chain_with_its_replaced_generations() {
    let mut first = Function::start(json!({})).await;
    first.mark("start").await;
    let mut replaced = first.continue_as_new(json!({})).await;
    replaced.suspend().await;
    first.task.rewind(json!({ "to": "start" })).await;
    let last = Function::claim(&first.task).await.continue_as_new(json!({})).await;
    assert!(!first.purge().await, "the chain is still running");
    last.finish().await;
    assert!(first.purge().await);
    for generation in [first, replaced, last] {
        assert_eq!(generation.task.send("own", "GET", "", Value::Null).await.status, 404);
    }
}

#[tokio::test]
async fn a_rerun_across_a_deleted_generation_is_refused() {
    let mut first = Function::start(json!({})).await;
    first.mark("start").await;
    let mut second = first.continue_as_new(json!({})).await;
    second.pay("pay", 5).await;
    second.continue_as_new(json!({})).await.suspend().await;
    second.expire().await;
    first.assert_cannot_rerun_without(&second).await;
}

#[tokio::test]
async fn a_rerun_of_a_deleted_detached_task_is_refused() {
    let mut parent = Function::start(json!({})).await;
    parent.mark("start").await;
    let mut detached = parent.child("notify", json!({}), "none").await;
    detached.pay("pay", 5).await;
    detached.finish().await;
    parent.suspend().await;
    assert!(detached.purge().await);
    parent.assert_cannot_rerun_without(&detached).await;
}

#[tokio::test]
async fn a_cancellation_lists_the_detached_tasks_of_earlier_generations() {
    let mut first = Function::start(json!({})).await;
    let early = first.child("notify", json!({}), "none").await;
    let mut second = first.continue_as_new(json!({})).await;
    let late = second.child("notify", json!({}), "none").await;
    let mut third = second.continue_as_new(json!({})).await;
    third.suspend().await;
    second.expire().await;
    let mut expected = [early.task.id(), late.task.id()];
    expected.sort();
    assert_eq!(third.task.get("stop-plan").await["detached"], json!(expected));
    early.finish().await;
    third.task.ok("own", "stop", json!({})).await;
    third.task.assert_state("cancelled").await;
    let report = third.task.get("settlement").await["text"].to_string();
    assert!(report.contains("keep running") && report.contains(&late.task.task), "{report}");
    assert!(!report.contains(&early.task.task), "{report}");
}

#[tokio::test]
async fn a_task_is_cancelled_if_one_that_it_replaces_is_deleted_before_the_collection() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("order", json!({}), "all").await;
    let mut detached = child.child("notify", json!({}), "none").await;
    detached.pay("pay", 5).await;
    detached.finish().await;
    parent.task.rewind(json!({ "to": "start" })).await;
    detached.expire().await;
    child.task.complete(&child.claim, json!({})).await;
    assert!(parent.task.claims_nothing().await);
    parent.task.assert_state("cancelled").await;
    let task = parent.task.get("").await.to_string();
    assert!(task.contains(&format!("task {}, which it had started", detached.task.task)), "{task}");
    let fork = parent.task.send("own", "POST", "forks", json!({ "from": "0" })).await.json();
    assert!(fork["detail"].to_string().contains("has been deleted"), "{fork}");
}

#[tokio::test]
async fn an_undo_covers_a_replaced_generation_whose_detached_task_was_deleted() {
    let mut first = Function::begin().await;
    let mut second = first.continue_as_new(json!({})).await;
    second.pay_refundable("pay", 5).await;
    let detached = second.child("notify", json!({}), "none").await;
    detached.finish().await;
    first.task.rewind(json!({ "to": "start" })).await;
    first.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    detached.expire().await;
    second.end_attempt().await;
    first.assert_refunds(&["pay"]).await;
}

#[tokio::test]
async fn a_fork_cannot_rerun_the_child_tasks_of_a_deleted_source() {
    let mut source = Function::begin().await;
    let mut child = source.child("settle", json!({}), "all").await;
    child.pay("pay", 5).await;
    child.finish().await;
    source.finish().await;
    let fork = Function::claim(&source.task.fork(json!({ "from": "settle" })).await).await;
    assert!(source.is_retained().await && !source.purge().await, "the fork is open");
    fork.finish().await;
    assert!(source.purge().await);
    let response = fork.task.send("own", "POST", "rewind/plan", json!({ "to": "start" })).await;
    assert!(response.json()["detail"].to_string().contains("has been deleted"));
}

#[tokio::test]
async fn a_replaced_detached_task_is_kept_while_the_rerun_can_take_its_payment() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("order", json!({}), "all").await;
    let mut detached = child.child("notify", json!({}), "none").await;
    detached.pay("pay", 5).await;
    detached.finish().await;
    child.finish().await;
    let mut parent = parent.restart().await;
    assert!(detached.is_retained().await && !detached.purge().await);
    let mut child = parent.child("order", json!({}), "all").await;
    let mut again = child.child("notify", json!({}), "none").await;
    again.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn a_deletion_reaches_child_tasks_after_the_clock_has_gone_back() {
    let mut root = Function::begin().await;
    let child = root.child("order", json!({}), "all").await;
    child.finish().await;
    root.finish().await;
    let is_child_kept = async || {
        root.remover().remove_children(&root.task.id(), Time(0)).await.unwrap();
        root.remover().read_header(&child.task.id()).await.unwrap().is_some()
    };
    assert!(is_child_kept().await, "it belongs to a newer task with the same ID");
    root.expire().await;
    assert!(!is_child_kept().await);
}

#[tokio::test]
async fn explain_does_not_suggest_a_rewind_that_needs_a_deleted_task() {
    let failed = json!({ "status": "failed", "class": "permanent", "message": "uncaught" });
    for (path, report) in
        [("sync", json!({ "missing": "notify" })), ("complete", json!({ "outcome": failed }))]
    {
        let mut parent = Function::begin().await;
        let detached = parent.child("notify", json!({}), "none").await;
        detached.finish().await;
        parent.task.report(&parent.claim, path, report).await;
        let explain = async || parent.task.get("explain").await["why"]["text"].to_string();
        assert!(explain().await.contains("standfast rewind"), "{path}");
        assert!(detached.purge().await);
        let why = explain().await;
        assert!(why.contains("has been deleted") && !why.contains("standfast rewind"), "{why}");
    }
}

/// Returns the step `fan`, which starts a task with one step.
fn fan(join: &str, step: Value) -> Value {
    json!({ "id": "fan", "uses": "task", "join": join,
        "with": { "plan": { "kind": "test", "steps": [step] } } })
}

fn main_function() -> Value {
    json!({ "id": "main", "uses": "other", "function": true })
}

#[tokio::test]
async fn a_detached_task_is_kept_until_its_replacement_has_ended() {
    let direct = fan("none", main_function());
    for fan in [direct.clone(), fan("all", direct)] {
        let fan = with(fan, json!({ "needs": ["a"] }));
        let task = Scenario::start(json!([step("a", &[]), fan])).await;
        task.run("a", json!({})).await;
        let mut detached = Function::claim(&task).await;
        detached.pay("pay", 5).await;
        detached.finish().await;
        assert!(!detached.is_retained().await);

        task.rewind(json!({ "to": "a" })).await;
        assert!(detached.is_retained().await);
        assert!(!detached.purge().await);
        task.run("a", json!({})).await;
        let mut replacement = Function::claim(&task).await;
        assert!(detached.is_retained().await && !detached.purge().await);
        replacement.assert_payment_is_reused(5).await;
        replacement.finish().await;
        assert!(detached.purge().await);
    }
}

#[tokio::test]
async fn a_parent_ends_if_a_child_is_deleted_before_its_detachment_is_recorded() {
    let task = Scenario::start(json!([fan("all", main_function())])).await;
    let child = Function::claim(&task).await;
    let request = json!({ "to": "fan", "all_tasks": "keep" });
    let preview = task.ok("own", "rewind/plan", request.clone()).await;
    task.ok_then_crash("rewind", with(request, json!({ "digest": preview["digest"] }))).await;
    let (engine, id) = (task.world.api.engine(), child.task.id());
    engine.execute(&id, Command::Detach, Principal::system(), Vec::new()).await.unwrap();
    child.finish().await;
    assert!(child.is_retained().await);

    child.expire().await;
    engine.follow_up(&task.id(), Some(&StepId::new("fan").unwrap())).await.unwrap();
    assert_cancelled_for(&task, &child).await;
}

/// Starts a plan whose step `fan` follows `a`, and claims the task that it starts.
async fn start_fan(join: &str) -> (Scenario, Function) {
    let fan = with(fan(join, main_function()), json!({ "needs": ["a"] }));
    let task = Scenario::start(json!([step("a", &[]), fan])).await;
    task.run("a", json!({})).await;
    let started = Function::claim(&task).await;
    (task, started)
}

#[tokio::test]
async fn a_rerun_retains_the_continuations_and_detached_tasks_of_a_detached_task() {
    let (task, mut first) = start_fan("none").await;
    let mut second = first.continue_as_new(json!({})).await;
    let nested = second.child("notify", json!({}), "none").await;
    nested.finish().await;
    second.finish().await;
    assert!(!second.is_retained().await && !nested.is_retained().await);
    task.rewind(json!({ "to": "a" })).await;
    assert!(second.is_retained().await && nested.is_retained().await);
}

#[tokio::test]
async fn a_rewind_aborts_the_expiry_of_a_task_that_it_replaces() {
    let mut parent = Function::start(json!({ "retention": "1m" })).await;
    let detached = parent.child("notify", json!({}), "none").await;
    detached.finish().await;
    assert!(!detached.is_retained().await);
    let (remover, id) = (detached.remover(), detached.task.id());
    let (header, version) = remover.read_header(&id).await.unwrap().unwrap();
    parent.task.rewind(json!({ "to": "notify" })).await;
    let (retained, _) = remover.read_header(&id).await.unwrap().unwrap();
    assert!(retained.remove_at > header.remove_at);
    assert!(!remover.remove_header(&id, header, version, Vec::new()).await.unwrap());
}

#[tokio::test]
async fn a_fork_does_not_rerun_a_planned_step_whose_tasks_were_deleted() {
    for join in ["none", "all"] {
        let (source, mut started) = start_fan(join).await;
        started.pay("pay", 5).await;
        started.finish().await;
        source.assert_state("completed").await;
        let from = json!({ "from": "0" });
        let fork = source.fork(from.clone()).await;
        if join == "none" {
            assert!(!started.purge().await, "the fork is open");
            started.expire().await;
            let refusal = source.send("own", "POST", "forks", from).await.json();
            assert!(refusal["detail"].to_string().contains("has been deleted"), "{refusal}");
        } else {
            assert_eq!(source.send("own", "DELETE", "", Value::Null).await.status, 409);
            started.expire().await;
            started.task = source;
            started.expire().await;
        }
        fork.run("a", json!({})).await;
        assert!(fork.claims_nothing().await, "{join}");
        fork.assert_state("cancelled").await;
        assert!(fork.get("").await.to_string().contains("has been deleted"));
    }
}

async fn assert_cancelled_for(task: &Scenario, deleted: &Function) {
    assert!(task.claims_nothing().await);
    task.assert_state("cancelled").await;
    let shown = task.get("").await.to_string();
    assert!(shown.contains("has been deleted") && shown.contains(&deleted.task.task), "{shown}");
}

/// The deletion has passed its checks before the rewind, and is committed after it.
#[tokio::test]
async fn a_step_does_not_run_again_if_a_deletion_races_with_its_rewind() {
    for (join, deleted) in
        [("none", "own"), ("none", "next"), ("none", "nested"), ("all", "nested")]
    {
        let (task, mut started) = start_fan(join).await;
        let mut payer = match deleted {
            "next" => started.continue_as_new(json!({})).await,
            "nested" => {
                let nested = started.child("notify", json!({}), "none").await;
                started.finish().await;
                nested
            }
            _ => started,
        };
        payer.pay("pay", 5).await;
        payer.finish().await;
        task.rewind(json!({ "to": "a" })).await;
        payer.expire().await;
        task.run("a", json!({})).await;
        assert_cancelled_for(&task, &payer).await;
    }
}

#[tokio::test]
async fn a_fork_does_not_rerun_a_detached_task_whose_deletion_races_with_the_request() {
    let (source, mut started) = start_fan("all").await;
    let mut payer = started.child("notify", json!({}), "none").await;
    payer.pay("pay", 5).await;
    payer.finish().await;
    started.finish().await;
    let fork = source.fork(json!({ "from": "0" })).await;
    payer.expire().await;
    fork.run("a", json!({})).await;
    assert_cancelled_for(&fork, &payer).await;
}

#[tokio::test]
async fn a_third_run_reuses_the_payment_that_the_second_did_not_make() {
    let (task, mut first) = start_fan("none").await;
    let mut nested = first.child("notify", json!({}), "none").await;
    nested.pay("pay", 5).await;
    nested.finish().await;
    first.finish().await;
    task.rewind(json!({ "to": "a" })).await;
    task.run("a", json!({})).await;
    let second = Function::claim(&task).await;
    assert!(first.is_retained().await && nested.is_retained().await);
    second.finish().await;
    assert!(first.is_retained().await && nested.is_retained().await);

    task.rewind(json!({ "to": "a" })).await;
    task.run("a", json!({})).await;
    let mut nested = Function::claim(&task).await.child("notify", json!({}), "none").await;
    nested.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn a_restarted_child_is_cancelled_if_a_deletion_follows_its_creation_check() {
    for join in ["all", "none"] {
        let (task, mut started) = start_fan(join).await;
        let mut payer = started.child("notify", json!({}), "none").await;
        payer.pay("pay", 5).await;
        payer.finish().await;
        started.finish().await;
        task.rewind(json!({ "to": "a" })).await;
        task.idle().await;
        let barrier = task.world.store.pause_before(Key::Meta.field());
        let deletion = async {
            barrier.wait().await;
            payer.delete_header().await;
            barrier.wait().await;
        };
        tokio::join!(task.run("a", json!({})), deletion);
        assert!(task.claims_nothing().await, "{join}");
        let position = ChildPosition { step: StepId::new("fan").unwrap(), index: 0, start: 2 };
        started.task.task = position.task(&task.id()).to_string();
        assert_cancelled_for(&started.task, &payer).await;

        // Its own replacement does not know the payment either.
        task.rewind(json!({ "to": "a" })).await;
        task.run("a", json!({})).await;
        assert!(task.claims_nothing().await, "{join}");
    }
}

#[tokio::test]
async fn a_deletion_is_detected_below_two_planned_steps() {
    let nested = with(fan("none", fan("none", main_function())), json!({ "needs": ["a"] }));
    let task = Scenario::start(json!([step("a", &[]), nested])).await;
    task.run("a", json!({})).await;
    let mut payer = Function::claim(&task).await.continue_as_new(json!({})).await;
    payer.pay("pay", 5).await;
    payer.finish().await;
    task.rewind(json!({ "to": "a", "all_tasks": "stop" })).await;
    payer.expire().await;
    task.run("a", json!({})).await;
    assert_cancelled_for(&task, &payer).await;
}

#[tokio::test]
async fn an_open_fork_keeps_the_detached_tasks_and_later_generations_of_its_source() {
    let mut source = Function::begin().await;
    let mut detached = source.child("notify", json!({}), "none").await;
    detached.pay("pay", 5).await;
    detached.finish().await;
    let mut second = source.continue_as_new(json!({})).await;
    second.pay("pay", 6).await;
    second.continue_as_new(json!({})).await.finish().await;
    assert!(!detached.is_retained().await);
    let mut fork = Function::claim(&source.task.fork(json!({ "from": "0" })).await).await;
    assert!(detached.is_retained().await && second.is_retained().await);
    assert!(!detached.purge().await);
    fork.assert_payment_is_reused(5).await;
    fork.finish().await;
    assert!(detached.purge().await);
}

#[tokio::test]
async fn a_detached_task_that_a_rewind_has_left_running_is_kept_for_the_rerun() {
    let mut parent = Function::begin().await;
    let mut kept = parent.child("notify", json!({}), "none").await;
    parent.task.rewind(json!({ "to": "start", "all_tasks": "keep" })).await;
    let mut parent = Function::claim(&parent.task).await;
    kept.pay("pay", 5).await;
    kept.finish().await;
    assert!(kept.is_retained().await);
    parent.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn deleting_all_tasks_of_a_job_leaves_nothing_of_its_ledger() {
    for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
        let mut root = Function::begin().await;
        root.pay("changed", 1).await;
        let mut root = root.restart().await;
        root.pay("changed", 2).await;
        root.task.answer("own", "changed", "send_also").await;
        root.fail_payment("changed", 2).await;
        // Enough identical payments for a cursor, and for more than one commit to release them.
        for number in 0..55 {
            root.pay(&format!("pay-{number}"), 5).await;
        }
        let mut child = root.agent("child").await;
        child.credit_fails("credit", 5).await;
        child.pay("pay", 5).await;
        child.fail().await;
        let mut detached = root.child("notify", json!({}), "none").await;
        detached.assert_payment_is_reused(5).await;
        detached.pay("more", 5).await;
        detached.finish().await;
        root.finish().await;
        let mut fork = Function::claim(&root.task.fork(json!({ "from": "0" })).await).await;
        fork.assert_payment_is_reused(5).await;
        fork.credit_succeeds("credit", 5).await;
        fork.finish().await;

        let engine = root.task.world.api.engine();
        let ledger = engine.query(&root.task.id(), View::job).await.unwrap().ledger;
        let scope = Scope::Task(ledger.clone());
        let tasks = [&root, &detached, &fork];
        for index in order {
            assert!(!engine.store().read_records(&scope).await.unwrap().is_empty());
            assert!(tasks[index].purge().await, "{order:?}");
        }
        let records = engine.store().read_records(&scope).await.unwrap();
        assert_eq!(Vec::from_iter(records.into_iter().map(|it| it.0)), [""; 0], "{order:?}");
        let indexes =
            [HELD_ENTRIES, DEPENDENTS].map(|it| IndexRange::first_page(ledger.partition(), it));
        assert_eq!(engine.store().read_ranges(&indexes).await.unwrap().concat(), [""; 0]);
        for task in tasks.into_iter().chain([&child]) {
            assert_eq!(
                engine.store().read_records(&Scope::Task(task.task.id())).await.unwrap().len(),
                0
            );
        }
    }
}

#[tokio::test]
async fn a_new_task_with_the_id_of_a_deleted_source_does_not_stand_for_it() {
    let options = json!({ "idempotency_key": "order-1" });
    let mut source = Function::start(options.clone()).await;
    source.mark("start").await;
    let mut child = source.child("child", json!({}), "all").await;
    child.pay("pay", 5).await;
    child.finish().await;
    child.task.idle().await;
    let fork = Function::claim(&source.task.fork(json!({})).await).await;
    source.finish().await;
    fork.finish().await;
    assert!(source.purge().await);

    let main = json!([{ "id": "main", "uses": "other", "function": true }]);
    let plan = with(json!({ "kind": "test", "steps": main, "wait_for_handlers": true }), options);
    assert_eq!(source.task.submit(plan).await.task, source.task.task);
    let response = fork.task.send("own", "POST", "rewind/plan", json!({ "to": "start" })).await;
    assert!(response.json()["detail"].to_string().contains("has been deleted"));
}

#[tokio::test]
async fn an_effect_with_more_retries_than_a_commit_has_records_is_deleted() {
    let task = Scenario::start(json!([step("a", &[])])).await;
    let claim = task.claim("a").await;
    for _ in 0..BATCH_MAX + 20 {
        let told = task.report(&claim, "effects/pay", json!({ "class": "irreversible" })).await;
        assert_eq!(told["do"], "send");
        task.report(&claim, "effects/pay/not-landed", json!({ "how": "not_sent" })).await;
    }
    task.complete(&claim, json!({})).await;
    task.idle().await;
    let engine = task.world.api.engine();
    let ledger = Scope::Task(engine.query(&task.id(), View::job).await.unwrap().ledger);
    assert_ne!(engine.store().read_records(&ledger).await.unwrap(), []);
    assert_eq!(task.send("own", "DELETE", "", Value::Null).await.status, 200);
    assert_eq!(engine.store().read_records(&ledger).await.unwrap(), []);
}
