//! A step's `once`: the business key under which its effect happens at most once.

use serde::{Deserialize, Serialize};

use super::faults::FaultCollector;
use super::fields::ObjectFields;
use super::grammar::ONCE;
use super::{EffectClass, EffectPlan, StepPlan, flow, values};
use crate::ids::AppName;
use crate::time::Span;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OncePlan {
    /// May contain templates.
    pub key: String,
    /// How long a sent effect keeps its key. `None`: for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<Span>,
    /// The named app whose tasks share the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<AppName>,
}

impl StepPlan {
    pub fn once(&self) -> Option<&OncePlan> {
        self.effect.as_ref()?.once.as_deref()
    }

    /// Adds a key, which makes the step irreversible unless it declares a class.
    pub(crate) fn set_once(&mut self, once: Option<&OncePlan>) {
        if let Some(once) = once {
            let implied = || EffectPlan::new(EffectClass::Irreversible);
            self.effect.get_or_insert_with(implied).once = Some(Box::new(once.clone()));
        }
    }

    /// Scopes the step's key to an app, unless it has one.
    pub fn scope_once(&mut self, app: Option<&AppName>) {
        if let Some(once) = self.effect.as_mut().and_then(|it| it.once.as_mut()) {
            once.app = once.app.take().or_else(|| app.cloned());
        }
    }
}

/// Adds the `once` in `fields` to a step that already has its definition's. That one prevails: the
/// code of a call may be older than the definition, and any other caller gets an error.
pub(super) fn read(
    fields: &ObjectFields<'_>,
    step: &mut StepPlan,
    is_call: bool,
    faults: &mut FaultCollector,
) {
    let Some(value) = fields.value("once") else { return };
    let at = fields.field_pointer("once");
    let terms = ObjectFields::open_or_shorthand(value, at.clone(), &ONCE, "key", faults);
    let period = terms.read("for", faults, values::positive_span);
    let Some(key) = terms.read("key", faults, flow::key_template) else { return };
    match step.once() {
        Some(defined) if is_call || (&defined.key, defined.period) == (&key, period) => {}
        Some(defined) => faults.push(
            at,
            format!("the definition has its own `once` with the key `{}`; omit it", defined.key),
        ),
        None if step.function => {
            faults.push(at, "a function cannot have `once`; set it on the steps that it calls");
        }
        None => step.set_once(Some(&OncePlan { key, period, app: None })),
    }
}

/// Rejects the options that a repeat, which only gets the receipt, could not honour.
pub(super) fn restrict(fields: &ObjectFields<'_>, step: &StepPlan, faults: &mut FaultCollector) {
    if step.once().is_none() {
        return;
    }
    if step.effect_class() == EffectClass::None {
        let message = "a step with `once` has a side effect; omit `effect`, or name its class";
        faults.push(fields.field_pointer("effect"), message);
    }
    let files = [("artifact", step.artifact.is_some()), ("workspace", step.workspace)];
    for (name, _) in files.into_iter().filter(|(_, is_set)| *is_set) {
        let message = format!(
            "a step with `once` cannot have `{name}`, because a repeat gets no files; write them \
             in a later step"
        );
        faults.push(fields.field_pointer(name), message);
    }
}
