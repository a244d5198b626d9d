//! Templates throughout a JSON value, such as a step's `with`.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::analysis::Analyzer;
use crate::cost::CostMeter;
use crate::limits::{JSON_DEPTH_MAX, RESOLVED_BYTES_MAX};
use crate::secrets::{OPENING, secret_names};
use crate::size::{json_bytes, too_large};
use crate::template::Template;
use crate::{EvaluationContext, ExpressionError, References};

/// Returns what all templates of a value refer to, and every fault with its JSON Pointer, which
/// starts with the prefix given.
pub fn find_faults_and_references(
    value: &Value,
    pointer_prefix: &str,
) -> (References, Vec<(String, ExpressionError)>) {
    let mut search =
        TemplateChecker { pointer: pointer_prefix.to_owned(), ..TemplateChecker::default() };
    search.value(value, 0);
    (search.references, search.faults)
}

/// Replaces all templates of a value by what they evaluate to. Everything else, and every
/// `${{ secrets.NAME }}`, stays as it is. The result is final: it must not be resolved again.
/// Data that spells a reference to one of these secrets is [escaped](crate::secrets).
///
/// # Errors
///
/// The first fault, with the JSON Pointer of the string it is in.
pub fn resolve(
    value: &Value,
    context: &EvaluationContext,
    pointer_prefix: &str,
) -> Result<Value, (String, ExpressionError)> {
    resolve_with(value, context, pointer_prefix, &secret_names(value))
}

/// Like [`resolve`], for a value in which no worker resolves secrets, such as a task's result.
/// Nothing is escaped.
///
/// # Errors
///
/// The first error, with the JSON Pointer of the string it is in.
pub fn resolve_data(
    value: &Value,
    context: &EvaluationContext,
    pointer_prefix: &str,
) -> Result<Value, (String, ExpressionError)> {
    resolve_with(value, context, pointer_prefix, &BTreeSet::new())
}

fn resolve_with(
    value: &Value,
    context: &EvaluationContext,
    pointer_prefix: &str,
    secrets: &BTreeSet<String>,
) -> Result<Value, (String, ExpressionError)> {
    let (mut meter, mut bytes) = (CostMeter::full(), 0);
    replace(value, pointer_prefix, |text, _| {
        let Some(template) = Template::parse(text)? else { return Ok(None) };
        let value = template.evaluate_within(context, &mut meter, secrets)?;
        bytes += json_bytes(&value);
        if bytes > RESOLVED_BYTES_MAX {
            return Err(too_large("the templates up to here produce", bytes));
        }
        Ok(Some(value))
    })
}

/// What the analysis of an input with templates has found; faults have JSON Pointers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InputAnalysis {
    /// What fails whenever they are resolved.
    pub faults: Vec<(String, ExpressionError)>,
    /// What is wrong in them, though they may have a value all the same.
    pub warnings: Vec<(String, ExpressionError)>,
    /// The input as it may be: with what its templates give where that is known. Where it is only
    /// known to be a number, there are two examples with different ones, so that what is wrong
    /// with both is wrong with any.
    pub examples: Vec<Value>,
}

impl Analyzer<'_> {
    /// Analyzes an input. Templates that cannot be parsed are left to
    /// [`find_faults_and_references`].
    pub fn input(&mut self, input: &Value, pointer_prefix: &str) -> InputAnalysis {
        let mut analysis = InputAnalysis::default();
        for number in [1, 200] {
            let (mut faults, mut warnings) = (Vec::new(), Vec::new());
            let example = replace(input, pointer_prefix, |text, pointer| {
                let Ok(Some(template)) = Template::parse(text) else { return Ok(None) };
                let mut found = Vec::new();
                let inferred = template.infer(&self.known, &mut self.meter, &mut found);
                let example = inferred.and_then(|inferred| inferred.example(number));
                warnings.extend(found.into_iter().map(|warning| (pointer.to_owned(), warning)));
                match example {
                    Ok(example) => {
                        self.meter.charge_bytes(example.as_ref().map_or(0, json_bytes))?;
                        Ok(example)
                    }
                    Err(fault) => {
                        faults.push((pointer.to_owned(), fault));
                        Ok(None)
                    }
                }
            });
            if let Ok(example) = example
                && analysis.examples.last() != Some(&example)
            {
                analysis.examples.push(example);
            }
            (analysis.faults, analysis.warnings) = (faults, warnings);
        }
        analysis
    }
}

