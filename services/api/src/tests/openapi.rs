//! The OpenAPI document is well-formed, and the server enforces the constraints in it.

use serde_json::{Map, Value, json};

use super::{JSON, TestApi, chain, request};

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns each operation with its path and method.
fn operations(document: &Value) -> impl Iterator<Item = (&String, &String, &Value)> {
    entries(&document["paths"])
        .flat_map(|(path, item)| entries(item).map(move |(method, it)| (path, method, it)))
}

#[test]
fn everything_is_described_without_rust_paths() {
    let document = crate::document();
    for (path, method, operation) in operations(&document) {
        assert!(operation["summary"].is_string(), "{method} {path}");
        let responses = entries(&operation["responses"]).map(|(_, response)| response);
        for part in responses.chain(items(&operation["parameters"])) {
            let description = part["description"].as_str().unwrap_or_default();
            assert!(!description.is_empty(), "{method} {path}: {part}");
        }
        let in_path = items(&operation["parameters"]).filter(|it| it["in"] == "path");
        assert_eq!(in_path.count(), path.matches('{').count(), "{method} {path}");
    }
    for line in format!("{document:#}").lines() {
        assert!(!line.contains("::") && !line.contains("[`"), "{line}");
        if let Some((_, target)) = line.split_once(r##""$ref": "#"##) {
            assert!(document.pointer(target.trim_end_matches(['"', ','])).is_some(), "{line}");
        }
    }
}

/// Returns a valid value for a required field.
fn sample(name: &str, schema: &Value) -> Value {
    match (name, schema["type"].as_str()) {
        ("answer", _) => json!("retry"),
        ("action", _) => json!("revoke"),
        ("class", _) => json!("idempotent"),
        ("how", _) => json!("not_sent"),
        ("outcome", _) => json!({ "status": "succeeded" }),
        ("filter", _) => json!({ "kind": "other" }),
        ("url", _) => json!("http://localhost/"),
        (_, Some("string")) => json!("w"),
        (_, Some("integer")) => json!(1),
        (_, Some("array")) => json!([]),
        _ => json!({}),
    }
}

/// Returns values on both sides of a schema's limits, and whether each is valid.
fn boundary_values(schema: &Value) -> Vec<(Value, bool)> {
    let text = |length: u64| match schema["pattern"].as_str() {
        Some(pattern) if pattern.contains("user") => {
            format!("user:{}", "a".repeat(length as usize - 5))
        }
        _ => "a".repeat(length as usize),
    };
    let item = match (&schema["items"]["$ref"], &schema["items"]["pattern"]) {
        (Value::String(_), _) => json!({ "name": "a" }),
        (_, pattern) => json!(if pattern == "=" { "a=b" } else { "a" }),
    };
    let list = |length: u64| json!(vec![&item; length as usize]);
    let values = entries(schema).flat_map(|(keyword, limit)| match (&**keyword, limit.as_u64()) {
        ("maxLength", Some(max)) => vec![(text(max + 1).into(), false), (text(max).into(), true)],
        ("maxItems", Some(max)) => vec![(list(max + 1), false), (list(max), true)],
        ("maximum", Some(max)) => vec![(json!(max + 1), false), (json!(max), true)],
        ("minimum", Some(min @ 1..)) => vec![(json!(min - 1), false), (json!(min), true)],
        ("pattern", _) => vec![(json!("!"), false)],
        ("format", _) if limit == "date-time" => {
            vec![(json!("!"), false), (json!("2026-01-01T00:00:00Z"), true)]
        }
        _ => Vec::new(),
    });
    values.collect()
}

/// A query parameter or a top-level field of the body.
struct Field<'a> {
    name: &'a str,
    schema: &'a Value,
    in_query: bool,
    is_required: bool,
}

