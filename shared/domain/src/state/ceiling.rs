//! A ceiling restricts the handlers, queues, effects, limits and principals in a principal's plans.
//! Anything that it omits is unrestricted.
//!
//! It is stored with the task, so it also applies to added steps and to effects recorded later.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::amounts::{misspelled_meter, parse_amount, show_amount};
use crate::ids::{HandlerName, Meter, NameError, Principal, Queue};
use crate::plan::{EffectClass, Fault, Plan, StepPlan, UndoPlan, Uses, nested_plans};
use crate::state::lease::Lease;
use crate::time::Span;

/// The maximum number of names in one list of a ceiling. Each is checked for every step of a plan.
pub const NAMES_MAX: usize = 1_000;

/// The upper bound on what a principal may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Ceiling {
    /// Handlers that steps may use, and that a worker may have; `timer` is always allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handlers: Option<BTreeSet<HandlerName>>,
    /// Queues that steps may use, and that a worker may consume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<BTreeSet<Queue>>,
    /// Classes of effects that steps may have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effects: Option<BTreeSet<EffectClass>>,
    /// Limits of steps and tasks.
    #[serde(skip_serializing_if = "CeilingLimits::is_unlimited")]
    pub limits: CeilingLimits,
    /// What leases may allow.
    #[serde(skip_serializing_if = "CeilingLease::is_unlimited")]
    pub lease: CeilingLease,
    /// Principals that a plan may name as owner, besides the caller and its groups. Also the
    /// allowed recipients of a hand-over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owners: Option<BTreeSet<PrincipalPattern>>,
    /// Principals that a plan may name as approvers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approvers: Option<BTreeSet<PrincipalPattern>>,
    /// Principals that a plan may name as operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operators: Option<BTreeSet<PrincipalPattern>>,
    /// Principals that a plan may name as viewers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub viewers: Option<BTreeSet<PrincipalPattern>>,
}

/// Limits on steps and tasks. An absent limit is unrestricted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CeilingLimits {
    /// The largest `retry.max_attempts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// The longest `timeout.attempt`.
    #[serde(skip_serializing_if = "Option::is_none", with = "span_text")]
    pub attempt_timeout: Option<Span>,
    /// The longest `retention`.
    #[serde(skip_serializing_if = "Option::is_none", with = "span_text")]
    pub retention: Option<Span>,
}

/// The upper bounds of a lease. An absent bound is unrestricted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CeilingLease {
    /// The longest `for`.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none", with = "span_text")]
    pub span: Option<Span>,
    /// The highest limits.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<Meter, CeilingAmount>,
}

/// An amount in millionths, serialised as a decimal such as `0.5`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "serde_json::Value", into = "serde_json::Value")]
pub struct CeilingAmount(pub u64);

impl TryFrom<serde_json::Value> for CeilingAmount {
    type Error = String;
    fn try_from(value: serde_json::Value) -> Result<Self, String> {
        let wrong = || format!("expected an amount such as 0.5, found {value}");
        parse_amount(&value).map(Self).ok_or_else(wrong)
    }
}

impl From<CeilingAmount> for serde_json::Value {
    fn from(amount: CeilingAmount) -> Self {
        Self::String(show_amount(amount.0))
    }
}

impl CeilingLease {
    fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }
}

impl Ceiling {
    /// Returns the default ceiling for broker users without a grant; the installation can override
    /// it. Their plans may use any queue, since that is the purpose of publishing. They may have
    /// only idempotent side effects, occupy a worker for at most a day, and name no other
    /// principals.
    pub fn for_ungranted_users() -> Self {
        Self {
            handlers: None,
            queues: None,
            effects: Some([EffectClass::None, EffectClass::Idempotent].into()),
            limits: CeilingLimits {
                max_attempts: Some(100),
                attempt_timeout: Some(Span::from_secs(24 * 60 * 60)),
                retention: Some(Span::from_secs(30 * 24 * 60 * 60)),
            },
            lease: CeilingLease::default(),
            owners: Some(BTreeSet::new()),
            approvers: Some(BTreeSet::new()),
            operators: Some(BTreeSet::new()),
            viewers: Some(BTreeSet::new()),
        }
    }
}

impl CeilingLimits {
    fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }
}

/// Serialises durations in human-readable form, such as `1h30m`.
mod span_text {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::time::Span;

