//! Authenticates the requests of inbound webhooks.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use percent_encoding::percent_decode_str;
use sha2::{Digest, Sha256};
use standfast_domain::plan::trigger::{SignatureScheme, WebhookSpec};
use standfast_domain::time::Time;
use subtle::ConstantTimeEq;

use super::TriggerMessage;
use crate::installation::hmac::hmac_sha256;

/// How far a signed timestamp may be from now, in seconds. The senders' own libraries use the same.
const TOLERANCE: u64 = 5 * 60;
/// The headers that expressions cannot read, so that they are never stored.
const CREDENTIALS: [&str; 3] = ["authorization", "proxy-authorization", "cookie"];

/// Returns the key of a Standard Webhooks secret.
pub(super) fn standard_key(secret: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(secret.trim_start_matches("whsec_").trim_end_matches('=')).ok()
}

/// Checks a request whose header names are in lower case. Returns its event without the body, or
/// why it is refused.
pub fn verify_webhook(
    webhook: &WebhookSpec,
    headers: &BTreeMap<String, String>,
    body: &[u8],
    now: Time,
) -> Result<TriggerMessage, String> {
    let header = |name: &str| {
        let found = headers.get(name).or_else(|| headers.get(&name.replace("webhook-", "svix-")));
        found.map(String::as_str).ok_or_else(|| format!("the header `{name}` is missing"))
    };
    let sign = |key: &[u8], prefix: &str| hmac_sha256(key, &[prefix.as_bytes(), body].concat());
    let secrets = webhook.secrets.iter();
    let mut event = TriggerMessage::default();
    let (sent, expected, timestamp): (Vec<&str>, Vec<String>, _) = match webhook.verify {
        SignatureScheme::Standard => {
            let (id, at) = (header("webhook-id")?, header("webhook-timestamp")?);
            let signatures = secrets
                .filter_map(|it| standard_key(it))
                .map(|key| sign(&key, &format!("{id}.{at}.")));
            event.id = Some(id.to_owned());
            let expected = signatures.map(|it| format!("v1,{}", STANDARD.encode(it))).collect();
            (header("webhook-signature")?.split(' ').collect(), expected, Some(at))
        }
        SignatureScheme::Stripe => {
            let parts = Vec::from_iter(header("stripe-signature")?.split(',').map(str::trim));
            let at = parts.iter().find_map(|it| it.strip_prefix("t=")).unwrap_or_default();
            let signatures = secrets.map(|it| sign(it.as_bytes(), &format!("{at}.")));
            (parts, signatures.map(|it| format!("v1={}", hex::encode(it))).collect(), Some(at))
        }
        SignatureScheme::Github => {
            // Only the body is signed, so a replay could bring any delivery ID.
            event.id = Some(hex::encode(Sha256::digest(body)));
            event.kind = headers.get("x-github-event").cloned();
            let expected =
                secrets.map(|it| format!("sha256={}", hex::encode(sign(it.as_bytes(), ""))));
            (vec![header("x-hub-signature-256")?], expected.collect(), None)
        }
        SignatureScheme::Bearer => {
            event.id = headers.get("idempotency-key").cloned();
            let token = header("authorization")?
                .split_once(' ')
                .filter(|(it, _)| it.eq_ignore_ascii_case("bearer"));
            (Vec::from_iter(token.map(|(_, token)| token)), secrets.cloned().collect(), None)
        }
    };
    if !sent
        .iter()
        .any(|sent| expected.iter().any(|it| bool::from(it.as_bytes().ct_eq(sent.as_bytes()))))
    {
        return Err("the signature does not match the trigger's secret".to_owned());
    }
    if timestamp
        .is_some_and(|it| !it.parse().is_ok_and(|at: i64| at.abs_diff(now.0 / 1_000) <= TOLERANCE))
    {
        return Err("the timestamp is more than five minutes from the server's time".to_owned());
    }
    let readable = headers
        .iter()
        .filter(|(name, _)| !CREDENTIALS.contains(&name.as_str()) && !name.contains("signature"));
    event.headers = readable
        .map(|(name, value)| {
            let decoded =
                name.starts_with("ce-").then(|| percent_decode_str(value).decode_utf8().ok());
            (name.clone(), decoded.flatten().unwrap_or(value.into()).into())
        })
        .collect();
    Ok(event)
}
