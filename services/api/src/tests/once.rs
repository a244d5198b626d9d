//! An effect with a `once` key is sent at most once, whichever tasks ask for it.

use serde_json::{Value, json};
use standfast_domain::flow::once::OnceKey;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::record::StepStatus;

use super::policy::{installation, payment, start_early};
use super::scenario::{Scenario, step, with};
use super::{JSON, request};

const KEY: &str = "refund:${{ args.order }}";

fn plan(cents: u32, options: Value) -> Value {
    let pay = json!({ "once": KEY, "args": { "order": "A-17", "cents": cents }, "retry": 1 });
    json!({ "kind": "k", "steps": [with(with(step("pay", &[]), pay), options)] })
}

impl Scenario {
    async fn refund(&self, cents: u32) -> Self {
        self.submit(plan(cents, json!({}))).await
    }

    /// Claims `pay` and records its intent, as an SDK does.
    async fn start_refund(&self) -> Value {
        let claim = self.claim("pay").await;
        assert_eq!(claim["task"], self.task);
        let intent = json!({ "class": "irreversible" });
        assert_eq!(self.report(&claim, "effects/main.handler", intent).await["do"], "send");
        claim
    }

    async fn finish_refund(&self, claim: &Value, receipt: Value) {
        self.report(claim, "effects/main.handler/receipt", json!({ "receipt": receipt })).await;
        self.complete(claim, json!({ "output": receipt })).await;
    }

    async fn send_refund(&self, receipt: Value) {
        self.finish_refund(&self.start_refund().await, receipt).await;
    }

    async fn fail(&self, claim: &Value) {
        self.complete(claim, json!({ "status": "failed", "class": "permanent", "message": "m" }))
            .await;
    }

    async fn assert_not_run(&self, status: &str) {
        assert!(self.claims_nothing().await);
        assert_eq!(self.status("pay").await, status);
    }

    async fn assert_gets(&self, receipt: Value) {
        self.assert_not_run("succeeded").await;
        assert_eq!(self.get("steps/pay").await["output"], receipt);
        self.assert_state("completed").await;
    }

    /// Fires the timer of a waiting step as soon as it is due.
    async fn recheck(&self) {
        let (engine, task, pay) = (self.world.api.engine(), self.id(), StepId::new("pay").unwrap());
        let status = engine.query(&task, |view| Ok(view.step(&pay)?.status.clone())).await;
        let Ok(StepStatus::Held { hold }) = status else { panic!("{status:?}") };
        loop {
            let left = hold.due.unwrap().since(engine.now().await.unwrap());
            engine.clock().sleep(left.to_std()).await;
            let fire =
                Command::FireTimer { step: Some(pay.clone()), kind: TimerKind::Hold, why: None };
            if engine.execute(&task, fire, Principal::system(), vec![]).await.unwrap().changed {
                return;
            }
        }
    }

    async fn delete(&self) {
        self.idle().await;
        assert_eq!(self.send("own", "DELETE", "", Value::Null).await.status, 200);
    }

    async fn key_record(&self) -> Option<String> {
        let key = OnceKey::new(None, None, "refund:A-17");
        let scope = standfast_domain::commit::Scope::Partition(key.partition());
        let [stored] = self.world.api.engine().load_stored(scope, [key.field()]).await.unwrap();
        stored.map(|it| String::from_utf8(it.bytes).unwrap())
    }
}

#[tokio::test]
async fn a_repeat_waits_for_the_first_request_and_gets_its_receipt() {
    let world = installation().await;
    let first = world.refund(10).await;
    let claim = first.start_refund().await;
    assert_eq!(claim["effect"]["class"], "irreversible");
    let second = world.refund(10).await;
    second.assert_not_run("once_wait").await;
    first.finish_refund(&claim, json!("r-1")).await;
    second.recheck().await;
    second.assert_gets(json!("r-1")).await;
    assert!(!world.key_record().await.unwrap().contains("A-17"));

    let other = json!({ "args": { "order": "B-2", "cents": 10 } });
    world.submit(plan(10, other)).await.send_refund(json!("r-2")).await;
}

