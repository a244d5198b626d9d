//! Masks sensitive values wherever they appear.
//!
//! Values are found by their content, because code passes them on to other steps, and puts them
//! into error messages and logs.

mod errors;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

pub use self::errors::HiddenErrors;
use crate::context_changes;
use crate::ids::TaskId;

/// Replaces a sensitive value.
pub const MASK: &str = "[masked]";
/// Shorter values would match unrelated text, so they are only masked beside their field's name.
const TEXT_BYTES_MIN: usize = 4;
/// The shortest prefix of a value that is masked at the end of a string, which may be truncated.
const PREFIX_BYTES_MIN: usize = 16;
/// The fields in which SDKs name the type of a value.
const TYPE_TAGS: [&str; 4] = ["$python", "$langchain", "$pydantic_ai", "$standfast"];
/// The entries of `$python` that describe a value without containing any of it.
const PYTHON_METADATA: [&str; 9] =
    ["type", "unset", "form", "pairs", "text", "zone", "fold", "factory", "maxlen"];

/// All that readers of some tasks see only if they may reveal it.
#[derive(Clone, Debug, Default)]
pub struct SensitiveData {
    /// The values that sensitive steps have received or returned.
    pub values: Masker,
    /// The fields of task inputs that a step of their app would treat as sensitive. They do not
    /// keep a program from reading a result, because the task may never call that step.
    pub inputs: Masker,
    pub errors: HiddenErrors,
}

impl SensitiveData {
    pub fn is_empty(&self) -> bool {
        self.values.is_empty() && self.inputs.is_empty() && self.errors.is_empty()
    }

    pub fn extend(&mut self, other: &Self) {
        self.values.extend(&other.values);
        self.inputs.extend(&other.inputs);
        self.errors.extend(&other.errors);
    }

    /// Returns the masker for what people read.
    pub fn masker(&self) -> Masker {
        let mut all = self.values.clone();
        all.extend(&self.inputs);
        all
    }

    /// Hides an error. `kind` is its exception's type, which stays visible, and `details` has its
    /// `stack`, `cause` and `data`.
    pub(crate) fn add_error(&mut self, message: &str, kind: Option<&str>, details: &Value) {
        let text = kind.and_then(|it| message.strip_prefix(it)?.strip_prefix(": "));
        let text = text.unwrap_or(message).trim();
        self.errors.add(Some(text).filter(|it| Some(*it) != kind), details);
        // Code may pass it on. A short one, such as `declined`, is also an ordinary value.
        if text.len() >= PREFIX_BYTES_MIN && Some(text) != kind {
            let json = Value::from(text).to_string();
            self.values.add_texts([text, &json[1..json.len() - 1]]);
        }
    }

    /// Masks text that may quote an error or a value. Returns true if that changed it.
    pub fn mask_message(&self, text: &mut String) -> bool {
        self.errors.hide_text(text) | self.values.mask_text(text) | self.inputs.mask_text(text)
    }
}

/// The sensitive values of some tasks.
#[derive(Clone, Debug, Default)]
pub struct Masker {
    /// Texts to replace, by their first bytes, each with the length of a field name that stays.
    texts: BTreeMap<[u8; TEXT_BYTES_MIN], BTreeSet<(String, usize)>>,
    /// The values that are too short for `texts`, by the names of their fields.
    short: BTreeMap<String, BTreeSet<String>>,
    /// Whether a sensitive call has changed its task's data. Changes are masked whole, because
    /// their format does not keep a value under its field's name.
    hides_changes: bool,
}

impl Masker {
    pub fn is_empty(&self) -> bool {
        self.texts.is_empty() && self.short.is_empty() && !self.hides_changes
    }

    pub fn extend(&mut self, other: &Self) {
        self.hides_changes |= other.hides_changes;
        for (start, texts) in &other.texts {
            self.texts.entry(*start).or_default().extend(texts.iter().cloned());
        }
        for (name, values) in &other.short {
            self.short.entry(name.clone()).or_default().extend(values.iter().cloned());
        }
    }

