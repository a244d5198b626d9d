//! Finds valid input that is probably a typing mistake.

use serde_json::Value;

use super::faults::{FaultCollector, join, quoted};
use super::{EffectPlan, Fault, Plan, StepPlan};

/// The names that an expression can start from. Braces around anything else are probably meant
/// for another program, as in `docker inspect -f '{{ .Id }}'`.
const ROOTS: [&str; 8] =
    ["input", "steps", "artifacts", "plan", "failure", "effect", "each", "secrets"];

impl Plan {
    /// Warns of templates without `$` and of unsplit commands, also in child plans.
    pub fn typo_warnings(&self) -> Vec<Fault> {
        let mut found = FaultCollector::new();
        for (base, plan) in self.with_nested() {
            for (list, steps) in [("steps", &plan.steps), ("finally", &plan.finally)] {
                for (index, step) in steps.iter().enumerate() {
                    check_step(step, &format!("{base}/{list}/{index}"), &mut found);
                }
            }
            if let Some(output) = &plan.output {
                check_value(output, &join(&base, "output"), &mut found);
            }
        }
        found.into_sorted()
    }
}

fn check_step(step: &StepPlan, at: &str, found: &mut FaultCollector) {
    check_input(step.uses.as_str(), &step.templates(), at, found);
    check_effect(step.effect.as_ref(), at, found);
    if let Some(request) = step.approval_request() {
        let field = if step.approval.is_some() { "approval" } else { "with" };
        check_value(&request.card, &join(at, field), found);
    }
    if let Some(undo) = &step.undo {
        let at = join(at, "undo");
        check_input(undo.uses.as_str(), &undo.with, &at, found);
        check_effect(undo.effect.as_ref(), &at, found);
    }
}

fn check_effect(effect: Option<&EffectPlan>, at: &str, found: &mut FaultCollector) {
    let Some(effect) = effect else { return };
    for (field, text) in [("says", &effect.says), ("target", &effect.target)] {
        check_text(text.as_deref().unwrap_or_default(), &format!("{at}/effect/{field}"), found);
    }
    if let Some(check) = &effect.check {
        check_input(check.uses.as_str(), &check.with, &format!("{at}/effect/check"), found);
    }
}

fn check_input(handler: &str, with: &Value, at: &str, found: &mut FaultCollector) {
    check_value(with, &join(at, "with"), found);
    if handler == "exec"
        && let Some(program) = with["command"][0].as_str()
        && let Some((first, rest)) = program.split_once(' ')
        && !first.contains("{{")
        // A path may lead through a directory with a space in its name.
        && !(first.contains('/') && rest.contains('/'))
    {
        let message = format!(
            "{} is used as the program name; separate arguments with commas, as in `[echo, hi]`",
            quoted(program)
        );
        found.push(format!("{at}/with/command/0"), message);
    }
}

fn check_value(value: &Value, at: &str, found: &mut FaultCollector) {
    match value {
        Value::String(text) => check_text(text, at, found),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                check_value(item, &format!("{at}/{index}"), found);
            }
        }
        Value::Object(fields) => {
            for (name, item) in fields {
                check_value(item, &join(at, name), found);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn check_text(text: &str, at: &str, found: &mut FaultCollector) {
    let lacks_dollar = text.split("{{").zip(text.split("{{").skip(1)).any(|(before, after)| {
        let Some((inner, _)) = after.split_once("}}") else { return false };
        let paths = inner.split(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '.'));
        let mut names = paths.filter_map(|path| path.split('.').next());
        !before.ends_with('$') && names.any(|name| ROOTS.contains(&name))
    });
    if lacks_dollar {
        found.push(at, "`{{ … }}` is not evaluated; write `${{ … }}` for a template");
    }
}
