//! Reads one step.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::definition::{Definitions, HandlerDefinition};
use super::faults::{FaultCollector, found, join};
use super::fields::ObjectFields;
use super::grammar::{
    APPROVAL, APPROVAL_STEP, CHECK, EFFECT, INPUT_STEP, ObjectSpec, REDO, RETRY, SIGNAL_STEP, STEP,
    StepKind, TIMEOUT, UNDO,
};
use super::values;
use super::{
    ApprovalRequestPlan, CheckPlan, EffectClass, EffectPlan, FREE_HANDLERS, OnFailure, Retry,
    StepPlan, TASK_INPUT, Timeouts, UndoPlan, Uses, approval_request, args, children, lease, timer,
};
use crate::ids::{HandlerName, Queue, StepId, check_name};

/// The default value of a step's `queue`.
pub const QUEUE_DEFAULT: &str = "default";
/// The maximum number of attempts of a step, and of rounds of a redo. More would be a loop rather
/// than a retry.
pub const ATTEMPTS_MAX: u32 = 1_000;

/// How a function calls a step.
#[derive(Clone, Copy, Debug)]
pub struct CallSite<'a> {
    /// The queue of a step that names none. `None`: the default queue.
    pub queue: Option<&'a Queue>,
    /// Whether the step is a closure in the function's process.
    pub is_inline: bool,
}

/// A partially parsed step, with the details that validation across steps needs.
pub(super) struct ParsedStep {
    /// The step, with placeholders for its invalid parts.
    pub(super) step: StepPlan,
    /// The step's JSON Pointer.
    pub(super) pointer: String,
    /// Whether the step has a valid ID.
    pub(super) named: bool,
    /// For each entry of `step.needs`, its index in the original list.
    pub(super) need_indexes: Vec<usize>,
    /// Whether `artifact` is present, even if it is invalid.
    pub(super) has_artifact: bool,
}

