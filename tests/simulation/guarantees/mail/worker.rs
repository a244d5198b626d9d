//! The worker of the conversation `chat`, whose state lists the messages that it has consumed,
//! and of the function `order`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};

use crate::guarantees::app::WORKER;
use crate::guarantees::client::Client;
use crate::guarantees::journal::{items, text};
use crate::trace::pause;

const CRASH_PERMILLE: u64 = 20;
/// How often the first payment of a turn fails after the provider has received it.
const FAILURE_PERMILLE: u64 = 300;
/// How often a cleanup fails before it has saved the state, as if no build could replay it.
const MISMATCH_PERMILLE: u64 = 300;
const SCAN_INTERVAL: Duration = Duration::from_millis(150);
const CLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// By message, the idempotency keys under which it was paid.
pub type Payments = RefCell<BTreeMap<String, BTreeSet<String>>>;

/// Delegates a payment twice to the same child task, which fails after paying.
pub const SAME_CHILD: &str = "same";

/// The order that all messages pay for in some conversations, so that their requests are identical.
pub const SAME_ORDER: &str = "order";

/// The order that the other messages of those conversations pay for, directly or detached.
pub const DETACHED_ORDER: &str = "detached order";

/// Runs the steps of all turns for ever. A crash is an attempt that it abandons.
pub async fn serve(client: &Client, payments: &Payments) {
    let (mut running, mut tried) = (FuturesUnordered::new(), BTreeMap::new());
    loop {
        tokio::select! {
            biased;
            Some(_) = running.next() => continue,
            () = pause(SCAN_INTERVAL) => {}
        }
        let now = client.world.trace.elapsed();
        tried.retain(|_, again| *again > now);
        for task in
            client.mail().tasks.iter().filter(|it| it.is_open() && it.input["message"].is_object())
        {
            for (step, record) in task.records("step/") {
                if record["status"] == "ready"
                    && !task.records.contains_key(&format!("claim/{step}"))
                {
                    let attempt = record["attempt"].as_u64().unwrap_or(1);
                    let step =
                        json!({ "task": task.id, "step": step, "epoch": 1, "attempt": attempt });
                    tried.entry(step.to_string()).or_insert_with(|| {
                        running.push(claim_and_run(client, step, payments));
                        now + CLAIM_INTERVAL
                    });
                }
            }
        }
    }
}

async fn claim_and_run(client: &Client, step: Value, payments: &Payments) -> Option<Value> {
    let handlers = ["chat", "order", "payer", "credit", "reply"];
    let body = json!({ "worker": "chat", "queue": "chat", "handlers": handlers, "step": step });
    let (200, claim) = client.request(WORKER, "/v1/claims", "", &body).await else { return None };
    let mut work = Work { client, claim, entries: Vec::new() };
    if work.claim["handler"] == "chat" {
        work.turn().await?;
    } else if work.claim["handler"] == "payer" {
        work.payer().await?;
    } else if work.claim["handler"] == "order" {
        work.order().await?;
    } else {
        if let Some(key) = work.claim["effect"]["key"].as_str() {
            payments
                .borrow_mut()
                .entry(text(&work.claim["input"]["id"]).to_owned())
                .or_default()
                .insert(key.to_owned());
            if work.claim["step"] == "credit-2" && !key.starts_with(text(&work.claim["task"])) {
                client.world.trace.count("mail payment retried in another task");
            }
        }
        pause(client.world.random_duration(0, 600)).await;
        let may_fail = work.claim["step"] == "credit-1" && work.claim["input"]["in_turn"] == true;
        if may_fail && client.world.chance(FAILURE_PERMILLE) {
            return work.fail().await;
        }
    }
    work.post("complete", json!({ "outcome": { "status": "succeeded", "output": null } })).await
}

fn credit_step(id: &str, message: &Value) -> Value {
    let args = json!({ "id": message, "in_turn": true });
    json!({ "id": id, "uses": "credit", "effect": "idempotent", "args": args })
}

fn payer_step(id: &str, message: &Value) -> Value {
    let main = json!({ "id": "main", "uses": "payer", "function": true, "queue": "chat",
        "on_failure": "fail", "with": { "message": "${{ input.message }}" } });
    let plan = json!({ "kind": "payer", "steps": [main] });
    let args = json!({ "input": { "message": message } });
    json!({ "id": id, "uses": "task", "with": { "plan": plan }, "args": args })
}

