//! The operators, functions and macros that `cel`'s tree may call, by their names in it.

use cel::common::ast::operators;

use crate::ExpressionError;
use crate::ast::{BinaryOperator, BuiltinFunction, LoopKind};

const KNOWN_FUNCTIONS: &str = "has, size, string, int, uint, double, contains, startsWith, \
     endsWith, matches, trim, split, join, urlEncode, all, exists, exists_one, map, filter";

pub(crate) fn binary(name: &str) -> Option<BinaryOperator> {
    Some(match name {
        operators::ADD => BinaryOperator::Add,
        operators::SUBSTRACT => BinaryOperator::Subtract,
        operators::MULTIPLY => BinaryOperator::Multiply,
        operators::DIVIDE => BinaryOperator::Divide,
        operators::MODULO => BinaryOperator::Remainder,
        operators::EQUALS => BinaryOperator::Equal,
        operators::NOT_EQUALS => BinaryOperator::NotEqual,
        operators::LESS => BinaryOperator::Less,
        operators::LESS_EQUALS => BinaryOperator::LessOrEqual,
        operators::GREATER => BinaryOperator::Greater,
        operators::GREATER_EQUALS => BinaryOperator::GreaterOrEqual,
        operators::IN => BinaryOperator::In,
        _ => return None,
    })
}

pub(crate) fn loop_kind(name: &str) -> Option<LoopKind> {
    Some(match name {
        operators::ALL => LoopKind::All,
        operators::EXISTS => LoopKind::Exists,
        operators::EXISTS_ONE => LoopKind::ExistsOne,
        operators::MAP => LoopKind::Map,
        operators::FILTER => LoopKind::Filter,
        _ => return None,
    })
}

pub(crate) fn global_function(
    name: &str,
    arguments: usize,
) -> Result<BuiltinFunction, ExpressionError> {
    let function = match name {
        "size" => BuiltinFunction::Size,
        "string" => BuiltinFunction::String,
        "int" => BuiltinFunction::Int,
        "uint" => BuiltinFunction::UInt,
        "urlEncode" => BuiltinFunction::UrlEncode,
        "double" => BuiltinFunction::Double,
        _ => return Err(unknown_function(name)),
    };
    expect_arguments(name, arguments, &[1])?;
    Ok(function)
}

pub(crate) fn member_function(
    name: &str,
    arguments: usize,
) -> Result<BuiltinFunction, ExpressionError> {
    let (function, accepted): (BuiltinFunction, &[usize]) = match name {
        "size" => (BuiltinFunction::Size, &[0]),
        "contains" => (BuiltinFunction::Contains, &[1]),
        "startsWith" => (BuiltinFunction::StartsWith, &[1]),
        "endsWith" => (BuiltinFunction::EndsWith, &[1]),
        "trim" => (BuiltinFunction::Trim, &[0]),
        "urlEncode" => (BuiltinFunction::UrlEncode, &[0]),
        "split" => (BuiltinFunction::Split, &[1]),
        "join" => (BuiltinFunction::Join, &[0, 1]),
        _ => return Err(unknown_function(name)),
    };
    expect_arguments(name, arguments, accepted)?;
    Ok(function)
}

pub(crate) fn expect_arguments(
    name: &str,
    count: usize,
    accepted: &[usize],
) -> Result<(), ExpressionError> {
    if accepted.contains(&count) {
        return Ok(());
    }
    let accepted: Vec<_> = accepted.iter().map(ToString::to_string).collect();
    let expected = accepted.join(" or ");
    Err(ExpressionError::new(format!("{name}() has {count} arguments, expected {expected}")))
}

fn unknown_function(name: &str) -> ExpressionError {
    ExpressionError::new(format!(
        "unknown function `{name}` here, expected one of {KNOWN_FUNCTIONS}"
    ))
}
