//! Finds and masks the tokens of callback URLs in text. A token lets its reader complete a wait.

use std::collections::BTreeSet;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use standfast_domain::ids::TaskId;
use standfast_domain::masking::MASK;
use standfast_domain::rules::CallbackId;

/// Starts the token in a callback URL.
pub const CALLBACK_PREFIX: &str = "sfc_";
/// Longer than either part of a token. It keeps the search linear.
const PART_BYTES_MAX: usize = 256;

/// Returns the task of each token, and the bytes of its signature.
fn tokens(text: &str) -> impl Iterator<Item = (TaskId, Range<usize>)> {
    let word_at = |start: usize| {
        let is_base64 = |it: &u8| it.is_ascii_alphanumeric() || b"-_".contains(it);
        start..start + text[start..].bytes().take(PART_BYTES_MAX).take_while(is_base64).count()
    };
    text.match_indices(CALLBACK_PREFIX).filter_map(move |(at, _)| {
        let content = word_at(at + CALLBACK_PREFIX.len());
        let signature = text[content.end..].starts_with('.').then(|| word_at(content.end + 1))?;
        let json = URL_SAFE_NO_PAD.decode(&text[content]).ok()?;
        Some((serde_json::from_slice::<CallbackId>(&json).ok()?.task, signature))
    })
}

/// Returns the tasks whose callback URLs are in a string.
pub fn tasks_in(text: &str) -> BTreeSet<TaskId> {
    tokens(text).map(|(task, _)| task).collect()
}

pub fn has_masked(text: &str) -> bool {
    tokens(text).any(|(_, signature)| text[signature.start..].starts_with(MASK))
}

/// Masks the URLs of these tasks. JSON stays valid.
pub fn mask(text: &str, tasks: &BTreeSet<TaskId>) -> String {
    let (mut masked, mut copied) = (String::new(), 0);
    for (task, signature) in tokens(text) {
        if tasks.contains(&task) && !signature.is_empty() && signature.start >= copied {
            masked.extend([&text[copied..signature.start], MASK]);
            copied = signature.end;
        }
    }
    masked + &text[copied..]
}
