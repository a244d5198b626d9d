//! Timestamps and durations in milliseconds, with overflow-safe arithmetic.

pub(crate) mod duration;

use std::fmt;

use serde::{Deserialize, Serialize};

/// The longest timer, retention and deadline: ten years of 366 days.
pub const SPAN_MAX: Span = Span::from_secs(10 * 366 * 24 * 60 * 60);

/// Duration units in descending order, with their lengths in milliseconds.
const UNITS: [(u64, &str); 5] =
    [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];

/// A timestamp in milliseconds since 1970-01-01T00:00:00Z, by the store's clock. It serializes as a
/// named newtype, so that a custom serializer can recognise and format timestamps.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time(pub i64);

impl Time {
    /// Adds a duration, saturating on overflow.
    pub fn after(self, span: Span) -> Self {
        Self(self.0.saturating_add_unsigned(span.0))
    }

    /// Returns the duration since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Span {
        Span(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }

    /// Formats the time as RFC 3339 in UTC, with milliseconds.
    pub fn rfc3339(self) -> String {
        let nanos = i128::from(self.0) * 1_000_000;
        let Ok(at) = time::OffsetDateTime::from_unix_timestamp_nanos(nanos) else {
            return format!("{} ms", self.0);
        };
        format!(
            "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.{:03}Z",
            at.year(),
            u8::from(at.month()),
            at.day(),
            at.hour(),
            at.minute(),
            at.second(),
            at.millisecond()
        )
    }

    /// Parses a time from user input: RFC 3339 with optional seconds, or a date, which means
    /// midnight UTC. A time of day needs an offset, because the user's time zone is unknown.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_at_checked("2026-01-01T00:00".len()) {
            None => Self::parse_rfc3339(&format!("{text}T00:00:00Z")),
            Some((_, rest)) if rest.starts_with(':') => Self::parse_rfc3339(text),
            Some((minute, offset)) => Self::parse_rfc3339(&format!("{minute}:00{offset}")),
        }
    }

    /// Parses RFC 3339 with any offset, such as `2026-11-29T16:20:00+01:00`.
    pub fn parse_rfc3339(text: &str) -> Option<Self> {
        let format = &time::format_description::well_known::Rfc3339;
        let at = time::OffsetDateTime::parse(text, format).ok()?;
        i64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok().map(Self)
    }
}

/// A duration in milliseconds. Like [`Time`], it serializes as a named newtype.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Span(pub u64);

impl Span {
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000))
    }

    /// Converts to a standard `Duration`.
    pub const fn to_std(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0)
    }

    /// Parses a duration such as `30s`, `1h 30m`, `1.5h`, `5 minutes`, `1w` or `PT5M`, of at most
    /// [`SPAN_MAX`]. Units must be in descending order.
    pub fn parse(text: &str) -> Option<Self> {
        duration::parse(text).map(Self).filter(|span| *span <= SPAN_MAX)
    }
}

impl fmt::Display for Span {
    /// Formats the exact duration in the syntax of [`Span::parse`], omitting units that are zero.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        for (unit, name) in UNITS {
            if rest / unit > 0 {
                write!(f, "{}{name}", rest / unit)?;
                rest %= unit;
            }
        }
        if self.0 == 0 { f.write_str("0s") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip_and_invalid_ones_are_rejected() {
        for (text, millis) in [
            ("0s", 0),
            ("250ms", 250),
            ("30s", 30_000),
            ("1h30m", 5_400_000),
            ("3660d", SPAN_MAX.0),
        ] {
            assert_eq!(Span::parse(text), Some(Span(millis)), "{text}");
            assert_eq!(Span(millis).to_string(), text);
        }
        for text in
            ["", "10", "-1s", "1.s", "s", "1x", "30m1h", "1s1s", "3661d", "18446744073709551615ms"]
        {
            assert_eq!(Span::parse(text), None, "{text}");
        }
    }

    #[test]
    fn seconds_and_the_time_of_day_are_optional() {
        for text in ["2026-01-01", "2026-01-01T00:00Z", "2026-01-01 01:00+01:00"] {
            assert_eq!(Time::parse(text), Some(Time(1_767_225_600_000)), "{text}");
        }
        for text in ["", "2026-01", "2026-02-30", "2026-01-01T00:00", "2026-01-01T00:0é"] {
            assert_eq!(Time::parse(text), None, "{text}");
        }
    }

    #[test]
    fn times_parse_and_format_as_rfc_3339() {
        let at = Time::parse_rfc3339("2026-11-29T16:20:00.5+14:00").unwrap();
        assert_eq!(at.rfc3339(), "2026-11-29T02:20:00.500Z");
        let leap = Time::parse_rfc3339("2016-12-31T23:59:60Z");
        assert_eq!(leap.map(Time::rfc3339).as_deref(), Some("2016-12-31T23:59:59.999Z"));
        for text in ["2026-11-29", "tomorrow", "10000-01-01T00:00:00Z", "+10000-01-01T00:00:00Z"] {
            assert_eq!(Time::parse_rfc3339(text), None, "{text}");
        }
        assert_eq!(Time(i64::MAX).after(Span(5)), Time(i64::MAX));
    }
}
