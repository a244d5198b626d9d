//! The flow control fields of plans and steps.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::conversation::{self, ConversationOptions};
use super::faults::{FaultCollector, found};
use super::fields::ObjectFields;
use super::grammar::{CONCURRENCY, DEBOUNCE, RATE, SINGLETON, START};
use super::{Fault, Plan, StepPlan, TimeSpec, values};
use crate::canonical::digest_hex;
use crate::flow::{
    CONCURRENCY_MAX, Exclusion, LimitId, LimitKind, LimitRequest, PRIORITY_MAX, Rank, RateTerms,
    SingletonKey, Terms, check_key,
};
use crate::ids::{AppName, Principal, Tenant};
use crate::time::{Span, Time};

/// The highest rate limit and weight.
pub const RATE_MAX: u32 = 1_000_000_000;
/// The key of a singleton that skips and names no key: all tasks of a kind share it.
const DEFAULT_KEY: &str = "default";

const DEBOUNCE_CONFLICT: &str = "cannot be combined with `singleton` or a start time";

/// A concurrency or rate limit of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LimitPlan {
    /// The key, which may contain templates.
    pub key: String,
    /// What the limit allows.
    pub terms: Terms,
    /// A number or a template. Null means 1.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub weight: Value,
    /// Whether all tenants share it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shared: bool,
}

impl LimitPlan {
    /// Returns the fields that may contain templates.
    pub fn templates(&self) -> Value {
        json!({ "key": self.key, "weight": self.weight })
    }

    /// Validates the evaluated [templates](Self::templates).
    pub fn request(
        &self,
        evaluated: &Value,
        tenant: Option<&Tenant>,
    ) -> Result<LimitRequest, String> {
        let kind = self.terms.kind();
        let at = |field: &str, message| format!("{}/{field}: {message}", kind.as_str());
        let key = evaluated_key(&evaluated["key"]).map_err(|message| at("key", message))?;
        let weight = match (&evaluated["weight"], self.terms) {
            (weight, Terms::Rate(terms)) if !self.weight.is_null() => {
                values::integer(weight, 0..=terms.limit).map_err(|message| at("weight", message))?
            }
            _ => 1,
        };
        let key = tenant.filter(|_| !self.is_shared).map(|it| it.scoped_key(&key)).unwrap_or(key);
        Ok(LimitRequest { id: LimitId { kind, key }, terms: self.terms, weight })
    }
}

impl Plan {
    /// Sets a key that stands for the task's arguments. `item` is a child task's part of a list.
    pub fn set_arguments_key(&mut self, item: Option<&Value>) {
        if let Some(key) = self.flow.singleton.as_mut().filter(|it| it.is_by_arguments) {
            let steps = Vec::from_iter(self.steps.iter().map(|step| &step.with));
            key.key = digest_hex(&json!([self.input, item, steps]));
        }
    }
}

impl StepPlan {
    /// Scopes the limits whose `option` names no key to an app.
    pub(super) fn scope_default_limits<'v>(
        &mut self,
        app: &AppName,
        option: impl Fn(&str) -> Option<&'v Value>,
    ) {
        for limit in &mut self.limits {
            if option(limit.terms.kind().as_str()).is_some_and(|it| it["key"].is_null()) {
                limit.key = format!("{app}/{}", limit.key);
            }
        }
    }

    /// Copies one kind of limit from a definition. A concurrency limit is passed first.
    pub(super) fn inherit_limit(&mut self, definition: &Self, kind: LimitKind) {
        self.limits.retain(|it| it.terms.kind() != kind);
        self.limits.extend(definition.limits.iter().filter(|it| it.terms.kind() == kind).cloned());
        self.limits.sort_by_key(|limit| limit.terms.kind() == LimitKind::Rate);
    }
}

/// Converts the value of a key's template. Numbers are accepted, because IDs often are.
pub fn evaluated_key(value: &Value) -> Result<String, String> {
    let key = match value {
        Value::String(text) => text.clone(),
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        _ => return Err(format!("expected a string or number as the key, found {}", found(value))),
    };
    check_key(&key).map(|()| key)
}

