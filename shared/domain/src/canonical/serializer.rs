//! Serializes any value to canonical JSON without building a tree, because a submission digests
//! every step. The output is identical to that of the tree.

use std::borrow::Cow;
use std::fmt::Write as _;

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::Value;

use super::{Ties, by_utf16, write_float, write_string};

/// Writes the canonical form. Like `serde_json`, it fails if a map key is not a string, number or
/// boolean, or if the value's `Serialize` implementation fails.
pub(super) fn write(out: &mut String, value: &impl Serialize) -> Result<(), Error> {
    value.serialize(CanonicalSerializer { out })
}

struct CanonicalSerializer<'o> {
    out: &'o mut String,
}

impl<'o> CanonicalSerializer<'o> {
    fn plain(self, text: impl std::fmt::Display) -> Result<(), Error> {
        write!(self.out, "{text}").map_err(Error::custom)
    }

    /// Starts an array. For an enum variant, it is wrapped in an object keyed by the variant's
    /// name.
    fn list(self, variant: Option<&str>) -> ArraySerializer<'o> {
        let close = open_variant(self.out, variant, "]", "]}");
        self.out.push('[');
        ArraySerializer { out: self.out, first: true, close }
    }

    fn object(self, variant: Option<&str>) -> ObjectSerializer<'o> {
        let close = open_variant(self.out, variant, "}", "}}");
        self.out.push('{');
        let start = self.out.len();
        ObjectSerializer { out: self.out, start, members: Vec::new(), close }
    }
}

fn open_variant(
    out: &mut String,
    variant: Option<&str>,
    bare: &'static str,
    named: &'static str,
) -> &'static str {
    let Some(variant) = variant else { return bare };
    out.push('{');
    write_string(out, variant);
    out.push(':');
    named
}

/// Implements the methods for types whose `Display` output is already canonical.
macro_rules! as_written {
    ($($method:ident: $type:ty),* $(,)?) => {
        $(fn $method(self, plain: $type) -> Result<(), Error> {
            self.plain(plain)
        })*
    };
}

impl<'o> Serializer for CanonicalSerializer<'o> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = ArraySerializer<'o>;
    type SerializeTuple = ArraySerializer<'o>;
    type SerializeTupleStruct = ArraySerializer<'o>;
    type SerializeTupleVariant = ArraySerializer<'o>;
    type SerializeMap = ObjectSerializer<'o>;
    type SerializeStruct = ObjectSerializer<'o>;
    type SerializeStructVariant = ObjectSerializer<'o>;

    as_written! {
        serialize_bool: bool, serialize_i8: i8, serialize_i16: i16, serialize_i32: i32,
        serialize_i64: i64, serialize_u8: u8, serialize_u16: u16, serialize_u32: u32,
        serialize_u64: u64,
    }

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(f64::from(number))
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        match number.is_finite() {
            true => write_float(self.out, number, Ties::AwayFromZero),
            false => self.out.push_str("null"),
        }
        Ok(())
    }

    fn serialize_char(self, letter: char) -> Result<(), Error> {
        self.serialize_str(letter.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, text: &str) -> Result<(), Error> {
        write_string(self.out, text);
        Ok(())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.collect_seq(bytes)
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.plain("null")
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        let close = open_variant(self.out, Some(variant), "", "}");
        value.serialize(CanonicalSerializer { out: self.out })?;
        self.out.push_str(close);
        Ok(())
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<ArraySerializer<'o>, Error> {
        Ok(self.list(None))
    }

    fn serialize_tuple(self, _: usize) -> Result<ArraySerializer<'o>, Error> {
        Ok(self.list(None))
    }

    fn serialize_tuple_struct(
        self,
        _: &'static str,
        _: usize,
    ) -> Result<ArraySerializer<'o>, Error> {
        Ok(self.list(None))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<ArraySerializer<'o>, Error> {
        Ok(self.list(Some(variant)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<ObjectSerializer<'o>, Error> {
        Ok(self.object(None))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<ObjectSerializer<'o>, Error> {
        Ok(self.object(None))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<ObjectSerializer<'o>, Error> {
        Ok(self.object(Some(variant)))
    }
}

struct ArraySerializer<'o> {
    out: &'o mut String,
    first: bool,
    close: &'static str,
}

impl ArraySerializer<'_> {
    fn item<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
        if !std::mem::take(&mut self.first) {
            self.out.push(',');
        }
        item.serialize(CanonicalSerializer { out: self.out })
    }

    fn close(self) -> Result<(), Error> {
        self.out.push_str(self.close);
        Ok(())
    }
}

/// Writes an object's members in the order received, and sorts them when the object is closed.
struct ObjectSerializer<'o> {
    out: &'o mut String,
    start: usize,
    members: Vec<ObjectMember>,
    close: &'static str,
}

struct ObjectMember {
    key: Cow<'static, str>,
    /// The member's byte range, relative to the object's `start` and excluding the comma.
    from: usize,
    to: usize,
}

impl ObjectSerializer<'_> {
    fn key(&mut self, key: Cow<'static, str>) {
        if !self.members.is_empty() {
            self.out.push(',');
        }
        let from = self.out.len() - self.start;
        write_string(self.out, &key);
        self.out.push(':');
        self.members.push(ObjectMember { key, from, to: from });
    }

    fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(CanonicalSerializer { out: self.out })?;
        let to = self.out.len() - self.start;
        let member = self.members.last_mut().ok_or_else(|| Error::custom("a value has a key"))?;
        member.to = to;
        Ok(())
    }

    fn close(mut self) -> Result<(), Error> {
        let in_order = |pair: &[ObjectMember]| by_utf16(&pair[0].key, &pair[1].key).is_lt();
        if !self.members.windows(2).all(in_order) {
            let written = self.out.split_off(self.start);
            // The last of two duplicate keys wins, as in a `Value`.
            self.members.sort_by(|a, b| by_utf16(&a.key, &b.key));
            let mut members = self.members.into_iter().peekable();
            let mut first = true;
            while let Some(member) = members.next() {
                if members.peek().is_some_and(|next| next.key == member.key) {
                    continue;
                }
                if !std::mem::take(&mut first) {
                    self.out.push(',');
                }
                self.out.push_str(&written[member.from..member.to]);
            }
        }
        self.out.push_str(self.close);
        Ok(())
    }
}

/// Implements the traits that produce an array. They differ only in their method names.
macro_rules! as_list {
    ($($kind:ident: $method:ident),*) => {
        $(impl ser::$kind for ArraySerializer<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
                self.item(item)
            }

            fn end(self) -> Result<(), Error> {
                self.close()
            }
        })*
    };
}

as_list! {
    SerializeSeq: serialize_element, SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field, SerializeTupleVariant: serialize_field
}

impl ser::SerializeMap for ObjectSerializer<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        match serde_json::to_value(key).map_err(Error::custom)? {
            Value::String(text) => self.key(text.into()),
            Value::Number(number) => self.key(number.to_string().into()),
            Value::Bool(flag) => self.key(flag.to_string().into()),
            _ => return Err(Error::custom("expected a string as the object key")),
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.value(value)
    }

    fn end(self) -> Result<(), Error> {
        self.close()
    }
}

/// Implements the traits for structs and struct variants.
macro_rules! as_object {
    ($($kind:ident),*) => {
        $(impl ser::$kind for ObjectSerializer<'_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                key: &'static str,
                value: &T,
            ) -> Result<(), Error> {
                self.key(key.into());
                self.value(value)
            }

            fn end(self) -> Result<(), Error> {
                self.close()
            }
        })*
    };
}

as_object! { SerializeStruct, SerializeStructVariant }
