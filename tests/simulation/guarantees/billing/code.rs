//! Runs the functions `bill` and `settle` against their journals.

use serde_json::{Value, json};

use super::program::{FirstTry, Place, Program, QUEUE, order_of, request};
use super::worker::Attempt;
use crate::guarantees::journal::{items, text};
use crate::state::digest;

/// The calls that one request can make.
const CALLS_MAX: usize = 25;

/// Its methods return `None` once the attempt has ended.
pub struct Function<'a> {
    attempt: &'a Attempt<'a>,
    program: &'a Program,
    entries: Vec<Value>,
    /// The number of entries that the code has seen.
    seen: usize,
    calls: u32,
}

impl<'a> Function<'a> {
    pub async fn run(attempt: &'a Attempt<'a>) -> Option<()> {
        let program = &attempt.run.programs[attempt.job];
        let mut function = Self { attempt, program, entries: Vec::new(), seen: 0, calls: 0 };
        while function.sync(json!({})).await?["length"] != function.entries.len() {}
        let input = &attempt.claim["input"];
        let output = match text(&attempt.claim["handler"]) {
            "bill" => function.bill(input).await?,
            _ => function.settle(&input["work"]).await?,
        };
        attempt.survive()?;
        attempt.succeed(&output).await
    }

    /// Returns the results of all payments of its chain.
    async fn bill(&mut self, input: &Value) -> Option<Value> {
        let page = usize::try_from(input["page"].as_u64().unwrap_or(0)).unwrap();
        let mut paid = Vec::from_iter(items(&input["paid"]).cloned());
        for statement in &self.program.pages[page] {
            let orders = statement.orders.clone();
            let requests = Vec::from_iter(orders.map(|order| request(order, &input["cents"])));
            match statement.first_try {
                Some(FirstTry::FailingChild(place)) => {
                    let work = json!({ "requests": requests, "fails": true,
                        "detaches": place == Place::Detached });
                    self.call("tasks", self.child(&work)).await?;
                }
                Some(FirstTry::Race(action)) => {
                    if let Some(result) = self.race(&requests[0], action).await? {
                        paid.push(result);
                        continue;
                    }
                }
                None => {}
            }
            paid.extend(self.pay(&requests, statement.place).await?);
        }
        if page + 1 == self.program.pages.len() {
            return Some(json!({ "paid": paid }));
        }
        let plan = json!({ "function": "bill", "kind": self.kind(), "queue": QUEUE });
        let input = json!({ "cents": input["cents"], "page": page + 1, "paid": paid });
        let mut call = self.define("continue", start(&plan, "none", &input));
        (call["kind"], call["unread"]) = (json!("continue"), json!([]));
        let started = self.first_of(&[call]).await?;
        Some(json!({ "$continued_as": started["output"]["results"][0]["task"] }))
    }

    async fn settle(&mut self, work: &Value) -> Option<Value> {
        let place = if work["detaches"] == true { Place::Detached } else { Place::Own };
        let paid = self.pay(work["requests"].as_array()?, place).await?;
        if work["fails"] == true {
            return self.attempt.fail("permanent").await.and(None);
        }
        Some(json!(paid))
    }

    /// Returns each order with its receipt, or with the detached task that pays it.
    async fn pay(&mut self, requests: &[Value], place: Place) -> Option<Vec<Value>> {
        let mut paid = Vec::new();
        match place {
            Place::Own => {
                for request in requests {
                    let receipt = self.insist("pay", self.program.step(request)).await?;
                    paid.push(json!({ "order": order_of(request), "receipt": receipt }));
                }
            }
            Place::Child => {
                let child = self.child(&json!({ "requests": requests }));
                let output = self.insist("tasks", child).await?;
                paid.extend(items(&output["results"][0]["output"]).cloned());
            }
            Place::Detached => {
                let is_batch = requests.len() > 1;
                for chunk in requests.chunks(CALLS_MAX) {
                    let calls = Vec::from_iter(chunk.iter().map(|it| self.detach(it, is_batch)));
                    self.make(&calls).await?;
                    for (request, call) in chunk.iter().zip(&calls) {
                        let entry = self.wait(std::slice::from_ref(call)).await?;
                        let task = &entry["output"]["results"][0]["task"];
                        let step = &call["step"]["with"]["plan"]["steps"][0]["id"];
                        paid.push(
                            json!({ "order": order_of(request), "task": task, "step": step }),
                        );
                    }
                }
            }
        }
        Some(paid)
    }

