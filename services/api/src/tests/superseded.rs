//! An agent that runs again does not repeat an effect, whichever step IDs it chooses.

use serde_json::{Value, json};

use super::scenario::{Scenario, step, with};

fn only(id: &str) -> Value {
    json!([step(id, &[])])
}

/// `think` has added `pay1`, which has paid 10.
async fn paid() -> Scenario {
    let task = Scenario::start(only("think")).await;
    task.add("think", only("pay1")).await;
    assert_eq!(task.pay("pay1", 10).await["do"], "send");
    task
}

async fn assert_held(task: &Scenario, step: &str, usd: u32) {
    assert_ne!(task.pay(step, usd).await["do"], "send");
    assert_eq!(task.status(step).await, "effect_changed");
}

async fn assert_takes_receipt(task: &Scenario, step: &str) {
    let instruction = task.pay(step, 10).await;
    assert_eq!(json!([instruction["do"], instruction["receipt"]]), json!(["kept", 10]));
}

#[tokio::test]
async fn a_payment_under_a_new_id_is_previewed_and_takes_the_receipt() {
    let task = paid().await;
    for (old, new) in [("pay1", "pay2"), ("pay2", "pay3")] {
        assert_eq!(task.rewind(json!({ "to": "think" })).await["effects"][0]["step"], old);
        task.add("think", only(new)).await;
        assert_takes_receipt(&task, new).await;
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn allowing_a_different_payment_does_not_allow_the_same_one() {
    let task = paid().await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([step("a", &[]), step("b", &["a"]), step("c", &["b"])])).await;
    assert_held(&task, "a", 20).await;
    task.answer("own", "a", "send_also").await;
    assert_eq!(task.pay("a", 20).await["do"], "send");
    assert_eq!(task.pay("b", 30).await["do"], "send");
    assert_takes_receipt(&task, "c").await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn the_same_id_reuses_its_receipt_and_later_payments_are_new() {
    let task = paid().await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([step("pay1", &[]), step("pay2", &["pay1"])])).await;
    assert_eq!(task.pay("pay1", 10).await["do"], "kept");
    assert_eq!(task.pay("pay2", 10).await["do"], "send");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn another_handler_under_the_same_id_does_not_get_the_receipt() {
    let task = paid().await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([{ "id": "pay1", "uses": "other" }, step("pay2", &["pay1"])])).await;
    assert_held(&task, "pay1", 10).await;
    task.answer("own", "pay1", "send_also").await;
    assert_eq!(task.pay("pay1", 10).await["do"], "send");
    assert_takes_receipt(&task, "pay2").await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_redo_reuses_a_declared_effect_under_a_new_id() {
    let redo = json!({ "on_failure": { "redo": "think", "max": 1 } });
    let steps = json!([step("think", &[]), with(step("check", &["think"]), redo)]);
    let task = Scenario::start(steps).await;
    let mail = |id| json!([with(step(id, &[]), json!({ "effect": { "class": "idempotent" } }))]);
    task.add("think", mail("mail1")).await;
    let first = task.run("mail1", json!({ "output": "sent" })).await;
    task.run("check", json!({ "status": "failed", "class": "permanent", "message": "no" })).await;
    task.add("think", mail("mail2")).await;
    let second = task.run("mail2", json!({ "output": "sent" })).await;
    assert_eq!(second["effect"]["kept"], "sent");
    assert_eq!(second["effect"]["key"], first["effect"]["key"]);
    task.claim("check").await;
}

#[tokio::test]
async fn a_fork_of_a_fork_knows_effects_that_the_first_fork_never_reached() {
    let task = Scenario::start(json!([step("think", &[]), step("fee", &["think"])])).await;
    task.add("think", only("pay1")).await;
    task.pay("pay1", 10).await;
    task.pay("fee", 1).await;
    let first = task.fork(json!({ "from": "0" })).await;
    first.ok("own", "stop", json!({})).await;
    let second = first.fork(json!({})).await;
    second.add("think", only("pay2")).await;
    assert_takes_receipt(&second, "pay2").await;
    assert_eq!(second.pay("fee", 1).await["do"], "kept");
    second.assert_state("completed").await;
}

#[tokio::test]
async fn child_tasks_under_a_new_step_id_inherit_the_effects() {
    let plan = json!({ "plan": { "kind": "sub", "steps": only("pay") } });
    let task = Scenario::start(only("think")).await;
    for (id, instruction) in [("sub1", "send"), ("sub2", "kept"), ("sub1", "kept")] {
        task.add("think", json!([{ "id": id, "uses": "task", "with": plan }])).await;
        assert_eq!(task.pay("pay", 10).await["do"], instruction);
        task.assert_state("completed").await;
        task.rewind(json!({ "to": "think" })).await;
    }
}

#[tokio::test]
async fn an_unrelated_step_does_not_take_the_child_tasks_of_a_later_replacement() {
    let tasks = |id, step, input| {
        let plan = json!({ "kind": "sub", "steps": only(step) });
        json!({ "id": id, "uses": "task", "with": { "plan": plan, "input": { "run": input } } })
    };
    let task = Scenario::start(only("think")).await;
    task.add("think", json!([tasks("sub1", "pay", 1)])).await;
    task.pay("pay", 10).await;
    task.assert_state("completed").await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([tasks("research", "read", 2), step("more", &["research"])])).await;
    task.run("read", json!({})).await;
    task.add("more", json!([tasks("sub2", "pay", 3), step("last", &["sub2"])])).await;
    assert_eq!(task.pay("pay", 10).await["do"], "kept");
    task.add("last", json!([tasks("sub3", "pay", 4)])).await;
    assert_eq!(task.pay("pay", 10).await["do"], "send");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_new_payment_of_a_planned_step_of_a_fork_does_not_settle_an_added_one() {
    let task = Scenario::start(json!([step("fee", &[]), step("think", &["fee"])])).await;
    task.run("fee", json!({})).await;
    task.add("think", only("pay1")).await;
    task.pay("pay1", 10).await;
    let fork = task.fork(json!({ "from": "0" })).await;
    assert_eq!(fork.pay("fee", 1).await["do"], "send");
    fork.add("think", only("pay2")).await;
    assert_eq!(fork.pay("pay2", 11).await["do"], "ended");
}

#[tokio::test]
async fn a_child_task_finds_its_predecessor_after_many_rounds() {
    let plan = json!({ "kind": "sub", "steps": [with(step("pay", &[]), json!({ "if": "each.value == 'x'" }))] });
    let each =
        json!({ "uses": "task", "with": { "plan": plan, "each": "${{ steps.list.output }}" } });
    let task =
        Scenario::start(json!([step("list", &[]), with(step("all", &["list"]), each)])).await;
    task.run("list", json!({ "output": ["y", "x"] })).await;
    assert_eq!(task.pay("pay", 10).await["do"], "send");
    for items in std::iter::repeat_n(json!([]), 22).chain([json!(["x"])]) {
        task.rewind(json!({ "output": { "step": "list", "value": items } })).await;
    }
    assert_eq!(task.pay("pay", 10).await["do"], "kept");
}

#[tokio::test]
async fn an_effect_is_undone_by_the_definition_that_sent_it() {
    let undo = |room: u32| json!({ "undo": { "uses": "echo", "with": { "room": room } } });
    let task = Scenario::start(only("think")).await;
    task.add("think", json!([with(step("book", &[]), undo(1))])).await;
    task.pay("book", 10).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([with(step("book", &[]), undo(2))])).await;
    task.rewind(json!({ "to": "think", "undo_all": true })).await;
    assert_eq!(task.run("book~undo-1", json!({})).await["input"], json!({ "room": 1 }));
    task.add("think", only("rebook")).await;
    assert_eq!(task.pay("rebook", 10).await["do"], "send");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn an_unused_permission_to_send_again_ends_with_its_round() {
    let task = Scenario::start(only("pay")).await;
    task.pay("pay", 10).await;
    task.rewind(json!({ "to": "pay" })).await;
    assert_held(&task, "pay", 20).await;
    task.answer("own", "pay", "send_also").await;
    assert_eq!(task.rewind(json!({ "to": "pay" })).await["effects"][0]["name"], "pay");
    assert_takes_receipt(&task, "pay").await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn declaring_the_effect_on_the_step_changes_nothing() {
    let declared = json!({ "effect": { "class": "irreversible" }, "args": { "usd": 10 } });
    let task = Scenario::start(only("think")).await;
    for instruction in ["send", "kept"] {
        task.add("think", json!([with(step("pay1", &[]), declared.clone())])).await;
        assert_eq!(task.pay("pay1", 10).await["do"], instruction);
        task.rewind(json!({ "to": "think" })).await;
    }
    task.add("think", json!([with(step("pay2", &[]), declared)])).await;
    assert_takes_receipt(&task, "pay2").await;
}

#[tokio::test]
async fn swapped_payments_keep_their_own_receipts() {
    let call = |id, needs, usd: u32| with(step(id, needs), json!({ "args": usd }));
    let task = Scenario::start(only("think")).await;
    task.add("think", json!([call("a", &[], 10), call("b", &["a"], 20)])).await;
    task.pay("a", 10).await;
    task.pay("b", 20).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([call("a", &[], 20), call("b", &["a"], 10)])).await;

    assert_eq!(task.pay("a", 20).await["receipt"], 20);
    assert_takes_receipt(&task, "b").await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_renamed_step_in_a_forked_plan_takes_the_receipt() {
    let task = Scenario::start(only("pay")).await;
    task.pay("pay", 10).await;
    let fork = task.fork(json!({ "plan": { "kind": "test", "steps": only("charge") } })).await;
    assert_takes_receipt(&fork, "charge").await;
    fork.assert_state("completed").await;
}

#[tokio::test]
async fn a_step_keeps_its_result_although_another_handler_had_paid_under_its_id() {
    let task = Scenario::start(only("pay")).await;
    task.pay("pay", 10).await;
    let steps = json!([{ "id": "pay", "uses": "other" }, step("end", &["pay"])]);
    let plan = json!({ "kind": "test", "wait_for_handlers": true, "steps": steps });
    let first = task.fork(json!({ "from": "0", "plan": plan })).await;
    assert_held(&first, "pay", 10).await;
    first.answer("own", "pay", "send_also").await;
    assert_eq!(first.pay("pay", 10).await["do"], "send");
    let second = first.fork(json!({})).await;
    assert_eq!(second.status("pay").await, "succeeded");
}

#[tokio::test]
async fn a_failed_child_starts_over_if_its_results_do_not_fit_the_new_plan() {
    let parent = |steps: Value| {
        let with = json!({ "plan": { "kind": "sub", "steps": steps } });
        json!([{ "id": "sub", "uses": "task", "with": with, "on_failure": "fail" }])
    };
    let last = with(step("last", &["think"]), json!({ "on_failure": "fail" }));
    let task = Scenario::start(parent(json!([step("think", &[]), last]))).await;
    task.add("think", only("pay")).await;
    assert_eq!(task.pay("pay", 10).await["do"], "send");
    task.run("last", json!({ "status": "failed", "class": "permanent", "message": "no" })).await;
    task.assert_state("failed").await;

    let steps = parent(json!([step("think", &[]), step("pay", &["think"])]));
    let plan = json!({ "kind": "test", "wait_for_handlers": true, "steps": steps });
    let fork = task.fork(json!({ "plan": plan })).await;
    fork.run("think", json!({})).await;
    assert_eq!(fork.pay("pay", 10).await["do"], "kept");
    fork.assert_state("completed").await;
}

#[tokio::test]
async fn a_corrected_item_does_not_pay_again() {
    let each =
        json!({ "plan": { "kind": "sub", "steps": only("pay") }, "each": "${{ [input.usd] }}" });
    let task = Scenario::start(json!([{ "id": "all", "uses": "task", "with": each }])).await;
    task.pay("pay", 10).await;
    task.rewind(json!({ "input": { "usd": 9 } })).await;
    assert_ne!(task.pay("pay", 9).await["do"], "send");
}

#[tokio::test]
async fn a_step_takes_the_identical_request_of_another_and_is_held_for_a_different_one() {
    for usd in [20, 30] {
        let task = Scenario::start(only("think")).await;
        task.add("think", json!([step("a", &[]), step("b", &["a"])])).await;
        task.pay("a", 10).await;
        task.pay("b", 20).await;
        task.rewind(json!({ "to": "think" })).await;
        task.add("think", only("a")).await;
        if usd == 20 {
            assert_eq!(task.pay("a", usd).await["receipt"], 20);
            continue;
        }
        assert_held(&task, "a", usd).await;
        let why = task.get("explain").await["why"]["text"].to_string();
        assert!(why.contains("differs") && !why.contains("the same request"), "{why}");
    }
}

/// Returns a field of each effect in a cancellation preview or report.
fn stop_effects(stop: &Value, field: &str) -> Vec<Value> {
    let effects = stop["items"].as_array().unwrap().iter().filter(|it| it["kind"] == "effect");
    effects.map(|item| item[field].clone()).collect()
}

#[tokio::test]
async fn a_cancellation_lists_an_effect_once_however_often_its_receipt_is_reused() {
    let pay = |id| with(step(id, &[]), json!({ "undo": { "uses": "echo", "with": {} } }));
    let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "1h" } });
    let plan = json!({ "plan": { "kind": "sub", "steps": [pay("pay")] } });
    let task = Scenario::start(json!([{ "id": "sub", "uses": "task", "with": plan }, wait])).await;
    task.pay("pay", 10).await;
    for _ in 0..2 {
        task.rewind(json!({ "to": "sub" })).await;
        assert_eq!(task.pay("pay", 10).await["do"], "kept");
    }
    task.idle().await;
    assert_eq!(stop_effects(&task.get("stop-plan?mode=undo").await, "fate"), ["undone"]);
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    task.run("pay~undo-1", json!({})).await;
    task.assert_state("cancelled").await;
    assert_eq!(stop_effects(&task.get("settlement").await, "became"), ["undone"]);

    let task = Scenario::start(json!([step("think", &[]), wait])).await;
    task.add("think", json!([pay("pay1")])).await;
    task.pay("pay1", 10).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([pay("pay2")])).await;
    assert_takes_receipt(&task, "pay2").await;
    assert_eq!(stop_effects(&task.get("stop-plan?mode=undo").await, "step"), ["pay1"]);
}

