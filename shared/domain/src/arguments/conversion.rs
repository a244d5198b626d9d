//! Converts the values of a JSON input to the types of its schema.
//!
//! Only a value whose type the schema rejects is converted, and only between a number or boolean
//! and its spelling. Valid input therefore never changes.

use std::collections::BTreeMap;

use serde_json::{Map, Number, Value, json};

use super::{has_type, types};
use crate::plan::LiteralInput;
use crate::plan::faults::join;

/// The `$ref`s and alternatives that are followed for one value, because they can form a cycle.
const INDIRECTIONS_MAX: u32 = 4;
/// The largest whole number up to which a float is exact.
const EXACT_FLOAT_MAX: f64 = 9_007_199_254_740_991.0;
/// The fields in which SDKs record the types that JSON cannot express.
const MARKERS: [&str; 3] = ["$python", "$typescript", "$types"];

/// Returns the JSON Pointer and new value of everything in `input` that needs converting.
pub fn conversions(input: &Value, schema: &Value) -> Vec<(String, Value)> {
    Schema { root: schema }.conversions(input, schema)
}

/// Returns the schema of the values that have at least the fields of `value`, with the same types.
/// `null`, the items of an empty array and what an SDK has wrapped can be anything.
pub fn schema_like(value: &Value) -> Value {
    match value {
        Value::Null => json!({}),
        Value::Bool(_) => json!({ "type": "boolean" }),
        Value::Number(_) => json!({ "type": "number" }),
        Value::String(_) => json!({ "type": "string" }),
        Value::Array(items) => {
            let forms = items.iter().map(schema_like).map(|it| (it.to_string(), it));
            match &Vec::from_iter(BTreeMap::from_iter(forms).into_values())[..] {
                [] => json!({ "type": "array" }),
                [form] => json!({ "type": "array", "items": form }),
                forms => json!({ "type": "array", "items": { "anyOf": forms } }),
            }
        }
        Value::Object(fields) if fields.contains_key("$value") => json!({}),
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(name, _)| !MARKERS.contains(&name.as_str()));
            let all = Map::from_iter(fields.map(|(name, it)| (name.clone(), schema_like(it))));
            json!({ "type": "object", "required": Vec::from_iter(all.keys()), "properties": all })
        }
    }
}

struct Schema<'s> {
    root: &'s Value,
}

impl<'s> Schema<'s> {
    fn conversions(&self, value: &Value, node: &'s Value) -> Vec<(String, Value)> {
        let mut forms = self.forms(node, INDIRECTIONS_MAX);
        let fits = |form: &Value, value: &Value| {
            let types = types(form);
            has_type(value, |name| types.is_empty() || types.contains(&name))
        };
        if !forms.iter().any(|form| fits(form, value)) {
            let converted = respellings(value).find(|it| forms.iter().any(|form| fits(form, it)));
            return Vec::from_iter(converted.map(|it| (String::new(), it)));
        }
        forms.retain(|form| fits(form, value));
        // With several alternatives, the intended types of its parts are unknown.
        let [form] = forms[..] else { return Vec::new() };
        let mut found = Vec::new();
        let mut visit = |name: &dyn ToString, part: &Value, node: Option<&'s Value>| {
            for (at, new) in node.map(|it| self.conversions(part, it)).unwrap_or_default() {
                found.push((join("", &name.to_string()) + &at, new));
            }
        };
        let others = form.get("additionalProperties");
        let others = others.filter(|_| form.get("patternProperties").is_none());
        for (name, field) in value.as_object().into_iter().flatten() {
            visit(name, field, form["properties"].get(name).or(others));
        }
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            visit(&index, item, form["prefixItems"].get(index).or(form.get("items")));
        }
        found
    }

    /// Returns the alternatives of a schema.
    fn forms(&self, node: &'s Value, depth: u32) -> Vec<&'s Value> {
        let target = node["$ref"].as_str().and_then(|it| self.root.pointer(it.strip_prefix('#')?));
        match (target, node["anyOf"].as_array().or(node["oneOf"].as_array())) {
            (Some(target), _) if depth > 0 => self.forms(target, depth - 1),
            (None, Some(all)) if depth > 0 => {
                all.iter().flat_map(|it| self.forms(it, depth - 1)).collect()
            }
            _ => vec![node],
        }
    }
}

