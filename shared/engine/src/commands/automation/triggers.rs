//! Validates and stores event triggers.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use standfast_domain::commit::{CommitId, Scope};
use standfast_domain::ids::Principal;
use standfast_domain::plan::trigger::{EventSource, SignatureScheme, TriggerSpec, read_trigger};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::schedule::{Creator, Target};

use super::signatures::standard_key;
use super::templates::EVENT;
use super::{Automation, require_name, require_valid};
use crate::commands::submission::SubmissionInput;
use crate::ports::{Binding, BrokerError, MessageSource};
use crate::runtime::versioned;
use crate::{EngineError, RequestError, retry_on_conflict};

/// The record that holds all triggers.
const FIELD: &str = "triggers";
/// An empty record that is written with it, so that an event can check a cached copy cheaply.
const VERSION_FIELD: &str = "triggers-version";
/// The maximum number of triggers per installation. Most have a quorum queue and a channel.
const TRIGGERS_MAX: usize = 200;
/// The keys of a task, which can only be evaluated once a message supplies its input.
const KEY_POINTERS: [&str; 3] = ["/fairness", "/singleton/key", "/debounce/key"];

/// An event trigger.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trigger {
    pub spec: TriggerSpec,
    /// The principal that last applied the trigger. Its tasks run with that principal's
    /// permissions.
    pub creator: Creator,
    /// The principal that its keys belong to, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_owner: Option<Principal>,
}

/// All triggers by name.
pub type Triggers = BTreeMap<String, Trigger>;

#[derive(Clone)]
pub(crate) struct TriggerCache {
    triggers: Arc<Triggers>,
    version: Option<CommitId>,
}

impl Trigger {
    pub fn key_owner(&self) -> &Principal {
        self.key_owner.as_ref().unwrap_or(&self.creator.principal)
    }

    /// Returns the exchange and routing key that the trigger is bound to.
    pub fn binding(&self) -> Option<Binding<'_>> {
        match &self.spec.source {
            EventSource::Exchange { exchange, routing_key } => {
                Some(Binding { exchange, routing_key })
            }
            EventSource::Queue { .. } | EventSource::Webhook { .. } => None,
        }
    }

    /// Returns the queue that its events come from.
    pub fn queue(&self, name: &str) -> Option<MessageSource> {
        match &self.spec.source {
            EventSource::Exchange { .. } => Some(MessageSource::Trigger(name.to_owned())),
            EventSource::Queue { queue } => Some(MessageSource::External(queue.clone())),
            EventSource::Webhook { .. } => None,
        }
    }

    /// Creates the trigger that a definition stands for, given the existing ones.
    fn new(
        name: &str,
        mut spec: TriggerSpec,
        creator: &Creator,
        all: &Triggers,
    ) -> Result<Self, RequestError> {
        let (old, refuse) = (all.get(name), |why: String| Err(RequestError::NotApplicable(why)));
        if all.len() >= TRIGGERS_MAX && old.is_none() {
            return refuse(format!(
                "the limit of {TRIGGERS_MAX} triggers is reached; delete one first"
            ));
        }
        let rival = all.iter().find(|(other, it)| *other != name && it.spec.source == spec.source);
        match (&mut spec.source, old.map(|it| &it.spec.source)) {
            (
                EventSource::Queue { .. } | EventSource::Webhook { .. },
                Some(EventSource::Exchange { .. }),
            ) => {
                return refuse(
                    "events may be waiting in its own queue; add another trigger, and \
                               then delete this one"
                        .to_owned(),
                );
            }
            (EventSource::Queue { queue }, _) if let Some((other, _)) = rival => {
                return refuse(format!("trigger `{other}` already consumes the queue `{queue}`"));
            }
            (EventSource::Webhook { webhook }, stored) => {
                if let (Some(EventSource::Webhook { webhook: stored }), []) =
                    (stored, &webhook.secrets[..])
                {
                    webhook.secrets.clone_from(&stored.secrets);
                }
                let is_usable = |it: &String| {
                    webhook.verify != SignatureScheme::Standard || standard_key(it).is_some()
                };
                if webhook.secrets.is_empty() || !webhook.secrets.iter().all(is_usable) {
                    let why = "expected the sender's signing secret; for `standard`, that is \
                               `whsec_` and base64";
                    return Err(RequestError::invalid("/webhook/secret", why));
                }
            }
            _ => {}
        }
        // Triggers that feed the same tasks must agree on their keys.
        let target = spec.target.as_ref().map(Target::name).filter(|_| spec.signal.is_some());
        let sibling = all
            .values()
            .find(|it| target.is_some() && it.spec.target.as_ref().map(Target::name) == target);
        let key_owner = old.or(sibling).map(Self::key_owner).filter(|it| **it != creator.principal);
        Ok(Self { key_owner: key_owner.cloned(), spec, creator: creator.clone() })
    }
}

