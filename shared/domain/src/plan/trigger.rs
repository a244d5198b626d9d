//! Parses event triggers.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::automation::{reject_bare_templates, target};
use super::faults::{FaultCollector, found};
use super::fields::ObjectFields;
use super::flow::key_template;
use super::grammar::{TRIGGER, TRIGGER_SIGNAL, WEBHOOK};
use super::{Fault, values};
use crate::ids::Principal;
use crate::schedule::Target;
use crate::time::Span;

/// The maximum length of a name or binding key in AMQP 0-9-1.
const AMQP_NAME_BYTES_MAX: usize = 255;
/// The number of secrets that a webhook accepts at once: the old and the new one.
const SECRETS_MAX: usize = 2;
/// A shorter secret can be guessed.
const SECRET_BYTES_MIN: usize = 12;
/// The envelopes that `unwrap` knows by name.
const ENVELOPES: [&str; 3] = ["celery", "nestjs", "cloudevents"];

/// An event trigger as its author defined it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TriggerSpec {
    #[serde(flatten)]
    pub source: EventSource,
    /// The name of an envelope, or a template for the event's body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unwrap: Option<String>,
    /// The template of the event's ID. `None`: the message ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The expression that selects messages.
    pub filter: Option<String>,
    /// The template of the key that starts at most one task. `None`: the event's ID.
    pub key: Option<String>,
    /// The task to start.
    pub target: Option<Target>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<SignalSpec>,
}

/// Where a trigger's events come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum EventSource {
    Exchange { exchange: String, routing_key: String },
    Queue { queue: String },
    Webhook { webhook: WebhookSpec },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookSpec {
    pub verify: SignatureScheme,
    /// Empty in a definition that keeps the stored ones.
    pub secrets: Vec<String>,
}

impl fmt::Debug for WebhookSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookSpec").field("verify", &self.verify).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignatureScheme {
    /// Standard Webhooks, which Svix also sends.
    Standard,
    Stripe,
    Github,
    /// The secret itself, as a bearer token.
    Bearer,
}

/// The templates of the signal that a trigger sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalSpec {
    pub name: Option<String>,
    pub key: String,
    pub payload: Option<Value>,
    pub keep: Option<Span>,
    pub to: Option<Principal>,
}

/// Parses a trigger. The engine validates its expressions.
pub fn read_trigger(value: &Value) -> Result<TriggerSpec, Vec<Fault>> {
    let mut collector = FaultCollector::new();
    let errors = &mut collector;
    let fields = ObjectFields::open(value, String::new(), &TRIGGER, errors);
    let varying = |value: &Value| {
        let key = values::text(value, "a template", values::EXPRESSION_BYTES_MAX)?;
        let message = "expected a template such as `${{ event.body.id }}`; with a constant, \
                       only the first message would be handled";
        Some(key).filter(|key| key.contains("${{")).ok_or_else(|| message.to_owned())
    };
    let spec = TriggerSpec {
        source: source(&fields, errors),
        unwrap: fields.read("unwrap", errors, |value| match value.as_str() {
            Some(it) if ENVELOPES.contains(&it) || it.contains("${{") => Ok(it.to_owned()),
            _ => Err(format!(
                "expected `{}` or a template such as `${{{{ event.body.data }}}}`, found {}",
                ENVELOPES.join("`, `"),
                found(value)
            )),
        }),
        id: fields.read("id", errors, varying),
        filter: fields.read("if", errors, values::expression),
        key: fields.read("key", errors, varying),
        target: labelled_target(&fields, errors),
        signal: signal(&fields, errors),
    };
    let errors = collector.into_sorted();
    if errors.is_empty() { Ok(spec) } else { Err(errors) }
}

