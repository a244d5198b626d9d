//! Serialises event data, recognising times and durations by their type.
//!
//! A `Time` becomes an RFC 3339 string. A `Span` becomes milliseconds, with `_ms` after its name.

use serde::Serialize;
use serde::ser::{self, Error as _, Serializer};
use serde_json::{Error, Map, Value, value};
use standfast_domain::time::Time;

/// Fields that were released as milliseconds. Each gets a formatted sibling such as `until_time`.
/// Do not add to this list.
const IN_MILLIS: [&str; 3] = ["start_by", "look_at", "until"];

/// Serialises data as an object. Other values become an empty object.
pub(crate) fn object(data: &impl Serialize) -> Map<String, Value> {
    match data.serialize(Readable).map(Shown::into_value) {
        Ok(Value::Object(shown)) => shown,
        Ok(_) | Err(_) => Map::new(),
    }
}

/// A serialised value, tagged by its domain type.
enum Shown {
    Time(Time),
    Span(Value),
    Other(Value),
}

impl Shown {
    fn into_value(self) -> Value {
        match self {
            Self::Time(time) => Value::String(time.rfc3339()),
            Self::Span(value) | Self::Other(value) => value,
        }
    }

    fn put(self, name: String, members: &mut Map<String, Value>) {
        match self {
            Self::Time(time) if IN_MILLIS.contains(&name.as_str()) => {
                members.insert(format!("{name}_time"), Value::String(time.rfc3339()));
                members.insert(name, time.0.into())
            }
            Self::Span(millis) => members.insert(format!("{name}_ms"), millis),
            Self::Time(_) | Self::Other(_) => members.insert(name, self.into_value()),
        };
    }
}

/// Serialises like `serde_json`, except for times and durations.
struct Readable;

impl Readable {
    fn plain(value: impl Serialize) -> Result<Shown, Error> {
        value.serialize(value::Serializer).map(Shown::Other)
    }
}

/// Delegates to `serde_json`.
macro_rules! as_plain {
    ($($method:ident: $type:ty),* $(,)?) => {
        $(fn $method(self, plain: $type) -> Result<Shown, Error> {
            Self::plain(plain)
        })*
    };
}

impl Serializer for Readable {
    type Ok = Shown;
    type Error = Error;
    type SerializeSeq = List;
    type SerializeTuple = List;
    type SerializeTupleStruct = List;
    type SerializeTupleVariant = List;
    type SerializeMap = Object;
    type SerializeStruct = Object;
    type SerializeStructVariant = Object;

    as_plain! {
        serialize_bool: bool, serialize_i8: i8, serialize_i16: i16, serialize_i32: i32,
        serialize_i64: i64, serialize_u8: u8, serialize_u16: u16, serialize_u32: u32,
        serialize_u64: u64, serialize_f32: f32, serialize_f64: f64, serialize_char: char,
        serialize_str: &str, serialize_bytes: &[u8],
    }

    fn serialize_none(self) -> Result<Shown, Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shown, Error> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<Shown, Error> {
        Self::plain(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Shown, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<Shown, Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<Shown, Error> {
        Ok(match (name, value.serialize(self)?) {
            ("Time", Shown::Other(Value::Number(millis))) => Shown::Time(Time(
                millis.as_i64().ok_or_else(|| Error::custom("invalid timestamp"))?,
            )),
            ("Span", Shown::Other(millis)) => Shown::Span(millis),
            (_, shown) => shown,
        })
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Shown, Error> {
        let value = value.serialize(self)?.into_value();
        Ok(Shown::Other(named(Some(variant), value)))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<List, Error> {
        Ok(List::default())
    }

    fn serialize_tuple(self, _: usize) -> Result<List, Error> {
        Ok(List::default())
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<List, Error> {
        Ok(List::default())
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<List, Error> {
        Ok(List { variant: Some(variant), ..List::default() })
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Object, Error> {
        Ok(Object::default())
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Object, Error> {
        Ok(Object::default())
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Object, Error> {
        Ok(Object { variant: Some(variant), ..Object::default() })
    }
}

/// Puts the content of a variant under its name.
fn named(variant: Option<&str>, content: Value) -> Value {
    match variant {
        Some(variant) => Value::Object(Map::from_iter([(variant.to_owned(), content)])),
        None => content,
    }
}

/// An array on its way.
#[derive(Default)]
struct List {
    variant: Option<&'static str>,
    items: Vec<Value>,
}

/// An object on its way.
#[derive(Default)]
struct Object {
    variant: Option<&'static str>,
    key: String,
    members: Map<String, Value>,
}

/// Implements the array serialisers, which differ only in their method names.
macro_rules! as_list {
    ($($kind:ident: $method:ident),*) => {
        $(impl ser::$kind for List {
            type Ok = Shown;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
                self.items.push(item.serialize(Readable)?.into_value());
                Ok(())
            }

            fn end(self) -> Result<Shown, Error> {
                Ok(Shown::Other(named(self.variant, Value::Array(self.items))))
            }
        })*
    };
}

as_list! {
    SerializeSeq: serialize_element, SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field, SerializeTupleVariant: serialize_field
}

/// Implements the struct serialisers.
macro_rules! as_object {
    ($($kind:ident),*) => {
        $(impl ser::$kind for Object {
            type Ok = Shown;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                key: &'static str,
                value: &T,
            ) -> Result<(), Error> {
                value.serialize(Readable)?.put(key.to_owned(), &mut self.members);
                Ok(())
            }

            fn end(self) -> Result<Shown, Error> {
                Ok(Shown::Other(named(self.variant, Value::Object(self.members))))
            }
        })*
    };
}

as_object! { SerializeStruct, SerializeStructVariant }

impl ser::SerializeMap for Object {
    type Ok = Shown;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = match Readable::plain(key)?.into_value() {
            Value::String(key) => key,
            other => other.to_string(),
        };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(Readable)?.put(std::mem::take(&mut self.key), &mut self.members);
        Ok(())
    }

    fn end(self) -> Result<Shown, Error> {
        ser::SerializeStruct::end(self)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;
    use standfast_domain::time::Span;

    use super::*;

    #[derive(Serialize)]
    struct Sample {
        since: Time,
        until: Time,
        ever: Option<Time>,
        lasts: Span,
        steps: Vec<(&'static str, Time)>,
        parts: BTreeMap<u8, Part>,
    }

    #[derive(Serialize)]
    enum Part {
        Empty,
        One(Time),
        Two(u8, Time),
        Named { at: Time },
    }

    #[test]
    fn times_and_spans_are_known_by_their_types_wherever_they_stand() {
        let at = Time(1_000);
        let parts = [Part::Empty, Part::One(at), Part::Two(7, at), Part::Named { at }];
        let sample = Sample {
            since: at,
            until: at,
            ever: Some(at),
            lasts: Span(5),
            steps: vec![("a", at)],
            parts: (0..).zip(parts).collect(),
        };
        let text = "1970-01-01T00:00:01.000Z";
        let expected = json!({
            "since": text, "until": 1_000, "until_time": text, "ever": text, "lasts_ms": 5,
            "steps": [["a", text]],
            "parts": {
                "0": "Empty", "1": {"One": text}, "2": {"Two": [7, text]},
                "3": {"Named": {"at": text}},
            },
        });
        assert_eq!(Value::Object(object(&sample)), expected);
    }
}
