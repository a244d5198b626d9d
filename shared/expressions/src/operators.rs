//! Arithmetic, comparison and membership. Arithmetic does not mix types; comparison puts all
//! numbers on one line, exactly.

use std::cmp::Ordering;

use crate::ExpressionError;
use crate::ast::BinaryOperator;
use crate::cost::CostMeter;
use crate::value::{ExprList, ExprMap, ExprValue};

/// 2^63 and 2^64, exactly: the first doubles beyond `i64` and `u64`.
const I64_END: f64 = 9_223_372_036_854_775_808.0;
const U64_END: f64 = 18_446_744_073_709_551_616.0;

pub(crate) fn binary<'a>(
    operator: BinaryOperator,
    left: ExprValue<'a>,
    right: ExprValue<'a>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    match operator {
        BinaryOperator::Add => add(left, right, meter),
        BinaryOperator::Subtract
        | BinaryOperator::Multiply
        | BinaryOperator::Divide
        | BinaryOperator::Remainder => arithmetic(operator, &left, &right),
        BinaryOperator::Equal => Ok(ExprValue::Bool(equal(&left, &right, meter)?)),
        BinaryOperator::NotEqual => Ok(ExprValue::Bool(!equal(&left, &right, meter)?)),
        BinaryOperator::Less => compared(operator, &left, &right, meter, Ordering::is_lt),
        BinaryOperator::LessOrEqual => compared(operator, &left, &right, meter, Ordering::is_le),
        BinaryOperator::Greater => compared(operator, &left, &right, meter, Ordering::is_gt),
        BinaryOperator::GreaterOrEqual => compared(operator, &left, &right, meter, Ordering::is_ge),
        BinaryOperator::In => contains(&left, &right, meter).map(ExprValue::Bool),
    }
}

pub(crate) fn negate(operand: ExprValue<'_>) -> Result<ExprValue<'_>, ExpressionError> {
    match operand {
        ExprValue::Int(value) => match value.checked_neg() {
            Some(value) => Ok(ExprValue::Int(value)),
            None => Err(ExpressionError::new(format!("-({value}) overflows int"))),
        },
        ExprValue::Double(value) => Ok(ExprValue::Double(-value)),
        other => {
            Err(ExpressionError::new(format!("- expects a number, found {}", other.type_name())))
        }
    }
}

/// A double, or a fault if it is infinite or no number.
pub(crate) fn finite<'a>(value: f64, of: &str) -> Result<ExprValue<'a>, ExpressionError> {
    if value.is_finite() {
        return Ok(ExprValue::Double(value));
    }
    Err(ExpressionError::new(format!("the result of {of} is not a finite number")))
}

fn add<'a>(
    left: ExprValue<'a>,
    right: ExprValue<'a>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    match (&left, &right) {
        (ExprValue::Text(left), ExprValue::Text(right)) => {
            meter.charge_bytes(left.len() + right.len())?;
            Ok(ExprValue::text(format!("{}{}", &**left, &**right)))
        }
        (ExprValue::List(left), ExprValue::List(right)) => {
            meter.charge((left.len() + right.len()) as u64)?;
            Ok(ExprValue::list(left.iter().chain(right.iter()).collect()))
        }
        _ => arithmetic(BinaryOperator::Add, &left, &right),
    }
}

fn arithmetic<'a>(
    operator: BinaryOperator,
    left: &ExprValue<'_>,
    right: &ExprValue<'_>,
) -> Result<ExprValue<'a>, ExpressionError> {
    let sign = operator.symbol();
    let zero = matches!(right, ExprValue::Int(0) | ExprValue::UInt(0));
    let by_zero = zero && matches!(operator, BinaryOperator::Divide | BinaryOperator::Remainder);
    match (left, right) {
        (ExprValue::Int(_), ExprValue::Int(_)) | (ExprValue::UInt(_), ExprValue::UInt(_))
            if by_zero =>
        {
            Err(ExpressionError::new(format!("{sign} by zero")))
        }
        (ExprValue::Int(left), ExprValue::Int(right)) => match int(operator, *left, *right) {
            Some(value) => Ok(ExprValue::Int(value)),
            None => Err(ExpressionError::new(format!("{left} {sign} {right} overflows int"))),
        },
        (ExprValue::UInt(left), ExprValue::UInt(right)) => match uint(operator, *left, *right) {
            Some(value) => Ok(ExprValue::UInt(value)),
            None => Err(ExpressionError::new(format!("{left} {sign} {right} overflows uint"))),
        },
        (ExprValue::Double(left), ExprValue::Double(right)) => {
            match double(operator, *left, *right) {
                Some(value) => finite(value, sign),
                None => Err(ExpressionError::new(format!("{sign} is not defined for double"))),
            }
        }
        _ => Err(mismatch(operator, left, right)),
    }
}

fn int(operator: BinaryOperator, left: i64, right: i64) -> Option<i64> {
    match operator {
        BinaryOperator::Add => left.checked_add(right),
        BinaryOperator::Subtract => left.checked_sub(right),
        BinaryOperator::Multiply => left.checked_mul(right),
        BinaryOperator::Divide => left.checked_div(right),
        BinaryOperator::Remainder => left.checked_rem(right),
        _ => None,
    }
}

fn uint(operator: BinaryOperator, left: u64, right: u64) -> Option<u64> {
    match operator {
        BinaryOperator::Add => left.checked_add(right),
        BinaryOperator::Subtract => left.checked_sub(right),
        BinaryOperator::Multiply => left.checked_mul(right),
        BinaryOperator::Divide => left.checked_div(right),
        BinaryOperator::Remainder => left.checked_rem(right),
        _ => None,
    }
}

