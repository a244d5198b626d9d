//! Runs the application's functions against their journals, by the rules of the function protocol.
//!
//! As in the SDKs, a call's ID is its name and a counter, so changed code shifts IDs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::Delivery;
use super::code::{Place, QUEUE, Statement};
use super::worker::{Requested, Work};
use crate::guarantees::journal::{items, text};
use crate::guarantees::sessions::POLL_INTERVAL;
use crate::state::digest;
use crate::trace::pause;

/// Its methods return `None` once the function's attempt has ended.
pub struct Replay<'a> {
    work: &'a Work<'a>,
    entries: Vec<Value>,
    /// The calls that the code has made.
    made: BTreeSet<String>,
    counters: BTreeMap<String, u32>,
}

impl<'a> Replay<'a> {
    pub async fn run(work: &'a Work<'a>) -> Option<()> {
        let mut replay =
            Self { work, entries: Vec::new(), made: BTreeSet::new(), counters: BTreeMap::new() };
        while replay.sync(json!({})).await?["length"] != replay.entries.len() {}
        let input = &work.claim["input"];
        let output = match text(&work.claim["handler"]) {
            "bill" => replay.bill(input).await?,
            _ => replay.settle(input).await?,
        };
        replay.require_made(None).await?;
        work.survive()?;
        work.succeed(output).await
    }

    async fn bill(&mut self, input: &Value) -> Option<Value> {
        let work = self.work;
        let page = usize::try_from(input["page"].as_u64().unwrap_or(0)).unwrap();
        let mut done = BTreeSet::from_iter(items(&input["done"]).filter_map(Value::as_u64));
        for statement in &work.code.pages[page] {
            match *statement {
                Statement::Pay(order, _) if !done.insert(order) => continue,
                Statement::Pay(order, place) => {
                    self.pay(&json!({ "order": order, "cents": input["cents"] }), place).await?
                }
                Statement::Think => self.think().await?,
                Statement::Listen => self.call("signal", wait_for_signal(), json!({})).await?,
                Statement::Sleep => {
                    let timer = json!({ "uses": "timer", "with": { "for": "1500ms" } });
                    self.call("timer", timer, json!({})).await?
                }
            };
        }
        if page + 1 == work.code.pages.len() {
            return Some(Value::Null);
        }
        self.continue_as_new(json!({ "cents": input["cents"], "page": page + 1, "done": done }))
            .await
    }

    async fn settle(&mut self, input: &Value) -> Option<Value> {
        if self.work.code.settle_thinks {
            self.think().await?;
        }
        self.pay(input, Place::Own).await
    }

    async fn think(&mut self) -> Option<Value> {
        let step = json!({ "uses": "think", "args": {}, "cost": { "estimate": { "usd": 1 } } });
        self.call("work", step, self.step_kind()).await
    }

    fn step_kind(&self) -> Value {
        json!({ "kind": if self.work.code.is_local { "local" } else { "step" } })
    }

    async fn pay(&mut self, request: &Value, place: Place) -> Option<Value> {
        if place == Place::Own {
            let name = self.work.code.payer(request["order"].as_u64().unwrap());
            let mut step = self.work.code.weakening();
            step["uses"] = json!(name);
            step["args"] = request.clone();
            step["timeout"] = json!("10s");
            return self.call(&name, step, self.step_kind()).await;
        }
        let join = if place == Place::Child { "all" } else { "none" };
        self.call("tasks", self.start("settle", join, request), json!({})).await
    }

    fn start(&self, function: &str, join: &str, input: &Value) -> Value {
        let kind = format!("job-{}", self.work.client.journal().tasks[self.work.task].job);
        let plan = json!({ "function": function, "kind": kind, "queue": QUEUE });
        let args = json!({ "input": input });
        json!({ "uses": "task", "join": join, "with": { "plan": plan }, "args": args })
    }

    async fn continue_as_new(&mut self, input: Value) -> Option<Value> {
        let mut unread = Vec::new();
        if self.work.code.abandons_wait {
            let (id, call) = self.define("abandoned", wait_for_signal(), json!({}));
            if self.entry(&id).is_none() {
                self.require_made(None).await?;
                self.sync(json!({ "calls": [call] })).await?;
            }
            unread.extend(self.entry(&id).map(|_| id.clone()));
        }
        let options = json!({ "kind": "continue", "unread": unread });
        let started = self.call("continue", self.start("bill", "none", &input), options).await?;
        Some(json!({ "$continued_as": started["results"][0]["task"] }))
    }

