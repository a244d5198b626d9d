//! Validation across steps: IDs, dependencies, cycles, redos and required artifacts.

use std::collections::{BTreeMap, BTreeSet};

use super::faults::{FaultCollector, join, quoted};
use super::fields::ObjectFields;
use super::graph::StepGraph;
use super::read::PRINCIPAL_LIST_MAX;
use super::steps::ParsedStep;
use super::{OnFailure, Plan, TREE_DEPTH_MAX, Uses};
use crate::ids::Principal;

/// The maximum number of steps that one redo reruns. They are reset in one commit.
pub const REDO_STEPS_MAX: usize = 200;
/// How many steps of a cycle an error message lists. The rest are only counted.
const CYCLE_SHOWN: usize = 8;

/// The list of a plan that contains a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StepList {
    Steps,
    Finally,
}

impl StepList {
    fn name(self) -> &'static str {
        match self {
            Self::Steps => "steps",
            Self::Finally => "finally",
        }
    }
}

/// The list and index of the first occurrence of each valid step ID.
type StepPositions<'a> = BTreeMap<&'a str, (StepList, usize)>;

/// Checks a whole plan's steps against each other.
pub(super) fn check(
    steps: &[ParsedStep],
    finally: &[ParsedStep],
    steps_pointer: String,
    faults: &mut FaultCollector,
) {
    let mut names = StepPositions::new();
    for (list, section) in [(StepList::Steps, steps), (StepList::Finally, finally)] {
        check_ids(list, section, &mut names, faults);
    }
    for read in finally.iter().filter(|read| matches!(read.step.uses, Uses::Task(_))) {
        let message = "a `finally` step cannot start child tasks";
        faults.push(join(&read.pointer, "uses"), message);
    }
    for read in finally.iter().filter(|read| read.step.function) {
        faults.push(join(&read.pointer, "uses"), "a `finally` step cannot be a function");
    }
    let approvers: BTreeSet<&Principal> = steps
        .iter()
        .filter_map(|read| read.step.approval_request())
        .flat_map(|request| request.approvers())
        .collect();
    if approvers.len() > PRINCIPAL_LIST_MAX {
        let found = approvers.len();
        let message = format!(
            "expected at most {PRINCIPAL_LIST_MAX} approvers across all steps, found {found}"
        );
        faults.push(steps_pointer, format!("{message}; use a group"));
    }
    for read in finally.iter().filter(|read| read.step.approval_request().is_some()) {
        let message = "a `finally` step cannot wait for approval, input or a signal";
        let place = if read.step.approval.is_some() { "approval" } else { "uses" };
        faults.push(join(&read.pointer, place), message);
    }
    for read in finally.iter().filter(|read| read.step.undo.is_some()) {
        let message = "a `finally` step cannot have `undo`, because it runs after all undos";
        faults.push(join(&read.pointer, "undo"), message);
    }
    for (list, section) in [(StepList::Steps, steps), (StepList::Finally, finally)] {
        check_needs(list, section, &names, faults);
        check_graph(
            section,
            |id| match names.get(id) {
                Some((found, index)) if *found == list => RedoTarget::Here(*index),
                Some(_) | None => RedoTarget::Unknown,
            },
            faults,
        );
    }
}

/// Checks the nesting depth of child plans.
pub(super) fn check_levels(plan: &Plan, faults: &mut FaultCollector) {
    let found = plan.descendant_depth();
    if found > TREE_DEPTH_MAX {
        let message = format!("expected at most {TREE_DEPTH_MAX} levels of tasks, found {found}");
        faults.push("/steps", message);
    }
}

/// Checks the steps that an outcome adds. References to other steps are skipped, because the task
/// is not available here.
pub(super) fn check_added(steps: &[ParsedStep], faults: &mut FaultCollector) {
    let mut names = StepPositions::new();
    check_ids(StepList::Steps, steps, &mut names, faults);
    check_graph(
        steps,
        |id| names.get(id).map_or(RedoTarget::Elsewhere, |(_, index)| RedoTarget::Here(*index)),
        faults,
    );
}

fn check_ids<'a>(
    list: StepList,
    section: &'a [ParsedStep],
    names: &mut StepPositions<'a>,
    faults: &mut FaultCollector,
) {
    for (index, read) in section.iter().enumerate().filter(|(_, read)| read.named) {
        let id = read.step.id.as_str();
        if let Some((first_list, first)) = names.get(id) {
            let place = format!("`{}` at position {}", first_list.name(), first + 1);
            let message = format!("duplicate step `{id}`: already in {place}");
            faults.push(join(&read.pointer, "id"), message);
        } else {
            names.insert(id, (list, index));
        }
    }
}

fn check_needs(
    list: StepList,
    section: &[ParsedStep],
    names: &StepPositions<'_>,
    faults: &mut FaultCollector,
) {
    for read in section {
        for (need, place) in read.step.needs.iter().zip(&read.need_indexes) {
            let message = match names.get(need.as_str()) {
                Some((found, _)) if *found == list => continue,
                Some((found, _)) => format!(
                    "`{need}` is in `{}`, but a step in `{}` can only depend on steps in `{}`",
                    found.name(),
                    list.name(),
                    list.name()
                ),
                None => unknown_step(need.as_str(), names, faults),
            };
            faults.push(join(&join(&read.pointer, "needs"), &place.to_string()), message);
        }
    }
}

