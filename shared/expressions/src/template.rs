//! One string with `${{ }}` in it.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::analysis::{Inferred, KnownValues, infer};
use crate::ast::{BuiltinFunction, ContextPath, ExprNode};
use crate::cost::CostMeter;
use crate::expression::Expression;
use crate::functions::to_text;
use crate::limits::{RESULT_BYTES_MAX, SECRET_NAME_CHARS_MAX};
use crate::scanner::literal_end;
use crate::secrets::{OPENING, escape_text, escape_value};
use crate::size::too_large;
use crate::value::ExprValue;
use crate::{EvaluationContext, ExpressionError, References};

/// A parsed string of a plan that holds at least one `${{ }}`.
#[derive(Clone, Debug)]
pub struct Template {
    parts: Vec<TemplatePart>,
    references: References,
}

#[derive(Clone, Debug)]
enum TemplatePart {
    Text(String),
    Expression(Expression),
    /// The name of a secret, which stays a reference.
    Secret(String),
}

impl Template {
    /// Parses one JSON string; `None` if there is no `${{` in it.
    ///
    /// # Errors
    ///
    /// Faults over a `${{` that does not end, and over whatever
    /// [`Expression::parse`] refuses between the braces.
    pub fn parse(text: &str) -> Result<Option<Self>, ExpressionError> {
        if !text.contains(OPENING) {
            return Ok(None);
        }
        let mut parts = Vec::new();
        let mut references = References::default();
        let mut rest = text;
        while let Some(start) = rest.find(OPENING) {
            let inner = &rest[start + OPENING.len()..];
            let length = inner_length(inner)?;
            if start > 0 {
                parts.push(TemplatePart::Text(rest[..start].to_owned()));
            }
            parts.push(part(&inner[..length], &mut references)?);
            rest = &inner[length + "}}".len()..];
        }
        if !rest.is_empty() {
            parts.push(TemplatePart::Text(rest.to_owned()));
        }
        Ok(Some(Self { parts, references }))
    }

    /// Returns what all its expressions refer to.
    pub fn references(&self) -> &References {
        &self.references
    }

    /// Evaluates the template: to a value of any type if it is exactly one `${{ }}`, else to a
    /// string. Secrets stay as `${{ secrets.NAME }}`.
    ///
    /// # Errors
    ///
    /// Fails like [`Expression::evaluate`], or if `null` is interpolated into a string.
    pub fn evaluate(&self, context: &EvaluationContext) -> Result<Value, ExpressionError> {
        self.evaluate_within(context, &mut CostMeter::full(), &self.references.secrets)
    }

    /// Returns the step's ID if the template is exactly `${{ steps.ID.output }}`.
    pub fn whole_output_of(&self) -> Option<&str> {
        let [TemplatePart::Expression(expression)] = self.parts.as_slice() else { return None };
        match expression.root() {
            ExprNode::Read(ContextPath::StepOutput(step)) => Some(step),
            _ => None,
        }
    }

    /// Returns true if, read as a URL, it puts a value into the query without encoding it.
    pub fn has_unencoded_query_value(&self) -> bool {
        use BuiltinFunction::{Int, Size, UInt, UrlEncode};
        let starts_query =
            |part: &TemplatePart| matches!(part, TemplatePart::Text(text) if text.contains('?'));
        self.parts.iter().skip_while(|part| !starts_query(part)).any(|part| match part {
            TemplatePart::Expression(expression) => !matches!(
                expression.root(),
                ExprNode::Literal(_) | ExprNode::Call(UrlEncode | Int | UInt | Size, _)
            ),
            TemplatePart::Text(_) | TemplatePart::Secret(_) => false,
        })
    }

