//! Reads the fields of an object and collects their errors.

use serde_json::{Map, Value};

use super::faults::{FaultCollector, found, join, quoted};
use super::grammar::{EXTENSION_PREFIX, ObjectSpec};

/// An object being parsed. If the value was not an object or a shorthand, it has no fields.
pub(super) struct ObjectFields<'a> {
    map: Option<&'a Map<String, Value>>,
    /// The field that a shorthand sets, and its value.
    shorthand: Option<(&'static str, &'a Value)>,
    pointer: String,
}

impl<'a> ObjectFields<'a> {
    /// Opens an object and reports missing and unknown fields.
    pub(super) fn open(
        value: &'a Value,
        at: String,
        shape: &ObjectSpec,
        faults: &mut FaultCollector,
    ) -> Self {
        Self::open_with(value, at, shape, |_| false, faults)
    }

    /// Like [`Self::open`], but neither requires nor reports the fields for which `is_exempt`.
    pub(super) fn open_with(
        value: &'a Value,
        at: String,
        shape: &ObjectSpec,
        is_exempt: impl Fn(&str) -> bool,
        faults: &mut FaultCollector,
    ) -> Self {
        let map = value.as_object();
        if map.is_none() {
            let message = format!("expected {} as an object, found {}", shape.what, found(value));
            faults.push(at.as_str(), message);
        }
        let fields = Self { map, shorthand: None, pointer: at };
        for name in map.into_iter().flat_map(Map::keys).filter(|name| !is_exempt(name)) {
            if let Some(message) = unknown_field(name, shape, faults) {
                faults.push(fields.field_pointer(name), message);
            }
        }
        for name in shape.required.iter().filter(|name| !is_exempt(name)) {
            if map.is_some_and(|map| !map.contains_key(*name)) {
                faults.push(fields.field_pointer(name), format!("missing field `{name}`"));
            }
        }
        fields
    }

    /// Opens an object, or treats any other value as shorthand for `{field: value}`.
    pub(super) fn open_or_shorthand(
        value: &'a Value,
        at: String,
        shape: &ObjectSpec,
        field: &'static str,
        faults: &mut FaultCollector,
    ) -> Self {
        match value {
            Value::Object(_) => Self::open(value, at, shape, faults),
            _ => Self { map: None, shorthand: Some((field, value)), pointer: at },
        }
    }

    /// Returns true if the value was an object.
    pub(super) fn is_object(&self) -> bool {
        self.map.is_some()
    }

    /// Returns the JSON Pointer of a field. For a shorthand, this is the pointer of the value
    /// itself.
    pub(super) fn field_pointer(&self, name: &str) -> String {
        match self.shorthand {
            Some(_) => self.pointer.clone(),
            None => join(&self.pointer, name),
        }
    }

    /// Returns the JSON Pointer of the object.
    pub(super) fn pointer(&self) -> &str {
        &self.pointer
    }

    pub(super) fn value(&self, name: &str) -> Option<&'a Value> {
        match self.shorthand {
            Some((field, value)) => (field == name).then_some(value),
            None => self.map?.get(name),
        }
    }

    /// Returns true if a field is present, even if it is invalid.
    pub(super) fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    /// Parses one field. An error from `read` is reported at the field's pointer.
    pub(super) fn read<T>(
        &self,
        name: &str,
        faults: &mut FaultCollector,
        read: impl FnOnce(&'a Value) -> Result<T, String>,
    ) -> Option<T> {
        read(self.value(name)?)
            .map_err(|message| faults.push(self.field_pointer(name), message))
            .ok()
    }

    /// Returns the valid items of a list with their indexes. A string is a list of one item.
    pub(super) fn list<T>(
        &self,
        name: &str,
        items: &str,
        faults: &mut FaultCollector,
        read: impl Fn(&Value) -> Result<T, String>,
    ) -> Vec<(usize, T)> {
        let Some(value) = self.value(name) else {
            return Vec::new();
        };
        if value.is_string() {
            return self.read(name, faults, read).map(|item| (0, item)).into_iter().collect();
        }
        let Value::Array(list) = value else {
            faults.push(
                self.field_pointer(name),
                format!("expected an array of {items}, found {}", found(value)),
            );
            return Vec::new();
        };
        let mut good = Vec::new();
        for (index, item) in list.iter().enumerate() {
            match read(item) {
                Ok(item) => good.push((index, item)),
                Err(message) => {
                    faults.push(join(&self.field_pointer(name), &index.to_string()), message)
                }
            }
        }
        good
    }
}

/// Returns an error message if `shape` has no field `name`.
fn unknown_field(name: &str, shape: &ObjectSpec, faults: &mut FaultCollector) -> Option<String> {
    let known = || shape.fields.iter().map(|field| field.name);
    if name.starts_with(EXTENSION_PREFIX) || known().any(|field| field == name) {
        return None;
    }
    let list: Vec<String> =
        known().filter(|field| *field != "$schema").map(|field| format!("`{field}`")).collect();
    let suggestion = faults.suggest(name, known());
    Some(format!("unknown field {}; expected one of {}{suggestion}", quoted(name), list.join(", ")))
}
