//! Parses a submission's `traceparent` according to W3C Trace Context
//! (<https://www.w3.org/TR/trace-context/#traceparent-header>).

/// The only version that Standfast and the consumers of the header support.
const VERSION: &str = "00";
/// The version that the standard forbids.
const VERSION_INVALID: &str = "ff";

/// Parses a `traceparent`. Returns `None` if it is malformed, so that a new trace starts.
///
/// A later version may have more fields. Only the first four are read. They are propagated as
/// version `00`, with the only flag that is sure to keep its meaning: `sampled`.
pub(crate) fn read(text: &str) -> Option<String> {
    let mut fields = text.splitn(5, '-');
    let version = digits(fields.next()?, 2).filter(|version| *version != VERSION_INVALID)?;
    let trace = id(fields.next()?, 32)?;
    let parent = id(fields.next()?, 16)?;
    let flags = digits(fields.next()?, 2)?;
    if version == VERSION {
        return fields.next().is_none().then(|| text.to_owned());
    }
    let sampled = u8::from_str_radix(flags, 16).ok()? & 1;
    Some(format!("{VERSION}-{trace}-{parent}-{sampled:02x}"))
}

/// Returns `text` if it consists of exactly `count` lowercase hex digits.
fn digits(text: &str, count: usize) -> Option<&str> {
    let right = text.len() == count && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    right.then_some(text)
}

/// Returns `text` if it is a valid ID. An all-zero ID is invalid.
fn id(text: &str, count: usize) -> Option<&str> {
    digits(text, count).filter(|digits| digits.bytes().any(|digit| digit != b'0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const PARENT: &str = "b7ad6b7169203331";

    #[test]
    fn the_supported_version_is_unchanged() {
        for flags in ["00", "01", "03"] {
            let text = format!("00-{TRACE}-{PARENT}-{flags}");
            assert_eq!(read(&text), Some(text));
        }
    }

    #[test]
    fn a_later_version_keeps_its_first_four_fields() {
        let known = format!("00-{TRACE}-{PARENT}-01");
        for (version, end) in [("01", "01"), ("cc", "01-what-COMES-later"), ("fe", "ff-")] {
            let text = format!("{version}-{TRACE}-{PARENT}-{end}");
            assert_eq!(read(&text).as_ref(), Some(&known), "{text}");
        }
        assert_eq!(read(&format!("cc-{TRACE}-{PARENT}-01.more")), None);
    }

    #[test]
    fn a_malformed_traceparent_is_ignored() {
        let (zeros, right) = ("0".repeat(32), format!("00-{TRACE}-{PARENT}-01"));
        for wrong in [
            "",
            "00",
            &format!("00-{zeros}-{PARENT}-01"),
            &format!("00-{TRACE}-{}-01", &zeros[..16]),
            &format!("01-{zeros}-{PARENT}-01"),
            &format!("ff-{TRACE}-{PARENT}-01"),
            &right.to_uppercase(),
            &right.replace("-b7", "b7-"),
            &right.replace("-01", "-0\0"),
            &format!("{right}-00"),
            &format!("{right}-"),
        ] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
    }
}
