//! Tests of `undo` definitions.

use super::*;

#[test]
fn invalid_undos_are_rejected() {
    let (undo, with) = (|undo: Value| with_step(json!({"undo": undo})), json!({"command": ["x"]}));
    refused(undo(json!({"uses": "x"})), "/steps/1/undo/with: missing field `with`");
    refused(
        undo(json!({"uses": "timer", "with": with})),
        "/steps/1/undo/uses: expected a handler, found `timer`, which cannot undo an effect",
    );
    refused(
        undo(json!({"uses": "exec", "with": with, "retry": {"max_attempts": 0}})),
        "/steps/1/undo/retry/max_attempts: expected an integer from 1 to 1000, found the number 0",
    );
    refused(
        with_step(json!({"effect": {"class": "none"}, "undo": {"uses": "exec", "with": with}})),
        "/steps/1/undo: a step whose effect is `none` has nothing to undo",
    );
    refused(
        with_fields(json!({"finally": [
            {"id": "f", "uses": "exec", "undo": {"uses": "exec", "with": with}}
        ]})),
        "/finally/0/undo: a `finally` step cannot have `undo`, because it runs after all undos",
    );
    refused(
        with_step(json!({"id": "a~undo-1"})),
        "/steps/1/id: expected an ASCII letter or digit, then up to 63 letters, digits, `.`, `_` \
         or `-`, found `a~undo-1` (8 bytes)",
    );
}
