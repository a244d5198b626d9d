//! `standfast plan`: validates plans offline and prints their schema.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use serde_json::Value;
use standfast_domain::ids::Principal;
use standfast_domain::plan::faults::sort;
use standfast_domain::plan::schema::plan_schema;
use standfast_domain::plan::{Fault, Plan, read};
use standfast_engine::commands::plan_analysis::analyze_plan;
use standfast_engine::commands::submission::{
    HandlerCatalog, RETENTION_DEFAULT, SubmissionInput, prepare_submission,
};

use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::plan_file::PlanArgs;
use crate::show::quantities::count;
use crate::text;
use crate::wiring::handlers;

/// The arguments of `standfast plan`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast plan check examples/release-notes.yaml
  standfast plan schema > plan.schema.json")]
pub struct PlanCommandArgs {
    #[command(subcommand)]
    command: PlanCommand,
}

#[derive(Debug, Subcommand)]
enum PlanCommand {
    /// Validate a plan offline and list its errors and warnings
    ///
    /// Exits with code 1 if the plan has errors, and 0 if it has only warnings.
    Check(CheckArgs),
    /// Print the JSON Schema of a plan
    Schema,
}

#[derive(Args, Debug)]
struct CheckArgs {
    #[command(flatten)]
    plan: PlanArgs,
    /// Name of a handler or durable function that a worker provides; may be repeated
    #[arg(long = "handler", value_name = "NAME")]
    handlers: Vec<String>,
    /// Treat warnings as errors
    #[arg(long)]
    strict: bool,
    /// Print the plan as JSON, as it would be submitted
    #[arg(long)]
    json: bool,
}

/// Checks a plan, or prints the schema.
pub fn execute(args: PlanCommandArgs) -> Result<Exit, CliError> {
    match args.command {
        PlanCommand::Check(args) => check(&args)?,
        PlanCommand::Schema => output::json(&plan_schema())?,
    }
    Ok(Exit::Completed)
}

fn check(args: &CheckArgs) -> Result<(), CliError> {
    let file = args.plan.read()?;
    let announced: BTreeSet<String> = args.handlers.iter().cloned().collect();
    let submitted = SubmissionInput {
        body: file.plan.clone(),
        plan_dir: Some(file.dir),
        by: Principal::local(),
        key: None,
        traceparent: None,
    };
    let catalog = handlers::built_in("", false)?;
    let CheckedPlan { plan, faults, mut warnings } = check_plan(submitted, &catalog, &announced);
    warnings.extend(file.warnings);
    let shown = args.plan.file.display();
    let warned: Vec<String> = warnings.iter().map(|found| line("warning: ", found)).collect();
    let found = found(faults.len(), warned.len());
    if !faults.is_empty() || (args.strict && !warned.is_empty()) {
        let error = CliError::new(format!("the plan {shown} has {found}"));
        let faults = faults.iter().map(|found| line("", found));
        return Err(error.with_fault_lines(faults.chain(warned)));
    }
    if args.json {
        warned.iter().for_each(|line| output::note(&text::plain(line)));
        return output::json(&file.plan);
    }
    let steps = count((plan.steps.len() + plan.finally.len()) as u64, "step");
    output::line(&format!("✓ {shown}: {steps}, {found}"))?;
    output::lines(warned.into_iter().map(|line| format!("  {}", text::plain(&line))))
}

/// A plan with its errors and warnings.
struct CheckedPlan {
    plan: Plan,
    faults: Vec<Fault>,
    warnings: Vec<Fault>,
}

/// Checks a plan against all rules, and analyzes it.
fn check_plan(
    submitted: SubmissionInput,
    catalog: &dyn HandlerCatalog,
    announced: &BTreeSet<String>,
) -> CheckedPlan {
    let body = submitted.body.clone();
    let prepared = prepare_submission(submitted, RETENTION_DEFAULT, catalog, announced);
    let (plan, mut faults) = match prepared {
        Ok(submission) => (submission.plan, Vec::new()),
        Err(faults) => (read::read(&body).plan, faults),
    };
    let analysis = analyze_plan(&plan, catalog, output::now());
    // An invalid step is only partly parsed, so analyzing it would mislead.
    let broken: BTreeSet<String> = faults.iter().map(part).collect();
    let is_new = |found: &Fault| !broken.contains(&part(found));
    faults.extend(analysis.faults.into_iter().filter(is_new));
    faults.iter_mut().for_each(|fault| explain_unknown_handler(fault, &body));
    sort(&mut faults);
    let warnings =
        analysis.warnings.into_iter().chain(plan.budget_warnings()).filter(is_new).collect();
    CheckedPlan { plan, faults, warnings }
}

