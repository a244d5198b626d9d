//! Hides the errors and logs of sensitive steps whole, because they can contain a value in any
//! encoding.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::MASK;
use crate::ids::{StepId, TaskId};
use crate::text::plain;

/// The fields of an exception besides its type.
const DETAILS: [&str; 3] = ["stack", "cause", "data"];

/// The steps whose errors and logs are hidden, and those errors.
#[derive(Clone, Debug, Default)]
pub struct HiddenErrors {
    steps: BTreeSet<(TaskId, StepId)>,
    /// The messages as stored and as displayed, by their first character.
    messages: BTreeMap<char, BTreeSet<String>>,
    /// The JSON of each exception's [`DETAILS`].
    details: BTreeSet<String>,
}

impl HiddenErrors {
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.details.is_empty()
    }

    pub(super) fn extend(&mut self, other: &Self) {
        self.steps.extend(other.steps.iter().cloned());
        self.details.extend(other.details.iter().cloned());
        for (first, messages) in &other.messages {
            self.messages.entry(*first).or_default().extend(messages.iter().cloned());
        }
    }

    pub(crate) fn add_step(&mut self, task: &TaskId, step: &StepId) {
        self.steps.insert((task.clone(), step.clone()));
    }

    pub(super) fn add(&mut self, message: Option<&str>, exception: &Value) {
        for text in message.into_iter().flat_map(|it| [it.to_owned(), plain(it)]) {
            if let Some(first) = text.chars().next() {
                self.messages.entry(first).or_default().insert(text);
            }
        }
        self.details.extend(details(exception));
    }

    pub fn hides_log(&self, task: &TaskId, step: &StepId) -> bool {
        self.steps.contains(&(task.clone(), step.clone()))
    }

    /// Replaces the details of an object, if it is a hidden exception.
    pub fn hide_details(&self, exception: &mut Value) {
        if !self.details.is_empty()
            && details(exception).is_some_and(|it| self.details.contains(&it))
        {
            for name in DETAILS {
                exception.get_mut(name).into_iter().for_each(|it| *it = MASK.into());
            }
        }
    }

    /// Masks the copies of messages in `text`, which may have shortened them. Returns true if
    /// there were any.
    pub fn hide_text(&self, text: &mut String) -> bool {
        let (mut hidden, mut copied) = (String::new(), 0);
        for (at, _) in text.char_indices() {
            if at >= copied
                && is_word_boundary(text, at)
                && let Some(length) = self.longest_copy(&text[at..])
            {
                hidden.extend([&text[copied..at], MASK]);
                copied = at + length;
            }
        }
        if copied > 0 {
            *text = hidden + &text[copied..];
        }
        copied > 0
    }

    fn longest_copy(&self, text: &str) -> Option<usize> {
        let lengths = self.messages.get(&text.chars().next()?)?.iter().filter_map(|message| {
            let same = message.bytes().zip(text.bytes()).take_while(|(a, b)| a == b).count();
            let same = text.floor_char_boundary(same);
            let is_whole = same == message.len() && is_word_boundary(text, same);
            (is_whole || text[same..].trim_start().starts_with('…')).then_some(same)
        });
        lengths.max()
    }
}

fn details(exception: &Value) -> Option<String> {
    let parts = DETAILS.map(|name| &exception[name]);
    parts.iter().any(|it| !it.is_null()).then(|| json!(parts).to_string())
}

fn is_word_boundary(text: &str, at: usize) -> bool {
    let (before, after) = text.split_at(at);
    !(before.ends_with(char::is_alphanumeric) && after.starts_with(char::is_alphanumeric))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::masking::SensitiveData;

    #[test]
    fn every_copy_of_a_message_is_hidden_and_its_type_stays() {
        let mut data = SensitiveData::default();
        data.add_error("KeyError: no a%40b.org\nin crm", Some("KeyError"), &Value::Null);
        data.add_error("17", None, &Value::Null);
        for (text, expected) in [
            ("KeyError: no a%40b.org\nin crm", "KeyError: [masked]"),
            ("failed: KeyError: no a%40b.org in crm. Retry", "failed: KeyError: [masked]. Retry"),
            ("last error: no a%4…", "last error: [masked]…"),
            ("no a%40 … (90 bytes in all)", "[masked] … (90 bytes in all)"),
            ("failed: 17, not 170", "failed: [masked], not 170"),
            ("no answer", "no answer"),
        ] {
            let mut text = text.to_owned();
            data.errors.hide_text(&mut text);
            assert_eq!(text, expected);
        }
    }
}
