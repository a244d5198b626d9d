//! The parts of a step's definition that deployed code may change until the step has run.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{CallKind, Definition};
use crate::plan::{ApprovalRequestPlan, EffectPlan, UndoPlan};

/// Declares that an inline call, such as an agent's tool, runs from stored data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Covered {
    /// The values that it receives besides its arguments, by name. An approval covers them.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub context: Map<String, Value>,
    /// The JSON Schema of its arguments. Only kept if it requires approval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parameters: Option<Value>,
}

/// The captured values and the code of a closure. Its request and its digests contain them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Binds {
    /// The values that the closure captured, by name.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub captured: Map<String, Value>,
    /// A digest of the closure's code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// What protects a step, and what its approval covers besides its input.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepPolicy {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approval: Option<Box<ApprovalRequestPlan>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effect: Option<EffectPlan>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoPlan>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub defaults: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binds: Option<Box<Binds>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub covers: Option<Box<Covered>>,
}

impl Definition {
    /// Returns the policy that is in force.
    pub fn policy(&self) -> StepPolicy {
        StepPolicy {
            approval: self.plan.approval.clone(),
            effect: self.plan.effect.clone(),
            undo: self.plan.undo.clone(),
            defaults: self.plan.defaults.clone(),
            binds: self.call.as_ref().and_then(|call| call.binds.clone()),
            covers: self.call.as_ref().and_then(|call| call.covers.clone()),
        }
    }

    pub(crate) fn set_policy(&mut self, policy: StepPolicy) {
        let StepPolicy { approval, effect, undo, defaults, binds, covers } = policy;
        (self.plan.approval, self.plan.defaults) = (approval, defaults);
        (self.plan.effect, self.plan.undo) = (effect, undo);
        if let Some(call) = &mut self.call {
            call.binds = binds;
            call.covers = covers;
        }
    }

    /// Returns the definition as it was first stored. Digests and replays start from that.
    pub fn as_added(&self) -> Cow<'_, Self> {
        let Some(original) = &self.original_policy else { return Cow::Borrowed(self) };
        let mut added = Self { original_policy: None, ..self.clone() };
        added.set_policy(StepPolicy::clone(original));
        Cow::Owned(added)
    }

    /// Returns true for a call that runs code and data which only its function's process has. It
    /// cannot be approved, and its request cannot be compared with another.
    pub fn is_closure(&self) -> bool {
        self.call.as_ref().is_some_and(|it| it.kind == CallKind::Inline && it.covers.is_none())
    }

    /// Returns true for a closure or method that requires approval. It cannot run,
    /// so a named step with the same name may take its place.
    pub(crate) fn needs_rewrite(&self) -> bool {
        let has_binds = self.call.as_ref().is_some_and(|call| call.binds.is_some());
        self.is_closure()
            && self.plan.approval.is_some()
            && (has_binds || self.plan.literal.is_none())
    }

    /// Returns the stored values that a call receives besides its arguments, and their label.
    pub(crate) fn context(&self) -> Option<(&'static str, &Map<String, Value>)> {
        let call = self.call.as_ref()?;
        let context = call.covers.as_ref().map(|it| ("context", &it.context));
        let captured = call.binds.as_ref().map(|it| ("captured", &it.captured));
        context.or(captured).filter(|(_, values)| !values.is_empty())
    }

    /// Returns the request of the step's declared effect: its input and its context.
    pub fn request<'a>(&self, input: &'a Value) -> Cow<'a, Value> {
        match self.context() {
            Some((label, values)) => Cow::Owned(json!({ "args": input, label: values })),
            None => Cow::Borrowed(input),
        }
    }

    /// Describes the values that will run although `input` does not contain them.
    pub fn bound_values(&self, input: &Value) -> Vec<String> {
        let defaults = self.plan.defaults.iter().filter(|(name, _)| omits(input, name));
        let defaults = defaults.map(|(name, value)| format!("default: {name} = {value}"));
        defaults.chain(self.context_lines()).collect()
    }

    fn context_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some((label, values)) = self.context() {
            lines.extend(values.iter().map(|(name, value)| format!("{label}: {name} = {value}")));
        }
        let code = self.call.as_ref().and_then(|call| call.binds.as_ref()?.code.as_ref());
        lines.extend(code.map(|digest| format!("code: {digest}")));
        lines
    }

    /// Removes the context from evidence that ends with [`Self::bound_values`]. An end user must
    /// not see the application's data.
    pub fn hide_context(&self, evidence: &mut Vec<Value>) {
        evidence.truncate(evidence.len().saturating_sub(self.context_lines().len()));
        if self.context().is_some() {
            evidence.push("This action also uses application data that is not shown here.".into());
        }
    }
}

/// Returns true if a default applies to a value. Its path has dots, and `*` for any key.
fn omits(value: &Value, path: &str) -> bool {
    match (value, path.split_once('.')) {
        (Value::Array(items), _) => items.iter().any(|item| omits(item, path)),
        (Value::Object(fields), _) if fields.contains_key(path) => false,
        (Value::Object(fields), Some(("*", rest))) => fields.values().any(|it| omits(it, rest)),
        (Value::Object(fields), Some((name, rest))) => {
            fields.get(name).is_none_or(|it| !it.is_null() && omits(it, rest))
        }
        _ => true,
    }
}
