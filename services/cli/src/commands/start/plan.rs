//! `standfast plan`: looks at plans without running them or asking anyone.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use serde_json::Value;
use standfast_domain::ids::Principal;
use standfast_domain::plan::faults::sort;
use standfast_domain::plan::schema::plan_schema;
use standfast_domain::plan::{Fault, Plan, read};
use standfast_domain::state::record::EffectClass;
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

/// What may be typed.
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
    /// Read a plan; list its faults and warn of what looks wrong
    ///
    /// The exit code is 1 if the plan has a fault, and 0 if it has only warnings.
    Check(CheckArgs),
    /// Print the JSON Schema of a plan
    Schema,
}

#[derive(Args, Debug)]
struct CheckArgs {
    #[command(flatten)]
    plan: PlanArgs,
    /// A handler of your own workers that the plan may use; may be repeated
    #[arg(long = "handler", value_name = "NAME")]
    handlers: Vec<String>,
    /// Fail on warnings too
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
    let CheckedPlan { plan, faults, warnings } = check_plan(submitted, &announced);
    let shown = args.plan.file.display();
    let warned: Vec<String> = warnings.iter().map(|found| line("warning: ", found)).collect();
    let found = found(faults.len(), warned.len());
    if !faults.is_empty() || (args.strict && !warned.is_empty()) {
        let error = CliError::new(format!("the plan {shown} has {found}"));
        let faults = faults.iter().map(|found| line("", found));
        return Err(error.with_fault_lines(faults.chain(warned)));
    }
    if args.json {
        return output::json(&file.plan);
    }
    let steps = count((plan.steps.len() + plan.finally.len()) as u64, "step");
    output::line(&format!("✓ {shown}: {steps}, {found}"))?;
    output::lines(warned.into_iter().map(|line| format!("  {}", text::plain(&line))))
}

/// A plan with all that is wrong with it.
struct CheckedPlan {
    plan: Plan,
    faults: Vec<Fault>,
    warnings: Vec<Fault>,
}

/// Checks a plan against all rules, and analyzes it.
fn check_plan(submitted: SubmissionInput, announced: &BTreeSet<String>) -> CheckedPlan {
    let body = submitted.body.clone();
    let prepared =
        prepare_submission(submitted, RETENTION_DEFAULT, &BuiltInHandlerChecks, announced);
    let (plan, mut faults) = match prepared {
        Ok(submission) => (submission.plan, Vec::new()),
        Err(faults) => (read::read(&body).plan, faults),
    };
    let analysis = analyze_plan(&plan, &BuiltInHandlerChecks, output::now());
    // What breaks a rule is not read in full, so more about the same step would mislead.
    let broken: BTreeSet<String> = faults.iter().map(part).collect();
    let is_new = |found: &Fault| !broken.contains(&part(found));
    faults.extend(analysis.faults.into_iter().filter(is_new));
    sort(&mut faults);
    let warnings =
        analysis.warnings.into_iter().chain(plan.budget_warnings()).filter(is_new).collect();
    CheckedPlan { plan, faults, warnings }
}

/// Names the step, or the field of the plan, that a fault is in.
fn part(fault: &Fault) -> String {
    let tokens: Vec<&str> = fault.pointer.split('/').take(3).collect();
    tokens.join("/")
}

fn found(faults: usize, warnings: usize) -> String {
    let faults = match faults {
        0 => "no faults".to_owned(),
        number => count(number as u64, "fault"),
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

/// The built-in handlers.
struct BuiltInHandlerChecks;

impl HandlerCatalog for BuiltInHandlerChecks {
    fn check(&self, handler: &str, with: &Value) -> Option<Vec<(String, String)>> {
        crate::wiring::handlers::check(handler, with)
    }

    fn effect_class(&self, handler: &str, with: &Value) -> Result<EffectClass, String> {
        crate::wiring::handlers::effect_class(handler, with)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks a plan; gives the places of its faults and of its warnings.
    fn places(body: Value) -> (Vec<String>, Vec<String>) {
        let (by, plan_dir) = (Principal::local(), Some("/plans".to_owned()));
        let submitted = SubmissionInput { body, plan_dir, by, key: None, traceparent: None };
        let checked = check_plan(submitted, &BTreeSet::new());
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
    fn what_can_only_fail_is_a_fault() {
        let command = |argument: &str| json!({"with": {"command": ["echo", argument]}});
        step_has(&command("${{ input.nope }}"), &["/with/command/1"], &[]);
        step_has(&command("n=${{ input.nope }}"), &["/with/command/1"], &[]);
        step_has(&json!({"with": {"command": ["echo", 5]}}), &["/with/command/1"], &[]);
        step_has(
            &json!({"needs": ["a"], "with": {"command": ["echo", "${{ size(steps.a.output) }}"]}}),
            &["/with/command/1"],
            &[],
        );
        step_has(&json!({"needs": ["a"], "if": "steps.a.status"}), &["/if"], &[]);
        step_has(&command("${{ string(input.count) }} ${{ input.name }}"), &[], &[]);
    }

    #[test]
    fn what_may_be_right_or_never_be_reached_is_a_warning() {
        let nope = json!({"command": ["echo", "${{ input.nope }}"]});
        // Another `--input` may be a text.
        let count = json!({"command": ["echo", "${{ input.count }}"]});
        step_has(&json!({"with": count}), &[], &["/with/command/1"]);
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
            let checked = check_plan(input, &["llm".to_owned()].into());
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
    fn a_plan_without_input_gets_it_from_whoever_submits_it() {
        let with = json!({"with": {"command": ["echo", "${{ input.name }}"]}});
        let plan = json!({"kind": "k", "steps": [exec("a", &with)]});
        assert_eq!(places(plan), (vec![], vec!["/steps/0/with/command/1".to_owned()]));
    }

    #[test]
    fn a_completion_that_never_comes_is_a_fault() {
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
}