/// The flow control options of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskFlow {
    /// The default priority of its steps. `None`: 0, or that of its parent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fairness: Option<String>,
    /// When its first steps are released.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<TimeSpec>,
    /// How long after that time it is cancelled if no step has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Span>,
    /// The singleton or debounce key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub singleton: Option<SingletonKey>,
    /// The named app that the keys which follow from its function's name are scoped to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<AppName>,
    /// The business key that a trigger, a conversation or an earlier generation has given it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Set if its keys do not simply belong to its submitter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_scope: Option<KeyScope>,
    /// Whether the event of its completion contains its result.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publish_result: bool,
    /// Set if its function is a conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<Box<ConversationOptions>>,
}

/// The principal that a task's keys belong to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyScope {
    pub owner: Principal,
    /// Whether a trigger has started the job. Only admins manage triggers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trigger: bool,
}

impl TaskFlow {
    /// Returns true if no option is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the business key by which messages reach the task.
    pub fn task_key(&self) -> Option<&String> {
        let singleton = self.singleton.as_ref().filter(|it| !it.is_by_arguments).map(|it| &it.key);
        self.key.as_ref().or(singleton.filter(|key| *key != DEFAULT_KEY))
    }

    pub fn key_owner(&self, submitter: &Principal) -> Principal {
        self.key_scope.as_ref().map_or(submitter, |scope| &scope.owner).account()
    }

    /// Returns the default rank of its steps. Tenants take turns, even without a fairness key.
    pub fn rank(&self, tenant: Option<&Tenant>) -> Rank {
        let scoped = tenant.map(|it| it.scoped_key(self.fairness.as_deref().unwrap_or_default()));
        Rank { priority: self.priority.unwrap_or(0), fairness: scoped.or(self.fairness.clone()) }
    }

    /// Returns the options of a child task or fork, which starts at once.
    pub fn inherited(&self) -> Self {
        Self {
            priority: self.priority,
            fairness: self.fairness.clone(),
            publish_result: self.publish_result,
            ..Self::default()
        }
    }

    /// Copies the singleton or debounce key of a definition, unless the task has its own.
    pub(super) fn inherit_key(&mut self, definition: &Self) {
        self.singleton = self.singleton.take().or_else(|| definition.singleton.clone());
    }

    /// Returns when a task that was created at `at` starts, unless it does so unconditionally.
    pub fn start_at(&self, at: Time) -> Option<Time> {
        match self.start {
            Some(TimeSpec::In(delay)) => Some(at.after(delay)),
            Some(TimeSpec::At(time)) => Some(time),
            None => self.singleton.as_ref().map(|_| at),
        }
    }

    /// Sets the start of a debounced task, whose series began at `since`.
    pub fn debounce(&mut self, since: Time, now: Time) {
        let Some(Exclusion::Debounce { period, max }) =
            self.singleton.as_ref().map(|it| it.exclusion)
        else {
            return;
        };
        // A delay, because the task may be created at a later time than `now`.
        let left = max.map(|max| since.after(max).since(now));
        self.start = Some(TimeSpec::In(left.map_or(period, |left| left.min(period))));
    }

    /// Returns the keys that may contain templates, with their JSON Pointers.
    pub fn keys_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut String)> {
        let singleton = self.singleton.iter_mut().map(|it| match it.exclusion.is_debounce() {
            true => ("/debounce/key", &mut it.key),
            false => ("/singleton/key", &mut it.key),
        });
        self.fairness.iter_mut().map(|key| ("/fairness", key)).chain(singleton)
    }
}

