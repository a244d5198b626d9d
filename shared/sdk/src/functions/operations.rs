//! The durable operations that a task can use besides steps and other tasks.

use std::time::{Duration, SystemTime};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use standfast_protocol::functions::JournalEntry;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use uuid::Uuid;

use super::call::read_output;
use super::options::millis;
use super::runtime::{CallSpec, Scope, Target};
use super::{Call, CallError, InputOptions, SignalOptions};
use crate::lock;

/// Waits without occupying a worker.
pub fn sleep(duration: Duration) -> Call<()> {
    Call::new(Ok(timer(json!({ "for": millis(duration) }))), ignore_output)
}

/// Waits until a point in time, without occupying a worker.
pub fn sleep_until(time: SystemTime) -> Call<()> {
    Call::new(format_time(time).map(|time| timer(json!({ "until": time }))), ignore_output)
}

/// Awaits `future` for at most `duration`, and then drops it, which cancels its calls. Returns
/// `None` in that case. Unlike `tokio::time::timeout`, this works across suspensions and restarts.
pub async fn timeout<T>(
    duration: Duration,
    future: impl Future<Output = T>,
) -> Result<Option<T>, CallError> {
    tokio::select! {
        biased;
        output = future => Ok(Some(output)),
        slept = sleep(duration) => slept.map(|()| None),
    }
}

/// Waits for a signal and returns its payload. A signal sent to this task earlier also counts.
pub fn wait_for_signal<T: DeserializeOwned>(name: &str, options: SignalOptions) -> Call<T> {
    let SignalOptions { with, key } = options;
    let mut step = json!({ "uses": "signal", "with": with });
    step["with"]["name"] = name.into();
    if let Some(key) = &key {
        step["args"] = json!({ "key": key });
    }
    let (name, identity) = (format!("signal.{name}"), format!("signal:{name}"));
    Call::new(Ok(CallSpec::new(&name, Target::BuiltIn, step, &identity, key.into())), read_output)
}

/// Asks an approver a question and returns the answer.
pub fn request_input<T: DeserializeOwned>(question: &str, options: InputOptions) -> Call<T> {
    let InputOptions { mut with, mut args } = options;
    with.insert("says".to_owned(), question.into());
    args.entry("schema").or_insert(json!({}));
    let step = json!({ "uses": "input", "with": with, "args": args });
    let spec = CallSpec::new("input", Target::BuiltIn, step, "input", question.into());
    Call::new(Ok(spec), read_output)
}

/// Names this point in the task, as a target for a rewind or fork.
pub fn checkpoint(name: &str) -> Call<()> {
    let mut spec = value(&format!("checkpoint.{name}"), name.into());
    spec.step["checkpoint"] = name.into();
    Call::new(Ok(spec), ignore_output)
}

/// Returns the current time, and the same time on replay.
pub async fn now() -> Result<SystemTime, CallError> {
    let spec = value("now", format_time(SystemTime::now())?.into());
    parse_time(&Call::<String>::new(Ok(spec), read_output).await?)
}

/// Returns a random number in `0.0..1.0`, and the same number on replay.
pub fn random() -> Call<f64> {
    const RANGE: u64 = 1 << f64::MANTISSA_DIGITS;
    // The low 62 bits of a version 4 UUID are random.
    let number = (Uuid::new_v4().as_u64_pair().1 % RANGE) as f64 / RANGE as f64;
    Call::new(Ok(value("random", number.into())), read_output)
}

/// Returns a random UUID, and the same UUID on replay.
pub fn uuid() -> Call<Uuid> {
    Call::new(Ok(value("uuid", Uuid::new_v4().to_string().into())), read_output)
}

/// Marks a change to a task's code. Returns false in tasks that passed this point before the
/// change, and true everywhere else. Repeating a name within a scope returns the same value.
pub fn patched(name: &str) -> bool {
    let Ok(Scope { journal, prefix, .. }) = Scope::current("patched") else { return true };
    lock(&journal).mark(&prefix, value(&format!("patched.{name}"), true.into()))
}

/// Prefixes the IDs of the calls in `body`, so that they do not depend on parallel branches.
pub async fn scope<T>(name: impl AsRef<str>, body: impl Future<Output = T>) -> T {
    let Ok(mut scope) = Scope::current("scope") else { return body.await };
    scope.prefix = format!("{}{}.", scope.prefix, name.as_ref());
    scope.enter(body).await
}

/// Returns the current task's ID, or `None` outside a task's code. A fork has another ID, so do
/// not pass it to a step; use [`Context::task`](crate::Context::task) there.
pub fn task_id() -> Option<String> {
    Scope::current("task_id").ok().map(|scope| scope.task.to_string())
}

fn timer(with: Value) -> CallSpec {
    let step = json!({ "uses": "timer", "with": with });
    CallSpec::new("sleep", Target::BuiltIn, step, "timer", Value::Null)
}

fn value(name: &str, value: Value) -> CallSpec {
    let step = json!({ "args": value });
    CallSpec::new(name, Target::Value, step, &format!("value:{name}"), Value::Null)
}

fn ignore_output(entry: JournalEntry) -> Result<(), CallError> {
    read_output(entry).map(|_: IgnoredAny| ())
}

pub(crate) fn format_time(time: SystemTime) -> Result<String, CallError> {
    let nanos = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanos as i128).ok();
    time.and_then(|time| time.format(&Rfc3339).ok())
        .ok_or_else(|| CallError::Invalid("expected a time before the year 10000".to_owned()))
}

fn parse_time(text: &str) -> Result<SystemTime, CallError> {
    OffsetDateTime::parse(text, &Rfc3339)
        .map(SystemTime::from)
        .map_err(|_| CallError::Invalid(format!("expected an RFC 3339 time, found {text:?}")))
}