    pub(crate) fn serialize<S: Serializer>(span: &Option<Span>, to: S) -> Result<S::Ok, S::Error> {
        match span {
            Some(span) => to.collect_str(span),
            None => to.serialize_none(),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Span>, D::Error> {
        let Some(text) = Option::<String>::deserialize(from)? else { return Ok(None) };
        let wrong = || {
            let message =
                format!("expected a duration such as `30s`, `1h30m` or `7d`, found `{text}`");
            serde::de::Error::custom(message)
        };
        Span::parse(&text).map(Some).ok_or_else(wrong)
    }
}

/// Matches one principal, all principals of a kind (`user:*`), or anyone (`*`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum PrincipalPattern {
    Any,
    /// All principals of a kind. The string includes the colon.
    Kind(String),
    One(Principal),
}

impl PrincipalPattern {
    /// Parses `*`, `KIND:*` or a principal.
    pub fn new(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        if text == "*" {
            return Ok(Self::Any);
        }
        match text.strip_suffix('*') {
            Some(kind) if Principal::new(format!("{kind}x")).is_ok() && kind.ends_with(':') => {
                Ok(Self::Kind(kind.to_owned()))
            }
            Some(_) | None => Principal::from_input(text).map(Self::One),
        }
    }

    pub fn matches(&self, principal: &Principal) -> bool {
        match self {
            Self::Any => true,
            Self::Kind(kind) if principal.is_end_user() => kind == "user:",
            Self::Kind(kind) => principal.as_str().starts_with(kind.as_str()),
            Self::One(one) => one == principal,
        }
    }
}

impl fmt::Display for PrincipalPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Kind(kind) => write!(f, "{kind}*"),
            Self::One(one) => one.fmt(f),
        }
    }
}

impl TryFrom<String> for PrincipalPattern {
    type Error = NameError;
    fn try_from(text: String) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl From<PrincipalPattern> for String {
    fn from(naming: PrincipalPattern) -> String {
        naming.to_string()
    }
}

impl Ceiling {
    /// True if it restricts nothing.
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    /// Returns all violations in a plan, except for its owner. The allowed owners depend on the
    /// submitter: see [`crate::rules::permissions::Identity::plan_violations`].
    pub fn plan_violations(&self, plan: &Plan) -> Vec<Fault> {
        let plans = plan.with_nested().into_iter();
        let mut faults: Vec<Fault> =
            plans.flat_map(|(at, plan)| self.own_violations(plan, &at)).collect();
        // The leases of child tasks are capped instead, when those are created.
        faults.extend(self.lease_violations(&plan.lease));
        faults
    }

    /// Returns the terms of a lease that exceed the ceiling.
    pub fn lease_violations(&self, lease: &Lease) -> Vec<Fault> {
        let mut faults = Vec::new();
        if let Some(most) = self.lease.span.filter(|most| lease.span.is_none_or(|own| own > *most))
        {
            faults.push(fault("/lease/for", format!("your ceiling allows at most {most}")));
        }
        for (meter, CeilingAmount(most)) in &self.lease.limits {
            let own = lease.limits.get(meter).and_then(|limit| limit.limit);
            if own.is_none_or(|own| own > *most) {
                let message = format!("your ceiling allows at most {}", show_amount(*most));
                faults.push(fault(format!("/lease/limits/{meter}"), message));
            }
        }
        faults
    }

    /// Lowers the terms that a lease sets to the ceiling. It is for leases that come from code
    /// after the submission, which the submitter could not have asked for.
    pub fn cap(&self, mut lease: Lease) -> Lease {
        lease.span = lease.span.map(|own| self.lease.span.map_or(own, |most| own.min(most)));
        for (meter, CeilingAmount(most)) in &self.lease.limits {
            if let Some(own) = lease.limits.get_mut(meter) {
                own.limit = own.limit.map(|limit| limit.min(*most));
                own.grants = own.grants.min(*most);
            }
        }
        lease
    }

    /// Returns true if it restricts handlers, queues or effect classes.
    pub fn restricts_tools(&self) -> bool {
        self.handlers.is_some() || self.queues.is_some() || self.effects.is_some()
    }

    /// Describes a forbidden handler, queue or effect class in a step or its child plans.
    pub fn tool_violation(&self, step: &StepPlan) -> Option<String> {
        let Self { handlers, queues, effects, .. } = self.clone();
        let tools = Self { handlers, queues, effects, ..Self::default() };
        let faults = tools.step_violations(std::slice::from_ref(step), "");
        faults.into_iter().next().map(|fault| fault.message)
    }

