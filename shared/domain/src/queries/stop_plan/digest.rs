//! Computes the digest of a stop plan.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::item::{ItemState, PlanItem, StopSubject};
use crate::canonical::canonical;
use crate::ids::TaskId;
use crate::state::record::{EffectClass, StopMode};

/// Returns the hex SHA-256 of the canonical JSON of the items, mode and task. It is hashed item by
/// item with keys in sorted order, so the JSON of a large plan is never in memory at once.
pub(super) fn digest(
    task: &TaskId,
    mode: StopMode,
    items: &[PlanItem],
    covers_claims: bool,
) -> String {
    let named = items.iter().filter_map(|item| match covers_claims {
        true => Some(named(item)),
        false => unclaimed(item),
    });
    let mut hash = Sha256::new();
    hash.update(r#"{"items":["#);
    for (place, item) in named.enumerate() {
        hash.update(if place > 0 { "," } else { "" });
        hash.update(canonical(&item));
    }
    hash.update(r#"],"mode":"#);
    hash.update(canonical(&json!(mode)));
    hash.update(r#","task":"#);
    hash.update(canonical(&json!(task)));
    hash.update("}");
    hex::encode(hash.finalize())
}

fn named(item: &PlanItem) -> Value {
    serde_json::to_value(item).expect("an item is plain data")
}

/// Serializes an item as if nothing were claimed: a running attempt becomes a ready step, and an
/// effect that exists only through a claim is omitted.
fn unclaimed(item: &PlanItem) -> Option<Value> {
    match &item.subject {
        StopSubject::Attempt { step, attempt } => {
            Some(json!({ "kind": "step", "step": step, "attempt": attempt }))
        }
        StopSubject::Step { step } if item.state == ItemState::Ready => {
            Some(json!({ "kind": "step", "step": step, "attempt": item.attempt }))
        }
        StopSubject::Effect { .. } if is_by_claim(item) => None,
        StopSubject::Effect { .. }
        | StopSubject::Step { .. }
        | StopSubject::Hold { .. }
        | StopSubject::Deadline
        | StopSubject::Finally { .. } => Some(named(item)),
    }
}

/// Returns true for an effect that has no ledger entry, because its attempt's claim is the intent.
fn is_by_claim(item: &PlanItem) -> bool {
    item.class == Some(EffectClass::Idempotent) && item.request_sha256.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::canonical::digest_hex;
    use crate::ids::StepId;
    use crate::queries::stop_plan::PlannedAction;

    #[test]
    fn the_incremental_digest_matches_the_canonical_form() {
        let task = TaskId::random([1; 16]);
        let item = |name| {
            let subject = StopSubject::Step { step: StepId::new(name).unwrap() };
            let says = Some("a \"quoted\" line\n".to_owned());
            PlanItem {
                says,
                ..PlanItem::new(subject, ItemState::Pending, PlannedAction::WillNotHappen)
            }
        };
        for items in [vec![], vec![item("a")], vec![item("a"), item("b")]] {
            let whole = json!({ "task": task, "mode": StopMode::Drain, "items": items });
            let written = digest(&task, StopMode::Drain, &items, true);
            assert_eq!(written, digest_hex(&whole), "{whole}");
        }
    }
}
