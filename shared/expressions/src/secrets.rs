//! References to secrets in a resolved input.
//!
//! A worker substitutes only the secrets that the step's definition names. If data spells a
//! reference to one of those, evaluation adds a backslash after `${{` and the worker removes it.
//! Text that already has backslashes there gains and loses one too, so all data arrives unchanged.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::Value;

/// What opens a template.
pub(crate) const OPENING: &str = "${{";

/// One `${{ secrets.NAME }}` in a string, escaped or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretReference<'a> {
    /// Its position in bytes.
    pub range: Range<usize>,
    /// The secret's name.
    pub name: &'a str,
    /// The original data, if the reference is escaped.
    pub unescaped: Option<String>,
}

/// Finds all references in a string, in linear time.
pub fn secret_references(text: &str) -> impl Iterator<Item = SecretReference<'_>> {
    text.match_indices(OPENING).filter_map(|(start, _)| {
        let inner = &text[start + OPENING.len()..];
        let named = inner.trim_start_matches('\\').trim_start().strip_prefix("secrets.")?;
        let length = named.find(|it: char| !it.is_ascii_alphanumeric() && !"_-".contains(it));
        let (name, rest) = named.split_at(length.filter(|length| *length > 0)?);
        let range = start..text.len() - rest.trim_start().strip_prefix("}}")?.len();
        let unescaped = inner.starts_with('\\').then(|| text[range.clone()].replacen('\\', "", 1));
        Some(SecretReference { range, name, unescaped })
    })
}

/// Returns the secrets that a worker may substitute for a step with this unevaluated input.
pub fn secret_names(input: &Value) -> BTreeSet<String> {
    match input {
        Value::String(text) => secret_references(text).map(|it| it.name.to_owned()).collect(),
        Value::Array(items) => items.iter().flat_map(secret_names).collect(),
        Value::Object(fields) => fields.values().flat_map(secret_names).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => BTreeSet::new(),
    }
}

/// Escapes the references to `names` in the part of `text` that starts at byte `from`.
pub(crate) fn escape_text(text: &mut String, from: usize, names: &BTreeSet<String>) {
    if names.is_empty() {
        return;
    }
    let (data, mut copied) = (text.split_off(from), 0);
    for reference in secret_references(&data).filter(|it| names.contains(it.name)) {
        let inner = reference.range.start + OPENING.len();
        text.push_str(&data[copied..inner]);
        text.push('\\');
        copied = inner;
    }
    text.push_str(&data[copied..]);
}

/// Escapes the references to `names` in all strings. Workers never substitute in keys.
pub(crate) fn escape_value(data: &mut Value, names: &BTreeSet<String>) {
    match data {
        Value::String(text) => escape_text(text, 0, names),
        Value::Array(items) => items.iter_mut().for_each(|item| escape_value(item, names)),
        Value::Object(fields) => fields.values_mut().for_each(|item| escape_value(item, names)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
