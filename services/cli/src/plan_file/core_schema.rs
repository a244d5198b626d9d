//! Resolves unquoted scalars according to the YAML 1.2 core schema
//! (<https://yaml.org/spec/1.2.2/#103-core-schema>).

use serde_json::{Number, Value};

/// Resolves an unquoted scalar, or describes why JSON cannot represent it.
///
/// Hexadecimal and octal values over 64 bits remain strings, as they are usually hashes.
pub fn read(text: &str) -> Result<Value, &'static str> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Ok(Value::Null),
        "true" | "True" | "TRUE" => return Ok(Value::Bool(true)),
        "false" | "False" | "FALSE" => return Ok(Value::Bool(false)),
        ".nan" | ".NaN" | ".NAN" => return Err("not a number (NaN), which JSON cannot represent"),
        _ => {}
    }
    for (prefix, radix) in [("0x", 16), ("0o", 8)] {
        if let Some(digits) = text.strip_prefix(prefix).filter(|digits| are_digits(digits, radix)) {
            let number = u64::from_str_radix(digits, radix).map(Value::from);
            return Ok(number.unwrap_or_else(|_| text.into()));
        }
    }
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if are_digits(unsigned, 10) {
        let number = text.parse::<i64>().map(Value::from).or_else(|_| text.parse().map(u64::into));
        return number.map_err(|_| "an integer larger than 64 bits");
    }
    if matches!(unsigned, ".inf" | ".Inf" | ".INF") || is_decimal(unsigned) {
        let number = text.parse().ok().and_then(Number::from_f64).map(Value::Number);
        return number.ok_or("a number too large for JSON");
    }
    Ok(text.into())
}

fn are_digits(text: &str, radix: u32) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_digit(radix))
}

/// True for `1.5`, `1.`, `.5` and `1e3`, all without a sign.
fn is_decimal(text: &str) -> bool {
    let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let is_number = match number.split_once('.') {
        Some(("", fraction)) => are_digits(fraction, 10),
        Some((whole, "")) => are_digits(whole, 10),
        Some((whole, fraction)) => are_digits(whole, 10) && are_digits(fraction, 10),
        None => are_digits(number, 10),
    };
    is_number && are_digits(exponent.strip_prefix(['-', '+']).unwrap_or(exponent), 10)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::yaml;
    use super::*;

    /// Checks each form through the full YAML parser.
    fn means(forms: &str, expected: &Value) {
        for form in forms.split_whitespace() {
            let read = yaml::read(&format!("a: {form}\nb: [{form}]"), &mut Vec::new());
            assert_eq!(read, Ok(json!({"a": expected, "b": [expected]})), "{form}");
        }
    }

    #[test]
    fn null_and_truth_values_have_three_spellings() {
        means("~ null Null NULL", &json!(null));
        means("true True TRUE", &json!(true));
        means("false False FALSE", &json!(false));
        assert_eq!(yaml::read("a:", &mut Vec::new()), Ok(json!({"a": null})));
    }

    #[test]
    fn integers_are_decimal_octal_or_hexadecimal() {
        means("0 -0 +0 00 0x0 0o0", &json!(0));
        means("31 +31 0031 0x1F 0x1f 0o37", &json!(31));
        means("-7 -007", &json!(-7));
        means("-9223372036854775808", &json!(i64::MIN));
        means("18446744073709551615 0xffffffffffffffff", &json!(u64::MAX));
    }

    #[test]
    fn floats_have_a_point_or_an_exponent() {
        means("1.0 1. +1.0 01.0 1e0 10E-1 0.1e+1", &json!(1.0));
        means("-1.5 -1.5e0 -.15e1 -15e-01", &json!(-1.5));
        means(".5 +.5 0.5 5e-1", &json!(0.5));
    }

    #[test]
    fn all_else_is_text() {
        let texts = "nULL none tRUE yes no on off y n 2026_11 _1 1_000 1_000.5 0b11 -0b1 0B11 \
                     0X1F 0O17 -0x1 +0o7 0x 0xg 0x_1 0o8 . -. +. .e1 1e 1e+ 1e1.5 1.5.1 nan NaN \
                     inf -inf Infinity -Infinity infinity .iNf .Nan +.nan -.nan 1:30 12:30:45 \
                     2026-11-29 2026-11-29T12:00:00Z 1d 5m = << \
                     0xAb5801a7D398351b8bE11C439e05C5B3259aeC9B";
        for text in texts.split_whitespace() {
            means(text, &json!(text));
        }
    }

    #[test]
    fn numbers_that_json_cannot_carry_are_refused() {
        for number in [".nan", ".NaN", ".inf", "-.Inf", "+.INF", "1e400", "18446744073709551616"] {
            let read = yaml::read(&format!("a: {number}"), &mut Vec::new());
            assert!(matches!(read, Err(yaml::YamlError::Values(_))), "{number}: {read:?}");
        }
    }
}