/// An attempt. Its methods return `None` once it has ended.
struct Work<'a> {
    client: &'a Client,
    claim: Value,
    entries: Vec<Value>,
}

impl Work<'_> {
    async fn turn(&mut self) -> Option<()> {
        let is_cleanup = self.sync(json!({})).await?["cleanup"].is_object();
        let (message, mut save) = (self.claim["input"]["message"].clone(), "save-1".to_owned());
        if !is_cleanup {
            self.call("state", json!({ "id": "state-1" })).await?;
            if message["pays"] == true {
                let is_shared = message["order"] == SAME_ORDER && message["times_out"] == true;
                let order = if is_shared { &json!(DETACHED_ORDER) } else { &message["order"] };
                self.pay(order).await?;
            } else if message["order"] == SAME_ORDER {
                self.detach().await?;
            } else if let Some(delegated) = message["delegates"].as_str() {
                self.delegate(&message["id"], delegated).await?;
            } else if message["times_out"] == true {
                self.pay_with_timeout(&message["id"]).await?;
            }
            self.call("messages", json!({ "id": "messages-1" })).await?;
            self.call(
                "step",
                json!({ "id": "reply-1", "uses": "reply", "cost": { "estimate": { "usd": 1 } } }),
            )
            .await?;
        } else if self.output("state-1").is_none() || self.output(&save).is_some() {
            return Some(());
        } else {
            save = format!("{}.{save}", text(&self.claim["step"]));
            if self.output(&save).is_none() && self.client.world.chance(MISMATCH_PERMILLE) {
                return self.fail().await.and(None);
            }
        }
        let taken = self.output("messages-1").into_iter().flat_map(items).map(|it| &it["message"]);
        let ids = Vec::from_iter([&message].into_iter().chain(taken).map(|it| &it["id"]));
        let copies = Vec::from_iter(
            self.output("state-1")?["state"].as_array().map(|it| json!({ "count": it.len() })),
        );
        self.call("save", json!({ "id": save, "args": { "value": ids, "copies": copies } })).await
    }

    /// Pays for a message, and makes a second call if the first one fails.
    async fn pay(&mut self, message: &Value) -> Option<()> {
        if !self.credit("credit-1", message).await? {
            self.credit("credit-2", message).await?;
            self.client.world.trace.count("mail payment retried");
        }
        Some(())
    }

    /// Like [`Self::pay`], but child tasks make the calls that `delegated` lists.
    async fn delegate(&mut self, message: &Value, delegated: &str) -> Option<()> {
        let is_same = delegated == SAME_CHILD;
        for id in ["credit-1", "credit-2"] {
            let is_paid = if is_same || delegated.contains(id) {
                let call = if is_same { "credit-1" } else { id };
                let message = json!({ "id": message, "call": call, "fails": is_same });
                self.call("step", payer_step(id, &message)).await?;
                !self.has_failed(id)
            } else {
                self.credit(id, message).await?
            };
            if is_paid {
                break;
            }
        }
        Some(())
    }

    /// Starts a detached task, which may pay long after the turn has ended.
    async fn detach(&mut self) -> Option<()> {
        let mut step = payer_step("start-1", &json!({ "id": DETACHED_ORDER, "call": "credit-1" }));
        step["join"] = json!("none");
        self.call("step", step).await
    }

    /// Cancels or abandons its first payment when a timer fires, and calls it again at once.
    async fn pay_with_timeout(&mut self, message: &Value) -> Option<()> {
        let first =
            json!({ "step": credit_step("credit-1", message), "seen": 1, "fingerprint": "step" });
        self.sync(json!({ "calls": [first] })).await?;
        self.call("step", json!({ "id": "timer-1", "uses": "timer", "with": { "for": "200ms" } }))
            .await?;
        if self.entries[1]["step"] == "credit-1" && !self.has_failed("credit-1") {
            return Some(());
        }
        if self.client.world.chance(500) {
            self.sync(json!({ "cancel": ["credit-1"] })).await?;
            self.client.world.trace.count("mail payment timed out");
        } else {
            self.sync(json!({ "abandon": ["credit-1"] })).await?;
            self.client.world.trace.count("mail payment lost a race");
        }
        self.credit("credit-2", message).await.map(drop)
    }

    /// Runs a child task, which fails if its payment does or its message says so.
    async fn payer(&mut self) -> Option<()> {
        let message = self.claim["input"]["message"].clone();
        let is_cleanup = self.sync(json!({})).await?["cleanup"].is_object();
        if is_cleanup {
            return Some(());
        }
        if message["id"] == DETACHED_ORDER {
            let timer = json!({ "id": "timer-1", "uses": "timer", "with": { "for": "2s" } });
            self.call("step", timer).await?;
        }
        if self.credit(text(&message["call"]), &message["id"]).await? {
            if message["fails"] != true {
                return Some(());
            }
            self.client.world.trace.count("mail child task failed after paying");
        }
        self.fail().await.and(None)
    }

    /// Calls a payment, and returns whether it has succeeded.
    async fn credit(&mut self, id: &str, message: &Value) -> Option<bool> {
        self.call("step", credit_step(id, message)).await?;
        Some(!self.has_failed(id))
    }

    fn has_failed(&self, id: &str) -> bool {
        self.entries.iter().any(|it| it["step"] == id && it["status"] == "failed")
    }

    async fn fail(&self) -> Option<Value> {
        let outcome = json!({ "status": "failed", "class": "permanent", "message": "no reply" });
        self.post("complete", json!({ "outcome": outcome })).await
    }

    async fn order(&mut self) -> Option<()> {
        if self.sync(json!({})).await?["cleanup"].is_object() {
            return Some(());
        }
        self.call("callback", json!({ "id": "callback-1" })).await?;
        let callback = self.output("callback-1")?.clone();
        let usd = |amount| json!({ "estimate": { "usd": amount } });
        let credit = json!({ "id": "credit-1", "uses": "credit", "effect": "idempotent",
            "approval": { "by": "u-1" }, "args": { "id": callback["path"] }, "cost": usd(0) });
        self.call("step", credit).await?;
        self.publish("publish-1", json!({ "path": callback["path"] })).await?;
        self.call("step", json!({ "id": "reply-1", "uses": "reply", "cost": usd(1) })).await?;
        let wait = json!({ "id": "callback-1.wait", "uses": "signal", "with": callback["signal"] });
        self.call("step", wait).await?;
        let values = json!({ "path": null, "body": self.output("callback-1.wait") });
        self.publish("publish-2", values).await
    }

    async fn publish(&mut self, id: &str, values: Value) -> Option<()> {
        let args = json!({ "values": values, "labels": { "last": id } });
        self.call("publish", json!({ "id": id, "args": args })).await
    }

    fn output(&self, id: &str) -> Option<&Value> {
        self.entries.iter().find(|it| it["step"] == id).map(|it| &it["output"])
    }

    async fn call(&mut self, kind: &str, step: Value) -> Option<()> {
        let call =
            json!({ "kind": kind, "step": step, "seen": self.entries.len(), "fingerprint": kind });
        let mut request = json!({ "calls": [call] });
        while self.output(text(&step["id"])).is_none() {
            self.sync(std::mem::replace(&mut request, json!({ "suspend": true }))).await?;
        }
        Some(())
    }

    async fn sync(&mut self, mut request: Value) -> Option<Value> {
        (request["from"], request["runtime"], request["cleanup"]) =
            (json!(self.entries.len()), json!(2), json!([]));
        let response = self.post("sync", request).await?;
        self.entries.extend(items(&response["entries"]).cloned());
        (response["status"] == "running").then_some(response)
    }

    async fn post(&self, route: &str, mut body: Value) -> Option<Value> {
        let Self { client, claim, .. } = self;
        (!client.world.chance(CRASH_PERMILLE)).then_some(())?;
        (body["worker"], body["attempt"], body["epoch"]) =
            (json!("chat"), claim["attempt"].clone(), claim["epoch"].clone());
        let path = format!("/v1/claims/{}/{}/{route}", text(&claim["task"]), text(&claim["step"]));
        let (status, response) = client.insist(WORKER, &path, &body).await;
        client.require("WorkerIsUnderstood", [200, 404, 409].contains(&status), &response);
        (status == 200).then_some(response)
    }
}
