//! The options of a function that a caller sets for one job, instead of those of its definition.

use super::StepPlan;
use super::grammar::{AnnouncedBy, Inherited, STEP};

/// An approval covers one generation's input, and each call encodes its own.
const NOT_PASSED_ON: [&str; 2] = ["approval", "encoding"];

type CopyOption = fn(&mut StepPlan, &StepPlan);

/// Returns the name of each option that a continuation can inherit, and how to copy it.
fn options() -> impl Iterator<Item = (&'static str, CopyOption)> {
    let fields = STEP.fields.iter().filter(|field| !NOT_PASSED_ON.contains(&field.name));
    fields.filter_map(|field| match field.inherited? {
        Inherited::Step(by, copy) if by != AnnouncedBy::Steps => Some((field.name, copy)),
        Inherited::Step(..) | Inherited::Task(_) => None,
    })
}

impl StepPlan {
    /// Records which of the options that a caller has set differ from the definition's. Without a
    /// definition, all of them may.
    pub(super) fn note_overrides(
        &mut self,
        definition: Option<&Self>,
        is_set: impl Fn(&str) -> bool,
    ) {
        for (name, copy) in options().filter(|(name, _)| is_set(name)) {
            if definition.is_none_or(|definition| self.differs(definition, copy)) {
                self.overrides.insert(name.to_owned());
            }
        }
    }

    /// Applies the overrides of the previous generation, unless the code has its own. One that
    /// equals the definition's option is no longer an override.
    pub(crate) fn keep_overrides(&mut self, previous: &Self) {
        let own = std::mem::take(&mut self.overrides);
        for (name, copy) in options().filter(|(name, _)| previous.overrides.contains(*name)) {
            if !own.contains(name) && self.differs(previous, copy) {
                copy(self, previous);
                self.overrides.insert(name.to_owned());
            }
        }
    }

    fn differs(&self, other: &Self, copy: CopyOption) -> bool {
        let only_option = |from: &Self| {
            let mut step = Self::new(self.id.clone(), self.uses.clone(), self.queue.clone());
            copy(&mut step, from);
            step
        };
        only_option(self) != only_option(other)
    }
}
