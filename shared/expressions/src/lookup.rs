//! Reads from the context and from values, and says in words what is not there.

use crate::ast::{ContextPath, ExprNode};
use crate::cost::CostMeter;
use crate::value::{ExprList, ExprMap, ExprText, ExprValue};
use crate::{EvaluationContext, ExpressionError, StepValues};

/// Keys listed in the fault over a missing field: enough to see a typing error. Longer maps are
/// not listed, so that a fault costs the same however large the map.
const KEYS_SHOWN_MAX: usize = 12;

/// Characters of a key or field shown in a fault: as many as a user-chosen id may have.
const TEXT_CHARS_SHOWN_MAX: usize = 64;

/// Characters shown of the reason why a field was omitted: a sentence with its remedy.
const REASON_CHARS_SHOWN_MAX: usize = 400;

pub(crate) fn read<'a>(
    context: &'a EvaluationContext,
    place: &ContextPath,
) -> Result<ExprValue<'a>, ExpressionError> {
    let borrowed = |text: &'a str| ExprValue::Text(ExprText::Borrowed(text));
    match place {
        ContextPath::Input => Ok(ExprValue::from_json(&context.input)),
        ContextPath::Failure => {
            Ok(context.failure.as_ref().map_or(ExprValue::Null, ExprValue::from_json))
        }
        ContextPath::Effect => context
            .effect
            .as_ref()
            .map(ExprValue::from_json)
            .ok_or_else(|| ExpressionError::new("`effect` is only available in an `undo`")),
        ContextPath::Each => context.each.as_ref().map(ExprValue::from_json).ok_or_else(|| {
            ExpressionError::new("`each` is only available in child tasks started with `each`")
        }),
        ContextPath::Local(name) => match &context.local {
            Some((known, value)) if known == name => Ok(ExprValue::from_json(value)),
            _ => Err(ExpressionError::new(format!("`{name}` is not available here"))),
        },
        ContextPath::PlanDir => context.plan_dir.as_deref().map(borrowed).ok_or_else(|| {
            ExpressionError::new(
                "`plan.dir` is only available with `run`, or with `submit` to an API on the same \
                 machine",
            )
        }),
        ContextPath::StepStatus(id) => Ok(borrowed(&step(context, id)?.status)),
        ContextPath::StepOutput(id) => output(context, id),
        ContextPath::ArtifactBytes(key) => {
            let bytes = artifact(context, key)?.bytes;
            Ok(i64::try_from(bytes).map_or(ExprValue::UInt(bytes), ExprValue::Int))
        }
        ContextPath::ArtifactSha256(key) => Ok(borrowed(&artifact(context, key)?.sha256)),
    }
}

pub(crate) fn has_path<'a>(
    context: &'a EvaluationContext,
    place: &ContextPath,
) -> Result<ExprValue<'a>, ExpressionError> {
    Ok(ExprValue::Bool(match place {
        ContextPath::Input => true,
        ContextPath::Failure => context.failure.is_some(),
        ContextPath::Effect => context.effect.is_some(),
        ContextPath::Each => context.each.is_some(),
        ContextPath::Local(name) => context.local.as_ref().is_some_and(|(known, _)| known == name),
        ContextPath::PlanDir => context.plan_dir.is_some(),
        ContextPath::StepStatus(id) => step(context, id).map(|_| true)?,
        ContextPath::StepOutput(id) => {
            let step = step(context, id)?;
            step.output_is_reference || step.output.is_some()
        }
        ContextPath::ArtifactBytes(key) | ContextPath::ArtifactSha256(key) => {
            context.artifacts.contains_key(key)
        }
    }))
}

fn step<'a>(context: &'a EvaluationContext, id: &str) -> Result<&'a StepValues, ExpressionError> {
    context
        .steps
        .get(id)
        .ok_or_else(|| ExpressionError::new(format!("step {id} is not available here")))
}

fn output<'a>(context: &'a EvaluationContext, id: &str) -> Result<ExprValue<'a>, ExpressionError> {
    let step = step(context, id)?;
    if step.output_is_reference {
        return context.large_outputs.get(id).map(|it| ExprValue::from_json(it)).ok_or_else(|| {
            ExpressionError::new(format!(
                "the blob with the output of step {id} is missing or damaged; check that all \
                 processes share one `--blobs` folder"
            ))
        });
    }
    step.output.as_ref().map(ExprValue::from_json).ok_or_else(|| {
        ExpressionError::new(format!("step {id} has no output, its status is {}", step.status))
    })
}

