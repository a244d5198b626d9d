//! The parts of a step's definition that deployed code may change until the step has run.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Definition, Record};
use crate::plan::{ApprovalRequestPlan, EffectPlan, StepPlan, UndoPlan};

/// What an inline call runs besides its arguments. An approval of the call covers it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Binds {
    /// The values that the closure captures, by name.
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
        }
    }

    pub(crate) fn set_policy(&mut self, policy: StepPolicy) {
        let StepPolicy { approval, effect, undo, defaults, binds } = policy;
        (self.plan.approval, self.plan.defaults) = (approval, defaults);
        (self.plan.effect, self.plan.undo) = (effect, undo);
        if let Some(call) = &mut self.call {
            call.binds = binds;
        }
    }

    /// Returns the definition as it was first stored. Digests and replays start from that.
    pub fn as_added(&self) -> Cow<'_, Self> {
        let Some(original) = &self.original_policy else { return Cow::Borrowed(self) };
        let mut added = Self { original_policy: None, ..self.clone() };
        added.set_policy(StepPolicy::clone(original));
        Cow::Owned(added)
    }

    /// Returns the request of the step's declared effect. A closure gets its values by capturing
    /// them, so they are part of it. Its code is not, because a deployment would change that.
    pub fn request<'a>(&self, input: &'a Value) -> Cow<'a, Value> {
        match self.call.as_ref().and_then(|call| call.binds.as_ref()) {
            Some(binds) if !binds.captured.is_empty() => {
                Cow::Owned(json!({ "args": input, "captured": binds.captured }))
            }
            _ => Cow::Borrowed(input),
        }
    }

    /// Describes the values that will run although `input` does not contain them.
    pub fn bound_values(&self, input: &Value) -> Vec<String> {
        let defaults = self.plan.defaults.iter().filter(|(name, _)| omits(input, name));
        let mut lines =
            Vec::from_iter(defaults.map(|(name, value)| format!("default: {name} = {value}")));
        if let Some(binds) = self.call.as_ref().and_then(|call| call.binds.as_ref()) {
            let captured = binds.captured.iter();
            lines.extend(captured.map(|(name, value)| format!("captured: {name} = {value}")));
            lines.extend(binds.code.iter().map(|digest| format!("code: {digest}")));
        }
        lines
    }

    /// Removes the captured values and the code digest from evidence that ends with
    /// [`Self::bound_values`]. An end user must not see the server's variables.
    pub fn hide_captured_values(&self, evidence: &mut Vec<Value>) {
        let Some(binds) = self.call.as_ref().and_then(|call| call.binds.as_ref()) else { return };
        let hidden = binds.captured.len() + binds.code.iter().len();
        evidence.truncate(evidence.len().saturating_sub(hidden));
        if !binds.captured.is_empty() {
            evidence.push("This action also uses application data that is not shown here.".into());
        }
    }

    fn needs_policy_format(&self) -> bool {
        let is_bound = |it: &super::Call| it.binds.is_some() || it.next_action.is_some();
        self.original_policy.is_some()
            || self.call.as_ref().is_some_and(is_bound)
            || has_policy_fields(&self.plan)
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

fn has_policy_fields(step: &StepPlan) -> bool {
    let mut below = step.uses.children().into_iter().flat_map(|it| &it.plan.steps);
    step.waives_approval
        || !step.defaults.is_empty()
        || !step.overrides.is_empty()
        || below.any(has_policy_fields)
}

impl Record {
    /// Returns true if an older program would ignore a changed policy, or what an approval covers.
    pub(super) fn needs_policy_format(&self) -> bool {
        match self {
            Self::Header(header) => header.policy_changes > 0 || header.next_action.is_some(),
            Self::Definition(step) => step.needs_policy_format(),
            Self::Inherited(step) => step.call.as_ref().is_some_and(|it| it.needs_policy_format()),
            _ => false,
        }
    }
}
