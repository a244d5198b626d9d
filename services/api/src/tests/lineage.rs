//! One job across tasks: continuations, detached tasks, and the ledger that they share.

mod abandoned_calls;
mod callbacks;
mod cancellations;
mod chains;
mod child_repeats;
mod children;
mod clock;
mod closures;
mod concurrent_starts;
mod copies;
mod decisions;
mod effects_in_between;
mod failed_calls;
mod forks;
mod identical_effects;
mod large_values;
mod ledger;
mod legacy_forks;
mod manual;
mod related_effects;
mod repeated_starts;
mod retention;

mod shared_keys;
mod slots;
mod status;
mod stopping;
mod timeouts;
mod turns;
mod uncertain;
mod unsaved_turns;

use serde_json::{Value, json};

use super::functions::call;
use super::scenario::{Scenario, with};

/// A running function, which makes its calls one after another.
struct Function {
    task: Scenario,
    claim: Value,
    /// The length of the journal that it has seen.
    seen: usize,
}

impl Function {
    /// Submits a function with these options.
    async fn start(options: Value) -> Self {
        let main = json!([{ "id": "main", "uses": "other", "function": true }]);
        Self::claim(&Scenario::start_with(main, options).await).await
    }

    /// Submits a function, and records the value `start`.
    async fn begin() -> Self {
        let mut function = Self::start(json!({})).await;
        function.mark("start").await;
        function
    }

    /// Rewinds to the call `start`, and makes it again.
    async fn restart(&self) -> Self {
        self.task.rewind(json!({ "to": "start" })).await;
        let mut function = Self::claim(&self.task).await;
        function.mark("start").await;
        function
    }

    /// Fails with the error of the last call, and is retried.
    async fn fail_and_retry(&self) -> Self {
        let failed = json!({ "status": "failed", "class": "permanent", "message": "uncaught" });
        self.task.idle().await;
        self.task.complete(&self.claim, failed).await;
        self.task.answer("own", "main", "retry").await;
        Self::claim(&self.task).await
    }

    /// Claims the next function of any task.
    async fn claim(any: &Scenario) -> Self {
        any.idle().await;
        let claim = any.claim("main").await;
        let task = any.of(&claim["task"]);
        let seen = task.get("steps/main/journal").await["length"].as_u64().unwrap() as usize;
        Self { task, claim, seen }
    }

    /// Makes a call. `step` adds to the fields of a plain step, and `more` to those of the call.
    async fn call(&mut self, id: &str, args: Value, step: Value, more: Value) {
        let mut made = with(call(id, self.seen, args), more);
        made["step"] = with(made["step"].take(), step);
        self.task.make(&self.claim, made).await;
        self.task.idle().await;
        self.seen += 1;
    }

    /// Records a value, as a point to rewind to.
    async fn mark(&mut self, id: &str) {
        self.call(id, json!(0), json!({}), json!({ "kind": "value" })).await;
    }

    /// Calls a payment, and returns the server's instruction for its intent.
    async fn pay(&mut self, id: &str, usd: u32) -> Value {
        self.pay_with(id, usd, json!({})).await
    }

    async fn pay_with(&mut self, id: &str, usd: u32, step: Value) -> Value {
        self.call(id, json!({ "usd": usd }), step, json!({})).await;
        self.task.pay(id, usd).await
    }

    /// Calls a step that costs an amount. Returns false if it may not start.
    async fn spend(&mut self, id: &str, usd: f64) -> bool {
        self.call(id, json!(0), json!({ "cost": { "estimate": { "usd": usd } } }), json!({})).await;
        let body = json!({ "worker": "w", "queue": "default", "handlers": ["echo"], "wait_ms": 0 });
        let claim = self.task.send("worker", "POST", "/v1/claims", body).await;
        if claim.status == 200 {
            let done = json!({ "outcome": { "status": "succeeded" }, "cost": { "usd": usd } });
            self.task.report(&claim.json(), "complete", done).await;
        }
        claim.status == 200
    }

    async fn wait_for(&mut self, id: &str, name: &str) {
        let step = json!({ "uses": "signal", "with": { "name": name } });
        self.call(id, json!({}), step, json!({})).await;
    }

    async fn start_task(&mut self, id: &str, input: Value, join: &str, plan: Value, more: Value) {
        let main = json!([{ "id": "main", "uses": "other", "function": true }]);
        let plan = with(json!({ "kind": "test", "steps": main }), plan);
        let step = json!({ "uses": "task", "join": join, "with": { "plan": plan } });
        self.call(id, json!({ "input": input }), step, more).await;
    }

    /// Starts a child task or, with `none`, a detached task, and claims its function.
    async fn child(&mut self, id: &str, input: Value, join: &str) -> Self {
        self.start_task(id, input, join, json!({}), json!({})).await;
        Self::claim(&self.task).await
    }

    /// Returns the task that a call has started.
    async fn started(&self, id: &str) -> Value {
        self.task.get(&format!("steps/{id}")).await["output"]["results"][0]["task"].clone()
    }

    /// Continues as a new task, and claims that.
    async fn continue_as_new(&mut self, more: Value) -> Self {
        let more = with(json!({ "kind": "continue" }), more);
        self.start_task("next", json!({}), "none", json!({}), more).await;
        let output = json!({ "$continued_as": self.started("next").await });
        self.task.complete(&self.claim, json!({ "output": output })).await;
        Self::claim(&self.task).await
    }

    async fn finish(&self) {
        if self.task.get("").await["conversation"].is_object() {
            self.save_state(&self.claim, "save").await;
        }
        self.task.complete(&self.claim, json!({ "output": "done" })).await;
        self.task.assert_state("completed").await;
    }

    /// Waits without a worker.
    async fn suspend(&mut self) {
        let from = self.seen;
        self.wait_for("never", "never").await;
        self.task.report(&self.claim, "sync", json!({ "from": from, "suspend": true })).await;
    }

    /// Waits for its last call without a worker.
    async fn await_last(&self) {
        let request = json!({ "from": self.seen - 1, "suspend": true });
        self.task.report(&self.claim, "sync", request).await;
    }
}
