//! Resolves secret references immediately before use, and masks the values in everything that is
//! stored or displayed.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use standfast_domain::plan::LiteralInput;
use standfast_engine::runtime::resolve::{secret_names, secret_references};

/// The minimum length of a masked secret, in bytes. Shorter values occur in ordinary text by
/// chance, and masking every `1` or `no` would make logs unreadable without hiding anything.
const MASKED_BYTES_MIN: usize = 4;
/// The replacement for a masked secret.
const MASK: &str = "***";

/// A source of secret values, such as the worker's environment or files.
///
/// A reference can also be injected through data: a fetched page may contain the string
/// `${{ secrets.TOKEN }}`. The source passed to a handler must therefore resolve only the names
/// that the step's own definition mentions. [`NamedSecrets`] enforces this.
pub trait Secrets: Send + Sync {
    /// Returns the value of a secret.
    fn resolve(&self, name: &str) -> Result<String, SecretError>;

    /// Returns false if the step does not use this secret, so a reference to it is plain text.
    fn is_named(&self, _name: &str) -> bool {
        true
    }
}

/// Why a secret could not be resolved. Never contains its value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The worker has no secret of that name.
    #[error("secret `{0}` is not set on this worker")]
    Unknown(String),
    /// The step's definition does not mention the name.
    #[error("secret `{0}` is not referenced in this step's `with`, so it cannot be used")]
    NotNamed(String),
    /// The secret exists, but cannot be read.
    #[error("secret `{name}` cannot be read: {why}")]
    Unreadable { name: String, why: String },
}

/// Restricts a source of secrets to an allowlist of names.
pub struct NamedSecrets {
    names: BTreeSet<String>,
    all: Arc<dyn Secrets>,
}

impl NamedSecrets {
    /// Allows the names referenced in a step's `with` as written in the plan, before templates are
    /// evaluated.
    pub fn named_in(definition: &Value, all: Arc<dyn Secrets>) -> Self {
        Self { names: secret_names(definition), all }
    }
}

impl Secrets for NamedSecrets {
    fn is_named(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    fn resolve(&self, name: &str) -> Result<String, SecretError> {
        if !self.is_named(name) {
            return Err(SecretError::NotNamed(name.to_owned()));
        }
        self.all.resolve(name)
    }
}

/// Replaces references with secret values, and remembers the values for masking.
pub(super) struct SecretResolver<'a> {
    secrets: &'a dyn Secrets,
    literal: &'a LiteralInput,
    used: Vec<String>,
}

impl<'a> SecretResolver<'a> {
    pub(super) fn new(secrets: &'a dyn Secrets, literal: &'a LiteralInput) -> Self {
        Self { secrets, literal, used: Vec::new() }
    }

    /// Resolves the secrets in a string within a top-level field of the input, unless that field
    /// is literal. Also returns whether there were any.
    pub(super) fn text(&mut self, field: &str, text: &str) -> Result<(String, bool), SecretError> {
        if self.literal.contains(field) {
            return Ok((text.to_owned(), false));
        }
        let mut resolved = String::with_capacity(text.len());
        let (mut from, used_before) = (0, self.used.len());
        for reference in secret_references(text).filter(|it| self.secrets.is_named(it.name)) {
            resolved.push_str(&text[from..reference.range.start]);
            from = reference.range.end;
            if let Some(data) = reference.unescaped {
                resolved.push_str(&data);
            } else {
                let value = self.secrets.resolve(reference.name)?;
                resolved.push_str(&value);
                self.used.push(value);
            }
        }
        resolved.push_str(&text[from..]);
        Ok((resolved, self.used.len() > used_before))
    }

    /// Resolves the secrets in all strings within a value. Object keys are left unchanged.
    pub(super) fn value(&mut self, field: &str, value: &Value) -> Result<Value, SecretError> {
        Ok(match value {
            Value::String(text) => Value::String(self.text(field, text)?.0),
            Value::Array(items) => Value::Array(
                items.iter().map(|item| self.value(field, item)).collect::<Result<_, _>>()?,
            ),
            Value::Object(object) => {
                let fields = object.iter().map(|(key, v)| Ok((key.clone(), self.value(field, v)?)));
                Value::Object(fields.collect::<Result<_, SecretError>>()?)
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        })
    }

    /// Returns a masker for all resolved values.
    pub(super) fn masker(self) -> SecretMasker {
        SecretMasker::new(self.used)
    }
}

/// Masks secret values wherever they occur in a string.
///
/// Matches each value verbatim, JSON-escaped, URL-encoded, and line by line, because logs are
/// masked per line. Other encodings (base64, reversed) are not detected: masking protects against
/// accidents, not against a malicious program.
#[derive(Clone, Debug, Default)]
pub struct SecretMasker {
    patterns: Vec<String>,
}

impl SecretMasker {
    /// Creates a masker for these values. Values shorter than four bytes are ignored.
    pub fn new(values: impl IntoIterator<Item = String>) -> Self {
        let mut patterns = BTreeSet::new();
        for value in values {
            let json = Value::String(value.clone()).to_string();
            patterns.insert(json[1..json.len() - 1].to_owned());
            patterns.extend(value.lines().map(|line| line.trim().to_owned()));
            patterns.extend(url_encodings(&value));
            patterns.insert(value);
        }
        patterns.retain(|pattern| pattern.len() >= MASKED_BYTES_MIN);
        Self { patterns: patterns.into_iter().collect() }
    }

