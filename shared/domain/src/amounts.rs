//! Metered amounts such as money, tokens and attempts, stored as integer millionths so that sums
//! are exact.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::Meter;

/// One whole unit, in millionths.
pub const ONE: u64 = 1_000_000;
/// The largest amount. More than a billion of any unit is assumed to be a mistake.
pub const AMOUNT_MAX: u64 = 1_000_000_000 * ONE;

/// Money, in dollars.
pub const USD: &str = "usd";
/// How long attempts ran, in seconds.
pub const SECONDS: &str = "seconds";
/// Attempts that started.
pub const ATTEMPTS: &str = "attempts";
/// Attempts that failed and count against their step's limit.
pub const FAILURES: &str = "failures";
/// How often a step has called the same handler with the same input.
pub const REPEATS: &str = "repeats";
/// Steps that succeeded since the last named checkpoint.
pub const IDLE_STEPS: &str = "idle_steps";

/// Meters that the core counts itself. All others are reported by handlers.
const COUNTED: [&str; 5] = [SECONDS, ATTEMPTS, FAILURES, REPEATS, IDLE_STEPS];

/// Returns true if the core counts the meter, so handlers do not report it.
pub fn is_counted(meter: &str) -> bool {
    COUNTED.contains(&meter)
}

/// Returns an error message if a name differs from a standard meter only in case or separator. It
/// would be taken for a custom meter that nothing reports, and so limit nothing.
pub fn misspelled_meter(name: &str) -> Option<String> {
    let suggestion = name.to_ascii_lowercase().replace('-', "_");
    let is_standard =
        is_counted(&suggestion) || [USD, "tokens", "calls"].contains(&suggestion.as_str());
    (is_standard && suggestion != name)
        .then(|| format!("unknown meter `{name}`; write `{suggestion}`"))
}

/// Amounts by meter, in millionths. A missing meter is zero. Only a worker's report lists zeros,
/// because a meter that it omits is charged its estimate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Amounts(BTreeMap<Meter, u64>);

impl Amounts {
    pub fn of(meter: &str, amount: u64) -> Self {
        let mut amounts = Self::default();
        amounts.set(meter, amount);
        amounts
    }

    /// Returns a meter's amount, or zero if it is absent.
    pub fn get(&self, meter: &str) -> u64 {
        let found = self.0.iter().find(|(name, _)| name.as_str() == meter);
        found.map_or(0, |(_, amount)| *amount)
    }

    pub fn set(&mut self, meter: &str, amount: u64) {
        self.0.retain(|name, _| name.as_str() != meter);
        if amount > 0 {
            self.0.insert(Meter::new(meter).expect("the meter name is valid"), amount);
        }
    }

    /// Records a reported amount, even if it is zero.
    pub fn report(&mut self, meter: Meter, amount: u64) {
        self.0.insert(meter, amount);
    }

    /// Returns these amounts, and those of `assumed` for the meters that they omit.
    pub fn or(&self, assumed: &Self) -> Self {
        let mut all = assumed.0.clone();
        all.extend(self.0.clone());
        all.into_iter().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the amounts.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(meter, amount)| (meter.as_str(), *amount))
    }

    /// Multiplies every amount by `count`, saturating on overflow.
    pub fn times(&self, count: u32) -> Self {
        let each = self.0.iter();
        let all = each.map(|(meter, amount)| (meter.clone(), amount.saturating_mul(count.into())));
        all.collect()
    }

    pub fn add(&mut self, other: &Self) {
        for (meter, amount) in other.iter() {
            self.set(meter, self.get(meter).saturating_add(amount));
        }
    }

    /// Sets each amount to the maximum of itself and the amount in `other`.
    pub fn raise_to(&mut self, other: &Self) {
        for (meter, amount) in other.iter() {
            self.set(meter, self.get(meter).max(amount));
        }
    }

    /// Subtracts `other`, saturating at zero.
    pub fn subtract(&mut self, other: &Self) {
        for (meter, amount) in other.iter() {
            self.set(meter, self.get(meter).saturating_sub(amount));
        }
    }

    /// Splits the micro-dollars from the other meters, which is how events and records store them.
    pub fn split_usd(&self) -> (u64, Self) {
        let mut rest = self.clone();
        rest.set(USD, 0);
        (self.get(USD), rest)
    }

    /// The inverse of [`Self::split_usd`].
    pub fn with_usd(&self, usd_micros: u64) -> Self {
        let mut all = self.clone();
        all.set(USD, usd_micros);
        all
    }
}