fn double(operator: BinaryOperator, left: f64, right: f64) -> Option<f64> {
    match operator {
        BinaryOperator::Add => Some(left + right),
        BinaryOperator::Subtract => Some(left - right),
        BinaryOperator::Multiply => Some(left * right),
        BinaryOperator::Divide => Some(left / right),
        _ => None,
    }
}

fn mismatch(
    operator: BinaryOperator,
    left: &ExprValue<'_>,
    right: &ExprValue<'_>,
) -> ExpressionError {
    let (sign, left, right) = (operator.symbol(), left.type_name(), right.type_name());
    let number = |name: &str| matches!(name, "int" | "uint" | "double");
    let advice = if left != right && number(left) && number(right) {
        ", convert one with int(), uint() or double()"
    } else if left != right && operator == BinaryOperator::Add {
        ", convert one with string()"
    } else {
        ""
    };
    ExpressionError::new(format!("{left} {sign} {right} is not defined{advice}"))
}

fn compared<'a>(
    operator: BinaryOperator,
    left: &ExprValue<'_>,
    right: &ExprValue<'_>,
    meter: &mut CostMeter,
    holds: fn(Ordering) -> bool,
) -> Result<ExprValue<'a>, ExpressionError> {
    let order = match (left, right) {
        (ExprValue::Text(left), ExprValue::Text(right)) => {
            meter.charge_bytes(left.len().min(right.len()))?;
            Some(left.cmp(right))
        }
        (ExprValue::Bool(left), ExprValue::Bool(right)) => Some(left.cmp(right)),
        _ => numbers(left, right),
    };
    match order {
        Some(order) => Ok(ExprValue::Bool(holds(order))),
        None => Err(mismatch(operator, left, right)),
    }
}

/// The order of two numbers of whichever types; `None` if one is no number.
fn numbers(left: &ExprValue<'_>, right: &ExprValue<'_>) -> Option<Ordering> {
    match (left, right) {
        (ExprValue::Double(left), ExprValue::Double(right)) => left.partial_cmp(right),
        (ExprValue::Double(left), _) => Some(against_double(integer(right)?, *left).reverse()),
        (_, ExprValue::Double(right)) => Some(against_double(integer(left)?, *right)),
        _ => Some(integer(left)?.cmp(&integer(right)?)),
    }
}

fn integer(item: &ExprValue<'_>) -> Option<i128> {
    match item {
        ExprValue::Int(value) => Some(i128::from(*value)),
        ExprValue::UInt(value) => Some(i128::from(*value)),
        _ => None,
    }
}

/// Exact where a conversion of the integer to a double would round.
fn against_double(left: i128, right: f64) -> Ordering {
    if right >= U64_END {
        return Ordering::Less;
    }
    if right < -I64_END {
        return Ordering::Greater;
    }
    let floor = right.floor();
    // In range now, and whole, so the cast is exact.
    left.cmp(&(floor as i128)).then(if right > floor { Ordering::Less } else { Ordering::Equal })
}

pub(crate) fn equal(
    left: &ExprValue<'_>,
    right: &ExprValue<'_>,
    meter: &mut CostMeter,
) -> Result<bool, ExpressionError> {
    meter.charge(1)?;
    match (left, right) {
        (ExprValue::Null, ExprValue::Null) => Ok(true),
        (ExprValue::Bool(left), ExprValue::Bool(right)) => Ok(left == right),
        (ExprValue::Text(left), ExprValue::Text(right)) => {
            meter.charge_bytes(left.len().min(right.len()))?;
            Ok(**left == **right)
        }
        (ExprValue::List(left), ExprValue::List(right)) => equal_lists(left, right, meter),
        (ExprValue::Map(left), ExprValue::Map(right)) => equal_maps(left, right, meter),
        _ => Ok(numbers(left, right) == Some(Ordering::Equal)),
    }
}

fn equal_lists(
    left: &ExprList<'_>,
    right: &ExprList<'_>,
    meter: &mut CostMeter,
) -> Result<bool, ExpressionError> {
    if left.len() != right.len() {
        return Ok(false);
    }
    for (left, right) in left.iter().zip(right.iter()) {
        if !equal(&left, &right, meter)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn equal_maps(
    left: &ExprMap<'_>,
    right: &ExprMap<'_>,
    meter: &mut CostMeter,
) -> Result<bool, ExpressionError> {
    if left.len() != right.len() {
        return Ok(false);
    }
    meter.charge(left.len() as u64)?;
    for key in left.keys() {
        meter.charge_bytes(key.len())?;
        match (left.get(&key), right.get(&key)) {
            (Some(left), Some(right)) if equal(&left, &right, meter)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn contains(
    item: &ExprValue<'_>,
    within: &ExprValue<'_>,
    meter: &mut CostMeter,
) -> Result<bool, ExpressionError> {
    match (item, within) {
        (_, ExprValue::List(list)) => {
            for element in list.iter() {
                if equal(item, &element, meter)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        (ExprValue::Text(key), ExprValue::Map(object)) => {
            meter.charge_bytes(key.len())?;
            Ok(object.get(key).is_some())
        }
        // CEL has such keys too, but no map of ours does.
        (
            ExprValue::Bool(_) | ExprValue::Int(_) | ExprValue::UInt(_) | ExprValue::Double(_),
            ExprValue::Map(_),
        ) => Ok(false),
        _ => Err(mismatch(BinaryOperator::In, item, within)),
    }
}
