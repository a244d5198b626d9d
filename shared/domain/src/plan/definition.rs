//! The definitions that workers announce for their functions and steps.
//!
//! A definition belongs to a queue. It supplies the options that a step or a start omits, and is
//! a [floor](super::floor) for those that protect something.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value};

use super::faults::{FaultCollector, join};
use super::fields::ObjectFields;
use super::grammar::{Inherited, PLAN, STEP};
use super::{ApprovalRequestPlan, EffectClass, FREE_HANDLERS, Plan, StepPlan, Uses, floor};
use crate::ids::{AppName, Build, HandlerName, Principal, Queue};
use crate::state::lease::Lease;

/// The options of a function or step, as its worker announced them.
#[derive(Clone, Debug, PartialEq)]
pub struct HandlerDefinition {
    /// The plan of a start without options. It has one step.
    plan: Plan,
    /// The names of the announced options.
    options: BTreeSet<&'static str>,
    parameters: Option<Value>,
}

impl HandlerDefinition {
    pub(super) fn new(
        mut plan: Plan,
        options: BTreeSet<&'static str>,
        parameters: Option<Value>,
        defaults: Map<String, Value>,
    ) -> Self {
        plan.steps[0].priority = plan.flow.priority;
        plan.steps[0].defaults = defaults;
        Self { plan, options, parameters }
    }

    /// Scopes the keys that follow from the handler's name to an app. `options` are its own.
    #[must_use]
    pub fn in_app(mut self, app: &AppName, options: &Map<String, Value>) -> Self {
        self.plan.steps[0].scope_default_limits(app, |option| options.get(option));
        self.plan.steps[0].scope_once(Some(app));
        self.plan.flow.app = Some(app.clone());
        self
    }

    /// Returns the app that its keys are scoped to.
    pub fn key_app(&self) -> Option<&AppName> {
        self.plan.flow.app.as_ref()
    }

    /// Returns the step that runs the handler with only its own options.
    pub fn step(&self) -> &StepPlan {
        &self.plan.steps[0]
    }

    pub fn is_function(&self) -> bool {
        self.step().function
    }

    /// Returns the queue that it names as the default for its starts, if any.
    pub fn queue(&self) -> Option<&Queue> {
        self.options.contains("queue").then_some(&self.step().queue)
    }

    pub fn owner(&self) -> Option<&Principal> {
        self.plan.owner.as_ref()
    }

    pub fn lease(&self) -> &Lease {
        &self.plan.lease
    }

    /// Returns the effect classes that require approval in a function's calls.
    pub fn approve(&self) -> &BTreeSet<EffectClass> {
        &self.plan.approve
    }

    /// Returns the JSON Schema of the handler's input, if its worker announced one.
    pub fn parameters(&self) -> Option<&Value> {
        self.parameters.as_ref()
    }

    /// Keeps a function's call from addressing anyone but the function's `approvers`. A call that
    /// names nobody goes to the `task_approvers`, which the submitter may have chosen.
    pub(crate) fn restrict_approvers(&self, call: &mut StepPlan, task_approvers: &[Principal]) {
        let allowed = floor::approvers(task_approvers, &self.plan.approvers);
        let named = match &mut call.uses {
            Uses::Input(request) => Some(&mut request.by),
            Uses::Task(children) => Some(&mut children.plan.approvers),
            _ => call.approval.as_mut().map(|request| &mut request.by),
        };
        if let Some(named) = named.filter(|it| it.is_empty() && allowed != task_approvers) {
            *named = allowed;
        }
    }

    pub(crate) fn has_approvers(&self) -> bool {
        !self.plan.approvers.is_empty()
    }

    /// Raises a step's approval, effect class and `once` to those of the definition.
    pub(crate) fn raise_guards(&self, step: &mut StepPlan) {
        let own = self.step();
        let once = own.once().or(step.once()).cloned();
        if own.effect_class() > step.effect_class() {
            step.effect.clone_from(&own.effect);
        }
        step.set_once(once.as_ref());
        match (&mut step.approval, self.approval()) {
            (Some(approval), Some(floor)) => approval.raise_to(&floor),
            (Some(_), None) => {}
            (None, floor) => step.approval = floor.map(Box::new),
        }
    }