fn artifact<'a>(
    context: &'a EvaluationContext,
    key: &str,
) -> Result<&'a crate::ArtifactValues, ExpressionError> {
    context.artifacts.get(key).ok_or_else(|| {
        ExpressionError::new(format!("artifact {key} does not exist; test for it with has()"))
    })
}

/// The field of a value.
pub(crate) fn field<'a>(
    operand: &ExprNode,
    value: &ExprValue<'a>,
    name: &str,
) -> Result<ExprValue<'a>, ExpressionError> {
    let ExprValue::Map(object) = value else {
        return Err(not_a_map(operand, value, name));
    };
    object.get(name).ok_or_else(|| missing_field(operand, object, name))
}

/// What stands in a map under a key, or in a list at a position.
pub(crate) fn index<'a>(
    operand: &ExprNode,
    value: &ExprValue<'a>,
    key: &ExprValue<'_>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    match (value, key) {
        (ExprValue::Map(object), ExprValue::Text(key)) => {
            meter.charge_bytes(key.len())?;
            object.get(key).ok_or_else(|| missing_field(operand, object, key))
        }
        (ExprValue::List(list), position) => {
            element(list, position).ok_or_else(|| no_element(operand, list, position))
        }
        (value, key) => Err(ExpressionError::new(format!(
            "{} is a {} and cannot be indexed by a {}",
            operand.path(),
            value.type_name(),
            key.type_name()
        ))),
    }
}

fn element<'a>(list: &ExprList<'a>, position: &ExprValue<'_>) -> Option<ExprValue<'a>> {
    match position {
        ExprValue::Int(position) => list.get(usize::try_from(*position).ok()?),
        ExprValue::UInt(position) => list.get(usize::try_from(*position).ok()?),
        ExprValue::Double(position) if position.fract() == 0.0 => {
            list.get(usize::try_from(*position as i64).ok()?)
        }
        _ => None,
    }
}

fn no_element(
    operand: &ExprNode,
    list: &ExprList<'_>,
    position: &ExprValue<'_>,
) -> ExpressionError {
    let path = operand.path();
    let length = list.len();
    let out_of_range = |position: &dyn std::fmt::Display| {
        ExpressionError::new(format!(
            "index {position} is out of range for {path}, which has length {length}"
        ))
    };
    match position {
        ExprValue::Int(position) => out_of_range(position),
        ExprValue::UInt(position) => out_of_range(position),
        ExprValue::Double(position) if position.fract() == 0.0 => out_of_range(position),
        other => ExpressionError::new(format!(
            "{path} is a list and is indexed by int, found {}",
            other.type_name()
        )),
    }
}

pub(crate) fn not_a_map(operand: &ExprNode, value: &ExprValue<'_>, field: &str) -> ExpressionError {
    let path = operand.path();
    ExpressionError::new(format!(
        "{path} is {} and has no field `{}`",
        with_article(value),
        shorten(field)
    ))
}

fn with_article(value: &ExprValue<'_>) -> String {
    match value {
        ExprValue::Null => "null".into(),
        ExprValue::Int(_) => "an int".into(),
        other => format!("a {}", other.type_name()),
    }
}

pub(crate) fn missing_field(
    operand: &ExprNode,
    object: &ExprMap<'_>,
    field: &str,
) -> ExpressionError {
    let path = operand.path();
    let field = shorten(field);
    // A fan-in that is too large has `results_omitted` instead of `results`.
    if let ("results", Some(ExprValue::Text(why))) = (&*field, object.get("results_omitted")) {
        let why: String = why.chars().take(REASON_CHARS_SHOWN_MAX).collect();
        return ExpressionError::new(format!("{path} has no field `results`: {why}"));
    }
    let others = match object.len() {
        0 => "it is empty".to_owned(),
        count if count > KEYS_SHOWN_MAX => format!("none of its {count} fields has that name"),
        _ => {
            let keys: Vec<String> = object.keys().iter().map(|key| shorten(key)).collect();
            format!("it has {}", keys.join(", "))
        }
    };
    ExpressionError::new(format!("{path} has no field `{field}`, {others}"))
}

/// The start of a text that may be long, for a fault.
pub(crate) fn shorten(text: &str) -> String {
    let mut start: String = text.chars().take(TEXT_CHARS_SHOWN_MAX).collect();
    if start.len() < text.len() {
        start.push('…');
    }
    start
}