    /// Adds all of a value that appears under a field name.
    pub fn add(&mut self, name: &str, value: &Value) {
        match value {
            Value::Array(items) => {
                items.iter().for_each(|item| self.add(name, item));
                if is_flat_list(value) {
                    let json = value.to_string();
                    let spaced = json.replace(',', ", ");
                    self.add_texts([&*json, &spaced, &spaced.replace('"', "'")]);
                }
            }
            Value::Object(fields) => {
                for (key, it) in fields.iter().filter(|(key, it)| !is_metadata(name, key, it)) {
                    self.add_texts((!is_field_name(key)).then_some(key.as_str()));
                    self.add(if key == "$value" { name } else { key }, it);
                }
            }
            Value::Null => {}
            // Clients follow the IDs of child tasks and continuations.
            Value::String(text) if TaskId::parse(text).is_ok() => {}
            Value::String(text) if text.len() >= TEXT_BYTES_MIN => {
                let json = value.to_string();
                let escaped = &json[1..json.len() - 1];
                let single_quoted = escaped.replace("\\\"", "\"").replace('\'', "\\'");
                self.add_texts([text, escaped, &single_quoted]);
                self.add_texts(text.lines().map(str::trim));
                // SDKs store bytes as Base64, but code prints them as text.
                let bytes = BASE64_STANDARD.decode(text).unwrap_or_default();
                self.add_texts(str::from_utf8(&bytes).ok());
            }
            Value::Number(it) if it.to_string().len() >= TEXT_BYTES_MIN => {
                self.add_texts([it.to_string().as_str()]);
            }
            _ => self.add_short(name, value),
        }
    }

    /// Adds the changes to its task's data that a sensitive call has stored in its output.
    pub fn add_changes(&mut self, output: &Value) {
        self.hides_changes |= context_changes::are_in(output);
    }

    /// Adds the fields with one of these names, at any depth.
    pub fn add_fields(&mut self, names: &BTreeSet<&str>, value: &Value) {
        for (name, value) in value.as_object().into_iter().flatten() {
            match names.contains(name.as_str()) {
                true => self.add(name, value),
                false => self.add_fields(names, value),
            }
        }
        value.as_array().into_iter().flatten().for_each(|item| self.add_fields(names, item));
        // A model sends the arguments of a tool as a string of JSON.
        if let Some(Ok(inner)) =
            value.as_str().filter(|it| it.starts_with('{')).map(serde_json::from_str::<Value>)
        {
            self.add_fields(names, &inner);
        }
    }

