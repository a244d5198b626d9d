//! The `Retry-After` header (RFC 9110, section 10.2.3).

use std::time::{Duration, SystemTime};

use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

/// The longest delay that a server can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the requested delay. A date is compared with the response's `Date`, or else with `now`.
pub fn read_retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let date = |text: &str| OffsetDateTime::parse(text, &Rfc2822).ok();
    let pause = match text.parse::<u64>() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let their_now = headers.get(DATE).and_then(|value| date(value.to_str().ok()?));
            let now = their_now.unwrap_or_else(|| OffsetDateTime::from(now));
            Duration::try_from(date(text)? - now).unwrap_or_default()
        }
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pause(list: &[(reqwest::header::HeaderName, &str)]) -> Option<Duration> {
        let own = |(name, value): &(reqwest::header::HeaderName, &str)| {
            (name.clone(), value.parse().unwrap())
        };
        read_retry_after(&list.iter().map(own).collect(), SystemTime::UNIX_EPOCH)
    }

    #[test]
    fn a_pause_is_seconds_or_a_date() {
        let date = "Thu, 01 Jan 1970 00:01:30 GMT";
        assert_eq!(pause(&[(RETRY_AFTER, "120")]), Some(Duration::from_secs(120)));
        assert_eq!(pause(&[(RETRY_AFTER, date)]), Some(Duration::from_secs(90)));
        let theirs = [(RETRY_AFTER, date), (DATE, "Thu, 01 Jan 1970 00:01:00 GMT")];
        assert_eq!(pause(&theirs), Some(Duration::from_secs(30)));
        let past = [(RETRY_AFTER, date), (DATE, "Thu, 01 Jan 1970 00:02:00 GMT")];
        assert_eq!(pause(&past), Some(Duration::ZERO));
        assert_eq!(pause(&[(RETRY_AFTER, "99999999999")]), Some(RETRY_AFTER_MAX));
        assert_eq!(pause(&[(RETRY_AFTER, "soon")]), None);
        assert_eq!(pause(&[]), None);
    }
}
