//! Sanitizes, measures and wraps untrusted text for a terminal.
//!
//! Escape codes in goals, errors or logs could move the cursor or hide output, so control
//! characters are replaced with visible symbols.

use unicode_width::UnicodeWidthStr;

/// Marks truncated text.
const CUT: char = '…';

/// Returns one line, with control characters and line breaks made visible.
///
/// Emoji, Persian and Indic scripts need zero-width joiners. After ASCII, a joiner could only
/// disguise one name as another, so it is made visible there.
pub fn plain(text: &str) -> String {
    sanitize(text, |previous, letter| {
        matches!(letter, '\u{200c}' | '\u{200d}')
            && !previous.is_ascii()
            && picture(previous).is_none()
    })
}

/// Replaces invisible characters, unless `keep` accepts one given the previous output character.
fn sanitize(text: &str, keep: impl Fn(char, char) -> bool) -> String {
    let shown = text.chars().scan(' ', |previous, letter| {
        *previous = picture(letter).filter(|_| !keep(*previous, letter)).unwrap_or(letter);
        Some(*previous)
    });
    shown.collect()
}

/// Writes JSON on one line. Invisible characters are escaped, so that the value stays exact.
pub fn json(value: &serde_json::Value) -> String {
    let mut text = String::new();
    for letter in value.to_string().chars() {
        match picture(letter) {
            Some(_) => text.extend(
                letter.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")),
            ),
            None => text.push(letter),
        }
    }
    text
}

/// Sanitizes a log, keeping line feeds, tabs and the invisible characters of ordinary writing.
pub fn plain_lines(text: &str) -> String {
    sanitize(&text.replace("\r\n", "\n"), |previous, letter| match letter {
        '\n' | '\t' | '\u{200b}'..='\u{200f}' | '\u{2060}' => true,
        // Regional flags are a black flag followed by tag characters.
        '\u{e0020}'..='\u{e007f}' => matches!(previous, '🏴' | '\u{e0020}'..='\u{e007e}'),
        _ => false,
    })
}

/// Returns a visible replacement for a control or invisible character. This includes bidirectional
/// marks, which can disguise one command as another.
fn picture(letter: char) -> Option<char> {
    match letter {
        '\u{00}'..='\u{1f}' => char::from_u32(0x2400 + u32::from(letter)),
        '\u{7f}' => Some('␡'),
        '\u{80}'..='\u{9f}' => Some('\u{fffd}'),
        '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' => {
            Some('\u{fffd}')
        }
        '\u{feff}' | '\u{e0000}'..='\u{e007f}' => Some('\u{fffd}'),
        _ => None,
    }
}

/// Returns the width of sanitized text in terminal columns.
pub fn width(text: &str) -> usize {
    text.width()
}

/// Truncates text to a width, ending with an ellipsis. Combining marks stay with their letter.
pub fn fit(text: &str, width_max: usize) -> String {
    if width(text) <= width_max {
        return text.to_owned();
    }
    let ends: Vec<usize> = text.char_indices().map(|(at, _)| at).collect();
    let fitting = ends.partition_point(|&end| width(&text[..end]) < width_max);
    ends[..fitting].last().map_or_else(String::new, |&end| format!("{}{CUT}", &text[..end]))
}

/// Pads or truncates text to a width.
pub fn pad(text: &str, to: usize) -> String {
    let mut padded = fit(text, to);
    padded.extend(std::iter::repeat_n(' ', to.saturating_sub(width(&padded))));
    padded
}

/// Wraps at spaces and indents continuation lines. Long words, such as IDs, are not split.
pub fn wrap(line: &str, width_max: usize, indent: usize) -> Vec<String> {
    if width(line) <= width_max || width_max <= indent {
        return vec![line.to_owned()];
    }
    let mut lines: Vec<String> = Vec::new();
    let mut current = String::new();
    for word in line.split_inclusive(' ') {
        let full = width(&current) + width(word.trim_end()) > width_max;
        if full && !current.trim().is_empty() {
            lines.push(current.trim_end().to_owned());
            current = " ".repeat(indent);
        }
        current.push_str(word);
    }
    lines.push(current.trim_end().to_owned());
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_shown_and_not_obeyed() {
        assert_eq!(plain("a\u{1b}[31mb\r\n\u{7}\u{9b}2J\u{7f}"), "a␛[31mb␍␊␇\u{fffd}2J␡");
        assert_eq!(plain("rm \u{202e}txt.exe"), "rm \u{fffd}txt.exe");
        assert_eq!(plain("über 日本 ✓"), "über 日本 ✓");
    }

    #[test]
    fn logs_keep_their_lines_and_nothing_else() {
        assert_eq!(plain_lines("a\r\nb\tc\rd\u{1b}c\n"), "a\nb\tc␍d␛c\n");
    }

    #[test]
    fn joiners_are_kept_where_writing_needs_them() {
        for text in ["👩\u{200d}💻", "می\u{200c}خواهم", "क्\u{200d}ष"] {
            assert_eq!([plain(text), plain_lines(text)], [text, text]);
        }
        let log = "\u{200f}a\u{200d}🏴\u{e0067}\u{e0062}\u{e007f}";
        assert_eq!(plain_lines(log), log);
        assert_eq!(plain_lines("a\u{202e}\u{e0067}"), "a\u{fffd}\u{fffd}");
        assert_eq!(plain("ad\u{200d}min"), "ad\u{fffd}min");
        assert_eq!(width("👩\u{200d}💻✅"), 4);
    }

    #[test]
    fn width_counts_columns() {
        for (text, columns) in [("abc", 3), ("über", 4), ("u\u{308}", 1), ("日本", 4), ("✓", 1)]
        {
            assert_eq!(width(text), columns, "{text}");
        }
    }

    #[test]
    fn a_cut_text_fits_and_says_so() {
        for text in ["release-notes", "日本語のゴール", "u\u{308}u\u{308}u\u{308}u\u{308}"] {
            for width_max in 0..10 {
                let fitted = fit(text, width_max);
                assert!(width(&fitted) <= width_max, "{fitted} in {width_max}");
                assert!(fitted == text || fitted.ends_with(CUT) || width_max == 0);
            }
        }
        assert_eq!(fit("日本語", 4), "日…");
        assert_eq!(pad("日本", 5), "日本 ");
        assert_eq!(pad("abcdef", 4), "abc…");
    }

    #[test]
    fn long_lines_break_between_words() {
        assert_eq!(wrap("2 Why one two three", 13, 6), ["2 Why one two", "      three"]);
        assert_eq!(wrap("a verylongword b", 6, 2), ["a", "  verylongword", "  b"]);
        assert_eq!(wrap("short", 80, 12), ["short"]);
    }
}