    fn add_texts<'t>(&mut self, texts: impl IntoIterator<Item = &'t str>) {
        texts.into_iter().for_each(|text| self.add_after("", text));
    }

    fn add_after(&mut self, label: &str, value: &str) {
        let text = [label, value].concat();
        if let Some(start) = text.as_bytes().first_chunk() {
            self.texts.entry(*start).or_default().insert((text, label.len()));
        }
    }

    fn add_short(&mut self, name: &str, value: &Value) {
        let json = value.to_string();
        let bare = value.as_str().unwrap_or(&json);
        if bare.is_empty() || !self.short.entry(name.to_owned()).or_default().insert(json.clone()) {
            return;
        }
        for shown in [&json, bare, &format!("'{bare}'")] {
            for separator in ["\":", "\": ", "': ", ": ", "="] {
                self.add_after(&[name, separator].concat(), shown);
            }
        }
    }

    /// Masks a user's value that appears under a field name. Returns true if that changed it.
    pub fn mask_value(&self, name: &str, value: &mut Value) -> bool {
        let mut has_changed = false;
        match value {
            _ if self.is_sensitive(name, value) => (*value, has_changed) = (MASK.into(), true),
            Value::Array(items) => {
                items.iter_mut().for_each(|item| has_changed |= self.mask_value(name, item));
            }
            Value::Object(fields) => {
                for (index, (mut key, mut it)) in std::mem::take(fields).into_iter().enumerate() {
                    if self.hides_changes && context_changes::is_field(name, &key) {
                        (it, has_changed) = (MASK.into(), true);
                    }
                    has_changed |=
                        self.mask_value(if key == "$value" { name } else { &key }, &mut it);
                    if (!is_field_name(&key) || self.is_known(&key)) && self.mask_text(&mut key) {
                        has_changed = true;
                        key = format!("{key} {}", index + 1);
                    }
                    fields.insert(key, it);
                }
            }
            Value::String(text) => has_changed = self.mask_text(text),
            _ => {}
        }
        has_changed
    }

    fn is_sensitive(&self, name: &str, value: &Value) -> bool {
        match value {
            Value::Object(_) => false,
            Value::Array(_) => is_flat_list(value) && self.is_known(&value.to_string()),
            Value::String(text) if is_compressed(name, text) => !self.is_empty(),
            Value::Number(it) if self.is_known(&it.to_string()) => true,
            _ => self.short.get(name).is_some_and(|it| it.contains(&value.to_string())),
        }
    }

    fn is_known(&self, text: &str) -> bool {
        self.longest_match(text) == Some(0..text.len())
    }

    /// Masks the values in a message or log. Returns true if there were any.
    pub fn mask_text(&self, text: &mut String) -> bool {
        let (mut masked, mut copied) = (String::new(), 0);
        for (at, _) in text.char_indices() {
            if at >= copied
                && let Some(found) = self.longest_match(&text[at..])
            {
                masked.extend([&text[copied..at + found.start], MASK]);
                copied = at + found.end;
            }
        }
        if copied > 0 {
            *text = masked + &text[copied..];
        }
        copied > 0
    }

    /// Masks the end of a value that starts in `before`, the text that precedes a page of a log.
    pub fn mask_continuation(&self, before: &str, text: &mut String) {
        let whole = [before, text].concat();
        let ends = before
            .char_indices()
            .filter_map(|(at, _)| Some(at + self.longest_match(&whole[at..])?.end));
        if let Some(end) = ends.max().filter(|end| *end > before.len()) {
            text.replace_range(..end - before.len(), MASK);
        }
    }

    /// Masks a chunk that continues a value, or ends with its start. `pending` has the text before
    /// it that may be such a start, and is updated.
    pub fn mask_chunk(&self, pending: &mut String, text: &mut String) {
        let (before, whole) = (pending.len(), [&**pending, text].concat());
        let is_open = |at: &usize| match whole.as_bytes()[*at..].first_chunk() {
            Some(start) => self
                .texts
                .get(start)
                .into_iter()
                .flatten()
                .any(|(it, _)| it.len() > whole.len() - at && it.starts_with(&whole[*at..])),
            None => true,
        };
        let open = whole.char_indices().map(|(at, _)| at).find(is_open).unwrap_or(whole.len());
        if whole.len() - open >= TEXT_BYTES_MIN && !text.is_empty() {
            MASK.clone_into(text);
        } else {
            self.mask_continuation(&whole[..before], text);
        }
        whole[open..].clone_into(pending);
    }

    /// Returns true if the first text of a resumed stream may be from inside a value.
    pub fn may_start_inside(&self, text: &str) -> bool {
        self.texts.values().flatten().any(|(value, _)| {
            let mut rests = value.char_indices().skip(1).map(|(at, _)| &value[at..]);
            rests.any(|it| {
                it.starts_with(text) || (it.len() >= TEXT_BYTES_MIN && text.starts_with(it))
            })
        })
    }

    /// Returns the bytes to mask if `text` starts with a sensitive value, or with its field name.
    fn longest_match(&self, text: &str) -> Option<Range<usize>> {
        let known = self.texts.get(text.as_bytes().first_chunk()?)?;
        let matches = known.iter().filter_map(|(value, label)| {
            let same = value.bytes().zip(text.bytes()).take_while(|(a, b)| a == b).count();
            let same = text.floor_char_boundary(same);
            let is_cut = text[same..].starts_with('…') || text[same..].starts_with("...");
            let is_last = same == text.len() && same >= PREFIX_BYTES_MIN;
            (same > *label && (same == value.len() || is_last || is_cut)).then_some(*label..same)
        });
        matches.max_by_key(|it| it.end)
    }
}

fn is_metadata(parent: &str, key: &str, value: &Value) -> bool {
    key == "$types"
        || (TYPE_TAGS.contains(&key) && value.is_string())
        || (parent == "$python" && PYTHON_METADATA.contains(&key))
}

