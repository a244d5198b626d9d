//! Parses leases and cost estimates, and checks steps against a lease.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::EffectClass;
use super::faults::{FaultCollector, found, join};
use super::fields::ObjectFields;
use super::grammar::{COST, LEASE, LIMIT};
use super::values;
use crate::amounts::{ATTEMPTS, FAILURES, is_counted, misspelled_meter, parse_amount};
use crate::ids::Meter;
use crate::plan::{ChildrenPlan, Fault, Join, OnStop, Plan, StepPlan, Uses};
use crate::state::lease::{Lease, Limit, LimitAction, Patterns, ToolPattern, estimate_advice};

/// The maximum number of meters in a lease or an estimate. Every attempt checks each of them.
pub const METERS_MAX: usize = 16;
/// The maximum number of patterns in a lease's `tools`, `data` or `standing`.
pub const TOOLS_MAX: usize = 100;
/// The maximum size of a data source's name or version: room for a URL or a digest.
pub const SOURCE_BYTES_MAX: usize = 512;

/// Parses a plan's lease. Also returns the effect classes that require approval.
pub(super) fn read(
    plan: &ObjectFields<'_>,
    faults: &mut FaultCollector,
) -> (Lease, BTreeSet<EffectClass>) {
    match plan.value("lease") {
        Some(value) => read_terms(value, plan.field_pointer("lease"), faults),
        None => (Lease::default(), BTreeSet::new()),
    }
}

/// Parses a lease object.
pub(super) fn read_terms(
    value: &Value,
    at: String,
    faults: &mut FaultCollector,
) -> (Lease, BTreeSet<EffectClass>) {
    let fields = ObjectFields::open(value, at, &LEASE, faults);
    let tools = fields.list("tools", "handlers and queues", faults, |value| {
        value.as_str().and_then(ToolPattern::parse).ok_or_else(|| {
            let example = "`exec`, `search.*` or `queue:gpu`";
            format!("expected a handler or a queue, such as {example}, found {}", found(value))
        })
    });
    if tools.len() > TOOLS_MAX {
        let message = format!("expected at most {TOOLS_MAX}, found {}", tools.len());
        faults.push(fields.field_pointer("tools"), message);
    }
    let tools = tools.into_iter().map(|(_, tool)| tool).collect();
    let lease = Lease {
        span: fields.read("for", faults, values::positive_span),
        ends_at: None,
        tools: fields.has("tools").then_some(tools),
        effects: fields.has("effects").then(|| classes(&fields, "effects", faults)),
        limits: limits(&fields, "limits", faults),
        data: patterns(&fields, "data", faults, |text| check_source("name", text).is_ok()),
        standing: patterns(&fields, "standing", faults, |text| {
            !text.starts_with("queue:") && ToolPattern::parse(text).is_some()
        }),
    };
    (lease, classes(&fields, "approve", faults))
}

fn patterns(
    fields: &ObjectFields<'_>,
    name: &str,
    faults: &mut FaultCollector,
    is_valid: impl Fn(&str) -> bool,
) -> Option<Patterns> {
    let patterns = fields.list(name, "names", faults, |value| {
        let pattern =
            value.as_str().filter(|it| is_valid(it) && !it.trim_end_matches('*').contains('*'));
        let expected = "a name, or a prefix followed by `*`";
        pattern
            .map(str::to_owned)
            .ok_or_else(|| format!("expected {expected}, found {}", found(value)))
    });
    if patterns.len() > TOOLS_MAX {
        let message = format!("expected at most {TOOLS_MAX}, found {}", patterns.len());
        faults.push(fields.field_pointer(name), message);
    }
    fields.has(name).then(|| Patterns(patterns.into_iter().map(|(_, it)| it).collect()))
}

/// Validates the `name` or `version` of a data source.
pub fn check_source(field: &str, text: &str) -> Result<(), String> {
    if text.is_empty() || text.len() > SOURCE_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(format!(
            "expected a source {field} of 1 to {SOURCE_BYTES_MAX} bytes without control \
             characters, found `{}`",
            crate::text::excerpt(text)
        ));
    }
    Ok(())
}

fn classes(
    fields: &ObjectFields<'_>,
    name: &str,
    faults: &mut FaultCollector,
) -> BTreeSet<EffectClass> {
    let classes = fields.list(name, "effect classes", faults, |value| {
        let known = value.as_str().and_then(EffectClass::parse);
        known.filter(|class| *class != EffectClass::None).ok_or_else(|| {
            let words = "`idempotent`, `checkable` or `irreversible`";
            format!("expected {words}, found {}", found(value))
        })
    });
    classes.into_iter().map(|(_, class)| class).collect()
}