    /// Returns the result of a payment that succeeds before a timer fires.
    async fn race(&mut self, request: &Value, action: &str) -> Option<Option<Value>> {
        let pay = self.define("pay", self.program.step(request));
        let timer = self.define("timer", json!({ "uses": "timer", "with": { "for": "400ms" } }));
        let id = pay["step"]["id"].clone();
        let first = self.first_of(&[pay, timer]).await?;
        if first["step"] != id {
            self.sync(json!({ action: [id] })).await?;
            self.attempt.run.client.world.trace.count(&format!("billing race {action}"));
        }
        let has_won = first["step"] == id && first["status"] == "succeeded";
        Some(has_won.then(|| json!({ "order": order_of(request), "receipt": first["output"] })))
    }

    fn kind(&self) -> String {
        format!("job-{}", self.attempt.job)
    }

    fn child(&self, work: &Value) -> Value {
        let main = json!({ "id": "main", "uses": "settle", "function": true, "queue": QUEUE,
            "on_failure": "fail", "with": { "work": "${{ input.work }}" } });
        let plan = json!({ "kind": self.kind(), "steps": [main] });
        start(&plan, "all", &json!({ "work": work }))
    }

    /// The tasks of a batch have a planned step, which is cheaper than a function.
    fn detach(&mut self, request: &Value, is_batch: bool) -> Value {
        let mut task = self.child(&json!({ "requests": [request] }));
        task["join"] = json!("none");
        if is_batch {
            let mut step = self.program.step(request);
            step["id"] = step["uses"].clone();
            task["with"]["plan"]["steps"] = json!([step]);
        }
        self.define("tasks", task)
    }

    /// Repeats a call until it succeeds, and returns its output.
    async fn insist(&mut self, name: &str, step: Value) -> Option<Value> {
        loop {
            let mut entry = self.call(name, step.clone()).await?;
            if entry["status"] == "succeeded" {
                return Some(entry["output"].take());
            }
            self.attempt.run.client.world.trace.count("billing call repeated");
        }
    }

    async fn call(&mut self, name: &str, step: Value) -> Option<Value> {
        let call = self.define(name, step);
        self.first_of(&[call]).await
    }

    fn define(&mut self, name: &str, mut step: Value) -> Value {
        self.calls += 1;
        let fingerprint = format!("{:x}", digest(step.to_string().as_bytes()));
        step["id"] = json!(format!("{name}-{}", self.calls));
        json!({ "step": step, "seen": self.seen, "fingerprint": fingerprint })
    }

    /// Makes some calls, and returns the entry of the first that settles.
    async fn first_of(&mut self, calls: &[Value]) -> Option<Value> {
        self.make(calls).await?;
        self.wait(calls).await
    }

    /// Sends the calls that the journal lacks, or has with other arguments.
    async fn make(&mut self, calls: &[Value]) -> Option<()> {
        let is_new = |call: &&Value| {
            let entry = self.entries.iter().find(|it| it["step"] == call["step"]["id"]);
            entry.is_none_or(|it| it["fingerprint"] != call["fingerprint"])
        };
        let new = Vec::from_iter(calls.iter().filter(is_new));
        if !new.is_empty() {
            self.sync(json!({ "calls": new })).await?;
        }
        Some(())
    }

    async fn wait(&mut self, calls: &[Value]) -> Option<Value> {
        loop {
            let is_awaited = |it: &Value| calls.iter().any(|call| call["step"]["id"] == it["step"]);
            if let Some(position) = self.entries.iter().position(is_awaited) {
                self.seen = self.seen.max(position + 1);
                return Some(self.entries[position].clone());
            }
            self.attempt.survive()?;
            self.sync(json!({ "suspend": true })).await?;
        }
    }

    async fn sync(&mut self, mut request: Value) -> Option<Value> {
        (request["from"], request["runtime"]) = (json!(self.entries.len()), json!(2));
        let response = self.attempt.post("sync", request).await?;
        self.entries.extend(items(&response["entries"]).cloned());
        (response["status"] == "running").then_some(response)
    }
}

fn start(plan: &Value, join: &str, input: &Value) -> Value {
    json!({ "uses": "task", "join": join, "with": { "plan": plan }, "args": { "input": input } })
}
