//! A step's `args`: input that is never evaluated.
//!
//! The reader merges `args` into the step's input and records which part is literal. Digests,
//! approvals, claims and views therefore see a single value. Code that evaluates templates or
//! resolves secrets must use [`LiteralInput::templates`] instead of that value.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::faults::{FaultCollector, found, join, quoted};
use super::fields::ObjectFields;
use super::grammar::args_of_wait;

/// The part of a step's input that came from `args`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LiteralInput {
    /// The step has no `args`.
    #[default]
    None,
    /// The whole input, which may be any JSON value.
    All,
    /// These top-level fields. The others came from `with`.
    Fields(BTreeSet<String>),
}

impl LiteralInput {
    /// Returns true if the step has no `args`.
    pub fn is_none(&self) -> bool {
        *self == Self::None
    }

    /// Returns true if a top-level field of the input is literal.
    pub fn contains(&self, field: &str) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Fields(fields) => fields.contains(field),
        }
    }

    /// Returns the part of `input` that may contain templates and references to secrets.
    pub fn templates<'a>(&self, input: &'a Value) -> Cow<'a, Value> {
        match self {
            Self::None => Cow::Borrowed(input),
            Self::All | Self::Fields(_) => Cow::Owned(Value::Object(self.select(input, false))),
        }
    }

    /// Adds the literal part of `input` to its evaluated [`templates`](Self::templates).
    pub fn merge(&self, input: &Value, mut evaluated: Value) -> Value {
        if *self == Self::All {
            return input.clone();
        }
        if let Value::Object(fields) = &mut evaluated {
            fields.extend(self.select(input, true));
        }
        evaluated
    }

    /// Turns a JSON Pointer within the input into one within the step: `/args…` or `/with…`.
    pub fn locate(&self, pointer: &str) -> String {
        let field = pointer.split('/').nth(1).unwrap_or_default();
        let is_literal = self.contains(&field.replace("~1", "/").replace("~0", "~"));
        format!("/{}{pointer}", if is_literal { "args" } else { "with" })
    }

    fn select(&self, input: &Value, literal: bool) -> Map<String, Value> {
        let fields = input.as_object().into_iter().flatten();
        let selected = fields.filter(|(name, _)| self.contains(name) == literal);
        selected.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

/// Merges a step's `args` into `input`, which was read from its `with`.
pub(super) fn read(
    step: &ObjectFields<'_>,
    input: &mut Value,
    faults: &mut FaultCollector,
) -> LiteralInput {
    let Some(args) = step.value("args") else { return LiteralInput::None };
    let pointer = step.field_pointer("args");
    let allowed = step.value("uses").and_then(Value::as_str).and_then(args_of_wait);
    if allowed.is_none() && !step.has("with") {
        *input = args.clone();
        return LiteralInput::All;
    }
    if allowed.is_some_and(<[_]>::is_empty) {
        faults.push(pointer, "a timer has no `args`: put `for` or `until` in `with`");
        return LiteralInput::None;
    }
    let (Value::Object(fields), Value::Object(input)) = (args, input) else {
        let message = format!("expected an object to merge with `with`, found {}", found(args));
        faults.push(pointer, message);
        return LiteralInput::None;
    };
    let mut names = BTreeSet::new();
    for (name, value) in fields {
        let error = match input.contains_key(name) {
            true => Some(format!("{} is in both `args` and `with`; remove one", quoted(name))),
            false => allowed.and_then(|allowed| field_error(allowed, name, value)),
        };
        if let Some(message) = error {
            faults.push(join(&pointer, name), message);
        } else {
            input.insert(name.clone(), value.clone());
            names.insert(name.clone());
        }
    }
    LiteralInput::Fields(names)
}

/// Checks one field in the `args` of a step that no worker runs.
fn field_error(allowed: &[&str], name: &str, value: &Value) -> Option<String> {
    if !allowed.contains(&name) {
        let (allowed, name) = (allowed.join("` or `"), quoted(name));
        return Some(format!("expected `{allowed}`, found {name}; other fields belong in `with`"));
    }
    let expected = match name {
        "each" if !value.is_array() => "an array",
        "input" | "schema" if !value.is_object() => "an object",
        _ => return None,
    };
    Some(format!("expected {expected}, found {}", found(value)))
}