#[tokio::test]
async fn of_two_processes_that_claim_at_once_only_one_starts() {
    for _ in 0..5 {
        let world = installation().await;
        let mut other = world.clone();
        other.world = world.world.second_api().await.into();
        tokio::join!(world.refund(10), other.refund(10));
        let (one, two) = tokio::join!(world.claims_nothing(), other.claims_nothing());
        assert_ne!(one, two);
        assert!(world.claims_nothing().await);
    }
}

#[tokio::test]
async fn a_large_receipt_outlives_its_sender_in_a_repeat() {
    let (world, receipt) = (installation().await, json!("x".repeat(300_000)));
    let first = world.refund(10).await;
    first.send_refund(receipt.clone()).await;
    let second = world.refund(10).await;
    second.assert_not_run("succeeded").await;
    first.delete().await;
    assert!(second.get("steps/pay").await["output"] == receipt);
}

#[tokio::test]
async fn a_different_request_is_held_showing_both() {
    let world = installation().await;
    world.refund(10).await.send_refund(json!("r-1")).await;
    let kept = world.refund(20).await;
    kept.assert_not_run("once_conflict").await;
    let message = kept.get("steps/pay").await["hold"]["message"].to_string();
    assert!(message.contains(":10") && message.contains(":20"), "{message}");
    kept.answer("own", "pay", "keep").await;
    kept.assert_gets(json!("r-1")).await;

    let resent = world.refund(30).await;
    resent.assert_not_run("once_conflict").await;
    resent.answer("own", "pay", "send_also").await;
    // Even if that request is never sent, the first one still has the key.
    let claim = resent.claim("pay").await;
    resent.fail(&claim).await;
    world.refund(40).await.assert_not_run("once_conflict").await;
    resent.answer("own", "pay", "retry").await;
    resent.send_refund(json!("r-2")).await;
    resent.assert_state("completed").await;
}

#[tokio::test]
async fn a_sensitive_request_is_not_shown_in_another_task() {
    let world = installation().await;
    let first = world.submit(plan(98_765, json!({ "sensitive": ["cents"] }))).await;
    first.send_refund(json!("r-1")).await;
    let second = world.refund(20).await;
    second.assert_not_run("once_conflict").await;
    assert!(!second.get("steps/pay").await.to_string().contains("98765"));
}

#[tokio::test]
async fn an_unsent_effect_frees_the_key_while_its_task_is_blocked() {
    let world = installation().await;
    let first = world.refund(10).await;
    let claim = first.start_refund().await;
    first.report(&claim, "effects/main.handler/not-landed", json!({ "how": "not_sent" })).await;
    first.fail(&claim).await;
    world.refund(10).await.send_refund(json!("r-2")).await;
    first.answer("own", "pay", "retry").await;
    first.assert_gets(json!("r-2")).await;
}

#[tokio::test]
async fn an_uncertain_effect_keeps_the_key_until_it_is_resolved() {
    let world = installation().await;
    let first = world.refund(10).await;
    first.fail(&first.start_refund().await).await;
    let second = world.refund(10).await;
    second.assert_not_run("once_wait").await;
    first.ok("own", "stop", json!({})).await;
    first.assert_state("cancelled").await;
    second.recheck().await;
    second.assert_not_run("once_conflict").await;
    assert_eq!(second.try_answer("own", "pay", json!({ "answer": "keep" })).await.status, 409);
    first.ok("own", "steps/pay/answers", json!({ "answer": "happened", "receipt": "r-1" })).await;
    second.answer("own", "pay", "retry").await;
    second.assert_gets(json!("r-1")).await;
}

#[tokio::test]
async fn an_uncertain_idempotent_effect_is_resent_under_its_key() {
    let world = installation().await;
    let body = plan(10, json!({ "effect": "idempotent", "on_failure": "continue" }));
    let mut keys = Vec::new();
    for is_last in [false, false, true] {
        let task = world.submit(body.clone()).await;
        let claim = task.claim("pay").await;
        keys.push(claim["effect"]["key"].clone());
        match is_last {
            true => task.complete(&claim, json!({ "output": "r-1" })).await,
            false => task.fail(&claim).await,
        }
        task.assert_state("completed").await;
    }
    assert!(keys.iter().all(|key| *key == keys[0]), "{keys:?}");
    world.submit(body).await.assert_gets(json!("r-1")).await;
}

