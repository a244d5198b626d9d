//! Tasks that continue as new.

use serde_json::json;

use super::Function;

#[tokio::test]
async fn a_successor_keeps_the_lease_people_and_deadline() {
    let mut first = Function::start(json!({ "lease": { "limits": { "usd": 1 } },
        "labels": { "shop": "a" }, "deadline": "1h" }))
    .await;
    assert!(first.spend("think", 0.4).await);
    first.task.ok("own", "hand-over", json!({ "to": "user:ben" })).await;
    let mut second = first.continue_as_new(json!({})).await;
    first.task.assert_state("completed").await;
    let (view, id) = (second.task.get("").await, first.task.id());
    assert_eq!((&view["owner"], &view["labels"]["shop"]), (&json!("user:ben"), &json!("a")));
    assert_eq!(
        (&view["lineage"]["first"], &view["lineage"]["generation"]),
        (&json!(id), &json!(2))
    );
    assert!(view["deadline"].is_string() || view["deadline_at"].is_string(), "{view}");
    assert!(second.spend("think", 0.4).await);
    assert!(!second.spend("more", 0.4).await);
    second.task.assert_state("blocked").await;
    assert_eq!(second.task.get("").await["cost_usd_micros"], 800_000);
}

#[tokio::test]
async fn unread_signals_reach_the_successor_in_order() {
    let mut first = Function::start(json!({})).await;
    for n in 0..3 {
        let signal = json!({ "name": "m", "payload": n, "id": format!("id-{n}") });
        first.task.ok("own", "signals", signal).await;
    }
    first.wait_for("abandoned", "m").await;
    let mut second = first.continue_as_new(json!({ "unread": ["abandoned"] })).await;
    for (n, id) in [(9, "id-1"), (3, "id-3")] {
        first.task.ok("own", "signals", json!({ "name": "m", "payload": n, "id": id })).await;
    }
    for n in 0..4 {
        second.wait_for(&format!("m{n}"), "m").await;
        assert_eq!(second.task.get(&format!("steps/m{n}")).await["output"], n);
    }
    second.finish().await;
}

#[tokio::test]
async fn commands_and_results_follow_the_chain_from_any_generation() {
    let mut first = Function::start(json!({})).await;
    let mut second = first.continue_as_new(json!({})).await;
    let mut third = second.continue_as_new(json!({})).await;
    third.suspend().await;
    assert_eq!(first.task.get("").await["lineage"]["latest"], json!(third.task.id()));
    assert_eq!(first.task.get("result?follow=true").await["status"], "pending");
    first.task.ok("own", "stop", json!({})).await;
    third.task.assert_state("cancelled").await;
    let result = second.task.get("result?follow=true").await;
    assert_eq!(
        (&result["status"], &result["task"]),
        (&json!("cancelled"), &json!(third.task.id()))
    );
    let rewind = first.task.send("own", "POST", "rewind/plan", json!({ "to": "main" })).await;
    assert!(rewind.json()["detail"].to_string().contains("was cancelled"), "{}", rewind.json());
}

#[tokio::test]
async fn a_task_that_is_cancelled_before_it_returns_has_no_successor() {
    let mut first = Function::start(json!({})).await;
    first.start_task("next", json!({}), "none", json!({}), json!({ "kind": "continue" })).await;
    first.task.ok("own", "stop", json!({})).await;
    first.task.complete(&first.claim, json!({})).await;
    first.task.assert_state("cancelled").await;
    let successor = first.task.of(&first.started("next").await);
    assert_eq!(successor.send("own", "GET", "", json!(null)).await.status, 404);
}

#[tokio::test]
async fn a_chain_keeps_its_singleton_key() {
    let options = json!({ "singleton": { "key": "watch" } });
    let mut first = Function::start(options.clone()).await;
    let second = first.continue_as_new(json!({})).await;
    let plan = json!({ "kind": "test", "steps": [{ "id": "a", "uses": "echo" }],
        "wait_for_handlers": true });
    let plan = super::with(plan, options);
    assert_eq!(first.task.send("own", "POST", "/v1/tasks", plan.clone()).await.status, 409);
    second.finish().await;
    first.task.ok("own", "/v1/tasks", plan).await;
}

