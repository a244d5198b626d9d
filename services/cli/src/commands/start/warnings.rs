//! Prints the findings of `plan check` before a plan is submitted. They never block a submission.

use std::collections::BTreeSet;

use serde_json::Value;
use standfast_domain::plan::{Fault, read};
use standfast_engine::commands::plan_analysis::analyze_plan;

use crate::plan_file::{PlanBatch, PlanFile};
use crate::wiring::handlers;
use crate::{output, text};

/// Warnings printed in full, so that they do not bury the command's output.
const SHOWN_MAX: usize = 20;

/// Prints a plan's warnings to standard error.
pub fn print(file: &PlanFile) {
    let found = analyze([&file.plan]).into_iter().map(|(_, warning)| warning);
    print_lines(file.warnings.iter().map(describe).chain(found));
}

/// Prints a batch's warnings to standard error.
pub fn print_batch(batch: &PlanBatch) {
    let found = analyze(batch.items.iter().map(|item| &item.plan)).into_iter();
    let found = found.map(|(number, warning)| format!("plan {number}: {warning}"));
    print_lines(batch.warnings.iter().map(describe).chain(found));
}

/// Returns each distinct warning with the number of the first plan that has it.
fn analyze<'a>(plans: impl IntoIterator<Item = &'a Value>) -> Vec<(usize, String)> {
    // Connecting reports a broken HTTP setup, and the server reports invalid plans.
    let Ok(catalog) = handlers::built_in("", false) else { return Vec::new() };
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    for (number, plan) in (1..).zip(plans) {
        let Ok(plan) = read::read(plan).into_plan() else { continue };
        let analysis = analyze_plan(&plan, &catalog, output::now());
        let all =
            analysis.faults.into_iter().chain(analysis.warnings).chain(plan.budget_warnings());
        let new = all.map(|it| describe(&it)).filter(|it| seen.insert(it.clone()));
        found.extend(new.map(|warning| (number, warning)));
    }
    found
}

fn describe(Fault { pointer, message }: &Fault) -> String {
    format!("{pointer}: {message}")
}

fn print_lines(mut warnings: impl Iterator<Item = String>) {
    for warning in warnings.by_ref().take(SHOWN_MAX) {
        output::note(&format!("warning: {}", text::plain(&warning)));
    }
    if let more @ 1.. = warnings.count() {
        output::note(&format!("warning: and {more} more"));
    }
}