/// Returns the values of other types that mean the same.
fn respellings(value: &Value) -> impl Iterator<Item = Value> {
    let whole = |number: &Number| {
        let float = number.as_f64().filter(|it| it.abs() <= EXACT_FLOAT_MAX)?;
        float.to_string().parse::<i64>().ok().map(Value::from)
    };
    let all = match value {
        Value::String(text) => match (text.parse::<bool>(), text.parse::<Number>()) {
            (Ok(flag), _) => [Some(flag.into()), None],
            // An integer that is too large would be rounded.
            (_, Ok(number)) if !number.is_f64() || text.contains(['.', 'e', 'E']) => {
                [Some(number.clone().into()), whole(&number)]
            }
            _ => [None, None],
        },
        Value::Number(number) => [whole(number), Some(number.to_string().into())],
        _ => [None, None],
    };
    all.into_iter().flatten()
}

/// Returns the JSON Pointers of the parts of an input that do not have their final form, and can
/// therefore be neither converted nor validated: templates, and what an SDK's markers describe.
pub fn opaque_parts(input: &Value, literal: &LiteralInput) -> Vec<String> {
    fn visit(value: &Value, at: &str, literal: &LiteralInput, found: &mut Vec<String>) {
        match value {
            Value::String(text) if literal.is_none() && text.contains("${{") => {
                found.push(at.to_owned());
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    visit(item, &format!("{at}/{index}"), literal, found);
                }
            }
            Value::Object(fields) => {
                let markers = MARKERS.iter().filter(|it| fields.contains_key(**it));
                let is_wrapped = fields.contains_key("$value");
                found.extend(markers.map(|it| if is_wrapped { at.into() } else { join(at, it) }));
                let typed = value["$types"].as_object().into_iter().flatten();
                found.extend(typed.filter(|_| !is_wrapped).map(|(part, _)| [at, part].concat()));
                for (name, field) in fields {
                    let literal = match literal.contains(name) {
                        true => &LiteralInput::All,
                        false => &LiteralInput::None,
                    };
                    visit(field, &join(at, name), literal, found);
                }
            }
            _ => {}
        }
    }
    let mut found = Vec::new();
    visit(input, "", literal, &mut found);
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_is_converted_only_if_its_type_is_rejected_and_nothing_is_lost() {
        for (value, types, expected) in [
            (json!("800"), json!("integer"), Some(json!(800))),
            (json!(800.0), json!("integer"), Some(json!(800))),
            (json!("19.90"), json!(["number", "null"]), Some(json!(19.9))),
            (json!("true"), json!("boolean"), Some(json!(true))),
            (json!(18), json!("string"), Some(json!("18"))),
            (json!("800"), json!(["integer", "string"]), None),
            (json!("8.5"), json!("integer"), None),
            (json!("007"), json!("integer"), None),
            (json!("99999999999999999999"), json!("number"), None),
            (json!("1"), json!("boolean"), None),
            (json!(true), json!("string"), None),
            (json!(null), json!("string"), None),
        ] {
            let found = conversions(&value, &json!({ "type": types })).pop().map(|(_, it)| it);
            assert_eq!(found, expected, "{value} as {types}");
        }
    }

    #[test]
    fn parts_are_converted_unless_several_alternatives_fit() {
        let list = |item| json!({ "type": "array", "items": { "type": item } });
        let schema = json!({
            "$defs": { "ids": list("integer"), "loop": { "$ref": "#/$defs/loop" } },
            "properties": {
                "a/b": { "anyOf": [{ "$ref": "#/$defs/ids" }, { "type": "null" }] },
                "either": { "anyOf": [list("integer"), list("string")] },
                "loop": { "$ref": "#/$defs/loop" },
            },
        });
        let input = json!({ "a/b": [1, "2"], "either": ["3"], "loop": "4", "other": "5" });
        assert_eq!(conversions(&input, &schema), [("/a~1b/1".to_owned(), json!(2))]);
    }
}