fn source(fields: &ObjectFields<'_>, errors: &mut FaultCollector) -> EventSource {
    let name = |value: &Value| values::text(value, "a name", AMQP_NAME_BYTES_MAX);
    let [exchange, queue] =
        ["exchange", "queue"].map(|it| fields.read(it, errors, name).filter(|it| !it.is_empty()));
    let routing_key = fields.read("routing_key", errors, name);
    match (exchange, queue, fields.value("webhook")) {
        (Some(exchange), None, None) => {
            if !fields.has("routing_key") {
                errors.push("/routing_key", "expected a binding key, such as `order.*` or `#`");
            }
            return EventSource::Exchange {
                exchange,
                routing_key: routing_key.unwrap_or_default(),
            };
        }
        (None, Some(_), None) | (None, None, Some(_))
            if routing_key.as_ref().is_some_and(|it| !it.is_empty()) =>
        {
            errors.push("/routing_key", "applies only to an `exchange`; select events with `if`");
        }
        (None, Some(queue), None) => return EventSource::Queue { queue },
        (None, None, Some(value)) => {
            return EventSource::Webhook { webhook: webhook(value, errors) };
        }
        _ => {
            let message = "expected one of `exchange`, `queue` and `webhook`; the default exchange \
                           cannot be bound, so name its `queue`";
            errors.push("/exchange", message);
        }
    }
    EventSource::Queue { queue: String::new() }
}

fn webhook(value: &Value, errors: &mut FaultCollector) -> WebhookSpec {
    let fields =
        ObjectFields::open_or_shorthand(value, "/webhook".to_owned(), &WEBHOOK, "verify", errors);
    let schemes = [
        ("standard", SignatureScheme::Standard),
        ("stripe", SignatureScheme::Stripe),
        ("github", SignatureScheme::Github),
        ("bearer", SignatureScheme::Bearer),
    ];
    let secrets = fields.read("secret", errors, |value| {
        let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        // An unexpanded variable would be a secret that anyone can guess.
        let is_valid = |it: &&str| it.len() >= SECRET_BYTES_MIN && !it.starts_with('$');
        let secrets = all.iter().map(|it| it.as_str().filter(is_valid).map(str::to_owned));
        secrets.collect::<Option<Vec<_>>>().filter(|it| it.len() <= SECRETS_MAX).ok_or_else(|| {
            format!(
                "expected one or two strings of at least {SECRET_BYTES_MIN} bytes; variables and \
                 templates are not expanded"
            )
        })
    });
    let verify = fields.read("verify", errors, |value| values::one_of(value, &schemes));
    WebhookSpec {
        verify: verify.unwrap_or(SignatureScheme::Standard),
        secrets: secrets.unwrap_or_default(),
    }
}

/// Reads the target, with the trigger's labels and goal in its plan.
fn labelled_target(fields: &ObjectFields<'_>, errors: &mut FaultCollector) -> Option<Target> {
    if fields.has("signal") && !fields.has("function") && !fields.has("plan") {
        for name in ["input", "labels", "goal", "key"].into_iter().filter(|it| fields.has(it)) {
            errors.push(fields.field_pointer(name), "applies to a task; add `function` or `plan`");
        }
        return None;
    }
    let mut target = target(fields, errors);
    for name in ["labels", "goal"] {
        let Some(value) = fields.value(name) else { continue };
        reject_bare_templates(value, &fields.field_pointer(name), errors);
        match (&mut target.plan[name], value) {
            (Value::Object(own), Value::Object(more)) => own.extend(more.clone()),
            (own, value) => own.clone_from(value),
        }
    }
    Some(target)
}

fn signal(trigger: &ObjectFields<'_>, errors: &mut FaultCollector) -> Option<SignalSpec> {
    let fields =
        ObjectFields::open(trigger.value("signal")?, "/signal".to_owned(), &TRIGGER_SIGNAL, errors);
    if let Some(payload) = fields.value("payload") {
        reject_bare_templates(payload, "/signal/payload", errors);
    }
    Some(SignalSpec {
        name: fields.read("name", errors, key_template),
        payload: fields.value("payload").cloned(),
        keep: fields.read("keep", errors, values::positive_span),
        to: fields.read("to", errors, values::principal),
        key: fields.read("key", errors, key_template)?,
    })
}
