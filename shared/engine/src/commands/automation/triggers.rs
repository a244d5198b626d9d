//! Stores event triggers, and turns their messages into tasks.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use standfast_domain::canonical::digest_hex;
use standfast_domain::commit::Scope;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::automation::{TriggerSpec, read_trigger};
use standfast_domain::plan::flow::evaluated_key;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::schedule::Creator;
use standfast_domain::state::record::FLOW_FORMAT;
use standfast_expressions::{EvaluationContext, Expression, resolve_data};

use super::{Automation, evaluate_input, require_name, require_valid};
use crate::commands::submission::fault_at;
use crate::commands::submission::flow::{check_references, check_template};
use crate::commands::trace_context;
use crate::ports::{Binding, BrokerError, StoreError};
use crate::runtime::versioned;
use crate::{EngineError, RequestError, retry_on_conflict};

/// The record that holds all triggers.
const FIELD: &str = "triggers";
/// The maximum number of triggers per installation. Each has a quorum queue, and a consumer in
/// every scheduler.
const TRIGGERS_MAX: usize = 100;
/// The keys of a task, which can only be evaluated once a message supplies its input.
const KEY_POINTERS: [&str; 3] = ["/fairness", "/singleton/key", "/debounce/key"];

/// An event trigger.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trigger {
    pub spec: TriggerSpec,
    /// The principal that last applied the trigger. Its tasks run with that principal's
    /// permissions.
    pub creator: Creator,
}

impl Trigger {
    /// Returns the exchange and routing key that the trigger is bound to.
    pub fn binding(&self) -> Binding<'_> {
        Binding { exchange: &self.spec.exchange, routing_key: &self.spec.routing_key }
    }
}

/// A message for a trigger. Its expressions read it as `event`.
#[derive(Clone, Debug, Serialize)]
pub struct TriggerMessage {
    pub id: Option<String>,
    pub routing_key: String,
    pub headers: BTreeMap<String, String>,
    pub body: Value,
}

