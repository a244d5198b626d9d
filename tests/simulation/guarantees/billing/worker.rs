//! A worker that speaks the HTTP protocol. A crash is an attempt that it abandons.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};

use super::Run;
use super::books::{Intent, Payment};
use super::code::Function;
use super::program::{PAYERS, QUEUE};
use crate::guarantees::app::WORKER;
use crate::guarantees::client::UNAVAILABLE;
use crate::guarantees::journal::text;
use crate::trace::pause;

/// How long a payment may be sent after it was requested. It is shorter than any claim.
pub const SEND_WINDOW: Duration = Duration::from_secs(2);
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before a failed request is repeated, or a ready step is claimed again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const EFFECT: &str = "effects/main.handler";
const CRASH_PERMILLE: u64 = 20;
/// How often a payment fails before it is sent, and how often afterwards.
const FAILURE_PERMILLE: u64 = 80;
/// The attempts that run at once.
const SLOTS: usize = 16;

/// Runs all steps for ever.
pub async fn serve(run: &Run) {
    let (mut running, mut tried) = (FuturesUnordered::new(), BTreeMap::new());
    // A restore reuses attempt numbers, so each claim has a worker name of its own.
    let mut workers = 1_u64..;
    loop {
        tokio::select! {
            biased;
            Some(_) = running.next() => continue,
            () = pause(SCAN_INTERVAL) => {}
        }
        let now = run.client.world.trace.elapsed();
        tried.retain(|_, again| *again > now);
        for (id, task) in run.board().open() {
            let ready = task.steps_in(&["ready"]).filter(|it| !task.claimed.contains(it.0));
            for (step, record) in ready {
                let attempt = record["attempt"].as_u64().unwrap_or(1);
                let ready = (id.clone(), step.clone(), attempt);
                if running.len() < SLOTS && !tried.contains_key(&ready) {
                    tried.insert(ready, now + RETRY_DELAY);
                    let step = json!({ "task": id, "step": step, "epoch": 1, "attempt": attempt });
                    let worker = format!("billing.{}", workers.next().unwrap());
                    running.push(claim_and_run(run, task.job, worker, step));
                }
            }
        }
    }
}

async fn claim_and_run(run: &Run, job: usize, worker: String, step: Value) -> Option<()> {
    let handlers = [&["bill", "settle"][..], &PAYERS].concat();
    let body = json!({ "worker": worker, "queue": QUEUE, "handlers": handlers, "step": step });
    let requested = run.client.world.trace.elapsed();
    let (200, claim) = run.client.request(WORKER, "/v1/claims", "", &body).await else {
        return None;
    };
    let attempt = Attempt { run, job, worker, claim };
    if !PAYERS.contains(&text(&attempt.claim["handler"])) {
        return Function::run(&attempt).await;
    }
    let step = (attempt.field("task"), attempt.field("step"));
    run.books().requests.insert(step, attempt.claim["input"].clone());
    match attempt.claim["effect"]["class"] == "idempotent" {
        true => attempt.pay_under_claim(requested + SEND_WINDOW).await,
        false => attempt.pay_under_intent().await,
    }
}

/// Its methods return `None` once it has ended.
pub struct Attempt<'a> {
    pub run: &'a Run,
    pub job: usize,
    worker: String,
    pub claim: Value,
}

impl Attempt<'_> {
    fn field(&self, name: &str) -> String {
        text(&self.claim[name]).to_owned()
    }

    /// Sends a request of this attempt until the API responds.
    pub async fn post(&self, route: &str, mut body: Value) -> Option<Value> {
        let client = &self.run.client;
        let path = format!("/v1/claims/{}/{}/{route}", self.field("task"), self.field("step"));
        body["worker"] = json!(self.worker);
        for field in ["attempt", "epoch"] {
            body[field] = self.claim[field].clone();
        }
        loop {
            match client.request(WORKER, &path, "", &body).await {
                (UNAVAILABLE, _) => pause(RETRY_DELAY).await,
                (200..300, response) => return Some(response),
                (404 | 409, _) => return None,
                (_, problem) => {
                    self.run.books().violations.push(format!("worker: {path}: {problem}"));
                    return None;
                }
            }
        }
    }

    pub async fn succeed(&self, output: &Value) -> Option<()> {
        let outcome = json!({ "status": "succeeded", "output": output });
        self.post("complete", json!({ "outcome": outcome })).await.map(drop)
    }

    pub async fn fail(&self, class: &str) -> Option<()> {
        let outcome = json!({ "status": "failed", "class": class, "message": "simulated failure" });
        self.post("complete", json!({ "outcome": outcome })).await.map(drop)
    }

    pub fn survive(&self) -> Option<()> {
        (!self.run.client.world.chance(CRASH_PERMILLE)).then_some(())
    }

    /// Takes some time, and may crash or fail.
    async fn work(&self) -> Option<()> {
        let world = &self.run.client.world;
        pause(world.random_duration(0, 400)).await;
        self.survive()?;
        match world.chance(FAILURE_PERMILLE) {
            true => self.fail("permanent").await.and(None),
            false => Some(()),
        }
    }

    async fn pay_under_claim(&self, until: Duration) -> Option<()> {
        let key = text(&self.claim["effect"]["key"]);
        self.note_intent(key, true);
        self.work().await?;
        if self.run.client.world.trace.elapsed() > until {
            return self.post("hand-back", json!({})).await.map(drop);
        }
        let receipt = self.send(key);
        self.work().await?;
        self.succeed(&receipt).await
    }

    async fn pay_under_intent(&self) -> Option<()> {
        let trace = &self.run.client.world.trace;
        self.work().await?;
        let until = trace.elapsed() + SEND_WINDOW;
        let intent = json!({ "class": "irreversible", "window_ms": SEND_WINDOW.as_secs() * 1_000,
            "request_timeout_ms": 500 });
        let instruction = self.post(EFFECT, intent).await?;
        let key = text(&instruction["key"]);
        match text(&instruction["do"]) {
            "kept" => return self.succeed(&instruction["receipt"]).await,
            "send" => self.note_intent(key, false),
            _ => return None,
        }
        if trace.elapsed() > until {
            self.post(&format!("{EFFECT}/not-landed"), json!({ "how": "not_sent" })).await?;
            return self.fail("retryable").await;
        }
        self.survive()?;
        let receipt = self.send(key);
        self.work().await?;
        let losses = self.run.losses();
        self.post(&format!("{EFFECT}/receipt"), json!({ "receipt": receipt })).await?;
        self.run.books().intents.get_mut(key)?.is_confirmed = losses == self.run.losses();
        self.work().await?;
        self.succeed(&receipt).await
    }

    fn note_intent(&self, key: &str, is_idempotent: bool) {
        let request = self.claim["input"].clone();
        let intent = Intent { request, is_idempotent, is_confirmed: false };
        self.run.books().intents.insert(key.to_owned(), intent);
    }

    fn send(&self, key: &str) -> Value {
        let (task, request) = (self.field("task"), self.claim["input"].clone());
        let payment = Payment { task, key: key.to_owned(), request };
        self.run.books().pay(&self.run.client.world.trace, self.job, payment)
    }
}