    /// Describes how a change to a lease allows something new that the ceiling forbids.
    pub fn widening_violation(&self, before: &Lease, after: &Lease) -> Option<String> {
        after.beyond(before)?;
        let mut faults = self.lease_violations(after);
        if let (Some(before), Some(after)) = (&before.effects, &after.effects) {
            let added = after.difference(before).filter(|class| **class != EffectClass::None);
            let check = |class| disallowed("effect class", class, &self.effects, "/lease/effects");
            faults.extend(added.filter_map(check));
        }
        if let (Some(before), Some(after)) = (&before.tools, &after.tools)
            && after.adds_beyond(before, self.handlers.as_ref(), self.queues.as_ref())
        {
            let message = "you may only add handlers and queues that your ceiling allows";
            faults.push(fault("/lease/tools", message));
        }
        faults.first().map(|fault| format!("{}: {}", fault.pointer, fault.message))
    }

    /// Returns the violations in a plan, excluding its child plans.
    fn own_violations(&self, plan: &Plan, base: &str) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (part, named, allowed) in [
            ("approver", &plan.approvers, &self.approvers),
            ("operator", &plan.operators, &self.operators),
            ("viewer", &plan.viewers, &self.viewers),
        ] {
            let Some(allowed) = allowed else { continue };
            for (at, one) in named.iter().enumerate() {
                if !allowed.iter().any(|naming| naming.matches(one)) {
                    let message = format!("you cannot set `{one}` as {part}; {}", list(allowed));
                    faults.push(fault(format!("{base}/{part}s/{at}"), message));
                }
            }
        }
        if let (Some(found), Some(most)) = (plan.retention, self.limits.retention)
            && found > most
        {
            let message = format!("{found} exceeds your limit of {most}");
            faults.push(fault(format!("{base}/retention"), message));
        }
        faults.extend(self.of_steps(&plan.steps, &format!("{base}/steps")));
        faults.extend(self.of_steps(&plan.finally, &format!("{base}/finally")));
        faults
    }

    /// Validates the ceiling itself.
    pub fn faults(&self) -> Vec<Fault> {
        let length = |list: Option<usize>| list.unwrap_or(0);
        let lists = [
            ("/handlers", length(self.handlers.as_ref().map(BTreeSet::len))),
            ("/queues", length(self.queues.as_ref().map(BTreeSet::len))),
            ("/owners", length(self.owners.as_ref().map(BTreeSet::len))),
            ("/approvers", length(self.approvers.as_ref().map(BTreeSet::len))),
            ("/operators", length(self.operators.as_ref().map(BTreeSet::len))),
            ("/viewers", length(self.viewers.as_ref().map(BTreeSet::len))),
        ];
        let long = lists.into_iter().filter(|(_, found)| *found > NAMES_MAX);
        let mut faults: Vec<Fault> = long
            .map(|(pointer, found)| {
                fault(pointer, format!("expected at most {NAMES_MAX} names, found {found}"))
            })
            .collect();
        faults.extend(self.lease.limits.keys().filter_map(|meter| {
            Some(fault(format!("/lease/limits/{meter}"), misspelled_meter(meter.as_str())?))
        }));
        if self.limits.max_attempts == Some(0) {
            faults.push(fault("/limits/max_attempts", "expected at least 1, found 0"));
        }
        faults
    }

    /// Returns the violations in steps and their child plans. `base` is the steps' JSON Pointer.
    pub fn step_violations(&self, steps: &[StepPlan], base: &str) -> Vec<Fault> {
        let mut faults = self.of_steps(steps, base);
        let plans = nested_plans(steps, base).into_iter();
        faults.extend(plans.flat_map(|(at, plan)| self.own_violations(plan, &at)));
        faults
    }

    /// Finds child plans of added steps that name an owner who is neither allowed nor already one
    /// of the task's `principals`.
    pub fn owner_violations(
        &self,
        steps: &[StepPlan],
        base: &str,
        principals: &BTreeSet<Principal>,
    ) -> Vec<Fault> {
        let Some(allowed) = &self.owners else { return Vec::new() };
        let check = |(at, plan): (String, &Plan)| {
            let owner = plan.owner.as_ref().filter(|owner| !principals.contains(owner))?;
            let message = format!("you cannot set `{owner}` as owner; {}", list(allowed));
            (!allowed.iter().any(|it| it.matches(owner))).then(|| fault(at + "/owner", message))
        };
        nested_plans(steps, base).into_iter().filter_map(check).collect()
    }