/// Parses a list of steps. `before` is the number of the plan's steps that precede the list.
pub(super) fn read_all(
    list: &[Value],
    at: &str,
    before: usize,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> Vec<ParsedStep> {
    let place = |index: usize| join(at, &index.to_string());
    let steps = list.iter().enumerate();
    steps
        .map(|(index, value)| read(value, place(index), before + index, definitions, faults))
        .collect()
}

fn read(
    value: &Value,
    at: String,
    number: usize,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> ParsedStep {
    let fields = ObjectFields::open(value, at, &STEP, faults);
    let id = fields.read("id", faults, |value| values::name(value, StepId::from_author));
    let needs = needs(&fields, id.as_ref(), faults);
    let named = id.is_some();
    let id = id.unwrap_or_else(|| unreadable_id(number));
    let (need_indexes, needs) = needs.into_iter().unzip();
    let step = StepPlan { needs, ..read_fields(&fields, id, None, definitions, faults) };
    let (pointer, has_artifact) = (fields.pointer().to_owned(), fields.has("artifact"));
    ParsedStep { step, pointer, named, need_indexes, has_artifact }
}

/// Parses a call's step. The caller has already read its ID.
pub(super) fn read_call(
    value: &Value,
    id: StepId,
    site: &CallSite<'_>,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> StepPlan {
    let fields = ObjectFields::open(value, String::new(), &STEP, faults);
    let needs = needs(&fields, None, faults).into_iter().map(|(_, need)| need).collect();
    StepPlan { needs, ..read_fields(&fields, id, Some(site), definitions, faults) }
}

/// Builds a step from its fields and the definition of its handler on its queue.
fn read_fields(
    fields: &ObjectFields<'_>,
    id: StepId,
    site: Option<&CallSite<'_>>,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> StepPlan {
    fields.read("name", faults, values::annotation);
    fields.read("description", faults, values::annotation);
    let uses = fields.read("uses", faults, uses_word);
    let (uses, mut with) = uses_and_with(fields, uses, definitions, faults);
    let literal = args::read(fields, &mut with, faults);
    let mut is_function = fields.read("function", faults, values::boolean);
    if site.is_some_and(|site| site.is_inline) {
        is_function = Some(false); // a function may have the same name
    }
    let handler = uses.handler().map(HandlerName::as_str);
    if let Some(name) = handler.filter(|_| site.is_none()) {
        require_unambiguous(fields, name, definitions, faults);
    }
    let usual_queue = match site {
        Some(site) => site.queue,
        None => handler.and_then(|name| {
            let function = definitions.route(name).filter(|_| is_function != Some(false));
            function.or_else(|| definitions.step_queue(name))
        }),
    };
    let queue = queue(fields, usual_queue, faults);
    let definition = handler.and_then(|name| definitions.on(name, &queue));
    let definition = definition.filter(|it| !it.is_function() || is_function != Some(false));
    let function = is_function.unwrap_or(definition.is_some_and(|it| it.is_function()));
    let step = StepPlan { with, literal, function, ..StepPlan::new(id, uses, queue) };
    read_options(fields, step, definition, site.is_some(), faults)
}

/// Rejects a start or step without a queue if several named apps have its handler.
pub(super) fn require_unambiguous(
    fields: &ObjectFields<'_>,
    name: &str,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) {
    if !fields.has("queue")
        && let Some(message) = definitions.ambiguity(name)
    {
        faults.push(fields.field_pointer("queue"), message);
    }
}

/// Returns the queue that a step names, or else `usual`, or else the default queue.
pub(super) fn queue(
    fields: &ObjectFields<'_>,
    usual: Option<&Queue>,
    faults: &mut FaultCollector,
) -> Queue {
    let named = fields.read("queue", faults, |value| values::name(value, Queue::new));
    named.or_else(|| usual.cloned()).unwrap_or_else(default_queue)
}

/// Adds the options in `fields` to a step, and those of its handler's definition that they omit.
/// Plans, calls, starts by name and definitions all get their options here.
pub(super) fn read_options(
    fields: &ObjectFields<'_>,
    step: StepPlan,
    definition: Option<&HandlerDefinition>,
    is_call: bool,
    faults: &mut FaultCollector,
) -> StepPlan {
    let mut step = StepPlan {
        condition: fields.read("if", faults, values::expression),
        timeout: timeouts(fields, faults),
        retry: retry(fields, faults),
        artifact: fields.read("artifact", faults, values::artifact),
        checkpoint: fields.read("checkpoint", faults, plain_name),
        on_failure: on_failure(fields, faults),
        effect: effect(fields, faults),
        undo: undo(fields, faults),
        approval: approval(fields, faults).map(Box::new),
        estimate: lease::estimate(fields, faults),
        limits: super::flow::limits(fields, step.uses.as_str(), faults),
        priority: super::flow::priority(fields, faults),
        workspace: fields.read("workspace", faults, values::boolean) == Some(true),
        sensitive: fields.read("sensitive", faults, super::sensitive::read).unwrap_or_default(),
        encoding: fields.read("encoding", faults, plain_name),
        ..step
    };
    if let Some(app) = definition.and_then(HandlerDefinition::key_app) {
        step.scope_default_limits(app, |option| fields.value(option));
    }
    if let Some(definition) = definition {
        definition.apply_to_step(&mut step, fields, is_call, faults);
    }
    super::once::read(fields, &mut step, is_call, faults);
    super::once::restrict(fields, &step, faults);
    step.scope_once(definition.and_then(HandlerDefinition::key_app));
    step.imply_effect();
    check_function(fields, &mut step, faults);
    if step.function {
        step.note_overrides(definition.map(HandlerDefinition::step), |option| fields.has(option));
    }
    super::workspace::restrict(fields, &mut step, faults);
    step
}

/// Validates a step that runs a function, and supplies its default input.
fn check_function(fields: &ObjectFields<'_>, step: &mut StepPlan, faults: &mut FaultCollector) {
    if !step.function {
        return;
    }
    if step.uses.handler().is_none_or(|name| FREE_HANDLERS.contains(&name.as_str())) {
        step.function = false;
        return faults
            .push(fields.field_pointer("function"), "a built-in step cannot be a function");
    }
    let options = [
        ("effect", step.effect.is_some()),
        ("undo", step.undo.is_some()),
        ("cost", fields.has("cost")),
    ];
    for (name, _) in options.into_iter().filter(|(_, is_set)| *is_set) {
        let message = format!("a function cannot have `{name}`; set it on the steps that it calls");
        faults.push(fields.field_pointer(name), message);
    }
    if !fields.has("with") && !fields.has("args") {
        step.with = TASK_INPUT.into();
    }
}

pub(super) fn plain_name(value: &Value) -> Result<String, String> {
    values::name(value, |text| check_name(&text).map(|()| text))
}

fn approval(step: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<ApprovalRequestPlan> {
    match step.value("approval")? {
        Value::Bool(required) => required.then(ApprovalRequestPlan::default),
        value => {
            Some(approval_request::read(value, step.field_pointer("approval"), &APPROVAL, faults))
        }
    }
}

/// Returns a placeholder for an invalid ID, chosen not to collide with a real one.
fn unreadable_id(number: usize) -> StepId {
    StepId::new(format!("0.unreadable.{number}")).expect("the placeholder is a valid ID")
}

fn default_queue() -> Queue {
    Queue::new(QUEUE_DEFAULT).expect("the constant is a valid name")
}

/// The parsed value of `uses`.
enum UsesWord {
    Handler(HandlerName),
    Timer,
    Task,
    Approval,
    Input,
    Signal,
}

fn uses_word(value: &Value) -> Result<UsesWord, String> {
    match value.as_str() {
        Some("timer") => Ok(UsesWord::Timer),
        Some("task") => Ok(UsesWord::Task),
        Some("approval") => Ok(UsesWord::Approval),
        Some("input") => Ok(UsesWord::Input),
        Some("signal") => Ok(UsesWord::Signal),
        Some(_) | None => values::name(value, HandlerName::new).map(UsesWord::Handler),
    }
}

/// Parses the name of a handler, which must not be a step type.
pub(super) fn handler(value: &Value) -> Result<HandlerName, String> {
    match uses_word(value)? {
        UsesWord::Handler(handler) => Ok(handler),
        _ => Err("a built-in step cannot be a function".to_owned()),
    }
}

/// Parses `needs`. Self-references and duplicates are reported and dropped.
fn needs(
    fields: &ObjectFields<'_>,
    id: Option<&StepId>,
    faults: &mut FaultCollector,
) -> Vec<(usize, StepId)> {
    let mut seen = BTreeSet::new();
    let mut needs =
        fields.list("needs", "step IDs", faults, |value| values::name(value, StepId::from_author));
    needs.retain(|(place, need)| {
        let message = if Some(need) == id {
            format!("step `{need}` needs itself")
        } else if !seen.insert(need.clone()) {
            format!("duplicate dependency `{need}`")
        } else {
            return true;
        };
        faults.push(join(&fields.field_pointer("needs"), &place.to_string()), message);
        false
    });
    needs
}

/// Parses a step's `uses` together with its `with`. An invalid `uses` is replaced by a timer.
fn uses_and_with(
    fields: &ObjectFields<'_>,
    word: Option<UsesWord>,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> (Uses, Value) {
    let empty = Value::Object(Map::new());
    if !matches!(word, Some(UsesWord::Task) | None) {
        refuse(fields, StepKind::Task, |name| format!("`{name}` requires `uses: task`"), faults);
    }
    let uses = match word {
        Some(UsesWord::Task) => {
            let message = |name: &str| {
                format!("a `task` step cannot have `{name}`; set it on the steps of the child plan")
            };
            refuse(fields, StepKind::Handler, message, faults);
            let (children, with) = children::read(fields, definitions, faults);
            return (Uses::Task(Box::new(children)), with);
        }
        Some(UsesWord::Timer) => {
            let message =
                |name: &str| format!("a timer cannot have `{name}`, because no worker runs it");
            refuse(fields, StepKind::Handler, message, faults);
            let with = fields.value("with").unwrap_or(&empty);
            timer::check(with, fields.field_pointer("with"), faults);
            Uses::Timer
        }
        Some(UsesWord::Approval) => {
            return request_step(fields, &APPROVAL_STEP, Uses::Approval, faults);
        }
        Some(UsesWord::Input) => return request_step(fields, &INPUT_STEP, Uses::Input, faults),
        Some(UsesWord::Signal) => return request_step(fields, &SIGNAL_STEP, signal, faults),
        Some(UsesWord::Handler(handler)) => {
            check_object(fields, faults);
            Uses::Handler(handler)
        }
        None => {
            check_object(fields, faults);
            Uses::Timer
        }
    };
    (uses, fields.value("with").filter(|value| value.is_object()).cloned().unwrap_or(empty))
}

fn signal(mut request: Box<ApprovalRequestPlan>) -> Uses {
    request.is_signal = true;
    Uses::Signal(request)
}

/// Parses an `approval`, `input` or `signal` step. Also returns the rest of its `with`: the input
/// to approve, the response's schema and suggestion, or the signal's name and key.
fn request_step(
    step: &ObjectFields<'_>,
    shape: &ObjectSpec,
    uses: fn(Box<ApprovalRequestPlan>) -> Uses,
    faults: &mut FaultCollector,
) -> (Uses, Value) {
    let message = |name: &str| {
        format!(
            "an `approval`, `input` or `signal` step cannot have `{name}`, because no worker runs \
             it"
        )
    };
    refuse(step, StepKind::Handler, message, faults);
    let none = Value::Object(Map::new());
    let with = step.value("with").unwrap_or(&none);
    let request = approval_request::read(with, step.field_pointer("with"), shape, faults);
    if let Some(name) = with.get("name") {
        let read = values::name(name, |text| check_name(&text).map(|()| text));
        let at = join(&step.field_pointer("with"), "name");
        let _ = read.map_err(|message| faults.push(at, message));
    }
    let rest = ["input", "schema", "suggested", "name", "key"].into_iter();
    let rest = rest.filter_map(|name| Some((name.to_owned(), with.get(name)?.clone())));
    for name in ["input", "schema"] {
        if let Some(value) = with.get(name).filter(|value| !value.is_object()) {
            let at = join(&step.field_pointer("with"), name);
            faults.push(at, format!("expected an object, found {}", found(value)));
        }
    }
    (uses(Box::new(request)), Value::Object(rest.collect()))
}

/// Reports the fields that only another kind of step may have.
fn refuse(
    fields: &ObjectFields<'_>,
    owner: StepKind,
    message: impl Fn(&str) -> String,
    faults: &mut FaultCollector,
) {
    for name in owner.own_fields().filter(|name| fields.has(name)) {
        faults.push(fields.field_pointer(name), message(name));
    }
}

fn check_object(fields: &ObjectFields<'_>, faults: &mut FaultCollector) {
    if let Some(value) = fields.value("with").filter(|value| !value.is_object()) {
        let message = format!("expected an object as the handler's input, found {}", found(value));
        faults.push(fields.field_pointer("with"), message);
    }
}

fn timeouts(step: &ObjectFields<'_>, faults: &mut FaultCollector) -> Timeouts {
    let Some(value) = step.value("timeout") else {
        return Timeouts::default();
    };
    let at = step.field_pointer("timeout");
    let fields = ObjectFields::open_or_shorthand(value, at, &TIMEOUT, "attempt", faults);
    let attempt = fields.read("attempt", faults, values::positive_span);
    Timeouts {
        queue: fields.read("queue", faults, values::positive_span),
        attempt: attempt.unwrap_or(Timeouts::default().attempt),
        heartbeat: fields.read("heartbeat", faults, values::positive_span),
        total: fields.read("total", faults, values::positive_span),
    }
}

/// Parses a retry policy. If only one of `backoff` and `max_backoff` is set, the other's default is
/// adjusted to fit, so that `backoff: 5m` alone is valid.
fn retry(step: &ObjectFields<'_>, faults: &mut FaultCollector) -> Retry {
    let usual = Retry::default();
    let Some(value) = step.value("retry") else {
        return usual;
    };
    let at = step.field_pointer("retry");
    let fields = ObjectFields::open_or_shorthand(value, at, &RETRY, "max_attempts", faults);
    let attempts = |value: &Value| values::integer(value, 1..=ATTEMPTS_MAX);
    let max_attempts = fields.read("max_attempts", faults, attempts);
    let factor = fields.read("factor", faults, values::factor);
    let backoff = fields.read("backoff", faults, values::span);
    let longest = fields.read("max_backoff", faults, values::span);
    let (backoff, max_backoff) = match (backoff, longest) {
        (Some(first), Some(longest)) if longest < first => {
            faults.push(
                fields.field_pointer("max_backoff"),
                format!("expected at least the `backoff` of `{first}`, found `{longest}`"),
            );
            (first, first)
        }
        (Some(first), longest) => (first, longest.unwrap_or(usual.max_backoff).max(first)),
        (None, Some(longest)) => (usual.backoff.min(longest), longest),
        (None, None) => (usual.backoff, usual.max_backoff),
    };
    Retry {
        max_attempts: max_attempts.unwrap_or(usual.max_attempts),
        backoff,
        factor: factor.unwrap_or(usual.factor),
        max_backoff,
        max_elapsed: fields.read("max_elapsed", faults, values::span),
    }
}

fn effect(step: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<EffectPlan> {
    let value = step.value("effect")?;
    let at = step.field_pointer("effect");
    let fields = ObjectFields::open_or_shorthand(value, at, &EFFECT, "class", faults);
    let class = fields.read("class", faults, |value| {
        let class = value.as_str().and_then(EffectClass::parse);
        class.ok_or_else(|| {
            let words = "`none`, `idempotent`, `checkable` or `irreversible`";
            format!("expected {words}, found {}", found(value))
        })
    });
    let target = fields.read("target", faults, values::short_text);
    let says = fields.read("says", faults, values::short_text);
    let check = check(&fields, faults);
    if fields.has("check") && class.is_some_and(|class| class != EffectClass::Checkable) {
        let message = "`check` requires `class: checkable`".to_owned();
        faults.push(fields.field_pointer("check"), message);
    }
    let templated = target.iter().chain(&says).any(|text| text.contains("${{"));
    class.map(|class| EffectPlan { class, target, says, check, templated, once: None })
}

fn check(effect: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<CheckPlan> {
    let value = effect.value("check")?;
    let fields = ObjectFields::open(value, effect.field_pointer("check"), &CHECK, faults);
    let uses = fields.read("uses", faults, |value| values::name(value, HandlerName::new));
    let with = input(&fields, faults);
    Some(CheckPlan { uses: uses?, with })
}

fn input(fields: &ObjectFields<'_>, faults: &mut FaultCollector) -> Value {
    let with = fields.read("with", faults, |value| match value.is_object() {
        true => Ok(value.clone()),
        false => Err(format!("expected an object as the handler's input, found {}", found(value))),
    });
    with.unwrap_or_else(|| Value::Object(Map::new()))
}

/// Parses a step's `undo`, which is an error if its effect class is `none`.
fn undo(step: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<UndoPlan> {
    let value = step.value("undo")?;
    let fields = ObjectFields::open(value, step.field_pointer("undo"), &UNDO, faults);
    let handler = fields.read("uses", faults, |value| match uses_word(value)? {
        UsesWord::Handler(handler) => Ok(handler),
        UsesWord::Timer => {
            Err("expected a handler, found `timer`, which cannot undo an effect".to_owned())
        }
        UsesWord::Task | UsesWord::Approval | UsesWord::Input | UsesWord::Signal => {
            Err(format!("expected a handler, found {}", found(value)))
        }
    });
    let class = step.value("effect").map(|effect| effect.get("class").unwrap_or(effect));
    if class.and_then(Value::as_str) == Some(EffectClass::None.as_str()) {
        faults
            .push(fields.pointer(), "a step whose effect is `none` has nothing to undo".to_owned());
    }
    let plan = UndoPlan {
        uses: handler.clone().unwrap_or_else(unreadable_handler),
        queue: fields.read("queue", faults, |value| values::name(value, Queue::new)),
        with: input(&fields, faults),
        timeout: timeouts(&fields, faults),
        retry: retry(&fields, faults),
        effect: effect(&fields, faults),
    };
    handler.map(|_| plan)
}

pub(super) fn unreadable_handler() -> HandlerName {
    HandlerName::new("unreadable").expect("the constant is a valid name")
}

fn on_failure(step: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<OnFailure> {
    let value = step.value("on_failure")?;
    if value.is_object() {
        let fields = ObjectFields::open(value, step.field_pointer("on_failure"), &REDO, faults);
        let target = fields.read("redo", faults, |value| values::name(value, StepId::from_author));
        let max = fields.read("max", faults, |value| values::integer(value, 1..=ATTEMPTS_MAX));
        return target.map(|step| OnFailure::Redo { step, max: max.unwrap_or(1) });
    }
    step.read("on_failure", faults, |value| match value.as_str() {
        Some("fail") => Ok(OnFailure::Fail),
        Some("continue") => Ok(OnFailure::Continue),
        Some("pause") => Ok(OnFailure::Pause),
        Some(_) | None => Err(format!(
            "expected `fail`, `continue`, `pause` or an object `{{redo: STEP, max: N}}`, found {}",
            found(value)
        )),
    })
}
