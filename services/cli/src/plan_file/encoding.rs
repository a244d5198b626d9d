//! Decodes a file as UTF-8, or as its byte order mark says: PowerShell writes UTF-16.

/// Returns the text without its byte order mark, or a description of the encoding error.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    // Neither YAML nor JSON allows NUL, which is what UTF-16 without a mark decodes to.
    let is_invalid = |it: char| it == '\0' || has_errors && it == char::REPLACEMENT_CHARACTER;
    let Some((valid, _)) = text.split_once(is_invalid) else { return Ok(text.into_owned()) };
    let line = valid.matches('\n').count() + 1;
    Err(format!("is not valid {} at line {line}; save it as UTF-8", encoding.name()))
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
    }

    #[test]
    fn an_error_names_the_encoding_and_the_line() {
        for (bytes, expected) in [
            (&b"a\n\xfc"[..], "UTF-8 at line 2"),
            (b"a\0b\0", "UTF-8 at line 1"),
            (b"\0a\0b", "UTF-8 at line 1"),
            (b"\xff\xfe\xfc", "UTF-16LE at line 1"),
            (b"\xfe\xff\xd8\0", "UTF-16BE at line 1"),
        ] {
            assert_eq!(decode(bytes), Err(format!("is not valid {expected}; save it as UTF-8")));
        }
    }
}