/// Reads the limits of a step, in the order in which it must pass them.
pub(super) fn limits(
    step: &ObjectFields<'_>,
    handler: &str,
    errors: &mut FaultCollector,
) -> Vec<LimitPlan> {
    let key = |fields: &ObjectFields<'_>, errors: &mut FaultCollector| {
        fields.read("key", errors, key_template).unwrap_or_else(|| handler.to_owned())
    };
    let mut limits = Vec::new();
    if let Some(value) = step.value("concurrency") {
        let at = step.field_pointer("concurrency");
        let fields = ObjectFields::open_or_shorthand(value, at, &CONCURRENCY, "max", errors);
        let (key, terms) = (key(&fields, errors), concurrency_terms(&fields, errors));
        let is_shared = fields.read("shared", errors, values::boolean) == Some(true);
        limits.extend(terms.map(|terms| LimitPlan { key, terms, weight: Value::Null, is_shared }));
    }
    if let Some(value) = step.value("rate") {
        let value = expand_rate(value);
        let fields = ObjectFields::open(&value, step.field_pointer("rate"), &RATE, errors);
        let (key, terms) = (key(&fields, errors), rate_terms(&fields, errors));
        let most = terms.map_or(RATE_MAX, |terms| terms.limit);
        let weight = fields.read("weight", errors, |value| match is_template(value) {
            true => Ok(value.clone()),
            false => values::integer(value, 0..=most).map(Value::from),
        });
        let weight = weight.unwrap_or_default();
        let is_shared = fields.read("shared", errors, values::boolean) == Some(true);
        limits.extend(terms.map(|it| LimitPlan { key, terms: Terms::Rate(it), weight, is_shared }));
    }
    limits
}

/// Expands a rate such as `10/s` or `100 per 5 minutes`.
fn expand_rate(value: &Value) -> Value {
    let parts = value.as_str().and_then(|it| it.split_once('/').or_else(|| it.split_once(" per ")));
    match parts.map(|(limit, per)| (limit.trim().parse::<u64>(), per.trim())) {
        Some((Ok(limit), per)) => json!({ "limit": limit, "per": per }),
        _ => value.clone(),
    }
}

fn concurrency_terms(fields: &ObjectFields<'_>, errors: &mut FaultCollector) -> Option<Terms> {
    fields.read("max", errors, |value| values::integer(value, 1..=CONCURRENCY_MAX)).map(Terms::Max)
}

fn rate_terms(fields: &ObjectFields<'_>, errors: &mut FaultCollector) -> Option<RateTerms> {
    let limit = fields.read("limit", errors, |value| values::integer(value, 1..=RATE_MAX));
    let per = fields.read("per", errors, |value| match value.as_str() {
        Some(unit) if unit.chars().all(|it| it.is_ascii_alphabetic()) => {
            values::positive_span(&format!("1 {unit}").into())
        }
        _ => values::positive_span(value),
    });
    let most = limit.unwrap_or(RATE_MAX);
    let burst = fields.read("burst", errors, |value| values::integer(value, 1..=most));
    Some(RateTerms { limit: limit?, per: per?, burst: burst.or(limit)? })
}

/// Reads an operator's terms: `max`, or `limit`, `per` and `burst`.
pub fn read_terms(value: &Value) -> Result<Terms, Vec<Fault>> {
    let mut errors = FaultCollector::new();
    let shape = if value.get("max").is_some() { &CONCURRENCY } else { &RATE };
    let fields = ObjectFields::open(value, String::new(), shape, &mut errors);
    let terms = concurrency_terms(&fields, &mut errors);
    let terms = terms.or_else(|| rate_terms(&fields, &mut errors).map(Terms::Rate));
    let errors = errors.into_sorted();
    terms.filter(|_| errors.is_empty()).ok_or(errors)
}

pub(super) fn priority(fields: &ObjectFields<'_>, errors: &mut FaultCollector) -> Option<u8> {
    let read = |value: &Value| values::integer(value, 0..=PRIORITY_MAX.into());
    fields.read("priority", errors, read).and_then(|priority| priority.try_into().ok())
}

