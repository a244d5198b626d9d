//! Collects a task's sensitive values and errors, in all of its rounds.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::error::DecideError;
use crate::ids::StepId;
use crate::masking::{Masker, SensitiveData};
use crate::plan::Uses;
use crate::plan::sensitive::{ARGUMENTS, DeclaredNames, EVERYTHING, RESULT};
use crate::state::event::Change;
use crate::state::outcome::{ErrorDetails, FailureClass};
use crate::state::record::{CallKind, Definition, Key, Payload, Record, TurnCall};
use crate::state::view::View;

/// The fields under which responses show a whole input or result.
const INPUT_FIELDS: [&str; 3] = ["input", "request", "payload"];
const RESULT_FIELDS: [&str; 4] = ["output", "receipt", "result", "value"];

/// A failure in a task's history. A step's record has only its last one.
#[derive(Clone, Debug)]
pub struct PastFailure {
    step: StepId,
    class: FailureClass,
    message: String,
    error: Option<Box<ErrorDetails>>,
}

impl PastFailure {
    pub fn of(change: Change) -> Option<Self> {
        match change {
            Change::AttemptFailed { step, class, message, error, .. }
            | Change::StepFailed { step, class, message, error, .. } => {
                Some(Self { step, class, message, error })
            }
            _ => None,
        }
    }
}

/// Returns the sensitive data of a task that has a sensitive step, or a descendant with one.
///
/// The errors and logs of sensitive steps and their undos are hidden. So are those of the task's
/// functions, which receive such errors and may reword them.
pub fn sensitive_data(
    view: &View,
    declared: &DeclaredNames,
    history: &[PastFailure],
) -> Result<SensitiveData, DecideError> {
    let mut data =
        SensitiveData { values: sensitive_values(view, declared)?, ..SensitiveData::default() };
    let (mut hidden, mut visible) = (Vec::new(), BTreeSet::new());
    for step in view.definitions()? {
        let undone = step.undo_of.as_ref().map(|it| view.definition(&it.step)).transpose()?;
        match step.plan.function || !all_names(view, undone.unwrap_or(step), declared)?.is_empty() {
            true => hidden.push(&step.plan.id),
            false => drop(visible.insert(&step.plan.id)),
        }
    }
    view.require_steps(hidden.iter().copied())?;
    for step in hidden {
        data.errors.add_step(view.task(), step);
        // A sensitive value may be a random one, which its function's seed would reveal.
        if let Some(start) = view.step(step)?.function.as_ref().and_then(|it| it.start.as_ref()) {
            data.values.add("seed", &start.seed.as_str().into());
        }
        // A fork inherits these without their events.
        if let Some(it) = &view.step(step)?.failure {
            add_error(&mut data, it.class, &it.message, it.error.as_deref());
        }
    }
    for it in history.iter().filter(|it| !visible.contains(&it.step)) {
        add_error(&mut data, it.class, &it.message, it.error.as_deref());
    }
    Ok(data)
}

fn add_error(
    data: &mut SensitiveData,
    class: FailureClass,
    message: &str,
    error: Option<&ErrorDetails>,
) {
    use FailureClass::{Cancelled, Lost, Rejected};
    // Without an exception, the server has written these, and operators need them.
    if error.is_some() || !matches!(class, Cancelled | Lost | Rejected) {
        data.add_error(message, error.and_then(|it| it.type_name.as_deref()), &json!(error));
    }
}

/// Returns true if a planned step is sensitive by its handler's definition.
pub fn has_declared_step(view: &View, declared: &DeclaredNames) -> Result<bool, DecideError> {
    Ok(first_steps(view)?.iter().any(|it| declared.of_handler(&it.plan).next().is_some()))
}

/// Returns the fields of a task's input that any step of its functions' app declares sensitive.
pub fn declared_input(view: &View, declared: &DeclaredNames) -> Result<Masker, DecideError> {
    let steps = first_steps(view)?.into_iter();
    let names = BTreeSet::from_iter(steps.flat_map(|it| declared.of_calls(&it.plan)));
    let mut masker = Masker::default();
    if !names.is_empty() {
        task_inputs(view)?.into_iter().for_each(|input| masker.add_fields(&names, input));
    }
    Ok(masker)
}