#[tokio::test]
async fn every_generation_is_listed_with_its_request() {
    let declared =
        json!({ "effect": { "class": "idempotent" }, "undo": { "uses": "other", "with": {} } });
    let pay = |usd: u32| {
        json!([with(with(step("pay", &[]), declared.clone()), json!({ "with": { "usd": usd } }))])
    };
    let listed = async |task: &Scenario| {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = task.get(&format!("effects?limit=1{cursor}")).await;
            let [it] = &page["effects"].as_array().unwrap()[..] else { panic!("{page}") };
            let (usd, is_undone) = (&it["request"]["value"]["usd"], it["undone_at"].is_string());
            all.push(json!([it["generation"], usd, it["receipt"]["value"], is_undone]));
            let Some(next) = page["next_cursor"].as_str() else { return Value::from(all) };
            cursor = format!("&cursor={next}");
        }
    };
    let task = Scenario::start(only("think")).await;
    task.add("think", pay(10)).await;
    task.run("pay", json!({ "output": "a" })).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", pay(20)).await;
    assert_eq!(listed(&task).await, json!([[1, 10, "a", false]]));
    task.answer("own", "pay", "send_also").await;
    task.run("pay", json!({ "output": "b" })).await;
    assert_eq!(listed(&task).await, json!([[1, 10, "a", false], [2, 20, "b", false]]));

    task.rewind(json!({ "to": "pay", "undo_all": true })).await;
    for (step, output) in [("pay~undo-2", ""), ("pay~undo-1", ""), ("pay", "c")] {
        task.run(step, json!({ "output": output })).await;
    }
    let all = json!([[1, 10, "a", true], [2, 20, "b", true], [3, 20, "c", false]]);
    assert_eq!(listed(&task).await, all);
}