/// Sends a refund in a task that stays open and can undo it.
async fn reversible_refund(world: &Scenario) -> Scenario {
    let mut body = plan(10, json!({ "undo": { "uses": "echo", "with": {}, "retry": 5 } }));
    let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "1h" } });
    body["steps"].as_array_mut().unwrap().push(wait);
    let first = world.submit(body).await;
    first.send_refund(json!("r-1")).await;
    first
}

#[tokio::test]
async fn keep_sends_nothing_once_the_earlier_effect_has_been_undone() {
    let world = installation().await;
    let first = reversible_refund(&world).await;
    let second = world.refund(20).await;
    second.assert_not_run("once_conflict").await;
    first.ok("own", "stop", json!({ "mode": "undo" })).await;
    first.complete(&first.claim("pay~undo-1").await, json!({})).await;
    second.answer("own", "pay", "keep").await;
    second.assert_not_run("once_conflict").await;
    second.answer("own", "pay", "send_also").await;
    second.send_refund(json!("r-2")).await;
}

#[tokio::test]
async fn an_undo_frees_the_key() {
    let world = installation().await;
    let first = reversible_refund(&world).await;
    first.ok("own", "stop", json!({ "mode": "undo" })).await;
    let undo = first.claim("pay~undo-1").await;
    let second = world.refund(20).await;
    second.assert_not_run("once_wait").await;
    first.complete(&undo, json!({})).await;
    second.recheck().await;
    second.send_refund(json!("r-2")).await;
}

#[tokio::test]
async fn a_rewind_reuses_its_own_receipt_and_a_fork_sends_nothing() {
    let world = installation().await;
    let first = world.refund(10).await;
    first.send_refund(json!("r-1")).await;
    first.rewind(json!({ "to": "pay" })).await;
    let claim = first.claim("pay").await;
    let kept =
        first.report(&claim, "effects/main.handler", json!({ "class": "irreversible" })).await;
    assert_eq!(kept["receipt"], "r-1");
    first.complete(&claim, json!({ "output": "r-1" })).await;
    first.fork(json!({ "from": "0" })).await.assert_gets(json!("r-1")).await;
    world.refund(10).await.assert_gets(json!("r-1")).await;
}

#[tokio::test]
async fn a_deleted_task_leaves_only_the_fact_that_it_has_sent() {
    let world = installation().await;
    let unsent = world.submit(plan(10, json!({ "on_failure": "fail" }))).await;
    unsent.fail(&unsent.claim("pay").await).await;
    unsent.delete().await;
    assert_eq!(world.key_record().await, None);

    let first = world.refund(10).await;
    first.send_refund(json!("r-1")).await;
    first.delete().await;
    assert!(!world.key_record().await.unwrap().contains("sha256"));
    let second = world.refund(10).await;
    second.assert_not_run("once_conflict").await;
    second.ok("own", "steps/pay/answers", json!({ "answer": "respond", "input": "r-1" })).await;
    second.assert_gets(json!("r-1")).await;
}

#[tokio::test]
async fn a_key_is_free_after_its_period() {
    let world = installation().await;
    for (period, receipt) in [("1ms", "r-1"), ("1h", "r-2")] {
        let task = world.submit(plan(10, json!({ "once": { "key": KEY, "for": period } }))).await;
        task.send_refund(json!(receipt)).await;
        let engine = world.world.api.engine();
        engine.clock().sleep(std::time::Duration::from_millis(2)).await;
    }
    world.refund(10).await.assert_gets(json!("r-2")).await;
}

