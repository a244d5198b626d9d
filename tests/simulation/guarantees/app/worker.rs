//! The application's worker, and the payment provider that its steps call.
//!
//! It claims each step by name, like a worker that consumes step messages. A crash is an attempt
//! that it abandons.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};

use super::code::{QUEUE, Release};
use super::replay::Replay;
use super::{App, Attempt, Payment};
use crate::guarantees::client::{Client, UNAVAILABLE};
use crate::guarantees::journal::text;
use crate::trace::pause;

pub const WORKER: &str = "worker:app";
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a replaced release keeps working after its last announcement, which lasts longer.
const OVERLAP: Duration = Duration::from_secs(25);
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before a failed request is repeated, or a ready step is claimed again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a payment may be sent after it was requested. It is shorter than any claim.
const SEND_WINDOW: Duration = Duration::from_secs(2);
/// The SDKs record a step's declared effect under this name.
const EFFECT: &str = "effects/main.handler";
const CRASH_PERMILLE: u64 = 25;

/// Announces each release, and runs the application's steps for ever.
pub async fn serve(client: &Client) {
    tokio::join!(biased; announce(client), claim_ready_steps(client));
}

fn worker_id(release: usize) -> String {
    format!("app.{release}")
}

/// Adds a release's build to its request.
fn with_build(app: &App, release: usize, mut body: Value) -> Value {
    body["build"] = json!(app.has_builds.then(|| app.releases[release].build()));
    body
}

async fn announce(client: &Client) {
    let mut due = Duration::ZERO;
    loop {
        let next = {
            let app = &client.journal().app;
            let is_new = app.announced < app.releases.len();
            let is_due = app.announced > 0 && due <= client.world.trace.elapsed();
            let number = (is_new || is_due).then(|| app.announced - usize::from(!is_new));
            number.map(|number| {
                let body = app.releases[number].announcement(&worker_id(number));
                (number, with_build(app, number, body))
            })
        };
        if let Some((number, body)) = next {
            match client.request(WORKER, "/v1/workers", "", &body).await {
                (200, _) => {
                    let (now, app) = (client.world.trace.elapsed(), &mut client.journal().app);
                    app.seen_at.insert(number, now);
                    (app.announced, due) = (number + 1, now + ANNOUNCE_INTERVAL);
                }
                (UNAVAILABLE, _) => pause(RETRY_DELAY).await,
                (_, problem) => panic!("the announcement was refused: {problem}"),
            }
        }
        pause(SCAN_INTERVAL).await;
    }
}

async fn claim_ready_steps(client: &Client) {
    let (mut running, mut tried) = (FuturesUnordered::new(), BTreeMap::new());
    loop {
        tokio::select! {
            biased;
            Some(_) = running.next() => continue,
            () = pause(SCAN_INTERVAL) => {}
        }
        let now = client.world.trace.elapsed();
        tried.retain(|_, again| *again > now);
        for ready in ready_steps(client) {
            tried.entry(ready.clone()).or_insert_with(|| {
                running.push(claim_and_run(client, ready));
                now + RETRY_DELAY
            });
        }
    }
}

/// Returns the task, ID and attempt of each step that is ready and unclaimed.
fn ready_steps(client: &Client) -> Vec<(usize, String, u64)> {
    let (journal, mut ready) = (client.journal(), Vec::new());
    let own = journal.tasks.iter().filter(|task| journal.is_app(task) && task.is_open());
    for task in own.filter(|_| journal.app.announced > 0) {
        for (step, record) in task.records("step/") {
            if record["status"] == "ready" && !task.records.contains_key(&format!("claim/{step}")) {
                ready.push((task.index, step.to_owned(), record["attempt"].as_u64().unwrap_or(1)));
            }
        }
    }
    ready
}