/// Tells a field's name from a key that is data, such as an email address or an account number.
fn is_field_name(key: &str) -> bool {
    key.chars().all(|it| it.is_alphanumeric() || "_-$".contains(it))
        && key.bytes().filter(u8::is_ascii_digit).count() < TEXT_BYTES_MIN
}

/// Returns true for a list whose items can be too short to be recognised one by one.
fn is_flat_list(value: &Value) -> bool {
    let is_short =
        |it: &Value| it.is_number() || it.as_str().is_some_and(|it| it.len() < TEXT_BYTES_MIN);
    value.as_array().is_some_and(|items| items.len() > 1 && items.iter().all(is_short))
}

/// Returns true for an exception or model response that an SDK has compressed, hiding its content.
fn is_compressed(name: &str, text: &str) -> bool {
    match name {
        "$typescript" => true,
        // The headers of zlib and gzip, in Base64.
        "events" | "body" | "context_changes" => text.starts_with("eJ") || text.starts_with("H4sI"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_masked_in_other_fields_and_in_text() {
        let mut masker = Masker::default();
        let card = json!({ "number": "4242 4242 4242", "cvc": 123, "holder": "Zoë \"Z\"" });
        masker
            .add_fields(&["card", "pin"].into(), &json!({ "a": [{ "card": card }], "pin": 9876 }));
        let mut found = json!({
            "copy": card, "other": 9876, "count": 123,
            "log": ["é 4242 4242 4242!", "4242 4242…", "f(cvc=123)", json!(card["holder"]).to_string()],
        });
        assert!(masker.mask_value("output", &mut found));
        let expected = json!({
            "copy": { "number": MASK, "cvc": MASK, "holder": MASK }, "other": MASK, "count": 123,
            "log": ["é [masked]!", "[masked]…", "f(cvc=[masked])", "\"[masked]\""],
        });
        assert_eq!(found, expected);
    }

    #[test]
    fn other_forms_of_a_value_are_masked() {
        for (value, shown, expected) in [
            (json!({ "a@b.org": 1 }), json!({ "a@b.org": 2 }), json!({ "[masked] 1": 2 })),
            (json!("c2VjcmV0"), json!("b'secret'"), json!("b'[masked]'")),
            (json!("it's \"x\""), json!(r#"'it\'s "x"'"#), json!("'[masked]'")),
            (json!([1, 2, 3]), json!([[1, 2, 3], "[1, 2, 3]"]), json!([MASK, MASK])),
            (json!("secret"), json!("secr..."), json!("[masked]...")),
            (json!("secret"), json!({ "events": "eJwrTk0u" }), json!({ "events": MASK })),
        ] {
            let (mut masker, mut shown) = (Masker::default(), shown);
            masker.add("input", &value);
            masker.mask_value("output", &mut shown);
            assert_eq!(shown, expected);
        }
    }

    #[test]
    fn the_changes_of_a_sensitive_call_are_masked_whole() {
        for marker in ["$python", "$typescript"] {
            let with =
                |changes| json!({ marker: { "changes": changes }, "$value": { "changes": 1 } });
            let mut output = with(json!({ "edits": [{ "attribute": "token", "to": "secret" }] }));
            let mut masker = Masker::default();
            masker.add_changes(&json!({ "changes": 1 }));
            assert!(masker.is_empty());
            masker.add_changes(&output);
            assert!(masker.mask_value("output", &mut output));
            assert_eq!(output, with(json!(MASK)));
        }
    }

    #[test]
    fn type_markers_and_task_ids_stay_visible() {
        let mut value = json!([
            { "$python": "Card", "$types": { "/at": "Date" } },
            { "$python": { "type": "Card" }, "$continued_as": "t0f-1ne4e35k9hhmr" },
        ]);
        let mut masker = Masker::default();
        masker.add("input", &value);
        assert!(!masker.mask_value("input", &mut value));
    }

    #[test]
    fn a_value_that_spans_two_pages_is_masked_on_the_second() {
        let (mut masker, mut page) = (Masker::default(), "ret is here".to_owned());
        masker.add("input", &json!("secret"));
        masker.mask_continuation("the sec", &mut page);
        assert_eq!(page, "[masked] is here");
    }
}