/// Returns whether any string or key of a value holds a `${{`.
pub fn has_templates(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains(OPENING),
        Value::Array(elements) => elements.iter().any(has_templates),
        Value::Object(fields) => {
            fields.iter().any(|(key, value)| key.contains(OPENING) || has_templates(value))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

#[derive(Default)]
struct TemplateChecker {
    pointer: String,
    references: References,
    faults: Vec<(String, ExpressionError)>,
}

impl TemplateChecker {
    fn value(&mut self, value: &Value, depth: usize) {
        if let Err(fault) = check_depth(depth) {
            return self.fault(fault);
        }
        match value {
            Value::String(text) => match Template::parse(text) {
                Ok(Some(template)) => self.references.merge(template.references()),
                Ok(None) => {}
                Err(fault) => self.fault(fault),
            },
            Value::Array(elements) => {
                for (position, element) in elements.iter().enumerate() {
                    let length = descend(&mut self.pointer, &position.to_string());
                    self.value(element, depth + 1);
                    self.pointer.truncate(length);
                }
            }
            Value::Object(fields) => {
                for (key, field) in fields {
                    let length = descend(&mut self.pointer, key);
                    if let Err(fault) = check_key(key) {
                        self.fault(fault);
                    }
                    self.value(field, depth + 1);
                    self.pointer.truncate(length);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn fault(&mut self, fault: ExpressionError) {
        self.faults.push((self.pointer.clone(), fault));
    }
}

/// Replaces each text by what `give` says of it and its pointer, or leaves it.
fn replace(
    value: &Value,
    pointer_prefix: &str,
    give: impl FnMut(&str, &str) -> Result<Option<Value>, ExpressionError>,
) -> Result<Value, (String, ExpressionError)> {
    let mut replacement = TemplateReplacer { pointer: pointer_prefix.to_owned(), give };
    match replacement.value(value, 0) {
        Ok(replaced) => Ok(replaced),
        Err(fault) => Err((replacement.pointer, fault)),
    }
}

struct TemplateReplacer<F> {
    /// Where the walk is; after a fault, where the fault is.
    pointer: String,
    give: F,
}

impl<F: FnMut(&str, &str) -> Result<Option<Value>, ExpressionError>> TemplateReplacer<F> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Value, ExpressionError> {
        check_depth(depth)?;
        match value {
            Value::String(text) => {
                let given = (self.give)(text, &self.pointer)?;
                Ok(given.unwrap_or_else(|| value.clone()))
            }
            Value::Array(elements) => {
                let mut replaced = Vec::with_capacity(elements.len());
                for (position, element) in elements.iter().enumerate() {
                    let length = descend(&mut self.pointer, &position.to_string());
                    replaced.push(self.value(element, depth + 1)?);
                    self.pointer.truncate(length);
                }
                Ok(Value::Array(replaced))
            }
            Value::Object(fields) => {
                let mut replaced = Map::new();
                for (key, field) in fields {
                    let length = descend(&mut self.pointer, key);
                    check_key(key)?;
                    replaced.insert(key.clone(), self.value(field, depth + 1)?);
                    self.pointer.truncate(length);
                }
                Ok(Value::Object(replaced))
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => Ok(value.clone()),
        }
    }
}

/// Appends one token to a JSON Pointer (RFC 6901) and returns the length to cut it back to.
fn descend(pointer: &mut String, token: &str) -> usize {
    let length = pointer.len();
    pointer.push('/');
    for character in token.chars() {
        match character {
            '~' => pointer.push_str("~0"),
            '/' => pointer.push_str("~1"),
            other => pointer.push(other),
        }
    }
    length
}

fn check_key(key: &str) -> Result<(), ExpressionError> {
    if key.contains(OPENING) {
        return Err(ExpressionError::new("object keys cannot contain templates; remove `${{`"));
    }
    Ok(())
}

fn check_depth(depth: usize) -> Result<(), ExpressionError> {
    if depth > JSON_DEPTH_MAX {
        return Err(ExpressionError::new(format!(
            "value nests deeper than {JSON_DEPTH_MAX} levels"
        )));
    }
    Ok(())
}
