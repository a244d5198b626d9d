//! A Rust SDK program for tests, configured through environment variables.
//!
//! By default it is a worker, connected to `AMQP` if that is set. Its handler `pay` sends an order
//! as a side effect and crashes at the point named by `DIE`; `same` returns its input. With
//! `SUBMIT`, it publishes that plan and prints the task ID instead.
#![allow(clippy::print_stdout)]

use standfast_sdk::{AmqpPublisher, Context, EffectClass, Error, HandlerError, SendError, Worker};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How long after its intent the order may be sent, and how long its answer may take: short,
/// because nobody repeats anything before that.
const WINDOW: Duration = Duration::from_secs(4);
const ANSWER: Duration = Duration::from_secs(6);

#[derive(Clone, Deserialize, Serialize)]
struct PaymentInput {
    url: String,
    class: String,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let set = |name| std::env::var(name).unwrap_or_default();
    let amqp = std::env::var("AMQP").ok();
    if let Ok(plan) = std::env::var("SUBMIT") {
        let publisher = AmqpPublisher::new(&amqp.unwrap_or_default())?;
        println!("{}", publisher.submit(serde_json::from_str(&plan)?).await?.id);
        return Ok(());
    }
    let mut worker = Worker::connect(&set("STANDFAST_URL"), set("STANDFAST_TOKEN"))?;
    if let Some(amqp) = amqp {
        worker = worker.amqp(&amqp);
    }
    let worker = worker.queue(set("QUEUE")).concurrency(4).handler("pay", pay);
    worker.handler("same", |_: Context, input: Value| async move { Ok(input) }).run().await
}

async fn pay(context: Context, order: PaymentInput) -> Result<Value, HandlerError> {
    if order.class == "checkable" {
        let effect = context.checkable("pay", order, found, send);
        return effect.window(WINDOW).request_timeout(ANSWER).await;
    }
    let class = match order.class.as_str() {
        "idempotent" => EffectClass::Idempotent,
        _ => EffectClass::Irreversible,
    };
    context.effect("pay", class, order, send).window(WINDOW).request_timeout(ANSWER).await
}

async fn send(order: PaymentInput, key: String) -> Result<Value, SendError> {
    die("before");
    let request = standfast_tests::http_client().post(&order.url).header("idempotency-key", key);
    let answer = request.send().await?;
    die("sent");
    let text = answer.text().await?;
    die("answered");
    Ok(serde_json::from_str(&text)?)
}

async fn found(order: PaymentInput, _: String) -> Result<Option<Value>, HandlerError> {
    let answer = standfast_tests::http_client().get(&order.url).send().await?;
    Ok(answer.status().is_success().then_some(Value::Null))
}

/// Ends the process at once if this is the place.
fn die(place: &str) {
    if std::env::var("DIE").is_ok_and(|named| named == place) {
        let pid = std::process::id().to_string();
        let _ = std::process::Command::new("kill").args(["-9", &pid]).status();
        std::thread::park();
    }
}