impl FromIterator<(Meter, u64)> for Amounts {
    fn from_iter<I: IntoIterator<Item = (Meter, u64)>>(amounts: I) -> Self {
        Self(amounts.into_iter().filter(|(_, amount)| *amount > 0).collect())
    }
}

/// Parses a number, or a string such as `0.12`, into millionths. Finer fractions are rounded up, so
/// that many small costs never add up to zero.
pub fn parse_amount(value: &Value) -> Option<u64> {
    let text = match value {
        Value::String(text) => text.strip_prefix('$').unwrap_or(text).to_owned(),
        // `to_string` formats a float with the fewest digits that round-trip, and no exponent.
        Value::Number(number) => match number.as_f64() {
            Some(float) if !number.is_i64() && !number.is_u64() => float.to_string(),
            Some(_) | None => number.to_string(),
        },
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return None,
    };
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, "0"));
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    if !digits(whole) || !digits(fraction) {
        return None;
    }
    let (kept, finer) = fraction.split_at(fraction.len().min(6));
    let millionths = format!("{kept:0<6}").parse::<u64>().ok()?;
    let up = u64::from(finer.bytes().any(|digit| digit != b'0'));
    let total = whole.parse::<u64>().ok()?.checked_mul(ONE)?.checked_add(millionths + up)?;
    (total <= AMOUNT_MAX).then_some(total)
}

/// Formats millionths as a decimal without trailing zeros.
pub fn show_amount(amount: u64) -> String {
    let (whole, rest) = (amount / ONE, amount % ONE);
    match rest {
        0 => whole.to_string(),
        _ => format!("{whole}.{}", format!("{rest:06}").trim_end_matches('0')),
    }
}

/// Formats micro-dollars as `$1.25`, with more digits for fractions of a cent.
pub fn show_dollars(micros: u64) -> String {
    let digits = format!("{:06}", micros % ONE);
    format!("${}.{:0<2}", micros / ONE, digits.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dollars_are_not_rounded_to_cents() {
        let shown = [0, 1, 35_000, 1_200_000].map(show_dollars);
        assert_eq!(shown, ["$0.00", "$0.000001", "$0.035", "$1.20"]);
    }

    #[test]
    fn amounts_are_exact_and_rounded_up() {
        let cases = [
            (json!("0.12"), 120_000),
            (json!(0.1), 100_000),
            (json!(3), 3 * ONE),
            (json!(1e-7), 1),
            (json!("0.0000010"), 1),
            (json!("0.0000011"), 2),
            (json!(0), 0),
        ];
        for (value, amount) in cases {
            assert_eq!(parse_amount(&value), Some(amount), "{value}");
        }
        for wrong in ["-1", "", ".5", "5.", "1e3", "NaN", "1,5", "+1", "1000000001"] {
            assert_eq!(parse_amount(&json!(wrong)), None, "{wrong}");
        }
        assert_eq!(parse_amount(&json!(-0.5)), None);
    }

    #[test]
    fn amounts_round_trip_through_formatting() {
        for text in ["0", "0.12", "3", "1000000000", "0.000001", "10.5"] {
            assert_eq!(show_amount(parse_amount(&json!(text)).unwrap()), text);
        }
    }

    #[test]
    fn amounts_add_up_and_never_fall_below_zero() {
        let mut sum = Amounts::of(USD, 5);
        sum.add(&Amounts::of("tokens", 7));
        sum.subtract(&Amounts::of(USD, 9));
        assert_eq!(sum, Amounts::of("tokens", 7));
        assert_eq!(sum.with_usd(3).split_usd(), (3, sum));
    }
}