#[tokio::test]
async fn each_tenant_has_its_own_keys() {
    let world = installation().await;
    world.refund(10).await.send_refund(json!("r-1")).await;
    let headers = [JSON, ("standfast-tenant", "acme")];
    let body = plan(10, json!({})).to_string();
    let response = world.world.send(request("POST", "/v1/tasks", &headers, body)).await;
    world.of(&response.json()["id"]).send_refund(json!("r-2")).await;
}

#[tokio::test]
async fn a_caller_can_neither_omit_nor_change_the_key_of_a_definition() {
    let world = installation().await;
    let plain = json!({ "kind": "k", "steps": [
        with(step("pay", &[]), json!({ "args": { "order": "A-17" }, "effect": "none" })),
    ] });
    let early = world.submit(plain.clone()).await;
    world.deploy(json!({}), json!({ "once": KEY })).await;
    early.send_refund(json!("r-1")).await;
    early.assert_state("completed").await;
    world.submit(plain).await.assert_gets(json!("r-1")).await;
    for once in [json!("other"), json!({ "key": KEY, "for": "1s" })] {
        let response =
            world.send("own", "POST", "/v1/tasks", plan(10, json!({ "once": once }))).await;
        assert_eq!(response.status, 422, "{once}");
    }
}

#[tokio::test]
async fn a_call_starts_in_its_function_only_with_the_key() {
    let task = start_early().await;
    let main = task.claim("main").await;
    let once = json!({ "once": "pay:${{ args.usd }}" });
    assert!(task.starts(&main, &payment("first", once.clone())).await);
    assert!(!task.starts(&main, &payment("second", once)).await);
    assert_eq!(task.status("second").await, "once_wait");
}

#[tokio::test]
async fn a_step_that_waits_for_its_key_frees_its_concurrency_slot() {
    let (world, limit) = (installation().await, json!({ "concurrency": 2 }));
    world.submit(plan(10, limit.clone())).await.start_refund().await;
    world.submit(plan(10, limit.clone())).await.assert_not_run("once_wait").await;
    let other = with(limit, json!({ "args": { "order": "B-2" } }));
    world.submit(plan(10, other)).await.start_refund().await;
}

#[tokio::test]
async fn options_that_a_repeat_cannot_honour_are_refused() {
    let world = installation().await;
    for (options, pointer) in [
        (json!({ "effect": "none" }), "/steps/0/effect"),
        (json!({ "artifact": "file" }), "/steps/0/artifact"),
        (json!({ "workspace": true }), "/steps/0/workspace"),
        (json!({ "function": true }), "/steps/0/once"),
        (json!({ "once": "${{ secrets.KEY }}" }), "/steps/0/once"),
        (json!({ "once": "refund:{{ args.order }}" }), "/steps/0/once"),
    ] {
        let response = world.send("own", "POST", "/v1/tasks", plan(10, options)).await;
        assert!(response.json().to_string().contains(pointer), "{}", response.json());
    }
    let missing = world.submit(plan(10, json!({ "once": "${{ args.missing }}" }))).await;
    missing.assert_not_run("failures").await;
}

#[tokio::test]
async fn an_approver_learns_that_another_task_has_sent_the_effect() {
    let world = installation().await;
    let approval = json!({ "approval": {} });
    let early = world.submit(plan(10, approval.clone())).await;
    assert_eq!(early.question("pay").await["confirmed_effects"], Value::Null);
    let first = world.refund(10).await;
    first.send_refund(json!("r-1")).await;
    let key = first.get("effects").await["effects"][0]["key"].take();

    assert_eq!(early.question("pay").await["confirmed_effects"], json!([key]));
    let inbox = early.get("/v1/inbox").await;
    assert_eq!(inbox["items"][0]["question"]["confirmed_effects"], json!([key]), "{inbox}");
    let why = early.get("explain").await["why"]["text"].to_string();
    assert!(why.contains(&format!("already sent: {}", key.as_str().unwrap())), "{why}");
    early.answer("own", "pay", "approve").await;
    early.assert_gets(json!("r-1")).await;

    let changed = world.submit(plan(20, approval)).await.question("pay").await;
    assert_eq!(
        [&changed["confirmed_effects"], &changed["related_effects"]],
        [&Value::Null, &json!([key])]
    );
}