    /// Returns the terms that a caller's approval must meet.
    fn approval(&self) -> Option<ApprovalRequestPlan> {
        let mut approval = self.step().approval.as_deref()?.clone();
        if approval.by.is_empty() {
            approval.by.clone_from(&self.plan.approvers);
        }
        Some(approval)
    }

    /// Applies the definition to a step that has set the options in `fields`.
    ///
    /// A term that cannot be combined with the definition's is an error, except in a call: during a
    /// deployment its code may be older than the definition, and its worker's own applies.
    pub(super) fn apply_to_step(
        &self,
        step: &mut StepPlan,
        fields: &ObjectFields<'_>,
        is_call: bool,
        faults: &mut FaultCollector,
    ) {
        let own = self.step();
        if let (Some(approval), Some(floor)) = (&mut step.approval, self.approval()) {
            if let Some(why) =
                floor::approver_conflict(&approval.by, &floor.by).filter(|_| !is_call)
            {
                faults.push(join(&fields.field_pointer("approval"), "by"), why);
            }
            approval.inherit(&floor);
        }
        for limit in &mut step.limits {
            let kind = limit.terms.kind();
            let Some(floor) = own.limits.iter().find(|it| it.terms.kind() == kind) else {
                continue;
            };
            match limit.within(floor) {
                Some(stricter) => *limit = stricter,
                None if is_call => {}
                None => faults.push(
                    fields.field_pointer(kind.as_str()),
                    format!(
                        "the definition has its own limit with the key `{}`; keep its `key`, \
                         `per`, `shared` and `weight`, and only lower it",
                        floor.key
                    ),
                ),
            }
        }
        for field in STEP.fields.iter().filter(|it| self.options.contains(it.name)) {
            if let (Some(Inherited::Step(_, copy)), false) =
                (field.inherited, fields.has(field.name))
            {
                copy(step, own);
            }
        }
        self.raise_guards(step);
        step.sensitive.extend(own.sensitive.iter().cloned());
        step.defaults.clone_from(&own.defaults);
    }

    /// Applies the definition to a task that runs nothing else, and sets the options in `fields`.
    pub(super) fn apply_to_task(
        &self,
        task: &mut Plan,
        fields: &ObjectFields<'_>,
        faults: &mut FaultCollector,
    ) {
        for field in PLAN.fields.iter().filter(|it| self.options.contains(it.name)) {
            if let (Some(Inherited::Task(copy)), false) = (field.inherited, fields.has(field.name))
            {
                copy(task, &self.plan);
            }
        }
        if let Some(why) = floor::approver_conflict(&task.approvers, &self.plan.approvers) {
            faults.push(fields.field_pointer("approvers"), why);
        }
        task.approvers = floor::approvers(&task.approvers, &self.plan.approvers);
        task.flow.inherit_key(&self.plan.flow);
        task.lease = task.lease.raised_to(self.lease());
        task.approve.extend(self.approve());
        task.flow.app = self.key_app().cloned();
    }
}

/// The queues that serve each handler, and its definition on each.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Definitions {
    served: BTreeMap<String, Vec<Served>>,
    is_cumulative: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Served {
    queue: Queue,
    /// `None` for a handler without options.
    definition: Option<Arc<HandlerDefinition>>,
    /// The named app that owns the handler on this queue.
    app: Option<AppName>,
}

impl Definitions {
    /// No definitions.
    pub const NONE: Self = Self { served: BTreeMap::new(), is_cumulative: false };

    /// Creates the definitions of all workers, including those that have left.
    pub fn cumulative() -> Self {
        Self { is_cumulative: true, ..Self::NONE }
    }

    /// Adds a queue that serves a handler. The first receives the starts that name no queue.
    pub fn add(&mut self, name: &str, queue: Queue, definition: Option<Arc<HandlerDefinition>>) {
        self.add_owned(name, queue, definition, None);
    }

    /// Like [`Self::add`], for a handler that a named app may own on that queue.
    pub fn add_owned(
        &mut self,
        name: &str,
        queue: Queue,
        definition: Option<Arc<HandlerDefinition>>,
        app: Option<AppName>,
    ) {
        self.served.entry(name.to_owned()).or_default().push(Served { queue, definition, app });
    }

    /// Returns the named app that owns a handler on a queue.
    pub fn owner(&self, name: &str, queue: &Queue) -> Option<&AppName> {
        self.served.get(name)?.iter().find(|it| it.queue == *queue)?.app.as_ref()
    }