/// Returns the first chunk of the submitted steps, which has all of them in any but a huge plan.
fn first_steps(view: &View) -> Result<Vec<&Definition>, DecideError> {
    let first = view.names(&Key::Order(0))?;
    view.require(first.iter().cloned().map(Key::Definition))?;
    first.iter().map(|step| view.definition(step)).collect()
}

/// Returns a step's [`names`], with those that its definition or its function's has gained.
fn all_names<'v>(
    view: &'v View,
    step: &'v Definition,
    declared: &'v DeclaredNames,
) -> Result<BTreeSet<&'v str>, DecideError> {
    let mut names = names(view, step)?;
    names.extend(declared.of_handler(&step.plan).filter(|_| !step.is_call(CallKind::Inline)));
    if let Some(function) = caller(step) {
        let above = declared.of_handler(&view.definition(function)?.plan);
        names.extend(above.filter(|it| ![ARGUMENTS, RESULT].contains(it)));
    }
    Ok(names)
}

/// Returns the function whose names apply to a call.
fn caller(step: &Definition) -> Option<&StepId> {
    let is_published = step.call.as_ref().is_some_and(|call| call.publishes.is_some());
    step.called_by().filter(|_| !is_published)
}

/// Returns a task's input as submitted, and after each correction.
fn task_inputs(view: &View) -> Result<Vec<&Value>, DecideError> {
    let rounds = 0..=view.header()?.input_round;
    view.require(rounds.clone().skip(1).map(Key::Input))?;
    rounds.map(|round| view.input_at(round)).collect()
}

fn sensitive_values(view: &View, declared: &DeclaredNames) -> Result<Masker, DecideError> {
    let mut steps = Vec::new();
    for step in view.definitions()? {
        steps.extend(
            Some((step, all_names(view, step, declared)?)).filter(|(_, names)| !names.is_empty()),
        );
    }
    view.require_steps(steps.iter().map(|(step, _)| &step.plan.id))?;
    let keys = steps.iter().map(|(step, _)| stored_keys(view, step));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    view.require(keys.iter().flatten().cloned())?;
    let (mut masker, task_inputs) = (Masker::default(), task_inputs(view)?);
    for ((step, names), keys) in steps.iter().zip(keys) {
        for input in defined_inputs(view, step)? {
            add(&mut masker, names, ARGUMENTS, &input);
        }
        // The step may not have received these fields yet.
        task_inputs.iter().for_each(|input| masker.add_fields(names, input));
        for key in keys {
            let is_result = matches!(key, Key::Output(..) | Key::Receipt(..));
            if let Some(value) = stored_value(view, &key)? {
                masker.add_changes(value);
                for value in user_values(step, value) {
                    add(&mut masker, names, if is_result { RESULT } else { ARGUMENTS }, value);
                }
            }
        }
    }
    let names = BTreeSet::from_iter(steps.into_iter().flat_map(|(_, names)| names));
    add_inherited(view, &names, &mut masker)?;
    Ok(masker)
}

/// Adds what the task has received from other tasks, which may have been deleted.
fn add_inherited(
    view: &View,
    names: &BTreeSet<&str>,
    masker: &mut Masker,
) -> Result<(), DecideError> {
    if let Some(Record::Superseded(work)) = view.get(&Key::InheritedEffects)? {
        for request in work.stored_effects.iter().filter_map(|it| it["request"].as_str()) {
            match serde_json::from_str(request) {
                Ok(request) => add(masker, names, ARGUMENTS, &request),
                Err(_) => masker.add("request", &request.into()), // it is truncated
            }
        }
    }
    masker.add_fields(names, &initial_state(view)?);
    Ok(())
}

/// Returns the state of its conversation with which a turn began.
fn initial_state(view: &View) -> Result<Value, DecideError> {
    let turn = view.header()?.turn();
    match turn.and_then(|it| Some(view.conversation_state(&it.mailbox, it.state?))) {
        None | Some(Err(DecideError::Rejected(_))) => Ok(Value::Null), // it has been deleted
        Some(state) => state,
    }
}

