//! Values during evaluation: JSON borrowed from the context or the program, or made on the way
//! and shared, so that handing a value on never copies it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;

use serde::ser::{Error as _, Serialize, Serializer};
use serde_json::{Map, Number, Value};

use crate::ExpressionError;
use crate::ast::Literal;
use crate::limits::JSON_DEPTH_MAX;
use crate::size::check_size;

#[derive(Clone, Debug)]
pub(crate) enum ExprValue<'a> {
    Null,
    Bool(bool),
    Int(i64),
    UInt(u64),
    Double(f64),
    Text(ExprText<'a>),
    List(ExprList<'a>),
    Map(ExprMap<'a>),
}

#[derive(Clone, Debug)]
pub(crate) enum ExprText<'a> {
    Borrowed(&'a str),
    Shared(Rc<str>),
}

#[derive(Clone, Debug)]
pub(crate) enum ExprList<'a> {
    Borrowed(&'a [Value]),
    Shared(Rc<Vec<ExprValue<'a>>>),
}

#[derive(Clone, Debug)]
pub(crate) enum ExprMap<'a> {
    Borrowed(&'a Map<String, Value>),
    Shared(Rc<BTreeMap<Rc<str>, ExprValue<'a>>>),
}

impl<'a> ExprValue<'a> {
    pub(crate) fn from_json(value: &'a Value) -> Self {
        match value {
            Value::Null => ExprValue::Null,
            Value::Bool(value) => ExprValue::Bool(*value),
            Value::Number(number) => Self::from_number(number),
            Value::String(text) => ExprValue::Text(ExprText::Borrowed(text)),
            Value::Array(elements) => ExprValue::List(ExprList::Borrowed(elements)),
            Value::Object(fields) => ExprValue::Map(ExprMap::Borrowed(fields)),
        }
    }

    fn from_number(number: &Number) -> Self {
        if let Some(int) = number.as_i64() {
            return ExprValue::Int(int);
        }
        if let Some(uint) = number.as_u64() {
            return ExprValue::UInt(uint);
        }
        // Only a build of serde_json with arbitrary precision has numbers that are none of the
        // three; as a result, a double that is not finite is refused.
        ExprValue::Double(number.as_f64().unwrap_or(f64::NAN))
    }

    pub(crate) fn from_literal(literal: &'a Literal) -> Self {
        match literal {
            Literal::Null => ExprValue::Null,
            Literal::Bool(value) => ExprValue::Bool(*value),
            Literal::Int(value) => ExprValue::Int(*value),
            Literal::UInt(value) => ExprValue::UInt(*value),
            Literal::Double(value) => ExprValue::Double(*value),
            Literal::Text(text) => ExprValue::Text(ExprText::Borrowed(text)),
        }
    }

    pub(crate) fn text(text: impl Into<Rc<str>>) -> Self {
        ExprValue::Text(ExprText::Shared(text.into()))
    }

    pub(crate) fn list(elements: Vec<ExprValue<'a>>) -> Self {
        ExprValue::List(ExprList::Shared(Rc::new(elements)))
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            ExprValue::Null => "null",
            ExprValue::Bool(_) => "bool",
            ExprValue::Int(_) => "int",
            ExprValue::UInt(_) => "uint",
            ExprValue::Double(_) => "double",
            ExprValue::Text(_) => "string",
            ExprValue::List(_) => "list",
            ExprValue::Map(_) => "map",
        }
    }

    /// The value as JSON, its maps in key order, or a fault if it is too large, too deep or not
    /// finite.
    pub(crate) fn into_json(self) -> Result<Value, ExpressionError> {
        let json = AsJson { value: self, depth: 0 };
        check_size(&json)?;
        serde_json::to_value(&json).map_err(|error| ExpressionError::new(error.to_string()))
    }
}

impl Deref for ExprText<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            ExprText::Borrowed(text) => text,
            ExprText::Shared(text) => text,
        }
    }
}

impl<'a> ExprList<'a> {
    pub(crate) fn len(&self) -> usize {
        match self {
            ExprList::Borrowed(elements) => elements.len(),
            ExprList::Shared(elements) => elements.len(),
        }
    }

    pub(crate) fn get(&self, position: usize) -> Option<ExprValue<'a>> {
        match self {
            ExprList::Borrowed(elements) => elements.get(position).map(ExprValue::from_json),
            ExprList::Shared(elements) => elements.get(position).cloned(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = ExprValue<'a>> + '_ {
        (0..self.len()).filter_map(|position| self.get(position))
    }
}

impl<'a> ExprMap<'a> {
    pub(crate) fn len(&self) -> usize {
        match self {
            ExprMap::Borrowed(fields) => fields.len(),
            ExprMap::Shared(fields) => fields.len(),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<ExprValue<'a>> {
        match self {
            ExprMap::Borrowed(fields) => fields.get(key).map(ExprValue::from_json),
            ExprMap::Shared(fields) => fields.get(key).cloned(),
        }
    }

    /// The keys in order. JSON objects are sorted here too, as another crate of the build may
    /// have serde_json keep the order of insertion.
    pub(crate) fn keys(&self) -> Vec<ExprText<'a>> {
        match self {
            ExprMap::Borrowed(fields) => {
                let mut keys: Vec<&'a str> = fields.keys().map(String::as_str).collect();
                keys.sort_unstable();
                keys.into_iter().map(ExprText::Borrowed).collect()
            }
            ExprMap::Shared(fields) => fields.keys().cloned().map(ExprText::Shared).collect(),
        }
    }
}

/// Serializes a value without copying it, so that it can be measured before it is built.
struct AsJson<'a> {
    value: ExprValue<'a>,
    depth: usize,
}

impl Serialize for AsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let nested = |value| AsJson { value, depth: self.depth + 1 };
        match &self.value {
            ExprValue::Null => serializer.serialize_unit(),
            ExprValue::Bool(value) => serializer.serialize_bool(*value),
            ExprValue::Int(value) => serializer.serialize_i64(*value),
            ExprValue::UInt(value) => serializer.serialize_u64(*value),
            ExprValue::Double(value) if value.is_finite() => serializer.serialize_f64(*value),
            ExprValue::Double(_) => Err(S::Error::custom("result is not a finite number")),
            ExprValue::Text(text) => serializer.serialize_str(text),
            ExprValue::List(_) | ExprValue::Map(_) if self.depth >= JSON_DEPTH_MAX => {
                Err(S::Error::custom(format!("result nests deeper than {JSON_DEPTH_MAX} levels")))
            }
            ExprValue::List(list) => serializer.collect_seq(list.iter().map(nested)),
            ExprValue::Map(object) => {
                let keys = object.keys();
                let fields = keys.iter().filter_map(|key| Some((&**key, nested(object.get(key)?))));
                serializer.collect_map(fields)
            }
        }
    }
}