    /// Returns why a start or step must name its queue, if several named apps have its handler.
    pub fn ambiguity(&self, name: &str) -> Option<String> {
        let all = self.served.get(name)?.iter().rev();
        let owners = BTreeMap::from_iter(all.filter_map(|it| Some((it.app.as_ref()?, &it.queue))));
        let each = owners.iter().map(|(app, queue)| format!("app `{app}` on queue `{queue}`"));
        (owners.len() > 1).then(|| {
            let owners = Vec::from_iter(each).join(" and by ");
            format!("`{name}` is ambiguous: it is defined by {owners}; set `queue` to choose one")
        })
    }

    /// Returns the definition of a handler on a queue.
    pub fn on(&self, name: &str, queue: &Queue) -> Option<&HandlerDefinition> {
        self.served.get(name)?.iter().find(|it| it.queue == *queue)?.definition.as_deref()
    }

    /// Returns every definition with its handler's name and its queue.
    pub(super) fn all(&self) -> impl Iterator<Item = (&str, &Queue, &HandlerDefinition)> {
        self.served.iter().flat_map(|(name, all)| {
            all.iter().filter_map(|it| Some((name.as_str(), &it.queue, it.definition.as_deref()?)))
        })
    }

    /// Returns the definition of a step's handler on the step's queue.
    pub fn of(&self, step: &StepPlan) -> Option<&HandlerDefinition> {
        self.on(step.uses.handler()?.as_str(), &step.queue)
    }

    /// Returns the queue of a function whose start or step names none.
    pub fn route(&self, name: &str) -> Option<&Queue> {
        let first = self.served.get(name)?.first().filter(|_| !FREE_HANDLERS.contains(&name))?;
        first.definition.as_ref()?.is_function().then_some(&first.queue)
    }

    /// Returns the queue that the definition of a step names, or else that of its named app.
    pub fn step_queue(&self, name: &str) -> Option<&Queue> {
        let first = self.served.get(name)?.first().filter(|_| !FREE_HANDLERS.contains(&name))?;
        let named = first.definition.as_ref().filter(|it| !it.is_function())?.queue();
        named.or(first.app.as_ref().map(|_| &first.queue))
    }

    /// Returns true if a function requires approval for effects of this class.
    pub fn any_approves(&self, class: EffectClass) -> bool {
        let mut all = self.served.values().flatten().filter_map(|it| it.definition.as_ref());
        all.any(|definition| definition.approve().contains(&class))
    }
}

/// What a worker presents with a claim: its handlers, their definitions and its build.
#[derive(Clone, Debug, PartialEq)]
pub struct HandlerSet {
    /// `None` if the worker is known to have the handler of the claimed step.
    names: Option<BTreeSet<HandlerName>>,
    definitions: Arc<Definitions>,
    build: Build,
}

impl HandlerSet {
    /// Creates the set of a function's worker, which asks only for calls that it can run.
    pub fn for_calls(definitions: Arc<Definitions>) -> Self {
        Self { names: None, definitions, build: Build::default() }
    }

    #[must_use]
    pub fn with_definitions(self, definitions: Arc<Definitions>) -> Self {
        Self { definitions, ..self }
    }

    #[must_use]
    pub fn with_build(self, build: Build) -> Self {
        Self { build, ..self }
    }

    pub fn build(&self) -> &Build {
        &self.build
    }

    /// Returns true if the worker runs a function from a queue.
    pub fn serves(&self, queue: &Queue, function: &HandlerName) -> bool {
        self.contains(function) && self.definitions.on(function.as_str(), queue).is_some()
    }

    pub fn contains(&self, name: &HandlerName) -> bool {
        self.names.as_ref().is_none_or(|names| names.contains(name))
    }

    pub fn iter(&self) -> impl Iterator<Item = &HandlerName> {
        self.names.iter().flatten()
    }

    pub fn definitions(&self) -> &Arc<Definitions> {
        &self.definitions
    }
}

impl<const N: usize> From<[HandlerName; N]> for HandlerSet {
    fn from(names: [HandlerName; N]) -> Self {
        Self::from_iter(names)
    }
}

impl FromIterator<HandlerName> for HandlerSet {
    fn from_iter<I: IntoIterator<Item = HandlerName>>(names: I) -> Self {
        Self { names: Some(names.into_iter().collect()), ..Self::for_calls(Arc::default()) }
    }
}
