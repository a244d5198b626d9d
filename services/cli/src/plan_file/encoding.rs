//! Decodes a file as UTF-8, or as UTF-16, which PowerShell writes.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Returns the text without its byte order mark, or a description of the encoding error.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    // Without a byte order mark, YAML detects UTF-16 from the first character, which is ASCII.
    let (encoding, start) = Encoding::for_bom(bytes).unwrap_or(match bytes {
        [1..=0x7f, 0, ..] => (UTF_16LE, 0),
        [0, 1..=0x7f, ..] => (UTF_16BE, 0),
        _ => (UTF_8, 0),
    });
    let (text, is_invalid) = encoding.decode_without_bom_handling(&bytes[start..]);
    if is_invalid {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        let line = valid.matches('\n').count() + 1;
        return Err(format!("is not valid {} at line {line}; save it as UTF-8", encoding.name()));
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in
            [&b"\xc3\xbc"[..], b"\xef\xbb\xbf\xc3\xbc", b"\xff\xfe\xfc\0", b"\xfe\xff\0\xfc"]
        {
            assert_eq!(decode(bytes).unwrap(), "ü");
        }
        for bytes in [&b"\xfc"[..], b"\xff\xfe\xfc", b"\xfe\xff\xd8\0"] {
            assert!(decode(bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn utf16_is_detected_without_a_byte_order_mark() {
        for bytes in [b"a\0\xfc\0", b"\0a\0\xfc"] {
            assert_eq!(decode(bytes).unwrap(), "aü");
        }
    }

    #[test]
    fn an_error_names_the_line() {
        assert_eq!(
            decode(b"a\n\xfc").unwrap_err(),
            "is not valid UTF-8 at line 2; save it as UTF-8"
        );
    }
}