fn unknown_step(id: &str, names: &StepPositions<'_>, faults: &mut FaultCollector) -> String {
    format!("unknown step {}{}", quoted(id), faults.suggest(id, names.keys().copied()))
}

/// The result of looking up a redo's target.
enum RedoTarget {
    /// A step of the same list.
    Here(usize),
    /// A step that is not known here, but may be in the task.
    Elsewhere,
    /// An unknown step, or one in the other list.
    Unknown,
}

fn check_graph(
    section: &[ParsedStep],
    target: impl Fn(&str) -> RedoTarget,
    faults: &mut FaultCollector,
) {
    let net = StepGraph::of(section.iter().map(|read| &read.step));
    let groups = net.groups();
    for group in groups.iter().filter(|group| group.len() > 1) {
        report_cycle(section, &net.cycle(group), faults);
    }
    let redos: Vec<(usize, &str)> = section
        .iter()
        .enumerate()
        .filter_map(|(index, read)| match &read.step.on_failure {
            Some(OnFailure::Redo { step, .. }) => Some((index, step.as_str())),
            Some(OnFailure::Fail | OnFailure::Continue | OnFailure::Pause) | None => None,
        })
        .collect();
    if redos.is_empty() {
        return;
    }
    let reach = net.reach(&groups);
    for (index, redo) in redos {
        let count = match target(redo) {
            RedoTarget::Elsewhere => continue,
            RedoTarget::Here(_) if !reach.knows(index) => continue,
            RedoTarget::Here(from) => {
                let repeats = |other: &usize| {
                    let is_within = *other == from || *other == index;
                    is_within || reach.is_between(from, *other, index)
                };
                let runs_tasks = |other: &usize| {
                    matches!(section[*other].step.uses, Uses::Task(_)) && repeats(other)
                };
                if let Some(other) = (0..section.len()).find(runs_tasks) {
                    let name = &section[other].step.id;
                    let message =
                        format!("step `{name}` starts child tasks, which `redo` cannot repeat");
                    faults
                        .push(join(&join(&section[index].pointer, "on_failure"), "redo"), message);
                    continue;
                }
                if (0..section.len()).any(|other| section[other].step.function && repeats(&other)) {
                    let message = "`redo` cannot repeat a function; write the loop in its code";
                    faults.push(join(&section[index].pointer, "on_failure"), message);
                }
                reach.between(from, index)
            }
            RedoTarget::Unknown => None,
        };
        let message = match count {
            Some(count) if count <= REDO_STEPS_MAX => continue,
            Some(count) => {
                format!("expected a redo of at most {REDO_STEPS_MAX} steps, found {count}")
            }
            None => format!("expected a step upstream of this one, found {}", quoted(redo)),
        };
        faults.push(join(&join(&section[index].pointer, "on_failure"), "redo"), message);
    }
}

fn report_cycle(section: &[ParsedStep], cycle: &[usize], faults: &mut FaultCollector) {
    let (Some(&first), Some(&second)) = (cycle.first(), cycle.get(1)) else {
        return;
    };
    let name = |index: &usize| format!("`{}`", section[*index].step.id);
    let mut way: Vec<String> = cycle.iter().take(CYCLE_SHOWN).map(name).collect();
    if cycle.len() > CYCLE_SHOWN {
        way.push(format!("{} more", cycle.len() - CYCLE_SHOWN));
    }
    way.push(name(&first));
    let read = &section[first];
    let target = &section[second].step.id;
    let place = read.step.needs.iter().position(|need| need == target);
    let place = place.and_then(|place| read.need_indexes.get(place)).copied().unwrap_or(0);
    faults.push(
        join(&join(&read.pointer, "needs"), &place.to_string()),
        format!("dependency cycle: {}", way.join(" → ")),
    );
}

/// Checks a plan's required artifacts, each paired with its index in `artifacts`.
pub(super) fn check_artifacts(
    artifacts: &[(usize, String)],
    plan: &ObjectFields<'_>,
    steps: &[ParsedStep],
    faults: &mut FaultCollector,
) {
    let mut by_id: BTreeMap<&str, &ParsedStep> = BTreeMap::new();
    for read in steps.iter().filter(|read| read.named) {
        by_id.entry(read.step.id.as_str()).or_insert(read);
    }
    let has_function = steps.iter().any(|read| read.step.function);
    let mut seen = BTreeSet::new();
    for (place, entry) in artifacts {
        let Some((id, name)) = entry.split_once('/') else {
            continue;
        };
        let message = match by_id.get(id) {
            _ if !seen.insert(entry) => format!("duplicate artifact {}", quoted(entry)),
            None if has_function => continue, // it may name a call
            None => {
                let suggestion = faults.suggest(id, by_id.keys().copied());
                format!("unknown step {} in `steps`{suggestion}", quoted(id))
            }
            Some(read) => match &read.step.artifact {
                Some(declared) if declared == name => continue,
                Some(declared) => {
                    format!(
                        "expected `{id}/{declared}`, which `{id}` declares, found {}",
                        quoted(entry)
                    )
                }
                None if read.has_artifact => continue,
                None => format!("step `{id}` declares no `artifact`"),
            },
        };
        faults.push(join(&plan.field_pointer("artifacts"), &place.to_string()), message);
    }
}