/// Reads the options of a task.
pub(super) fn read(plan: &ObjectFields<'_>, errors: &mut FaultCollector) -> TaskFlow {
    let mut flow = TaskFlow {
        priority: priority(plan, errors),
        fairness: plan.read("fairness", errors, key_template),
        singleton: singleton(plan, errors),
        publish_result: plan.read("publish_result", errors, values::boolean).unwrap_or(false),
        conversation: conversation::read(plan, errors),
        ..TaskFlow::default()
    };
    if let Some(value) = plan.value("start") {
        let (at, field) = (plan.field_pointer("start"), values::time_field(value));
        let fields = ObjectFields::open_or_shorthand(value, at, &START, field, errors);
        if fields.has("in") && fields.has("at") {
            errors.push(fields.pointer(), "expected one of `in` and `at`, found both");
        }
        let delay = fields.read("in", errors, values::span).map(TimeSpec::In);
        flow.start = fields.read("at", errors, values::time).map(TimeSpec::At).or(delay);
        flow.expires = fields.read("expires", errors, values::positive_span);
    }
    if let Some(debounce) = debounce(plan, errors) {
        if flow.singleton.is_some() && flow.start.is_none() {
            errors.push(plan.field_pointer("debounce"), DEBOUNCE_CONFLICT);
        }
        flow.singleton = Some(debounce);
    }
    flow
}

/// Checks a task's options against each other, including those from a definition.
pub(super) fn check(flow: &TaskFlow, plan: &ObjectFields<'_>, errors: &mut FaultCollector) {
    if flow.conversation.is_some() && (flow.singleton.is_some() || flow.start.is_some()) {
        let message = "cannot be combined with `singleton`, `debounce` or `start`; use `busy`";
        errors.push(plan.field_pointer("conversation"), message);
    }
    if flow.start.is_some() && flow.singleton.as_ref().is_some_and(|it| it.exclusion.is_debounce())
    {
        errors.push(plan.field_pointer("debounce"), DEBOUNCE_CONFLICT);
    }
}

fn singleton(plan: &ObjectFields<'_>, errors: &mut FaultCollector) -> Option<SingletonKey> {
    let value = plan.value("singleton")?;
    if let Value::Bool(is_set) = value {
        return is_set.then(|| SingletonKey::new(DEFAULT_KEY.to_owned(), Exclusion::Skip));
    }
    let modes =
        [("skip", Exclusion::Skip), ("replace", Exclusion::Replace), ("join", Exclusion::Join)];
    // `singleton: replace` means the mode, not a key of that name, and so does a misspelling.
    let word = value.as_str().unwrap_or_default().to_lowercase();
    let is_mode = modes.iter().any(|(mode, _)| strsim::damerau_levenshtein(&word, mode) <= 1);
    let field = if is_mode { "mode" } else { "key" };
    let at = plan.field_pointer("singleton");
    let fields = ObjectFields::open_or_shorthand(value, at, &SINGLETON, field, errors);
    let mode = fields.read("mode", errors, |value| values::one_of(value, &modes));
    Some(task_key(fields.read("key", errors, key_template), mode.unwrap_or(Exclusion::Skip)))
}

fn debounce(plan: &ObjectFields<'_>, errors: &mut FaultCollector) -> Option<SingletonKey> {
    let (value, at) = (plan.value("debounce")?, plan.field_pointer("debounce"));
    let fields = ObjectFields::open_or_shorthand(value, at, &DEBOUNCE, "period", errors);
    let key = fields.read("key", errors, key_template);
    let max = fields.read("max", errors, values::positive_span);
    let period = fields.read("period", errors, values::positive_span)?;
    Some(task_key(key, Exclusion::Debounce { period, max }))
}

/// Every mode but `skip` lets one task stand for another without telling its submitter. Without a
/// key, that is safe only if both have the same arguments.
fn task_key(key: Option<String>, exclusion: Exclusion) -> SingletonKey {
    let is_by_arguments = key.is_none() && exclusion != Exclusion::Skip;
    SingletonKey { key: key.unwrap_or_else(|| DEFAULT_KEY.to_owned()), exclusion, is_by_arguments }
}

pub(super) fn key_template(value: &Value) -> Result<String, String> {
    match is_template(value) {
        true => values::text(value, "a key", values::EXPRESSION_BYTES_MAX),
        // As a constant, it would silently put all steps under one key.
        false if value.as_str().is_some_and(|key| key.contains("{{") && key.contains("}}")) => {
            Err("`{{ … }}` is not evaluated; write `${{ … }}` for a template".to_owned())
        }
        false => evaluated_key(value),
    }
}

fn is_template(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.contains("${{"))
}
