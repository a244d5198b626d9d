//! The side effect protocol for workers.
//!
//! 1. Record the intent with `POST …/effects/{name}`.
//! 2. If the [`IntentResponse`] is `send`, make the external request within the send window.
//! 3. Report the outcome to `…/effects/{name}/receipt` or `…/effects/{name}/not-landed`.
//!
//! If the worker crashes before step 3, the effect is uncertain and its [`EffectClass`] determines
//! how it is recovered. Receipts are accepted in any epoch or state, even after the claim has
//! expired, so that the record reflects what actually happened.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// How to recover a side effect whose outcome is unknown.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum EffectClass {
    /// The request can be retried safely with the same idempotency key.
    Idempotent,
    /// The external system can be queried for the outcome.
    Checkable,
    /// An operator must determine the outcome. The request is never retried automatically.
    Irreversible,
}

/// The evidence that a side effect was not applied.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[schema(as = NotLanded)]
pub enum NotAppliedReason {
    /// The attempt failed before sending the request.
    NotSent,
    /// The external system rejected the request.
    Refused,
    /// A check confirmed that the effect was not applied.
    Checked,
}

/// The side effect that a step declares in the plan, always named `main`. For an `idempotent`
/// effect, the claim records the intent and the completion records the receipt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DeclaredEffect {
    /// The effect class.
    pub class: EffectClass,
    /// The idempotency key for the external system. It is stable across retries.
    pub key: String,
    /// The resource or recipient that the side effect affects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// A description of the side effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// The stored receipt, which may be `null`. If this field is present, the effect was already
    /// applied and must not be sent again.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub kept: Option<Value>,
}

/// Records the intent to perform a side effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct IntentRequest {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// The effect class.
    pub class: EffectClass,
    /// The exact request. If it differs on a retry, the step is held for an operator. If absent or
    /// `null`, the step's input is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Value>,
    /// The send window in milliseconds: 10,000 by default, at most 600,000. The worker measures it
    /// on a monotonic clock, starting before its first request for this intent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window_ms: Option<u64>,
    /// The external request's timeout in milliseconds: 60,000 by default, at most one day. The
    /// effect is not checked or retried until both the window and this timeout have elapsed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_timeout_ms: Option<u64>,
    /// The resource or recipient that the side effect affects. At most 256 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// A description of the side effect. At most 256 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
}

/// The action that the worker must take for a side effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case")]
#[schema(as = IntentAnswer)]
pub enum IntentResponse {
    /// Send the request within the send window. If the window has already closed, report `not_sent`
    /// and record the intent again.
    Send {
        /// The idempotency key for the external system. It is stable across retries.
        key: String,
    },
    /// The effect was already applied. Use the receipt instead of sending it again.
    Kept {
        /// The response from the external system.
        receipt: Value,
    },
    /// An earlier attempt may have sent the request. Check and report the outcome, then record the
    /// intent again if the effect was not applied.
    Check {
        /// The idempotency key for the external system. It is stable across retries.
        key: String,
    },
    /// The attempt has ended because the task is ending or needs an operator. Do not send or report
    /// anything.
    Ended,
}

/// Reports that a side effect was applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReceiptRequest {
    /// The ID of the worker that recorded the intent or checked the outcome.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch at the time of the claim.
    pub epoch: u32,
    /// The response from the external system. Defaults to `null`.
    #[serde(default)]
    pub receipt: Value,
}

/// Reports that a side effect was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NotLandedRequest)]
pub struct NotAppliedRequest {
    /// The ID of the worker that recorded the intent or checked the outcome.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch at the time of the claim.
    pub epoch: u32,
    /// The evidence that a side effect was not applied.
    pub how: NotAppliedReason,
}

/// The outcome of a declared side effect, as reported by a failed attempt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = EffectEnd)]
pub enum EffectResult {
    /// The effect was not applied.
    NotLanded(NotAppliedReason),
    /// The effect was applied despite the failure. Contains the receipt.
    Landed(Value),
}

/// Distinguishes `null` from an absent field.
fn present<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(from).map(Some)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn answers_and_ends_read_as_they_are_documented() {
        let send = IntentResponse::Send { key: "t/s/n/1".to_owned() };
        for (answer, text) in [
            (send, json!({"do": "send", "key": "t/s/n/1"})),
            (IntentResponse::Kept { receipt: json!(null) }, json!({"do": "kept", "receipt": null})),
            (IntentResponse::Ended, json!({"do": "ended"})),
        ] {
            assert_eq!(serde_json::to_value(&answer).unwrap(), text);
            assert_eq!(serde_json::from_value::<IntentResponse>(text).unwrap(), answer);
        }
        let end = EffectResult::NotLanded(NotAppliedReason::NotSent);
        assert_eq!(serde_json::to_value(end).unwrap(), json!({"not_landed": "not_sent"}));
        let end: EffectResult = serde_json::from_value(json!({"landed": {"id": 7}})).unwrap();
        assert_eq!(end, EffectResult::Landed(json!({"id": 7})));
    }

    #[test]
    fn a_kept_receipt_may_be_null() {
        let text = json!({"class": "idempotent", "key": "k", "kept": null});
        let declared: DeclaredEffect = serde_json::from_value(text.clone()).unwrap();
        assert_eq!(declared.kept, Some(Value::Null));
        assert_eq!(serde_json::to_value(&declared).unwrap(), text);
        let without = json!({"class": "idempotent", "key": "k"});
        assert_eq!(serde_json::from_value::<DeclaredEffect>(without).unwrap().kept, None);
    }

    #[test]
    fn an_intent_must_name_its_class() {
        let body = json!({"worker": "w", "attempt": 1, "epoch": 1});
        assert!(serde_json::from_value::<IntentRequest>(body).is_err());
        let body = json!({"worker": "w", "attempt": 1, "epoch": 1, "class": "none"});
        assert!(serde_json::from_value::<IntentRequest>(body).is_err());
    }
}