    /// Evaluates the template, escaping data that spells a reference to one of `secrets`.
    pub(crate) fn evaluate_within(
        &self,
        context: &EvaluationContext,
        meter: &mut CostMeter,
        secrets: &BTreeSet<String>,
    ) -> Result<Value, ExpressionError> {
        if let [TemplatePart::Expression(expression)] = self.parts.as_slice() {
            let mut value = expression.item(context, meter)?.into_json()?;
            escape_value(&mut value, secrets);
            return Ok(value);
        }
        // Adjacent parts can spell a reference together, so they are escaped together.
        let (mut text, mut data_from) = (String::new(), 0);
        for part in &self.parts {
            match part {
                TemplatePart::Text(part) => text.push_str(part),
                TemplatePart::Expression(expression) => {
                    append(&mut text, expression.item(context, meter)?, meter)?;
                }
                TemplatePart::Secret(name) => {
                    escape_text(&mut text, data_from, secrets);
                    text.push_str(&format!("${{{{ secrets.{name} }}}}"));
                    data_from = text.len();
                }
            }
            if text.len() > RESULT_BYTES_MAX {
                return Err(too_large("the result has at least", text.len()));
            }
        }
        escape_text(&mut text, data_from, secrets);
        Ok(Value::String(text))
    }

    /// Infers what the template gives; an error if it fails whenever it is evaluated.
    pub(crate) fn infer<'e>(
        &'e self,
        known: &KnownValues<'e>,
        meter: &mut CostMeter,
        warnings: &mut Vec<ExpressionError>,
    ) -> Result<Inferred<'e>, ExpressionError> {
        if let [TemplatePart::Expression(expression)] = self.parts.as_slice() {
            return infer(known, meter, expression, warnings);
        }
        let (mut text, mut whole) = (String::new(), true);
        for part in &self.parts {
            match part {
                TemplatePart::Text(part) => text.push_str(part),
                TemplatePart::Secret(_) => whole = false,
                TemplatePart::Expression(expression) => {
                    match infer(known, meter, expression, warnings)? {
                        Inferred::Value(item) => append(&mut text, item, meter)?,
                        Inferred::Type(_)
                        | Inferred::Status
                        | Inferred::Fields(_)
                        | Inferred::Unknown => {
                            whole = false;
                        }
                    }
                }
            }
        }
        let text = ExprValue::text(text);
        Ok(if whole { Inferred::Value(text) } else { Inferred::Type(text) })
    }
}

fn part(inner: &str, references: &mut References) -> Result<TemplatePart, ExpressionError> {
    let trimmed = inner.trim();
    if let Some(name) = trimmed.strip_prefix("secrets.") {
        if is_secret_name(name) {
            references.secrets.insert(name.to_owned());
            return Ok(TemplatePart::Secret(name.to_owned()));
        }
        if name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_') {
            return Err(ExpressionError::new(format!(
                "secret name `{name}` must match [A-Za-z_][A-Za-z0-9_]{{0,63}}"
            )));
        }
    }
    let expression = Expression::parse(trimmed)?;
    references.merge(expression.references());
    Ok(TemplatePart::Expression(expression))
}

fn is_secret_name(name: &str) -> bool {
    name.len() <= SECRET_NAME_CHARS_MAX
        && name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Length of the expression up to its `}}`, which is not in a string literal and closes no map.
fn inner_length(inner: &str) -> Result<usize, ExpressionError> {
    let bytes = inner.as_bytes();
    let mut braces = 0_usize;
    let mut at = 0;
    while at < bytes.len() {
        if let Some(end) = literal_end(bytes, at)? {
            at = end;
            continue;
        }
        match bytes[at] {
            b'{' => braces += 1,
            b'}' if braces > 0 => braces -= 1,
            b'}' if bytes.get(at + 1) == Some(&b'}') => return Ok(at),
            _ => {}
        }
        at += 1;
    }
    Err(ExpressionError::new("`${{` has no closing `}}`"))
}

fn append(
    text: &mut String,
    item: ExprValue<'_>,
    meter: &mut CostMeter,
) -> Result<(), ExpressionError> {
    match item {
        ExprValue::Null => Err(ExpressionError::new(
            "null cannot be part of a string; provide a default, as in x == null ? \"\" : x",
        )),
        item @ (ExprValue::List(_) | ExprValue::Map(_)) => {
            let json = item.into_json()?.to_string();
            meter.charge_bytes(json.len())?;
            text.push_str(&json);
            Ok(())
        }
        scalar => {
            if let ExprValue::Text(part) = to_text(scalar, meter)? {
                meter.charge_bytes(part.len())?;
                text.push_str(&part);
            }
            Ok(())
        }
    }
}
