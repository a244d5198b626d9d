//! Rewinds of a callback whose request and reply have the same timestamp.

use serde_json::json;
use standfast_domain::plan::{ApprovalRequestPlan, EffectClass, StepPlan};
use standfast_domain::rules::functions::NewCall;
use standfast_domain::rules::{CallbackId, Command};
use standfast_domain::state::record::{Call, CallKind};

use crate::functions::{Function, call};
use crate::model::plans::{effect, id, step};
use crate::rewinds::rewind;
use crate::scenarios::done;
use crate::signals::awaiting;

const PATH: &str = "/v1/callbacks/content.signature";
const WAIT: &str = "callback-1.wait";

fn callback(function: &mut Function) -> CallbackId {
    let (task, at) = (function.world.task.clone(), function.world.header().created_at);
    CallbackId { task, at, call: id("callback-1") }
}

fn make(function: &mut Function, plan: StepPlan, seen: u32) {
    let position = Call { seen, ..Call::default() };
    function.call("main", NewCall { plan, call: position, ..call("unused", "work") });
}

fn call_send(function: &mut Function, class: EffectClass) {
    let plan = StepPlan { with: json!({ "url": PATH }), ..step("send", &[]) };
    make(function, if class == EffectClass::None { plan } else { effect(class, plan) }, 1);
}

fn send(function: &mut Function, class: EffectClass) {
    call_send(function, class);
    function.world.work("send", done());
}

/// Waits for the callback, and returns the status of the wait.
fn wait(function: &mut Function) -> &'static str {
    let with = json!(callback(function).signal());
    make(function, StepPlan { with, ..awaiting(WAIT, &[], ApprovalRequestPlan::default()) }, 2);
    function.world.status_name(WAIT)
}

/// Sends a URL, gets the reply and rewinds to a call. The clock stands still meanwhile.
fn rewound(class: EffectClass, to: &str) -> Function {
    let mut function = Function::start(&[]);
    let mut create = call("callback-1", "value");
    create.call = Call { kind: CallKind::Value, is_callback: true, ..Call::default() };
    create.plan.with = json!({ "path": PATH });
    function.call("main", create);
    send(&mut function, class);
    assert_eq!(wait(&mut function), "held");
    let reply = Command::Callback(callback(&mut function), json!(1));
    assert_eq!(function.world.run(0, reply), Ok(true));
    rewind(&mut function.world, Some(to));
    assert_eq!(function.world.claim(0, "main", "w1"), Ok(true));
    function
}

#[test]
fn the_reply_is_kept_if_the_request_is() {
    for class in [EffectClass::None, EffectClass::Idempotent] {
        assert_eq!(wait(&mut rewound(class, WAIT)), "succeeded", "{class:?}");
    }
}

#[test]
fn the_reply_is_kept_if_the_request_takes_its_receipt() {
    let mut function = rewound(EffectClass::Idempotent, "send");
    call_send(&mut function, EffectClass::Idempotent);
    assert_eq!(function.world.status_name("send"), "succeeded");
    assert_eq!(wait(&mut function), "succeeded");
}

#[test]
fn a_new_request_never_gets_the_earlier_reply() {
    for (seconds, status) in [(0, "failed"), (1, "held")] {
        let mut function = rewound(EffectClass::None, "send");
        function.world.pass(seconds);
        send(&mut function, EffectClass::None);
        assert_eq!(wait(&mut function), status);
    }
}