async fn claim_and_run(client: &Client, (task, step, attempt): (usize, String, u64)) -> Option<()> {
    let (release, body) = {
        let journal = client.journal();
        let release = choose_release(client, &journal.app, &step);
        let id = &journal.tasks[task].id;
        let body = json!({
            "worker": worker_id(release),
            "queue": QUEUE,
            "handlers": journal.app.releases[release].handlers(),
            "step": { "task": id, "step": step, "epoch": 1, "attempt": attempt },
        });
        (release, with_build(&journal.app, release, body))
    };
    let requested = Requested::now(client);
    let (status, claim) = client.request(WORKER, "/v1/claims", "", &body).await;
    let work = (status == 200).then(|| Work::new(client, task, release, claim, requested))?;
    match text(&work.claim["handler"]) {
        _ if step.contains("~cleanup") => work.succeed(Value::Null).await,
        "bill" | "settle" => Replay::run(&work).await,
        _ => work.run_step().await,
    }
}

/// Returns the release whose worker receives a step.
fn choose_release(client: &Client, app: &App, step: &str) -> usize {
    let (releases, now) = (&app.releases[..app.announced], client.world.trace.elapsed());
    let online = app.seen_at.iter().filter(|(_, at)| now < **at + OVERLAP).map(|it| *it.0);
    if app.has_builds
        && client.world.chance(500)
        && let Some(release) = client.pick_any(online)
    {
        return release;
    }
    // A call of a step that has since been renamed runs on the last worker that has it.
    let name = step.split('-').next().filter(|_| !step.contains('~')).unwrap_or_default();
    let old = releases.iter().rposition(|it| it.handlers().iter().any(|own| own == name));
    old.unwrap_or(releases.len() - 1)
}

/// When a claim was requested.
#[derive(Clone, Copy)]
pub struct Requested {
    moment: u64,
    elapsed: Duration,
}

impl Requested {
    pub fn now(client: &Client) -> Self {
        Self { moment: client.moment(), elapsed: client.world.trace.elapsed() }
    }
}

/// A running attempt. Its methods return `None` once it has ended.
pub struct Work<'a> {
    pub client: &'a Client,
    pub task: usize,
    pub release: usize,
    pub code: Release,
    pub claim: Value,
    requested: Requested,
    /// Its position in [`super::App::attempts`].
    number: usize,
}

impl<'a> Work<'a> {
    pub fn new(
        client: &'a Client,
        task: usize,
        release: usize,
        claim: Value,
        requested: Requested,
    ) -> Self {
        let (moment, mut journal) = (client.moment(), client.journal());
        let record = |step: &str| journal.tasks[task].records.get(&format!("step/{step}"));
        let is_awaited = journal.tasks[task].caller(text(&claim["step"])).is_some_and(|caller| {
            let is_open = |it: &Value| ["pending", "ready", "held"].contains(&text(&it["status"]));
            record(caller).is_some_and(is_open)
                && record(text(&claim["step"])).is_some_and(|it| it["is_kept"].is_null())
        });
        let app = &mut journal.app;
        app.attempts.push(Attempt {
            moment,
            requested: requested.moment,
            task,
            step: text(&claim["step"]).to_owned(),
            release,
            claim: claim.clone(),
            is_awaited,
            succeeded: None,
        });
        let (code, number) = (app.releases[release].clone(), app.attempts.len() - 1);
        Self { client, task, release, code, claim, requested, number }
    }

    /// Sends a request of this attempt until the API responds.
    pub async fn post(&self, route: &str, mut body: Value) -> Option<Value> {
        let (task, step) = (text(&self.claim["task"]), text(&self.claim["step"]));
        let path = format!("/v1/claims/{task}/{step}/{route}");
        body["worker"] = json!(worker_id(self.release));
        for field in ["attempt", "epoch"] {
            body[field] = self.claim[field].clone();
        }
        loop {
            match self.client.request(WORKER, &path, "", &body).await {
                (UNAVAILABLE, _) => pause(RETRY_DELAY).await,
                (200..300, response) => return Some(response),
                (404 | 409, _) => return None,
                (_, problem) => {
                    self.client.journal().violations.push(format!("worker: {path}: {problem}"));
                    return None;
                }
            }
        }
    }