/// Replaces the server's advice on an unknown handler, which does not apply offline.
fn explain_unknown_handler(fault: &mut Fault, plan: &Value) {
    let rest = fault.message.strip_prefix("unknown handler `");
    let Some((name, _)) = rest.and_then(|rest| rest.split_once('`')) else { return };
    if plan["function"] == name {
        fault.pointer = "/function".to_owned();
    }
    fault.message = format!(
        "unknown handler `{name}`: `plan check` runs offline and knows only the built-in handlers; \
         if a worker provides this one, add `--handler {name}`"
    );
}

/// Returns the step or top-level field that contains an error.
fn part(fault: &Fault) -> String {
    let tokens: Vec<&str> = fault.pointer.split('/').take(3).collect();
    tokens.join("/")
}

fn found(faults: usize, warnings: usize) -> String {
    let faults = match faults {
        0 => "no errors".to_owned(),
        number => count(number as u64, "error"),
    };
    match warnings {
        0 => faults,
        number => format!("{faults}, {}", count(number as u64, "warning")),
    }
}

fn line(prefix: &str, Fault { pointer, message }: &Fault) -> String {
    let place = if pointer.is_empty() { "/" } else { pointer };
    format!("{prefix}{place}: {message}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the pointers of a plan's errors and warnings.
    fn places(body: Value) -> (Vec<String>, Vec<String>) {
        let (by, plan_dir) = (Principal::local(), Some("/plans".to_owned()));
        let submitted = SubmissionInput { body, plan_dir, by, key: None, traceparent: None };
        let checked =
            check_plan(submitted, &handlers::built_in("", false).unwrap(), &BTreeSet::new());
        let places = |faults: Vec<Fault>| faults.into_iter().map(|fault| fault.pointer).collect();
        (places(checked.faults), places(checked.warnings))
    }

    fn exec(id: &str, more: &Value) -> Value {
        let mut step = json!({"id": id, "uses": "exec", "with": {"command": ["true"]}});
        let fields = more.as_object().cloned().unwrap_or_default();
        step.as_object_mut().unwrap().extend(fields);
        step
    }

    #[track_caller]
    fn step_has(more: &Value, faults: &[&str], warnings: &[&str]) {
        let steps = [exec("a", &json!({})), exec("b", &json!({"needs": ["a"]})), exec("c", more)];
        let input = json!({"count": 20, "name": "ana"});
        let found = places(json!({"kind": "k", "input": input, "steps": steps}));
        let owned =
            |places: &[&str]| places.iter().map(|place| format!("/steps/2{place}")).collect();
        assert_eq!(found, (owned(faults), owned(warnings)), "{more}");
    }

    #[test]
    fn a_certain_failure_is_an_error() {
        let command = |argument: &str| json!({"with": {"command": ["echo", argument]}});
        step_has(&command("${{ input.nope }}"), &["/with/command/1"], &[]);
        step_has(&command("n=${{ input.nope }}"), &["/with/command/1"], &[]);
        step_has(&json!({"with": {"command": ["echo", [5]]}}), &["/with/command/1"], &[]);
        step_has(&json!({"with": {"command": ["echo", 5, "${{ input.count }}"]}}), &[], &[]);
        let with = json!({"command": ["true"], "env": "${{ size(steps.a.output) }}"});
        step_has(&json!({"needs": ["a"], "with": with}), &["/with/env"], &[]);
        step_has(&json!({"needs": ["a"], "if": "steps.a.status"}), &["/if"], &[]);
        step_has(&command("${{ string(input.count) }} ${{ input.name }}"), &[], &[]);
    }

    #[test]
    fn a_possible_failure_is_a_warning() {
        let nope = json!({"command": ["echo", "${{ input.nope }}"]});
        // Another `--input` may be a list.
        let count = json!({"command": "${{ input.count }}"});
        step_has(&json!({"with": count}), &[], &["/with/command"]);
        step_has(&json!({"if": "input.count"}), &[], &["/if"]);
        // Nothing is lost if the step fails or is skipped.
        step_has(&json!({"with": nope, "on_failure": "continue"}), &[], &["/with/command/1"]);
        step_has(&json!({"with": nope, "if": "input.count > 20"}), &[], &["/with/command/1"]);
        step_has(&json!({"needs": ["a"], "if": "steps.a.status == 'sucess'"}), &[], &["/if"]);
        let undo = json!({"uses": "exec", "with": {"command": ["x", "${{ effect.recipt }}"]}});
        let effect = json!({"class": "irreversible"});
        let places = ["/undo/with/command/1"];
        step_has(&json!({"undo": undo, "effect": effect}), &[], &places);
        step_has(&json!({"undo": undo}), &[], &["/undo", places[0]]);
    }

    #[test]
    fn steps_that_a_budget_serializes_are_reported() {
        let open = json!({"uses": "llm"});
        let warnings = |steps: &[Value]| {
            let plan = json!({"kind": "k", "lease": {"limits": {"usd": 1}}, "steps": steps});
            let (by, body) = (Principal::local(), plan);
            let input = SubmissionInput { body, plan_dir: None, by, key: None, traceparent: None };
            let checked = check_plan(
                input,
                &handlers::built_in("", false).unwrap(),
                &["llm".to_owned()].into(),
            );
            assert_eq!(checked.faults, []);
            checked.warnings.into_iter().map(|it| it.pointer).collect::<Vec<_>>()
        };
        assert_eq!(warnings(&[exec("a", &open), exec("b", &open)]), ["/steps/0/cost"]);
        let free = json!({"uses": "llm", "cost": {"estimate": {"usd": 0}}});
        assert!(warnings(&[exec("a", &free), exec("b", &free)]).is_empty());
        let later = json!({"uses": "llm", "needs": ["a"]});
        assert!(warnings(&[exec("a", &open), exec("b", &later)]).is_empty());
        let child = json!({"kind": "c", "steps": [exec("a", &open)]});
        let mut fan = json!({"id": "f", "uses": "task", "with": {"each": [1, 2], "plan": child}});
        assert_eq!(warnings(&[fan.clone()]), ["/steps/0/with/plan/steps/0/cost"]);
        fan["with"]["plan"]["lease"] = json!({"limits": {"usd": 0.5}});
        assert!(warnings(&[fan]).is_empty());
    }

    #[test]
    fn undeclared_input_is_only_a_warning() {
        let with = json!({"with": {"command": ["echo", "${{ input.name }}"]}});
        let plan = json!({"kind": "k", "steps": [exec("a", &with)]});
        assert_eq!(places(plan), (vec![], vec!["/steps/0/with/command/1".to_owned()]));
    }

    #[test]
    fn an_unsatisfiable_completion_check_is_an_error() {
        for (condition, faults) in [
            ("steps.a.status == 'sucess'", 1),
            ("steps.a.status", 1),
            ("steps.a.status == 'succeeded' || steps.a.status == 'sucess'", 0),
        ] {
            let steps = [exec("a", &json!({}))];
            let plan = json!({"kind": "k", "complete_when": condition, "steps": steps});
            let (found, warnings) = places(plan);
            assert_eq!((found.len(), warnings.len()), (faults, 1 - faults), "{condition}");
        }
    }

    #[test]
    fn a_conditional_step_before_it_keeps_a_fault_from_being_certain() {
        let nope = json!({"needs": ["a"], "with": {"command": ["echo", "${{ input.nope }}"]}});
        let plan = |first: &Value| {
            let steps = [exec("a", first), exec("b", &nope)];
            places(json!({"kind": "k", "input": {"x": 1}, "steps": steps}))
        };
        assert_eq!(plan(&json!({})).0.len(), 1);
        assert_eq!(plan(&json!({"if": "input.x == 1"})).0.len(), 0);
    }

    #[test]
    fn an_unknown_function_suggests_the_handler_flag() {
        let (by, body) = (Principal::local(), json!({"function": "race"}));
        let input = SubmissionInput { body, plan_dir: None, by, key: None, traceparent: None };
        let faults =
            check_plan(input, &handlers::built_in("", false).unwrap(), &BTreeSet::new()).faults;
        assert_eq!(faults[0].pointer, "/function");
        assert!(faults[0].message.ends_with("add `--handler race`"), "{faults:?}");
    }
}
