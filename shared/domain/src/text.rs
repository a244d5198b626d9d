//! Echoes user input in error messages.

/// The maximum number of characters of input that an error message shows.
const EXCERPT_CHARS_MAX: usize = 40;

/// Returns the start of `text`, with control and other invisible characters escaped.
pub fn excerpt(text: &str) -> String {
    const QUOTING: [char; 3] = ['"', '\'', '\\'];
    let start: String = text.chars().take(EXCERPT_CHARS_MAX).collect();
    let mut shown = String::new();
    // `escape_debug` knows which characters are printable, but would also escape quotes.
    for part in start.split_inclusive(QUOTING) {
        let plain = part.trim_end_matches(QUOTING);
        shown.extend(plain.escape_debug());
        shown.push_str(&part[plain.len()..]);
    }
    if start.len() < text.len() {
        shown.push('…');
    }
    shown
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