#[tokio::test]
async fn a_rewind_replaces_the_successors_and_reuses_their_payments() {
    let mut first = Function::start(json!({ "lease": { "limits": { "usd": 1 } } })).await;
    first.mark("start").await;
    let mut second = first.continue_as_new(json!({})).await;
    let key = second.pay("pay", 20).await["key"].clone();
    let mut third = second.continue_as_new(json!({})).await;
    third.pay("pay", 30).await;
    assert!(third.spend("think", 0.7).await);
    third.suspend().await;
    first.task.ok("own", "signals", json!({ "name": "m", "payload": 7 })).await;

    let preview = first.task.rewind(json!({ "to": "start" })).await;
    let tasks = &preview["tasks"][0];
    assert_eq!([&tasks["total"], &tasks["open"], &tasks["effects"]], [2, 1, 2]);
    third.task.assert_state("cancelled").await;
    let mut again = Function::claim(&first.task).await;
    assert_eq!(third.task.get("").await["lineage"]["latest"], json!(first.task.id()));
    let mut second = again.continue_as_new(json!({})).await;
    second.wait_for("m", "m").await;
    assert_eq!(second.task.get("steps/m").await["output"], 7);
    assert_eq!(second.pay("pay", 20).await["do"], "kept");
    assert_eq!(second.task.get("effects").await["effects"][0]["key"], key);
    assert_eq!(second.pay("changed", 31).await["do"], "ended");
    let effect = &second.task.get("steps/changed").await["hold"]["effect"];
    assert_eq!(
        [&effect["earlier_request"], &effect["request"]],
        [r#"{"usd":30}"#, r#"{"usd":31}"#]
    );
    assert!(!second.spend("think", 0.7).await, "the replaced tasks have spent it");
    first.task.assert_state("completed").await;
}

#[tokio::test]
async fn a_cancellation_undoes_earlier_generations_latest_first() {
    let undo = |usd| json!({ "undo": { "uses": "echo", "with": { "refund": usd } } });
    let mut first = Function::start(json!({})).await;
    first.pay_with("pay", 1, undo(1)).await;
    let mut second = first.continue_as_new(json!({})).await;
    let mut third = second.continue_as_new(json!({})).await;
    third.pay_with("pay", 3, undo(3)).await;
    let mut fourth = third.continue_as_new(json!({})).await;
    fourth.suspend().await;
    let preview = first.task.get("stop-plan?mode=undo").await;
    let items = preview["items"].as_array().unwrap().iter();
    assert_eq!(items.filter(|item| item["fate"] == "undone").count(), 2, "{preview}");
    first.task.ok("own", "stop", json!({ "mode": "undo", "digest": preview["digest"] })).await;
    for usd in [3, 1] {
        fourth.task.assert_state("cancelling").await;
        assert_eq!(first.task.run("pay~undo-1", json!({})).await["input"]["refund"], usd);
    }
    fourth.task.assert_state("cancelled").await;
    first.task.assert_state("cancelled").await;
}

#[tokio::test]
async fn outdated_data_of_an_earlier_generation_holds_a_payment() {
    let mut first = Function::start(json!({})).await;
    first.read_source("read", "prices").await;
    let mut second = first.continue_as_new(json!({})).await;
    second.assert_held_once_outdated("prices").await;
}

impl Function {
    pub(super) async fn read_source(&mut self, id: &str, name: &str) {
        self.call(id, json!(0), json!({}), json!({})).await;
        let claim = self.task.claim(id).await;
        self.task.report(&claim, "sources", json!({ "name": name, "version": "1" })).await;
        self.task.complete(&claim, json!({})).await;
    }

    pub(super) async fn assert_held_once_outdated(&mut self, name: &str) {
        self.task.ok("own", "/v1/sources", json!({ "name": name, "version": "2" })).await;
        assert_eq!(self.pay("pay", 1).await["do"], "ended");
        assert_eq!(self.task.get("").await["holds"][0]["reason"], "stale_data");
    }
}

#[tokio::test]
async fn a_preview_lists_a_bounded_number_of_generations() {
    let mut latest = Function::start(json!({})).await;
    for usd in 0..101 {
        latest.pay_with("pay", usd, json!({ "undo": { "uses": "echo", "with": {} } })).await;
        latest = latest.continue_as_new(json!({})).await;
    }
    let preview = latest.task.get("stop-plan?mode=undo").await;
    let items = preview["items"].as_array().unwrap().iter();
    assert_eq!(items.filter(|item| item["fate"] == "undone").count(), 100);
    assert!(preview["text"].to_string().contains("older generations"), "{}", preview["text"]);
}

#[tokio::test]
async fn a_fork_that_could_repeat_another_generation_is_refused() {
    let mut first = Function::start(json!({})).await;
    first.mark("start").await;
    let second = first.continue_as_new(json!({})).await;
    second.finish().await;
    let plan = json!({ "kind": "test", "steps": [{ "id": "main", "uses": "echo" }] });
    let body = json!({ "from": "0", "plan": plan });
    let refused = second.task.send("own", "POST", "forks", body).await.json();
    assert!(refused["detail"].to_string().contains("earlier generations"), "{refused}");
    first.task.rewind(json!({ "to": "start" })).await;
    first.task.idle().await;
    let refused = second.task.send("own", "POST", "forks", json!({ "from": "0" })).await.json();
    assert!(refused["detail"].to_string().contains("has replaced it"), "{refused}");
}

#[tokio::test]
async fn lists_and_reports_count_a_chain_once() {
    let mut first = Function::start(json!({})).await;
    assert!(first.spend("think", 0.25).await);
    let last = first.continue_as_new(json!({})).await.continue_as_new(json!({})).await;
    last.finish().await;
    for query in ["", "?kind=test", "?state=completed"] {
        let tasks = first.task.get(&format!("/v1/tasks{query}")).await["tasks"].take();
        assert_eq!(json!([tasks[0]["lineage"]["generation"], tasks[1]]), json!([3, null]));
    }
    let total = &first.task.get("/v1/report").await["kinds"][0];
    assert_eq!(json!([total["completed"], total["cost_usd_micros"]]), json!([1, 250_000]));
}

#[tokio::test]
async fn a_successor_keeps_the_options_of_its_starter_and_takes_the_others_from_the_code() {
    let main = json!([{ "id": "main", "uses": "other", "function": true, "retry": 7,
        "timeout": "1m", "concurrency": { "key": "shop", "max": 1 } }]);
    let mut function = Function::claim(&super::Scenario::start(main).await).await;
    for (timeout, millis) in [("1m", 60_000), ("2m", 120_000)] {
        let worker = json!({ "worker": "w", "queues": ["default"],
            "handlers": [{ "name": "other" }],
            "functions": { "other": { "retry": 2, "timeout": timeout } } });
        function.task.ok("worker", "/v1/workers", worker).await;
        function = function.continue_as_new(json!({})).await;
        let main = standfast_domain::ids::StepId::new("main").unwrap();
        let (engine, id) = (function.task.world.api.engine(), function.task.id());
        let step = engine.query(&id, |view| Ok(view.definition(&main)?.plan.clone()));
        let step = step.await.unwrap();
        assert_eq!((step.retry.max_attempts, step.limits[0].key.as_str()), (7, "shop"));
        assert_eq!(json!(step.timeout.attempt), json!(standfast_domain::time::Span(millis)));
    }
}

#[tokio::test]
async fn a_cancellation_undoes_the_generations_that_rewinds_have_replaced() {
    for continues_again in [true, false] {
        let undo = || json!({ "undo": { "uses": "echo", "with": {} } });
        let mut first = Function::begin().await;
        first.pay_with("a", 1, undo()).await;
        let mut second = first.continue_as_new(json!({})).await;
        second.pay_with("b", 2, undo()).await;
        let mut third = second.continue_as_new(json!({})).await;
        third.pay_with("c", 3, undo()).await;
        third.suspend().await;
        let mut current = first.restart().await;
        current.pay_with("a", 1, undo()).await;
        if continues_again {
            current = current.continue_as_new(json!({})).await;
            assert_eq!(current.pay_with("b", 2, undo()).await["do"], "kept");
        }
        current.suspend().await;
        let preview = first.task.get("stop-plan?mode=undo").await.to_string();
        assert_eq!(preview.matches(r#""fate":"undone""#).count(), 3, "{preview}");
        first.task.ok("own", "stop", json!({ "mode": "undo" })).await;
        for step in ["a~undo-1", "c~undo-1", "b~undo-1"] {
            first.task.run(step, json!({})).await;
        }
        current.task.assert_state("cancelled").await;
        assert!(first.task.claims_nothing().await);
        third.task.assert_state("cancelled").await;
    }
}

#[tokio::test]
async fn a_generation_with_an_uncertain_effect_is_not_replaced_until_that_is_resolved() {
    let mut first = Function::begin().await;
    let mut second = first.continue_as_new(json!({})).await;
    second.call("pay", json!(5), json!({}), json!({})).await;
    let claim = second.task.claim("pay").await;
    second.task.report(&claim, "effects/pay", json!({ "class": "irreversible" })).await;
    let failed = json!({ "status": "failed", "class": "retryable", "message": "timed out" });
    second.task.complete(&claim, failed).await;
    let rewind = first.task.send("own", "POST", "rewind/plan", json!({ "to": "start" })).await;
    assert!(rewind.json()["detail"].to_string().contains("uncertain"), "{}", rewind.json());
    second.task.answer("own", "pay", "happened").await;
    first.task.rewind(json!({ "to": "start" })).await;
}

#[tokio::test]
async fn a_later_generation_is_not_forked_once_the_earlier_ones_are_undone() {
    let mut first = Function::begin().await;
    first.pay_with("a", 1, json!({ "undo": { "uses": "echo", "with": {} } })).await;
    let mut second = first.continue_as_new(json!({})).await;
    second.suspend().await;
    first.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    first.task.run("a~undo-1", json!({})).await;
    second.task.assert_state("cancelled").await;
    let fork = first.task.send("own", "POST", "forks", json!({})).await.json();
    assert!(fork["detail"].to_string().contains("--from 0"), "{fork}");
}

#[tokio::test]
async fn an_undo_names_the_forks_of_a_chain_and_admits_no_new_ones() {
    let mut first = Function::begin().await;
    first.pay_with("book", 5, json!({ "undo": { "uses": "echo", "with": {} } })).await;
    let mut second = first.continue_as_new(json!({})).await;
    let fork = Function::claim(&second.task.fork(json!({})).await).await;
    let mut third = second.continue_as_new(json!({})).await;
    third.suspend().await;
    let preview = third.task.get("stop-plan?mode=undo").await.to_string();
    assert!(preview.contains(&fork.task.task), "{preview}");
    third.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    third.task.idle().await;
    for request in [json!({}), json!({ "from": "book" })] {
        let refusal = first.task.send("own", "POST", "forks", request).await.json();
        assert!(refusal["detail"].as_str().unwrap().contains("undo"), "{refusal}");
    }
    first.task.run("book~undo-1", json!({})).await;
    third.task.assert_state("cancelled").await;
}

#[tokio::test]
async fn a_rewind_names_the_signals_that_it_discards() {
    let mut function = Function::begin().await;
    function.wait_for("paid", "paid").await;
    function.task.ok("own", "signals", json!({ "name": "paid" })).await;
    function.suspend().await;
    assert_eq!(function.task.rewind(json!({ "to": "start" })).await["signals"], json!(["paid"]));
}