/// Parses an object that is keyed by meter.
fn meters<T>(
    fields: &ObjectFields<'_>,
    name: &str,
    faults: &mut FaultCollector,
    read: impl Fn(&str, &Value, String, &mut FaultCollector) -> Option<T>,
) -> Vec<(Meter, T)> {
    let Some(value) = fields.value(name) else { return Vec::new() };
    let at = fields.field_pointer(name);
    let Value::Object(map) = value else {
        faults.push(
            at,
            format!("expected an object that maps meters to amounts, found {}", found(value)),
        );
        return Vec::new();
    };
    if map.len() > METERS_MAX {
        faults.push(at.as_str(), format!("expected at most {METERS_MAX}, found {}", map.len()));
    }
    let mut amounts = Vec::new();
    for (name, value) in map {
        let place = join(&at, name);
        if let Some(message) = misspelled_meter(name) {
            faults.push(place, message);
            continue;
        }
        match Meter::new(name) {
            Ok(meter) => {
                amounts.extend(read(name, value, place, faults).map(|read| (meter, read)));
            }
            Err(fault) => faults.push(place, fault.to_string()),
        }
    }
    amounts
}

pub(super) fn limits(
    fields: &ObjectFields<'_>,
    name: &str,
    faults: &mut FaultCollector,
) -> BTreeMap<Meter, Limit> {
    meters(fields, name, faults, limit).into_iter().collect()
}

/// Reads a limit: an amount, or an object.
fn limit(meter: &str, value: &Value, at: String, faults: &mut FaultCollector) -> Option<Limit> {
    let whole = [ATTEMPTS, FAILURES].contains(&meter);
    let amount = |value: &Value| amount(value, whole);
    if !value.is_object() {
        let limit = amount(value).map_err(|message| faults.push(at, message)).ok()?;
        return Some(Limit::of(limit));
    }
    let fields = ObjectFields::open(value, at, &LIMIT, faults);
    let ask = fields.read("ask", faults, amount);
    let limit = fields.read("limit", faults, amount);
    let then = fields.read("then", faults, |value| {
        let words = [
            ("pause", LimitAction::Pause),
            ("fail", LimitAction::Fail),
            ("stop", LimitAction::Stop),
        ];
        values::one_of(value, &words)
    });
    if !fields.has("ask") && !fields.has("limit") {
        faults.push(fields.pointer(), "expected `ask`, `limit` or both, found neither");
    }
    if let (Some(ask), Some(limit)) = (ask, limit)
        && ask > limit
    {
        faults.push(fields.field_pointer("ask"), "`ask` must not exceed `limit`");
    }
    if fields.has("then") && !fields.has("limit") {
        faults.push(fields.field_pointer("then"), "`then` requires `limit`");
    }
    Some(Limit { ask, limit, then, grants: limit.unwrap_or(0) })
}

fn amount(value: &Value, whole: bool) -> Result<u64, String> {
    let read = parse_amount(value);
    read.filter(|amount| !whole || amount % crate::amounts::ONE == 0).ok_or_else(|| {
        let what = if whole { "an integer" } else { "an amount" };
        format!("expected {what} from 0 to 1000000000, found {}", found(value))
    })
}

/// Parses a step's `cost.estimate`: the maximum expected cost of one attempt.
pub(super) fn estimate(
    step: &ObjectFields<'_>,
    faults: &mut FaultCollector,
) -> BTreeMap<Meter, u64> {
    let Some(value) = step.value("cost") else { return BTreeMap::new() };
    let fields = ObjectFields::open(value, step.field_pointer("cost"), &COST, faults);
    let amounts = meters(&fields, "estimate", faults, |meter, value, at, faults| {
        if is_counted(meter) {
            faults.push(at, format!("`{meter}` is counted automatically; remove its estimate"));
            return None;
        }
        amount(value, false).map_err(|message| faults.push(at, message)).ok()
    });
    amounts.into_iter().collect()
}

impl Lease {
    /// Describes the handler, queue or effect class of `step` that the lease forbids, if any.
    pub fn violation(&self, step: &StepPlan) -> Option<String> {
        let Uses::Handler(handler) = &step.uses else { return None };
        if let Some(tools) = &self.tools {
            if !tools.allows_handler(handler) {
                return Some(format!("handler `{handler}`, which its lease does not allow"));
            }
            if !tools.allows_queue(&step.queue) {
                return Some(format!("queue `{}`, which its lease does not allow", step.queue));
            }
        }
        self.effect_violation(step.effect_class())
    }