fn fields<'a>(document: &'a Value, operation: &'a Value) -> Vec<Field<'a>> {
    let target = operation["requestBody"]["content"][JSON.1]["schema"]["$ref"].as_str();
    let body = target.map_or(&Value::Null, |target| document.pointer(&target[1..]).unwrap());
    let in_body = entries(&body["properties"]).map(|(name, schema)| {
        let is_required = items(&body["required"]).any(|required| required == name);
        Field { name, schema, in_query: false, is_required }
    });
    let in_query = items(&operation["parameters"]).filter(|it| it["in"] == "query").map(|it| {
        let (name, is_required) = (it["name"].as_str().unwrap(), it["required"] == true);
        Field { name, schema: &it["schema"], in_query: true, is_required }
    });
    in_body.chain(in_query).collect()
}

/// Returns the query and body of a minimal request in which one field has the given value.
fn encode(path: &str, fields: &[Field<'_>], name: &str, value: &Value) -> (String, String) {
    let (mut query, mut body) = (Vec::new(), Map::new());
    // These are required depending on the route or on other fields.
    if path.ends_with("/claims") && name != "queues" {
        body.insert("queue".into(), "idle".into());
    } else if path.ends_with("/rewind") {
        body.insert("digest".into(), "00000000".into());
    } else if path.ends_with("/stream") {
        query.push("after=x".to_owned()); // otherwise the response never ends
    } else if path.ends_with("/scoped-tokens") {
        body.extend(["conversation", "key"].map(|name| (name.into(), "a".into())));
    } else if name == "as_of" {
        query.push("waiting=any".to_owned());
    }
    for field in fields.iter().filter(|field| field.is_required || field.name == name) {
        let value =
            if field.name == name { value.clone() } else { sample(field.name, field.schema) };
        if field.in_query {
            let values = value.as_array().cloned().unwrap_or(vec![value]);
            query.extend(values.iter().map(|it| format!("{}={it}", field.name).replace('"', "")));
        } else {
            body.insert(field.name.into(), value);
        }
    }
    (query.join("&"), Value::Object(body).to_string())
}

#[tokio::test]
async fn the_server_enforces_the_documented_limits() {
    let (api, document) = (TestApi::open().await, crate::document());
    let (mut checked, mut mismatches) = (0, Vec::new());
    for (path, method, operation) in operations(&document) {
        api.submit(&chain(&["a"])).await;
        let task = api.claim().await["task"].as_str().unwrap().to_owned();
        let path = path.replace("{id}", &task).replace("{task}", &task).replace("{attempt}", "1");
        let path = path.replace("{step}", "a").replace("{name}", "a");
        let media_type = entries(&operation["requestBody"]["content"]).next();
        let mut headers = vec![(JSON.0, media_type.map_or(JSON.1, |(name, _)| name))];
        let scoped =
            api.post("/v1/scoped-tokens", &json!({ "task": task, "can": ["answer"] })).await;
        let scoped = format!("Bearer {}", scoped.json()["token"].as_str().unwrap());
        headers.extend(path.starts_with("/v1/scope/").then_some(("authorization", &*scoped)));
        let fields = fields(&document, operation);
        let cases = fields.iter().flat_map(|field| {
            boundary_values(field.schema).into_iter().map(|(it, valid)| (valid, field.name, it))
        });
        // The longest wait would really wait, and only an approval's digest is checked.
        let mut cases = Vec::from_iter(cases.filter(|&(is_valid, name, _)| {
            !(is_valid && name == "wait_ms" || name == "digest" && path.ends_with("/answers"))
        }));
        cases.sort_by_key(|(is_valid, ..)| *is_valid); // a valid request may end the attempt
        for (is_valid, name, value) in cases {
            let (query, body) = encode(&path, &fields, name, &value);
            let (method, url) = (method.to_uppercase(), format!("{path}?{query}"));
            let response = api.send(request(&method, &url, &headers, body)).await;
            let text = String::from_utf8_lossy(&response.body);
            let is_named = ["/", "?"].iter().any(|sign| text.contains(&format!("\"{sign}{name}")));
            // An invalid worker ID cannot hold a claim.
            let is_fenced = !is_valid && name == "worker" && text.contains("problems/fenced");
            if (response.status == 422 && is_named || is_fenced) == is_valid {
                mismatches.push(format!("{method} {path} {name} (valid: {is_valid}): {text:.300}"));
            }
            checked += 1;
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert!(checked > 150, "only {checked} cases");
}