    fn define(&mut self, name: &str, mut step: Value, mut call: Value) -> (String, Value) {
        let counter = self.counters.entry(name.to_owned()).or_default();
        *counter += 1;
        let id = format!("{name}-{counter}");
        self.made.insert(id.clone());
        // As in the SDKs, a deployment can change a call's options.
        let identity = json!([step["uses"], step["join"], step["with"], step["args"]]).to_string();
        call["fingerprint"] = json!(format!("{:x}", digest(identity.as_bytes())));
        step["id"] = json!(id);
        (call["step"], call["seen"]) = (step, json!(self.entries.len()));
        (id, call)
    }

    fn entry(&self, id: &str) -> Option<&Value> {
        self.entries.iter().find(|entry| entry["step"] == id)
    }

    /// Makes a call and returns its output, which is null if it did not succeed.
    async fn call(&mut self, name: &str, step: Value, options: Value) -> Option<Value> {
        let (id, call) = self.define(name, step, options);
        self.require_made(Some(&id)).await?;
        match self.entry(&id).map(|entry| entry["fingerprint"].clone()) {
            None => self.make(&id, &call).await?,
            // An operator has kept its result.
            Some(Value::Null) => {}
            Some(recorded) if recorded == call["fingerprint"] => {}
            Some(_) => return self.sync(json!({ "calls": [call] })).await.and(None),
        }
        while self.entry(&id).is_none() {
            self.work.survive()?;
            self.sync(json!({ "suspend": true })).await?;
            self.require_made(Some(&id)).await?;
            if call["kind"] == "local" && self.entry(&id).is_none() {
                pause(POLL_INTERVAL).await;
                self.make(&id, &call).await?;
            }
        }
        let entry = self.entry(&id)?;
        if entry["status"] != "succeeded" && self.work.code.raises {
            return self.work.fail("permanent").await.and(None);
        }
        Some(entry["output"].clone())
    }

    /// Sends a call, and sometimes runs it in this process.
    async fn make(&mut self, id: &str, call: &Value) -> Option<()> {
        let Work { client, task, release, code, .. } = self.work;
        let is_step = code.handlers().iter().any(|name| call["step"]["uses"] == *name);
        let starts = is_step && (code.is_local || client.world.chance(500));
        let start = Vec::from_iter(starts.then_some(id));
        client.journal().app.called.insert((code.build(), id.to_owned()));
        let requested = Requested::now(client);
        let response = self.sync(json!({ "calls": [call], "start": start })).await?;
        for mut claim in items(&response["claims"]).cloned() {
            if claim["input"].is_null() {
                claim["input"] = call["step"]["args"].clone();
            }
            Work::new(client, *task, *release, claim, requested).run_step().await;
        }
        Some(())
    }

    /// Reports a recorded call that the code has not made, unless it settled after `before`.
    async fn require_made(&mut self, before: Option<&str>) -> Option<()> {
        let mut earlier = self.entries.iter().take_while(|entry| entry["step"].as_str() != before);
        let missing = earlier.find(|entry| {
            entry["fingerprint"].is_string() && !self.made.contains(text(&entry["step"]))
        });
        match missing.map(|entry| json!({ "missing": entry["step"] })) {
            Some(request) => self.sync(request).await.and(None),
            None => Some(()),
        }
    }

    async fn sync(&mut self, mut request: Value) -> Option<Value> {
        (request["from"], request["runtime"]) = (json!(self.entries.len()), json!(2));
        request["cleanup"] = json!([]);
        let response = self.work.post("sync", request).await?;
        let Work { client, task, .. } = *self.work;
        for entry in items(&response["entries"]) {
            let (step, cents) = (text(&entry["step"]).to_owned(), entry["output"]["cents"].clone());
            if step.starts_with("signal-") {
                let moment = client.moment();
                client.journal().app.deliveries.push(Delivery { moment, task, step, cents });
            }
            self.entries.push(entry.clone());
        }
        (response["status"] == "running").then_some(response)
    }
}

fn wait_for_signal() -> Value {
    json!({ "uses": "signal", "with": { "name": "go" } })
}
