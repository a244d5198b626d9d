//! The duration parser, and the equivalent pattern for the plan schema.

/// Units in descending order: their length in milliseconds and their names. Months and years are
/// missing because their length varies.
const UNITS: [(u64, &[&str]); 6] = [
    (604_800_000, &["w", "week", "weeks"]),
    (86_400_000, &["d", "day", "days"]),
    (3_600_000, &["h", "hr", "hrs", "hour", "hours"]),
    (60_000, &["m", "min", "mins", "minute", "minutes"]),
    (1_000, &["s", "sec", "secs", "second", "seconds"]),
    (1, &["ms", "millisecond", "milliseconds"]),
];
/// The ISO 8601 units before and after the `T`.
const ISO_DATE: [(u64, &[&str]); 2] = [(604_800_000, &["W"]), (86_400_000, &["D"])];
const ISO_TIME: [(u64, &[&str]); 3] = [(3_600_000, &["H"]), (60_000, &["M"]), (1_000, &["S"])];

/// Parses a duration into milliseconds.
pub(super) fn parse(text: &str) -> Option<u64> {
    let Some(iso) = text.strip_prefix('P') else { return sum(text, &UNITS) };
    match iso.split_once('T') {
        None => sum(iso, &ISO_DATE),
        Some(("", time)) => sum(time, &ISO_TIME),
        Some((date, time)) => sum(date, &ISO_DATE)?.checked_add(sum(time, &ISO_TIME)?),
    }
}

/// Adds up one or more terms whose units are in descending order.
fn sum(mut text: &str, units: &[(u64, &[&str])]) -> Option<u64> {
    let (mut units, mut total) = (units.iter(), 0_u64);
    loop {
        let number = take(&mut text, |c| c.is_ascii_digit() || c == '.');
        let name = take(&mut text, |c| c.is_ascii_alphabetic());
        let (unit, _) = units.find(|(_, names)| spellings(names).any(|it| it == name))?;
        total = total.checked_add(multiply(number, *unit)?)?;
        if text.is_empty() {
            return Some(total);
        }
    }
}

/// Adds the capitalised forms of each name, except of `m`: `1M` may be meant as a month.
fn spellings(names: &[&str]) -> impl Iterator<Item = String> {
    let others = names.iter().filter(|name| **name != "m");
    let capitalised =
        others.clone().filter(|it| it.len() > 1).map(|it| it[..1].to_uppercase() + &it[1..]);
    names
        .iter()
        .map(ToString::to_string)
        .chain(capitalised)
        .chain(others.map(|it| it.to_uppercase()))
}

/// Removes the matching prefix and any spaces after it, and returns the prefix.
fn take<'a>(text: &mut &'a str, matches: fn(char) -> bool) -> &'a str {
    let (token, rest) = text.split_at(text.find(|c| !matches(c)).unwrap_or(text.len()));
    *text = rest.trim_start_matches(' ');
    token
}

/// Multiplies a decimal by a unit, rounding to the nearest millisecond.
fn multiply(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let scaled = fraction.parse::<u128>().ok()?.checked_mul(unit.into())?;
    let rounded = u64::try_from(scaled.checked_add(scale / 2)? / scale).ok()?;
    whole.parse::<u64>().ok()?.checked_mul(unit)?.checked_add(rounded)
}

/// Returns a regular expression for the syntax of durations.
pub(crate) fn pattern() -> String {
    let terms = |units: &[(u64, &[&str])]| -> String {
        let names = units.iter().map(|(_, names)| Vec::from_iter(spellings(names)).join("|"));
        names.map(|names| format!(r"([0-9]+(\.[0-9]+)? *({names}) *)?")).collect()
    };
    let (plain, date, time) = (terms(&UNITS), terms(&ISO_DATE), terms(&ISO_TIME));
    format!("^(?=.)({plain}|P(?=.){date}(T(?=.){time})?)$")
}