/// Returns a step's sensitive names. Those of a function also apply to its calls.
pub fn names<'v>(view: &'v View, step: &'v Definition) -> Result<BTreeSet<&'v str>, DecideError> {
    let mut names = step.plan.sensitive_names();
    for former in view.former_versions(&step.plan.id)? {
        names.extend(former.definition.plan.sensitive_names());
    }
    if let Some(function) = caller(step) {
        let above = view.definition(function)?.plan.sensitive_names();
        names.extend(above.into_iter().filter(|it| ![ARGUMENTS, RESULT].contains(it)));
    }
    Ok(names)
}

/// Omits the parts of a recorded value that address it, such as the key of its conversation.
fn user_values<'v>(step: &Definition, value: &'v Value) -> Vec<&'v Value> {
    match step.call.as_ref().and_then(|call| call.turn) {
        Some(TurnCall::State) => vec![&value["state"]],
        Some(TurnCall::Save) => vec![&value["value"]],
        Some(TurnCall::Messages { .. }) => {
            value.as_array().into_iter().flatten().map(|it| &it["message"]).collect()
        }
        None if step.creates_callback() => vec![&value["path"]],
        None if step.plan.checkpoint.as_deref().is_some_and(|name| value == name) => Vec::new(),
        None => vec![value],
    }
}

fn add(masker: &mut Masker, names: &BTreeSet<&str>, part: &str, value: &Value) {
    if !names.contains(part) && !names.contains(EVERYTHING) {
        return masker.add_fields(names, value);
    }
    let fields = if part == RESULT { &RESULT_FIELDS[..] } else { &INPUT_FIELDS };
    let count = if value.is_object() { 1 } else { fields.len() };
    fields[..count].iter().for_each(|name| masker.add(name, value));
}

fn defined_inputs(view: &View, step: &Definition) -> Result<Vec<Value>, DecideError> {
    // A recorded value is read from its output, and operators need the name of a signal.
    if step.call.as_ref().is_some_and(|call| call.kind == CallKind::Value)
        || matches!(step.plan.uses, Uses::Signal(_) | Uses::Timer)
    {
        return Ok(Vec::new());
    }
    let former = view.former_versions(&step.plan.id)?.into_iter().map(|it| &it.definition);
    let mut inputs = Vec::from_iter(former.map(|it| it.plan.with.clone()));
    inputs.push(json!(step.context().map(|(_, values)| values)));
    match step.plan.uses.children() {
        Some(children) => {
            inputs.extend([children.input(&step.plan.with), step.plan.with["each"].clone()]);
        }
        None if matches!(step.plan.uses, Uses::Input(_)) => {
            inputs.push(step.plan.with["suggested"].clone());
        }
        None => inputs.push(view.defined_input(step)?.into_owned()),
    }
    if step.added_by.is_none() && (step.plan.function || view.header()?.steps == 1) {
        inputs.extend(task_inputs(view)?.into_iter().cloned());
        // A deleted turn may have put its values there.
        if step.plan.sensitive.contains(EVERYTHING) {
            inputs.push(initial_state(view)?);
        }
    }
    Ok(inputs)
}

fn stored_keys(view: &View, step: &Definition) -> Result<Vec<Key>, DecideError> {
    let (id, mut keys) = (&step.plan.id, Vec::new());
    let state = view.step(id)?;
    for round in 1..=state.round {
        keys.push(Key::Output(id.clone(), round));
        keys.extend(step.templated.then(|| Key::Resolution(id.clone(), round)));
    }
    keys.extend((1..=state.last_modified_input()).map(|it| Key::ModifiedInput(id.clone(), it)));
    if state.effects > 0
        && let Some(Record::Effects(effects)) = view.get(&Key::Effects(id.clone()))?
    {
        for (name, effect) in effects {
            let receipt = |generation| Key::Receipt(id.clone(), name.clone(), generation);
            keys.extend((1..=effect.generation).map(receipt));
            keys.extend(
                effect.request_attempt.map(|it| Key::Request(id.clone(), name.clone(), it)),
            );
        }
    }
    Ok(keys)
}

fn stored_value<'v>(view: &'v View, key: &Key) -> Result<Option<&'v Value>, DecideError> {
    Ok(match view.get(key)? {
        Some(Record::Value(value) | Record::Payload(Payload::Inline(value))) => Some(value),
        Some(Record::Blob(value)) => Some(value),
        Some(Record::Payload(Payload::Blob { name, .. })) => match Key::blob(name) {
            Some(blob) => stored_value(view, &blob)?,
            None => None,
        },
        _ => None,
    })
}