fn undoable(id: &str) -> Value {
    json!([with(step(id, &[]), json!({ "undo": { "uses": "echo", "with": {} } }))])
}

/// `pay2` has taken the receipt of `pay1`, and the task is still open.
async fn renamed() -> Scenario {
    let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "1h" } });
    let task = Scenario::start(json!([step("think", &[]), wait])).await;
    task.add("think", undoable("pay1")).await;
    task.pay("pay1", 10).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", undoable("pay2")).await;
    assert_takes_receipt(&task, "pay2").await;
    task
}

#[tokio::test]
async fn a_reused_receipt_ends_when_a_rewind_undoes_its_effect() {
    let task = renamed().await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", undoable("pay1")).await;
    task.rewind(json!({ "to": "think", "undo": ["pay1"] })).await;
    task.run("pay1~undo-1", json!({})).await;
    task.add("think", undoable("pay2")).await;
    assert_eq!(task.pay("pay2", 10).await["do"], "send");
    task.assert_state("waiting").await;
}

#[tokio::test]
async fn a_fork_does_not_inherit_a_reused_receipt_that_a_cancellation_has_undone() {
    let task = renamed().await;
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    task.run("pay1~undo-1", json!({})).await;
    task.assert_state("cancelled").await;
    let fork = task.fork(json!({ "from": "0" })).await;
    fork.add("think", undoable("pay2")).await;
    assert_eq!(fork.pay("pay2", 10).await["do"], "send");
}