    pub async fn succeed(&self, output: Value) -> Option<()> {
        let outcome = json!({ "status": "succeeded", "output": output });
        self.post("complete", json!({ "outcome": outcome })).await?;
        let moment = self.client.moment();
        self.client.journal().app.attempts[self.number].succeeded = Some(moment);
        Some(())
    }

    pub async fn fail(&self, class: &str) -> Option<()> {
        let outcome = json!({ "status": "failed", "class": class, "message": "simulated failure" });
        self.post("complete", json!({ "outcome": outcome })).await.map(drop)
    }

    pub fn survive(&self) -> Option<()> {
        (!self.client.world.chance(CRASH_PERMILLE)).then_some(())
    }

    pub async fn run_step(&self) -> Option<()> {
        let world = &self.client.world;
        pause(world.random_duration(0, 400)).await;
        if world.chance(50) {
            return self.fail("permanent").await;
        }
        match text(&self.claim["handler"]) {
            "think" => self.succeed(Value::Null).await,
            "unpay" => {
                let key = text(&self.claim["input"]["key"]).to_owned();
                let moment = world.trace.record("bank", format_args!("refunds {key}"));
                self.client.journal().app.refunds.push((moment, key));
                self.succeed(Value::Null).await
            }
            _ if self.claim["effect"]["class"] == "idempotent" => self.pay_under_claim().await,
            _ => self.pay_under_intent().await,
        }
    }

    async fn pay_under_claim(&self) -> Option<()> {
        if self.client.world.trace.elapsed() > self.requested.elapsed + SEND_WINDOW {
            return self.post("hand-back", json!({})).await.map(drop);
        }
        let receipt = self.send(text(&self.claim["effect"]["key"]));
        self.survive()?;
        self.succeed(receipt).await
    }

    async fn pay_under_intent(&self) -> Option<()> {
        let world = &self.client.world;
        let until = world.trace.elapsed() + SEND_WINDOW;
        let window_ms = SEND_WINDOW.as_secs() * 1_000;
        let intent =
            json!({ "class": self.code.class, "window_ms": window_ms, "request_timeout_ms": 500 });
        let instruction = self.post(EFFECT, intent).await?;
        match text(&instruction["do"]) {
            "kept" => {
                let payment = instruction["receipt"]["payment"].as_u64();
                let reuse = payment.map(|it| (self.number, usize::try_from(it).unwrap()));
                self.client.journal().app.reuses.extend(reuse);
                self.succeed(instruction["receipt"].clone()).await
            }
            "send" if world.trace.elapsed() > until => {
                self.post(&format!("{EFFECT}/not-landed"), json!({ "how": "not_sent" })).await?;
                self.fail("retryable").await
            }
            "send" => {
                self.survive()?;
                let receipt = self.send(text(&instruction["key"]));
                pause(world.random_duration(0, 300)).await;
                self.survive()?;
                self.post(&format!("{EFFECT}/receipt"), json!({ "receipt": receipt })).await?;
                self.succeed(receipt).await
            }
            _ => None,
        }
    }

    /// Asks the provider for a payment. Only an idempotent one is recognised by its key.
    fn send(&self, key: &str) -> Value {
        let (request, key) = (self.claim["input"].clone(), key.to_owned());
        let moment = self.client.world.trace.record("bank", format_args!("pays {request} {key}"));
        let payments = &mut self.client.journal().app.payments;
        let known = payments.iter().position(|payment| payment.key == key);
        let known = known.filter(|_| self.code.class == "idempotent");
        let (attempt, is_executed) = (self.number, known.is_none());
        payments.push(Payment { moment, attempt, key, request, is_executed });
        json!({ "payment": known.unwrap_or(payments.len() - 1) })
    }
}