impl Automation<'_> {
    /// Returns the current triggers. The cost does not depend on their number.
    pub async fn triggers(&self) -> Result<Arc<Triggers>, EngineError> {
        let [stored] =
            self.engine.load_stored(Scope::Installation, [VERSION_FIELD.to_owned()]).await?;
        let version = stored.map(|it| it.version);
        let cached = self.engine.trigger_cache().clone();
        if let Some(cached) = cached.filter(|it| it.version == version) {
            return Ok(cached.triggers);
        }
        let triggers: Arc<Triggers> = Arc::new(
            self.engine.load_shared(Scope::Installation, FIELD).await?.0.unwrap_or_default(),
        );
        *self.engine.trigger_cache() = Some(TriggerCache { triggers: triggers.clone(), version });
        Ok(triggers)
    }

    /// Reads a trigger.
    pub async fn trigger(&self, name: &str) -> Result<Trigger, RequestError> {
        let found = self.triggers().await?.get(name).cloned();
        found.ok_or_else(|| RequestError::not_found(format!("failed to find trigger `{name}`")))
    }

    /// Returns why a trigger rejects every event, if it does.
    pub async fn trigger_error(&self, trigger: &Trigger) -> Result<Option<String>, EngineError> {
        match self.identity(&trigger.creator).await {
            Err(RequestError::Engine(error)) => Err(error),
            result => Ok(result.err().map(|error| error.describe())),
        }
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
        self.check_target(caller, &spec).await?;
        let (all, broker) = (self.triggers().await?, self.engine.broker());
        let trigger = Trigger::new(name, spec, creator, &all)?;
        if let Some(binding) = trigger.binding() {
            broker.bind_trigger(name, binding).await.map_err(broker_error("/exchange"))?;
        } else if let EventSource::Queue { queue } = &trigger.spec.source {
            broker.check_external(queue).await.map_err(broker_error("/queue"))?;
        }
        // Unbind before the record changes, so that a retry can still find the old binding.
        if let Some(old) = all
            .get(name)
            .and_then(Trigger::binding)
            .filter(|it| Some(it) != trigger.binding().as_ref())
        {
            broker.unbind_trigger(name, old).await.map_err(broker_error("/exchange"))?;
        }
        self.write_trigger(name, Some(&trigger)).await?;
        Ok(trigger)
    }

    /// Validates what a trigger starts, as far as that is possible without an event.
    async fn check_target(
        &self,
        caller: &Identity,
        spec: &TriggerSpec,
    ) -> Result<(), RequestError> {
        let mut is_conversation = false;
        if let Some(target) = &spec.target {
            let (body, by) = (target.submission(Map::new()), caller.principal.clone());
            let sample = SubmissionInput { body, plan_dir: None, by, key: None, traceparent: None };
            let sample = self.submitter(caller).prepare_with_any_input(&sample).await?;
            match sample.map_err(RequestError::Plan) {
                Err(RequestError::Plan(rejection))
                    if rejection
                        .faults
                        .iter()
                        .all(|it| KEY_POINTERS.contains(&it.pointer.as_str())) =>
                {
                    return Ok(());
                }
                sample => is_conversation = sample?.plan.flow.conversation.is_some(),
            }
        }
        let has_task_fields =
            spec.key.is_some() || spec.target.as_ref().is_some_and(|it| it.input.is_some());
        match &spec.signal {
            Some(it) if !is_conversation && it.name.is_none() => {
                Err(RequestError::invalid("/signal/name", "expected the signal's name"))
            }
            signal
                if is_conversation
                    && signal.as_ref().is_none_or(|it| {
                        it.name.is_some() || it.keep.is_some() || has_task_fields
                    }) =>
            {
                let why = "a conversation needs `signal.key`, and takes no `signal.name`, \
                           `signal.keep`, `input` or `key`";
                Err(RequestError::invalid("/signal", why))
            }
            _ => Ok(()),
        }
    }

    /// Deletes a trigger and the messages in its own queue, and returns whether it existed.
    pub async fn delete_trigger(&self, name: &str) -> Result<bool, RequestError> {
        require_name(name)?;
        let existed = self.write_trigger(name, None).await?;
        self.engine.broker().delete_trigger(name).await.map_err(broker_error("/exchange"))?;
        Ok(existed)
    }

    async fn write_trigger(
        &self,
        name: &str,
        trigger: Option<&Trigger>,
    ) -> Result<bool, EngineError> {
        retry_on_conflict(|| async {
            let (stored, version) = self.engine.load_shared(Scope::Installation, FIELD).await?;
            let mut all: Triggers = stored.unwrap_or_default();
            let existed = all.remove(name).is_some();
            all.extend(trigger.map(|trigger| (name.to_owned(), trigger.clone())));
            let commit = self.engine.new_commit(Scope::Installation).guard(FIELD, version);
            let commit = commit.put(FIELD, versioned::encode(&all));
            let commit = commit.put(VERSION_FIELD, versioned::encode(&()));
            Ok(self.engine.commit_raw(commit).await?.then_some(existed))
        })
        .await
    }
}

fn check_expressions(spec: &TriggerSpec) -> Result<(), RequestError> {
    let (mut errors, fields) = (Vec::new(), json!(spec));
    for at in ["/unwrap", "/id", "/key", "/signal/name", "/signal/key", "/signal/payload"] {
        fields.pointer(at).into_iter().for_each(|it| EVENT.check(it, at, &mut errors));
    }
    spec.target.iter().for_each(|it| EVENT.check_target(it, &mut errors));
    spec.filter.iter().for_each(|it| EVENT.check_condition(it, &mut errors));
    require_valid(errors)
}

fn broker_error(field: &str) -> impl Fn(BrokerError) -> RequestError {
    move |error| match error {
        BrokerError::Unavailable(_) => RequestError::NotReady(format!("failed to {error}")),
        BrokerError::Refused(why) | BrokerError::Topology(why) => RequestError::invalid(field, why),
    }
}