/// Runs an idempotent step of a plan, and then corrects its input.
async fn corrected_charge(outcome: Value) -> Scenario {
    let charge = json!({ "effect": "idempotent", "with": { "usd": "${{ input.usd }}" } });
    let task = Scenario::start(json!([with(step("charge", &[]), charge)])).await;
    task.run("charge", outcome).await;
    task.rewind(json!({ "input": { "usd": 9 } })).await;
    task.idle().await;
    assert_eq!(task.status("charge").await, "effect_changed");
    task
}

#[tokio::test]
async fn keep_completes_an_idempotent_step_without_running_it() {
    let task = corrected_charge(json!({ "output": "receipt" })).await;
    task.answer("own", "charge", "keep").await;
    task.assert_state("completed").await;
    assert_eq!(task.get("steps/charge").await["output"], "receipt");
}

#[tokio::test]
async fn keep_is_neither_offered_nor_accepted_for_an_idempotent_step_that_had_added_steps() {
    let task = corrected_charge(json!({ "then": only("ship") })).await;
    let hold = &task.get("steps/charge").await["hold"];
    assert_eq!(
        json!([hold["suggested"], hold["answers"][0]["answer"]]),
        json!([null, "send_also"])
    );
    let refused = task.try_answer("own", "charge", json!({ "answer": "keep" })).await;
    assert!(refused.json()["detail"].to_string().contains("added steps"), "{}", refused.json());
    task.answer("own", "charge", "send_also").await;
    task.claim("charge").await;
}