    /// Masks the secrets in a string.
    pub fn text(&self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        let mut from = 0;
        for (start, end) in self.spans(text) {
            masked.push_str(&text[from..start]);
            masked.push_str(MASK);
            from = end;
        }
        masked.push_str(&text[from..]);
        masked
    }

    /// Masks the secrets in the strings, numbers and keys of a JSON value.
    pub fn value(&self, value: Value) -> Value {
        if self.patterns.is_empty() {
            return value;
        }
        match value {
            Value::String(text) => Value::String(self.text(&text)),
            Value::Array(items) => items.into_iter().map(|item| self.value(item)).collect(),
            Value::Object(object) => Value::Object(
                object.into_iter().map(|(key, v)| (self.text(&key), self.value(v))).collect(),
            ),
            Value::Number(number) => {
                let text = number.to_string();
                let hidden = self.patterns.iter().any(|pattern| text.contains(pattern.as_str()));
                if hidden { MASK.into() } else { Value::Number(number) }
            }
            Value::Null | Value::Bool(_) => value,
        }
    }

    /// Returns a byte offset at which an incomplete string can be split without splitting a secret,
    /// including one that later input may complete.
    pub(super) fn cut(&self, text: &str) -> usize {
        let cut = text.floor_char_boundary(text.len().saturating_sub(self.longest() - 1));
        let across = self.spans(text).into_iter().find(|(start, end)| *start < cut && cut < *end);
        across.map_or(cut, |(start, _)| start)
    }

    /// Returns the first safe byte offset in a string whose beginning was truncated. It skips
    /// anything that could be the remainder of a secret.
    pub(super) fn start(&self, text: &str) -> usize {
        let start = text.ceil_char_boundary((self.longest() - 1).min(text.len()));
        let across = self.spans(text).into_iter().find(|(from, to)| *from < start && start < *to);
        across.map_or(start, |(_, to)| to)
    }

    fn longest(&self) -> usize {
        self.patterns.iter().map(String::len).max().unwrap_or(1)
    }

