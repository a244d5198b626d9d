//! A durable function, with as much of an SDK as it takes to replay it.
//!
//! Its input lists `stages` of parallel calls. A stage begins when the first call of the previous
//! one has settled, and receives that call's values. The other calls may still be open at the end,
//! or are interrupted. Its cleanup calls `tidy`.

use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::ids::{HandlerName, StepId};
use standfast_domain::queries::journal::JournalEntry;
use standfast_domain::rules::functions::{FunctionAction, FunctionRequest, SdkSupport};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{Call, CallKind, Runtime};
use standfast_domain::state::view::Attempt;
use standfast_engine::EngineError;
use standfast_engine::dispatch::claims::OutcomeReport;
use standfast_engine::dispatch::claims::functions::{AttemptStatus, RawCall, Synced};

use super::journal::{items, text};
use super::plans::role;
use crate::effects::NamedEffect;
use crate::trace::pause;

pub struct Function<'a> {
    attempt: &'a NamedEffect<'a>,
    at: Attempt,
    journal: Vec<JournalEntry<Value>>,
    /// The open calls, as of the last response.
    open: Vec<StepId>,
}

/// Why a function did not return; `None` if the server ended its attempt.
pub type Interrupted = Option<EngineError>;

impl<'a> Function<'a> {
    pub fn new(attempt: &'a NamedEffect<'a>, at: Attempt) -> Self {
        Self { attempt, at, journal: Vec::new(), open: Vec::new() }
    }

    pub async fn run(mut self) -> Result<Value, Interrupted> {
        let input = &self.attempt.job.input;
        let (mut values, mut seen) = (json!({ "cents": input["cents"], "data": input["data"] }), 0);
        if self.at.step.is_cleanup() {
            let tidy = json!([{ "id": format!("{}.tidy", self.at.step), "uses": "tidy" }]);
            self.call(&tidy, &values, 0).await?;
            return self.wait_for(text(&tidy[0]["id"])).await.map(|_| Value::Null);
        }
        for stage in items(&input["stages"]) {
            self.call(stage, &values, seen).await?;
            seen = self.wait_for(text(&stage[0]["id"])).await? + 1;
            if let Ok(output) = &self.journal[seen - 1].result
                && output["cents"].is_number()
            {
                values["cents"] = output["cents"].clone();
            }
            let interrupts = self.attempt.process.world.chance(500);
            let loses = |role: &str| role == "timer" || (interrupts && role == "work");
            let losers = self.open.iter().filter(|call| loses(role(call.as_str())));
            self.sync(FunctionAction::Cancel(losers.cloned().collect())).await?;
        }
        Ok(values)
    }

    async fn call(
        &mut self,
        stage: &Value,
        values: &Value,
        seen: usize,
    ) -> Result<(), Interrupted> {
        let (claims, task) = (self.attempt.claims, &self.attempt.task());
        let context = claims.function_context(task, &self.at.step).await?;
        let mut calls = Vec::new();
        for mut step in items(stage).cloned() {
            let kind = match text(&step["uses"]) {
                "inline" => CallKind::Inline,
                "value" => CallKind::Value,
                _ => CallKind::Step,
            };
            match text(&step["uses"]) {
                "timer" | "signal" => {}
                "task" => {
                    step["with"].as_object_mut().unwrap().remove("input");
                    step["args"] = json!({ "input": values });
                }
                _ => (step["with"], step["args"]) = (json!({}), values.clone()),
            }
            let fingerprint = values["cents"].to_string();
            // Payments are marked too, because the server must never interrupt a side effect.
            let (seen, is_interruptible) = (seen as u32, true);
            let call = Call { seen, fingerprint, kind, is_interruptible, ..Call::default() };
            calls.push(
                claims
                    .prepare_call(
                        task,
                        &context,
                        RawCall { step, call, extends: None, defaults: Default::default() },
                    )
                    .await?,
            );
        }
        self.sync(FunctionAction::Call(calls)).await
    }

    /// Returns the journal position of a call, or suspends.
    async fn wait_for(&mut self, call: &str) -> Result<usize, Interrupted> {
        loop {
            if let Some(position) = self.journal.iter().position(|it| it.step.as_str() == call) {
                return Ok(position);
            }
            pause(self.attempt.process.world.random_duration(0, 300)).await;
            self.sync(FunctionAction::Suspend(self.journal.len() as u32)).await?;
        }
    }

    async fn sync(&mut self, action: FunctionAction) -> Result<(), Interrupted> {
        let (claims, task, actor) =
            (self.attempt.claims, self.attempt.task(), self.attempt.actor());
        let mut start = self.open.clone();
        if let FunctionAction::Call(calls) = &action {
            start.extend(calls.iter().map(|call| call.plan.id.clone()));
        }
        start.retain(|call| role(call.as_str()) == "inline");
        let request = FunctionRequest {
            connected: Default::default(),
            handlers: None,
            received: 0,
            recorded: 0,
            sdk: SdkSupport {
                pins: false,
                start: None,
                runtime: Runtime(2),
                cleanup: Some(vec![HandlerName::new("tidy").unwrap()]),
            },
            at: self.at.clone(),
            action,
            start,
            ceiling: Arc::default(),
            is_queue_paused: false,
        };
        let wake =
            FunctionRequest { action: FunctionAction::Wake, start: vec![], ..request.clone() };
        let Synced { status, entries, open, claims: inline, .. } =
            claims.sync(&task, request, self.journal.len() as u32, actor.clone()).await?;
        self.journal.extend(entries);
        self.open = open;
        for claim in inline {
            let report = match self.attempt.process.world.chance(300) {
                true => OutcomeReport::failed(FailureClass::Retryable, "simulated failure"),
                false => OutcomeReport::Succeeded {
                    output: Value::Null,
                    artifacts: Vec::new(),
                    cost: <_>::default(),
                    checkpoint: None,
                    then: Value::Null,
                    result: None,
                },
            };
            claims.complete_call(&task, claim.at(&self.at.worker), report, actor.clone()).await?;
        }
        if status == AttemptStatus::Suspended && self.attempt.process.world.chance(100) {
            claims.sync(&task, wake, 0, actor).await?;
        }
        if status == AttemptStatus::Running { Ok(()) } else { Err(None) }
    }
}