    /// Returns true if a step may declare a data source.
    pub fn allows_source(&self, name: &str) -> bool {
        self.data.as_ref().is_none_or(|data| data.covers(name))
    }

    /// Widens the lease just enough to allow `step`.
    pub fn allow(&mut self, step: &StepPlan) {
        if let (Uses::Handler(handler), Some(tools)) = (&step.uses, &mut self.tools) {
            tools.add(handler, &step.queue);
        }
        if let Some(effects) = &mut self.effects {
            effects.insert(step.effect_class());
        }
    }

    /// Adds the handler of `step` to `tools`, if they restrict handlers.
    pub(super) fn allow_handler(&mut self, step: &StepPlan) {
        if let (Some(handler), Some(tools)) = (step.uses.handler(), &mut self.tools)
            && !tools.allows_handler(handler)
        {
            *tools = tools.iter().cloned().chain(ToolPattern::parse(handler.as_str())).collect();
        }
    }

    /// Adds the terms of `other` that this lease does not have. Each meter is a term of its own.
    #[must_use]
    pub fn or(self, other: &Self) -> Self {
        let mut limits = other.limits.clone();
        limits.extend(self.limits);
        Self {
            span: self.span.or(other.span),
            ends_at: self.ends_at,
            tools: self.tools.or_else(|| other.tools.clone()),
            effects: self.effects.or_else(|| other.effects.clone()),
            limits,
            data: self.data.or_else(|| other.data.clone()),
            standing: self.standing.or_else(|| other.standing.clone()),
        }
    }

    /// Returns a limited meter for which `step` has no estimate. Such a step reserves the meter's
    /// whole remaining budget.
    pub fn unestimated_meter(&self, step: &StepPlan) -> Option<&Meter> {
        let mut limited = self.limits.iter().filter(|(_, it)| it.limit.or(it.ask).is_some());
        let is_missing = |it: &Meter| !is_counted(it.as_str()) && !step.estimate.contains_key(it);
        limited.find(|it| is_missing(it.0)).map(|it| it.0).filter(|_| step.need().is_open)
    }
}

impl Plan {
    /// Warns of steps that could run in parallel but will wait for each other's reservations.
    pub fn budget_warnings(&self) -> Vec<Fault> {
        let mut warnings = Vec::new();
        self.find_serialized("", &Lease::default(), &Lease::default(), &mut warnings);
        warnings
    }

    /// `above` has the limits of all ancestors, `contended` those for which other tasks compete.
    fn find_serialized(&self, at: &str, above: &Lease, contended: &Lease, found: &mut Vec<Fault>) {
        let (mut all, mut contended) = (above.clone(), contended.clone());
        all.limits.extend(self.lease.limits.clone());
        contended.limits.retain(|meter, _| !self.lease.limits.contains_key(meter));
        // Steps with the same needs become ready together.
        let mut peers: BTreeMap<BTreeSet<_>, usize> = BTreeMap::new();
        for step in self.steps.iter().filter(|it| may_spend(it)) {
            *peers.entry(step.needs.iter().collect()).or_default() += 1;
        }
        let mut first = None;
        for (n, step) in self.steps.iter().enumerate() {
            let has_peers = peers.get(&step.needs.iter().collect()).is_some_and(|count| *count > 1);
            let fans_out = step.uses.children().is_some() && step.with.get("each").is_some();
            let limits = if has_peers || fans_out { &all } else { &contended };
            first = first.or(limits.unestimated_meter(step).map(|meter| (n, meter)));
            if let Some(children) = step.uses.children() {
                let limits = if children.may_outlive_parent() { &Lease::default() } else { limits };
                let at = format!("{at}/steps/{n}/with/plan");
                children.plan.find_serialized(&at, &all, limits, found);
            }
        }
        found.extend(first.map(|(n, meter)| Fault {
            pointer: format!("{at}/steps/{n}/cost"),
            message: format!("steps will run one at a time: {}", estimate_advice(meter)),
        }));
    }
}

fn may_spend(step: &StepPlan) -> bool {
    match step.estimate.is_empty() {
        true => step.need().is_open || step.uses.children().is_some(),
        false => step.estimate.values().any(|amount| *amount > 0),
    }
}

impl ChildrenPlan {
    /// Returns true if its tasks can continue after their parent has ended.
    pub fn may_outlive_parent(&self) -> bool {
        self.join == Join::None || self.on_stop == OnStop::Detach
    }
}