impl Automation<'_> {
    /// Returns all triggers by name.
    #[boxed]
    pub async fn triggers(&self) -> Result<BTreeMap<String, Trigger>, EngineError> {
        Ok(self.engine.load_shared(Scope::Installation, FIELD).await?.0.unwrap_or_default())
    }

    /// Reads a trigger.
    #[boxed]
    pub async fn trigger(&self, name: &str) -> Result<Trigger, RequestError> {
        let found = self.triggers().await?.remove(name);
        found.ok_or_else(|| RequestError::not_found(format!("failed to find trigger `{name}`")))
    }

    /// Creates or replaces a trigger. Messages are collected from the moment it returns.
    #[boxed]
    pub async fn apply_trigger(
        &self,
        caller: &Identity,
        creator: &Creator,
        name: &str,
        definition: &Value,
    ) -> Result<Trigger, RequestError> {
        require_name(name)?;
        let spec = read_trigger(definition).map_err(RequestError::Invalid)?;
        check_expressions(&spec)?;
        let sample = spec.target.submission(Map::new());
        match self.prepare(caller, sample, "trigger", name, None).await {
            Err(RequestError::Plan(rejection))
                if rejection
                    .faults
                    .iter()
                    .all(|it| KEY_POINTERS.contains(&it.pointer.as_str())) => {}
            result => drop(result?),
        }
        let (trigger, all) = (Trigger { spec, creator: creator.clone() }, self.triggers().await?);
        if all.len() >= TRIGGERS_MAX && !all.contains_key(name) {
            let message =
                format!("the limit of {TRIGGERS_MAX} triggers is reached; delete one first");
            return Err(RequestError::NotApplicable(message));
        }
        let broker = self.engine.broker();
        broker.bind_trigger(name, trigger.binding()).await.map_err(broker_error)?;
        // Unbind before the record changes, so that a retry can still find the old binding.
        if let Some(old) = all.get(name).filter(|old| old.binding() != trigger.binding()) {
            broker.unbind_trigger(name, old.binding()).await.map_err(broker_error)?;
        }
        self.write_trigger(name, Some(&trigger)).await?;
        Ok(trigger)
    }

    /// Deletes a trigger and its unprocessed messages, and returns whether it existed.
    #[boxed]
    pub async fn delete_trigger(&self, name: &str) -> Result<bool, RequestError> {
        require_name(name)?;
        let existed = self.write_trigger(name, None).await?;
        self.engine.broker().delete_trigger(name).await.map_err(broker_error)?;
        Ok(existed)
    }

    async fn write_trigger(
        &self,
        name: &str,
        trigger: Option<&Trigger>,
    ) -> Result<bool, EngineError> {
        retry_on_conflict(|| async {
            let (stored, version) = self.engine.load_shared(Scope::Installation, FIELD).await?;
            let mut all: BTreeMap<String, Trigger> = stored.unwrap_or_default();
            let existed = all.remove(name).is_some();
            all.extend(trigger.map(|trigger| (name.to_owned(), trigger.clone())));
            let commit = self.engine.new_commit(Scope::Installation).guard(FIELD, version);
            let commit = commit.put(FIELD, versioned::encode(FLOW_FORMAT, &all));
            Ok(self.engine.commit_raw(commit).await?.then_some(existed))
        })
        .await
    }

    /// Starts the task for a message. Returns it and whether it is new, or `None` if the trigger
    /// ignores the message.
    #[boxed]
    pub async fn fire_trigger(
        &self,
        name: &str,
        trigger: &Trigger,
        message: TriggerMessage,
    ) -> Result<Option<(TaskId, bool)>, RequestError> {
        let spec = &trigger.spec;
        let context =
            EvaluationContext { local: Some(("event", json!(message))), ..Default::default() };
        if let Some(filter) = &spec.filter {
            let matches = Expression::parse(filter).and_then(|it| it.evaluate_bool(&context));
            if !matches.map_err(|error| RequestError::invalid("/if", error.message))? {
                return Ok(None);
            }
        }
        let key = deduplication_key(spec, &message, &context)?;
        let key = format!("trigger/{name}/{}", digest_hex(&key.into()));
        let input = match (evaluate_input(&spec.target, &context)?, message.body) {
            (Some(input), _) | (None, Value::Object(input)) => input,
            (None, _) => {
                let message = "the message body is not a JSON object; give the trigger an `input`";
                return Err(RequestError::invalid("/input", message));
            }
        };
        let (creator, body) =
            (self.identity(&trigger.creator).await?, spec.target.submission(input));
        let mut submission = self.prepare(&creator, body, "trigger", name, Some(key)).await?;
        submission.traceparent =
            message.headers.get("traceparent").and_then(|it| trace_context::read(it));
        match self.engine.submit(submission).await {
            // A duplicate need not have the same body.
            Err(EngineError::Refused(
                CommandRejection::IdempotencyKeyReused(task)
                | CommandRejection::AlreadyRunning(task),
            )) => Ok(Some((task, false))),
            result => Ok(Some(result?)),
        }
    }
}

fn deduplication_key(
    spec: &TriggerSpec,
    message: &TriggerMessage,
    context: &EvaluationContext,
) -> Result<String, RequestError> {
    let key = match (&spec.key, &message.id) {
        (Some(template), _) => resolve_data(&template.as_str().into(), context, "/key")
            .map_err(|(_, error)| error.message)
            .and_then(|key| evaluated_key(&key)),
        (None, Some(id)) => Ok(id.clone()),
        (None, None) => Err("the message has no ID; set its `message_id`, or give the trigger a \
                             `key`, so that a redelivery cannot start a second task"
            .to_owned()),
    };
    key.map_err(|message| RequestError::invalid("/key", message))
}

fn check_expressions(spec: &TriggerSpec) -> Result<(), RequestError> {
    let mut errors = Vec::new();
    check_template(
        &json!({ "key": spec.key, "input": spec.target.input }),
        "",
        "event",
        "`event`",
        &mut errors,
    );
    match spec.filter.as_deref().map(Expression::parse) {
        Some(Ok(filter)) => {
            check_references(filter.references(), "/if", "event", "`event`", &mut errors)
        }
        Some(Err(error)) => errors.push(fault_at("/if", error.message)),
        None => {}
    }
    require_valid(errors)
}

fn broker_error(error: BrokerError) -> RequestError {
    match error {
        BrokerError::Unavailable(_) => StoreError::Unavailable(error.to_string()).into(),
        BrokerError::Refused(why) | BrokerError::Topology(why) => {
            RequestError::invalid("/exchange", why)
        }
    }
}
