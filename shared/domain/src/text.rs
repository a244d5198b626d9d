//! Echoes user input in error messages.

use unicode_general_category::GeneralCategory::{EnclosingMark, NonspacingMark, SpacingMark};
use unicode_general_category::get_general_category;

/// The maximum number of characters of input that an error message shows.
const EXCERPT_CHARS_MAX: usize = 40;

/// Returns the start of `text`, with control and other invisible characters escaped.
pub fn excerpt(text: &str) -> String {
    let mut shown = String::new();
    let mut letters = text.chars();
    for letter in letters.by_ref().take(EXCERPT_CHARS_MAX) {
        // `escape_debug` knows which characters are printable, but also escapes these.
        let is_accent = !shown.is_empty()
            && matches!(get_general_category(letter), NonspacingMark | SpacingMark | EnclosingMark);
        if is_accent || matches!(letter, '"' | '\'' | '\\') {
            shown.push(letter);
        } else {
            shown.extend(letter.escape_debug());
        }
    }
    if letters.next().is_some() {
        shown.push('…');
    }
    shown
}

/// Makes text from outside safe for a terminal and a log: control characters, those that
/// change the direction of text, and line ends become visible or spaces.
pub fn plain(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\t' => shown.push(' '),
            '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                shown.extend(c.escape_unicode());
            }
            c if c.is_control() => shown.extend(c.escape_default()),
            c => shown.push(c),
        }
    }
    shown.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invisible_characters_are_escaped() {
        for text in ["张三", "müller", "हिन्दी", r#"it's "a\b""#] {
            assert_eq!(excerpt(text), text);
        }
        assert_eq!(excerpt("a\n\u{1b}\u{202e}\u{200b}"), r"a\n\u{1b}\u{202e}\u{200b}");
    }
}
