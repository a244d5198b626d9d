//! Computes the slots of a cron expression or an interval.
//!
//! Time zones come from the database that is compiled in, so all schedulers of one release agree.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use serde::{Deserialize, Serialize};

use crate::text::excerpt;
use crate::time::{Span, Time};

/// How a schedule repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Recurrence {
    /// At the local times that match a cron expression.
    Cron(String),
    /// At the multiples of an interval since 1970-01-01T00:00Z.
    Every(Span),
}

/// When a schedule runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// How it repeats.
    pub recurrence: Recurrence,
    /// The name of an IANA time zone.
    pub timezone: String,
}

/// A parsed [`Timing`].
pub struct Calendar {
    rule: Rule,
    zone: TimeZone,
}

enum Rule {
    Cron(Box<Cron>),
    Every(i64),
}

impl Timing {
    /// Parses it. An error names the field, and says what was expected.
    pub fn calendar(&self) -> Result<Calendar, (&'static str, String)> {
        let zone = TimeZoneDatabase::bundled().get(&self.timezone).map_err(|_| {
            let found = excerpt(&self.timezone);
            (
                "timezone",
                format!("expected an IANA time zone such as `Europe/Berlin`, found `{found}`"),
            )
        })?;
        let rule = match &self.recurrence {
            Recurrence::Every(interval) => {
                Rule::Every(i64::try_from(interval.0).unwrap_or(i64::MAX).max(1))
            }
            Recurrence::Cron(text) => Rule::Cron(Box::new(parse(text).map_err(|it| ("cron", it))?)),
        };
        Ok(Calendar { rule, zone })
    }
}

fn parse(text: &str) -> Result<Cron, String> {
    let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed);
    // As in Vixie cron, a list of hours is a set of fixed times when the clocks change.
    let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).sloppy_ranges(true).build();
    parser.parse(&unwrap_ranges(&abbreviate(text))).map_err(|error| {
        format!(
            "expected a cron expression such as `30 3 * * MON-FRI` (minute, hour, day, month, \
             weekday), found `{}`: {error}",
            excerpt(text)
        )
    })
}

/// Shortens full names, such as `Monday`, to the three letters of cron.
fn abbreviate(text: &str) -> String {
    let names = "MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY JANUARY FEBRUARY MARCH \
                 APRIL JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
    if text.trim_start().starts_with('@') {
        return text.to_owned();
    }
    names.split(' ').fold(text.to_uppercase(), |text, name| text.replace(name, &name[..3]))
}

/// Spells out the ranges that pass the end of their field, such as `FRI-MON` and `22-2`.
fn unwrap_ranges(text: &str) -> String {
    let fields = text.split_whitespace().rev().enumerate().map(|(index, field)| {
        let parts = field.split(',').map(|part| {
            FIELDS.get(index).and_then(|it| it.wrapped(part)).unwrap_or_else(|| part.to_owned())
        });
        Vec::from_iter(parts).join(",")
    });
    Vec::from_iter(Vec::from_iter(fields).into_iter().rev()).join(" ")
}

/// A field of a cron expression.
struct Field {
    unit: &'static str,
    first: usize,
    count: usize,
    names: &'static str,
}

/// The fields from last to first, because the seconds are optional.
const FIELDS: [Field; 6] = [
    Field { unit: "weekday", first: 0, count: 7, names: "SUN MON TUE WED THU FRI SAT" },
    Field {
        unit: "month",
        first: 1,
        count: 12,
        names: "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC",
    },
    Field { unit: "day", first: 1, count: 31, names: "" },
    Field { unit: "hour", first: 0, count: 24, names: "" },
    Field { unit: "minute", first: 0, count: 60, names: "" },
    Field { unit: "second", first: 0, count: 60, names: "" },
];

impl Field {
    fn wrapped(&self, part: &str) -> Option<String> {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (from, to) = range.split_once('-')?;
        let offset = |text: &str| {
            let named = self.names.split_whitespace().position(|name| name == text);
            named.or_else(|| text.parse::<usize>().ok()?.checked_sub(self.first))
        };
        let (from, to, step) = (offset(from)?, offset(to)?, step.parse().ok()?);
        (to < from && from < self.count && step > 0).then(|| {
            let offsets = (from..=to + self.count).step_by(step);
            Vec::from_iter(offsets.map(|it| (it % self.count + self.first).to_string())).join(",")
        })
    }
}

impl Timing {
    /// Names the steps that look like an interval, but start again at the end of their field.
    pub fn warnings(&self) -> Vec<String> {
        let Recurrence::Cron(text) = &self.recurrence else { return Vec::new() };
        let uneven = text.split_whitespace().rev().zip(&FIELDS).filter_map(|(text, field)| {
            let (range, step) = text.split_once('/')?;
            let (step, Field { unit, count, .. }) = (step.parse::<usize>().ok()?, field);
            (step > *count || (!range.contains('-') && count.checked_rem(step)? > 0)).then(|| {
                format!(
                    "`{text}` does not run every {step} {unit}s, because the count restarts after \
                     the last {unit}; use `every` for a fixed interval"
                )
            })
        });
        uneven.collect()
    }
}

impl Calendar {
    /// Returns the first slot after a time.
    pub fn after(&self, time: Time) -> Option<Time> {
        match &self.rule {
            Rule::Every(interval) => Some(Time((time.0.div_euclid(*interval) + 1) * interval)),
            Rule::Cron(cron) => {
                let from = self.local(time.0.div_euclid(1_000))?;
                cron.find_next_occurrence(&from, false).ok().as_ref().map(instant)
            }
        }
    }

    /// Returns the last slot before a time.
    pub fn before(&self, time: Time) -> Option<Time> {
        match &self.rule {
            Rule::Every(interval) => Some(Time((time.0 - 1).div_euclid(*interval) * interval)),
            Rule::Cron(cron) => {
                let from = self.local((time.0 + 999).div_euclid(1_000))?;
                cron.find_previous_occurrence(&from, false).ok().as_ref().map(instant)
            }
        }
    }

    /// Lists the slots after a time.
    pub fn slots_after(&self, time: Time) -> impl Iterator<Item = Time> {
        std::iter::successors(self.after(time), |slot| self.after(*slot))
    }

    /// Parses a time. A date, or a time without an offset, is in the schedule's time zone.
    pub fn parse_time(&self, text: &str) -> Option<Time> {
        if let Ok(time) = text.parse::<Timestamp>() {
            return Some(Time(time.as_millisecond()));
        }
        let local = text.parse::<jiff::civil::DateTime>().ok();
        let local = local.and_then(|it| self.zone.to_timestamp(it).ok());
        local.map(|it| Time(it.as_millisecond())).or_else(|| Time::parse(text))
    }

    /// Formats a time as RFC 3339, with the offset of the time zone.
    pub fn format(&self, time: Time) -> String {
        let local = self.local(time.0.div_euclid(1_000));
        local.map_or_else(|| time.rfc3339(), |it| it.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string())
    }

    fn local(&self, seconds: i64) -> Option<ZonedDateTime> {
        Some(ZonedDateTime::new(Timestamp::from_second(seconds).ok()?, self.zone.clone()))
    }
}

fn instant(local: &ZonedDateTime) -> Time {
    Time(local.timestamp().as_millisecond())
}