    fn of_steps(&self, steps: &[StepPlan], base: &str) -> Vec<Fault> {
        if self.is_unlimited() {
            return Vec::new();
        }
        let each = steps.iter().enumerate();
        each.flat_map(|(at, step)| self.of_step(step, &format!("{base}/{at}"))).collect()
    }

    fn of_step(&self, step: &StepPlan, place: &str) -> Vec<Fault> {
        let mut faults = self.of_approval_request(step, place);
        let Uses::Handler(handler) = &step.uses else { return faults };
        let check = step.effect.as_ref().and_then(|effect| effect.check.as_ref());
        faults.extend(disallowed("handler", handler, &self.handlers, &format!("{place}/uses")));
        faults.extend(disallowed("queue", &step.queue, &self.queues, &format!("{place}/queue")));
        let class = step.effect_class();
        faults.extend(disallowed(
            "effect class",
            &class,
            &self.effects,
            &format!("{place}/effect"),
        ));
        if let Some(check) = check {
            let place = format!("{place}/effect/check/uses");
            faults.extend(disallowed("handler", &check.uses, &self.handlers, &place));
        }
        if let Some(undo) = &step.undo {
            faults.extend(self.of_undo(undo, &step.queue, &format!("{place}/undo")));
        }
        let found = step.retry.max_attempts;
        if let Some(most) = self.limits.max_attempts.filter(|most| found > *most) {
            let place = format!("{place}/retry/max_attempts");
            faults.push(fault(place, format!("{found} attempts exceed your limit of {most}")));
        }
        faults.extend(self.too_long(step.timeout.attempt, place));
        faults
    }

    /// Checks the principals in a step's approval or input request against the allowed approvers.
    fn of_approval_request(&self, step: &StepPlan, at: &str) -> Vec<Fault> {
        let (Some(request), Some(allowed)) = (step.approval_request(), &self.approvers) else {
            return Vec::new();
        };
        let place = if step.approval.is_some() { "approval" } else { "with" };
        let beyond =
            request.approvers().filter(|one| !allowed.iter().any(|naming| naming.matches(one)));
        let message = |one| format!("you cannot set `{one}` as approver; {}", list(allowed));
        beyond.map(|one| fault(format!("{at}/{place}"), message(one))).collect()
    }

    fn of_undo(&self, undo: &UndoPlan, of_step: &Queue, place: &str) -> Vec<Fault> {
        let queue = undo.queue.as_ref().unwrap_or(of_step);
        let class = undo.effect.as_ref().map_or(EffectClass::None, |effect| effect.class);
        let check = undo.effect.as_ref().and_then(|effect| effect.check.as_ref());
        let mut faults = Vec::new();
        faults.extend(disallowed("handler", &undo.uses, &self.handlers, &format!("{place}/uses")));
        faults.extend(disallowed("queue", queue, &self.queues, &format!("{place}/queue")));
        faults.extend(disallowed(
            "effect class",
            &class,
            &self.effects,
            &format!("{place}/effect"),
        ));
        if let Some(check) = check {
            let place = format!("{place}/effect/check/uses");
            faults.extend(disallowed("handler", &check.uses, &self.handlers, &place));
        }
        faults.extend(self.too_long(undo.timeout.attempt, place));
        faults
    }

    fn too_long(&self, found: Span, place: &str) -> Option<Fault> {
        let most = self.limits.attempt_timeout.filter(|most| found > *most)?;
        let place = format!("{place}/timeout/attempt");
        Some(fault(place, format!("{found} exceeds your limit of {most}")))
    }
}

fn disallowed<T: Ord + fmt::Display>(
    what: &str,
    found: &T,
    allowed: &Option<BTreeSet<T>>,
    place: &str,
) -> Option<Fault> {
    let allowed = allowed.as_ref().filter(|allowed| !allowed.contains(found))?;
    Some(fault(place, format!("you may not use {what} `{found}`; {}", list(allowed))))
}

/// Formats the allowed values for an error message, truncating a long list.
fn list<T: fmt::Display>(allowed: &BTreeSet<T>) -> String {
    const SHOWN: usize = 10;
    if allowed.is_empty() {
        return "your ceiling allows none".to_owned();
    }
    let shown: Vec<String> = allowed.iter().take(SHOWN).map(|one| format!("`{one}`")).collect();
    let more = allowed.len().saturating_sub(SHOWN);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("your ceiling allows {}{more}", shown.join(", "))
}

fn fault(pointer: impl Into<String>, message: impl Into<String>) -> Fault {
    Fault { pointer: pointer.into(), message: message.into() }
}

#[cfg(test)]
mod tests;