#[tokio::test]
async fn a_kept_idempotent_step_does_not_send_its_request_after_another_rewind() {
    let task = corrected_charge(json!({ "output": "receipt" })).await;
    task.answer("own", "charge", "keep").await;
    task.rewind(json!({ "to": "charge" })).await;
    task.idle().await;
    assert_eq!(task.status("charge").await, "effect_changed");
    task.answer("own", "charge", "keep").await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_decision_under_another_planned_step_leaves_the_receipt_to_the_replacement() {
    for answer in ["send_also", "keep"] {
        let gate = json!({ "id": "gate", "uses": "signal", "needs": ["start"],
            "with": { "name": "fee" } });
        let steps = [step("start", &[]), step("order", &["start"]), gate, step("fee", &["gate"])];
        let task = Scenario::start(json!(steps)).await;
        task.run("start", json!({})).await;
        task.add("order", json!([step("pay_1", &[])])).await;
        task.pay("pay_1", 5).await;
        task.rewind(json!({ "to": "start" })).await;
        task.run("start", json!({})).await;
        let order = task.claim("order").await;
        task.ok("own", "signals", json!({ "name": "fee" })).await;
        task.add("fee", json!([step("pay_fee", &[])])).await;
        assert_eq!(task.pay("pay_fee", 1).await["do"], "ended");
        task.answer("own", "pay_fee", answer).await;
        task.pay("pay_fee", 1).await;
        task.complete(&order, json!({ "then": [step("pay_2", &[])] })).await;
        assert_eq!(task.pay("pay_2", 5).await["receipt"], 5, "{answer}");
    }
}

#[tokio::test]
async fn a_kept_receipt_does_not_hide_an_identical_payment() {
    let pay = |id, usd: u32| {
        let fields = json!({ "effect": { "class": "idempotent" }, "with": { "usd": usd } });
        json!([with(step(id, &[]), fields)])
    };
    let task = Scenario::start(only("think")).await;
    let rerun = async |steps| {
        task.rewind(json!({ "to": "think" })).await;
        task.add("think", steps).await;
    };
    task.add("think", pay("a", 10)).await;
    task.run("a", json!({ "output": 10 })).await;
    rerun(pay("a", 20)).await;
    task.answer("own", "a", "keep").await;
    rerun(pay("b", 20)).await;
    task.answer("own", "b", "send_also").await;
    let sent = task.run("b", json!({ "output": 20 })).await;
    rerun(pay("a", 20)).await;
    let effect = task.claim("a").await["effect"].take();
    assert_eq!([&effect["kept"], &effect["key"]], [&json!(20), &sent["effect"]["key"]]);
}

#[tokio::test]
async fn a_redo_reuses_the_payments_below_the_steps_that_it_leaves_behind() {
    let tasks = |id, run: u32| {
        let with =
            json!({ "plan": { "kind": "sub", "steps": only("pay") }, "input": { "run": run } });
        json!([{ "id": id, "uses": "task", "with": with }])
    };
    for place in ["step", "child task", "fork"] {
        let redo = json!({ "on_failure": { "redo": "think", "max": 1 } });
        let steps = json!([step("think", &[]), with(step("check", &["think"]), redo)]);
        let mut task = Scenario::start(steps).await;
        task.add("think", only("more")).await;
        task.add("more", if place == "child task" { tasks("sub", 1) } else { only("pay") }).await;
        assert_eq!(task.pay("pay", 10).await["do"], "send");
        task.run("check", json!({ "status": "failed", "class": "permanent", "message": "no" }))
            .await;
        task.add("think", json!([step("again", &[]), step("twin", &["again"])])).await;
        if place == "fork" {
            task.ok("own", "pause", json!({})).await;
            task = task.fork(json!({})).await;
        }
        assert_eq!(task.pay("again", 10).await["receipt"], 10, "{place}");
        assert_eq!(task.pay("twin", 10).await["do"], "send", "{place}");
        task.run("check", json!({})).await;
        task.assert_state("completed").await;
    }
}
