//! Decodes the body of an event, and takes it out of its envelope.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use serde::Serialize;
use serde_json::{Value, json};
use standfast_domain::json::{self, DEPTH_MAX, JsonLimits};

use super::templates::{EVENT, evaluate};
use crate::RequestError;

/// A message for a trigger. Its expressions read it as `event`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TriggerMessage {
    pub id: Option<String>,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub correlation_id: Option<String>,
    pub routing_key: String,
    pub headers: BTreeMap<String, Value>,
    pub body: Value,
    /// The body before it was unwrapped.
    pub envelope: Value,
}

/// Parses JSON that may be compressed or start with a byte order mark.
pub fn decode_body(bytes: &[u8], bytes_max: usize) -> Result<Value, RequestError> {
    let inflate = |reader: &mut dyn Read| {
        let mut plain = Vec::new();
        reader.take(bytes_max as u64 + 1).read_to_end(&mut plain).map(|_| plain).ok()
    };
    // No JSON starts like these. Celery's `gzip` is zlib.
    let plain = match bytes {
        [0x1f, 0x8b, ..] => inflate(&mut MultiGzDecoder::new(bytes)),
        [0x78, ..] => inflate(&mut ZlibDecoder::new(bytes)),
        _ => None,
    };
    let plain = plain.map_or(Cow::Borrowed(bytes), Cow::Owned);
    if plain.len() > bytes_max {
        return Err(RequestError::TooLarge(format!(
            "the body exceeds the limit of {bytes_max} bytes"
        )));
    }
    let text = plain.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&plain);
    json::read(text, JsonLimits { bytes_max, depth_max: DEPTH_MAX }).map_err(RequestError::Invalid)
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

impl TriggerMessage {
    pub(super) fn header(&self, name: &str) -> Option<String> {
        self.headers.get(name).and_then(text)
    }

    /// Replaces the body by its content. `format` is the name of an envelope, or a template.
    pub(super) fn unwrap(&mut self, format: &str, has_input: bool) -> Result<(), RequestError> {
        let (outer, invalid) = (&self.body, |why| Err(RequestError::invalid("/unwrap", why)));
        let (id, kind, content) = match format {
            "celery" if !outer[0].is_array() || !outer[1].is_object() => {
                return invalid("expected a Celery task in protocol 2, serialized as JSON");
            }
            "celery" if outer[0] != json!([]) && !has_input => {
                return invalid(
                    "the Celery task has positional arguments; map them in `input`, as `${{ \
                     event.envelope[0][0] }}`",
                );
            }
            "celery" if self.has_celery_workflow() => {
                return invalid(
                    "the Celery task has an `eta`, an expiry, a callback or a chain, which only \
                     Celery can apply",
                );
            }
            "celery" => (self.header("id"), self.header("task"), outer[1].clone()),
            "nestjs" if outer.get("pattern").is_none() => {
                return invalid("expected a NestJS event with `pattern` and `data`");
            }
            "nestjs" => {
                let pattern =
                    text(&outer["pattern"]).unwrap_or_else(|| outer["pattern"].to_string());
                (text(&outer["id"]), Some(pattern), outer["data"].clone())
            }
            "cloudevents" => self.cloud_event()?,
            template => {
                (None, None, evaluate(&template.into(), &EVENT.context(json!(self)), "/unwrap")?)
            }
        };
        (self.id, self.kind) = (id.or(self.id.take()), kind.or(self.kind.take()));
        self.envelope = std::mem::replace(&mut self.body, content);
        Ok(())
    }

    fn has_celery_workflow(&self) -> bool {
        let mut links = self.body[2].as_object().into_iter().flat_map(|it| it.values());
        self.header("eta").or(self.header("expires")).is_some()
            || links.any(|it| !it.is_null() && *it != json!([]))
    }

    /// Reads a CloudEvent in structured or binary mode. Its ID is unique only within its source.
    fn cloud_event(&self) -> Result<(Option<String>, Option<String>, Value), RequestError> {
        let is_structured = self.body.get("specversion").is_some();
        let attribute = |name: &str| match is_structured {
            true => text(&self.body[name]),
            false => ["ce-", "cloudEvents_", "cloudEvents:"]
                .iter()
                .find_map(|it| self.header(&format!("{it}{name}"))),
        };
        let [Some(source), Some(id), Some(kind)] = ["source", "id", "type"].map(attribute) else {
            return Err(RequestError::invalid(
                "/unwrap",
                "expected one CloudEvent with `id`, `source` and `type`",
            ));
        };
        let data = match self.body["data_base64"].as_str() {
            _ if !is_structured => self.body.clone(),
            Some(encoded) => {
                decode_body(&STANDARD.decode(encoded).unwrap_or_default(), encoded.len())?
            }
            None => self.body["data"].clone(),
        };
        Ok((Some(format!("{source} {id}")), Some(kind), data))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_compressed_body_is_limited_by_its_plain_size() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        gzip.write_all(format!("\u{feff}[1]{}", " ".repeat(5_000)).as_bytes()).unwrap();
        let bytes = gzip.finish().unwrap();
        assert_eq!(decode_body(&bytes, 6_000).unwrap(), json!([1]));
        assert!(matches!(decode_body(&bytes, 1_000), Err(RequestError::TooLarge(_))));
    }
}
