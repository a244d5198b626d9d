//! Human-readable times, durations, sizes and costs.

pub use standfast_domain::amounts::show_dollars as dollars;
use standfast_domain::time::Time;

use crate::output::OutputStyle;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Formats a duration: `0.1 s`, `40 s`, `12 min`, `1 h 5 min`, `3 d 4 h`.
pub fn span(ms: u64) -> String {
    let two = |large: u64, unit: &str, small: u64, part: &str| match small {
        0 => format!("{large} {unit}"),
        _ => format!("{large} {unit} {small} {part}"),
    };
    match ms {
        0..10_000 => format!("{}.{} s", ms / SECOND, ms % SECOND / 100),
        10_000..MINUTE => format!("{} s", ms / SECOND),
        MINUTE..HOUR => format!("{} min", ms / MINUTE),
        HOUR..DAY => two(ms / HOUR, "h", ms % HOUR / MINUTE, "min"),
        _ => two(ms / DAY, "d", ms % DAY / HOUR, "h"),
    }
}

/// Returns the milliseconds between two timestamps, or `None` if either is invalid.
pub fn between(from: &str, to: &str) -> Option<u64> {
    Some(Time::parse_rfc3339(to)?.since(Time::parse_rfc3339(from)?).0)
}

/// Formats a time as `12 min ago` or `in 5 min` on a terminal, and unchanged otherwise.
pub fn when(time: &str, look: &OutputStyle) -> String {
    let Some(at) = Time::parse_rfc3339(time).filter(|_| look.terminal) else {
        return crate::text::plain(time);
    };
    let (past, ahead) = (look.now.since(at).0, at.since(look.now).0);
    match (past, ahead) {
        (0..SECOND, 0..SECOND) => "now".to_owned(),
        (0, ahead) => format!("in {}", coarse(ahead)),
        (past, _) => format!("{} ago", coarse(past)),
    }
}

/// Formats a time as `14:02:11Z (12 min ago)`, with the date unless it is today.
pub fn when_both(time: &str, look: &OutputStyle) -> String {
    let Some(at) = Time::parse_rfc3339(time).filter(|_| look.terminal) else {
        return crate::text::plain(time);
    };
    let (at, today) = (at.rfc3339(), look.now.rfc3339());
    let (date, clock) = at.split_once('T').unwrap_or((&at, ""));
    let clock = clock.get(..8).unwrap_or(clock);
    let same_day = today.starts_with(date);
    let absolute = if same_day { format!("{clock}Z") } else { format!("{date} {clock}Z") };
    format!("{absolute} ({})", when(time, look))
}

/// Formats a duration in its largest unit only.
fn coarse(ms: u64) -> String {
    match ms {
        0..MINUTE => format!("{} s", ms / SECOND),
        MINUTE..HOUR => format!("{} min", ms / MINUTE),
        HOUR..DAY => format!("{} h", ms / HOUR),
        _ => format!("{} d", ms / DAY),
    }
}

/// Writes a size: `512 B`, `1.8 KiB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    // Integer tenths, so that the value never rounds up to the next unit.
    let (mut tenths, mut unit) = (u128::from(count) * 10 / 1024, 0);
    while tenths >= 10_240 && unit + 1 < UNITS.len() {
        tenths /= 1024;
        unit += 1;
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
}

/// Writes a count with its word: `1 attempt`, `3 attempts`.
pub fn count(number: u64, word: &str) -> String {
    format!("{number} {word}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::{pipe, terminal};

    #[test]
    fn durations_use_the_largest_unit() {
        let cases = [
            (0, "0.0 s"),
            (120, "0.1 s"),
            (9_999, "9.9 s"),
            (40_000, "40 s"),
            (12 * MINUTE + 59_000, "12 min"),
            (HOUR, "1 h"),
            (HOUR + 5 * MINUTE, "1 h 5 min"),
            (3 * DAY + 4 * HOUR, "3 d 4 h"),
        ];
        for (ms, text) in cases {
            assert_eq!(span(ms), text);
        }
    }

    #[test]
    fn times_are_relative_only_on_a_terminal() {
        let time = "2026-11-29T14:02:11.000Z";
        assert_eq!(when(time, &terminal(80)), "12 min ago");
        assert_eq!(when_both(time, &terminal(80)), "14:02:11Z (12 min ago)");
        assert_eq!(when(time, &pipe()), time);
        assert_eq!(when_both(time, &pipe()), time);
        let tomorrow = "2026-11-30T16:20:00.000Z";
        assert_eq!(when_both(tomorrow, &terminal(80)), "2026-11-30 16:20:00Z (in 1 d)");
        assert_eq!(when("2026-11-29T14:14:11.400Z", &terminal(80)), "now");
        assert_eq!(when("soon\u{1b}", &terminal(80)), "soon␛");
    }

    #[test]
    fn sizes_and_money_are_exact_enough() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1_843), "1.7 KiB");
        assert_eq!(bytes(1024 * 1024 - 1), "1023.9 KiB");
        assert_eq!(bytes(u64::MAX), "16383.9 PiB");
        assert_eq!(dollars(0), "$0.00");
        assert_eq!(dollars(1_250_000), "$1.25");
        assert_eq!(dollars(1_200), "$0.0012");
        assert_eq!(count(1, "attempt"), "1 attempt");
        assert_eq!(count(0, "attempt"), "0 attempts");
    }
}