    /// Returns the sorted byte ranges of all secrets, with overlapping ranges merged.
    fn spans(&self, text: &str) -> Vec<(usize, usize)> {
        let mut spans: Vec<(usize, usize)> = Vec::new();
        for pattern in &self.patterns {
            let mut own: Option<(usize, usize)> = None;
            let mut at = 0;
            while let Some(start) = text[at..].find(pattern.as_str()).map(|offset| at + offset) {
                let end = start + pattern.len();
                own = match own {
                    Some((first, last)) if start < last => Some((first, end)),
                    Some(done) => {
                        spans.push(done);
                        Some((start, end))
                    }
                    None => Some((start, end)),
                };
                at = text.ceil_char_boundary(start + 1);
            }
            spans.extend(own);
        }
        spans.sort_unstable();
        let mut merged: Vec<(usize, usize)> = Vec::with_capacity(spans.len());
        for (start, end) in spans {
            match merged.last_mut() {
                Some(last) if start < last.1 => last.1 = last.1.max(end),
                Some(_) | None => merged.push((start, end)),
            }
        }
        merged
    }
}

/// Returns a value's encodings in a URL query and in a URL path.
fn url_encodings(value: &str) -> Vec<String> {
    let Ok(mut url) = reqwest::Url::parse("http://host/") else { return Vec::new() };
    url.query_pairs_mut().append_pair("v", value);
    let query = url.query().and_then(|query| query.strip_prefix("v=")).map(str::to_owned);
    url.set_query(None);
    url.set_path(value);
    let path = url.path().trim_start_matches('/').to_owned();
    query.into_iter().chain([path]).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::testing::FixedSecrets;
    use super::*;

    fn resolve(text: &str) -> Result<String, SecretError> {
        let secrets = FixedSecrets::new(&[("TOKEN", "s3cret"), ("K-2", "zwei")]);
        SecretResolver::new(&*secrets, &LiteralInput::None).text("env", text).map(|(text, _)| text)
    }

    fn mask(values: &[&str], text: &str) -> String {
        SecretMasker::new(values.iter().map(|v| (*v).to_owned())).text(text)
    }

    #[test]
    fn references_are_replaced_and_other_templates_are_not() {
        let cases = [
            ("Bearer ${{ secrets.TOKEN }}", "Bearer s3cret"),
            ("${{secrets.TOKEN}}${{ secrets.K-2 }}", "s3cretzwei"),
            ("${{ input.x }} ${{ secrets.TOKEN }}", "${{ input.x }} s3cret"),
            ("${{ ${{ secrets.TOKEN }}", "${{ s3cret"),
            ("${{ secrets.A.B }} ${{ secrets. }} ${{", "${{ secrets.A.B }} ${{ secrets. }} ${{"),
        ];
        for (text, expected) in cases {
            assert_eq!(resolve(text).as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(resolve("${{ secrets.NO }}"), Err(SecretError::Unknown("NO".into())));
    }

    #[test]
    fn a_value_is_not_searched_for_further_references() {
        let secrets = FixedSecrets::new(&[("A", "${{ secrets.B }}"), ("B", "bbbb")]);
        let text = SecretResolver::new(&*secrets, &LiteralInput::None)
            .text("env", "${{ secrets.A }}")
            .unwrap()
            .0;
        assert_eq!(text, "${{ secrets.B }}");
    }

    #[test]
    fn only_secrets_named_in_the_plan_are_resolved() {
        let all = FixedSecrets::new(&[("A", "aaaa"), ("B", "bbbb")]);
        let named = NamedSecrets::named_in(&json!({ "env": { "X": "${{ secrets.A }}" } }), all);
        assert_eq!(named.resolve("A").as_deref(), Ok("aaaa"));
        assert_eq!(named.resolve("B"), Err(SecretError::NotNamed("B".into())));
    }

    #[test]
    fn secrets_are_masked_in_common_encodings() {
        let cases: [(&[&str], &str, &str); 8] = [
            (&["s3cret"], "a s3cret b s3cret", "a *** b ***"),
            (&["a\"b\nc d"], r#"{"k":"a\"b\nc d"}"#, r#"{"k":"***"}"#),
            (&["first\nsecond"], "then second came", "then *** came"),
            (&["a b&cd"], "GET /?q=a+b%26cd", "GET /?q=***"),
            (&["a b&cd"], "GET /a%20b&cd", "GET /***"),
            (&["abcdef", "defghi"], "abcdefghi", "***"),
            (&["aaaa"], "aaaaaa", "***"),
            (&["no", "1"], "no 1", "no 1"),
        ];
        for (values, text, expected) in cases {
            assert_eq!(mask(values, text), expected);
        }
    }

    #[test]
    fn secrets_are_masked_in_json_keys_strings_and_numbers() {
        let masker = SecretMasker::new(["s3cret".to_owned(), "987654".to_owned()]);
        let value = json!({ "s3cret": [1, "x s3cret", 987_654], "n": null });
        assert_eq!(masker.value(value), json!({ "***": [1, "x ***", "***"], "n": null }));
    }

    #[test]
    fn truncation_does_not_split_secrets() {
        let masker = SecretMasker::new(["s3cret".to_owned()]);
        assert_eq!(masker.cut("0123456789"), 5);
        assert_eq!(masker.cut("012s3cret"), 3);
        assert_eq!(masker.cut("0123456s3c"), 5);
        assert_eq!(SecretMasker::default().cut("abc"), 3);
        assert_eq!(masker.start("3cret0123"), 5);
        assert_eq!(masker.start("ret s3cret 123"), 10);
        assert_eq!(SecretMasker::default().start("abc"), 0);
    }

    #[test]
    fn escaped_and_unnamed_references_stay_text() {
        let all = FixedSecrets::new(&[("A", "aaaa"), ("B", "bbbb")]);
        let named = NamedSecrets::named_in(&json!("${{ secrets.A }}"), all);
        let input =
            r"${{secrets.A}} ${{\secrets.A}} ${{\\secrets.A}} ${{secrets.B}} ${{\secrets.B}}";
        let sent = r"aaaa ${{secrets.A}} ${{\secrets.A}} ${{secrets.B}} ${{\secrets.B}}";
        let resolved = SecretResolver::new(&named, &LiteralInput::None).text("env", input);
        assert_eq!(resolved, Ok((sent.to_owned(), true)));
    }
}
