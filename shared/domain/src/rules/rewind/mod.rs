//! Rewinds a task: a step and its dependents run again in a new round.
//!
//! Side effects and receipts are kept. A step that repeats a request receives the stored receipt,
//! and a step that changes it is held for a decision. Effects selected for undo are undone first
//! and then sent again. The caller previews all of this and confirms it by digest.
//!
//! Completed and failed tasks can be rewound; cancelled tasks cannot.

pub(crate) mod failed_steps;
mod journals;
mod lineage;
pub(crate) mod redo;
pub(crate) mod rewind_parts;
pub(crate) mod rewind_scope;
pub(crate) mod rewound_steps;
pub(crate) mod rewound_tasks;
pub(crate) mod target;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use self::failed_steps::{FailureFilter, require_failure};
use self::rewind_scope::RewindScope;
use self::rewound_steps::{check_step, first_steps};
use self::rewound_tasks::TasksSelection;
use self::target::RewindTarget;
use super::effects::superseded;
use super::effects::undo::{self, UndoProgress};
use super::steps::foreign_callbacks;
use super::steps::step_tree::StepTree;
use super::stop;
use crate::canonical::digest_hex;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::Uses;
use crate::queries::rewind_plan::{RewindPlan, RewoundEffect};
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::state::event::{Change, CorrectedValue, Rewinding, StepsRewound};
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::outcome::{FailureClass, truncate};
use crate::state::record::{Key, Phase, Record, RoundFailure, StepStatus, TaskOutcome};
use crate::state::view::View;

/// The minimum length of the digest prefix that confirms a rewind.
const DIGEST_CHARS_MIN: usize = 8;

/// Selects one of a step's effects by name, or all of them.
pub type EffectSelector = (StepId, Option<String>);

/// The confirmed effects to undo before their steps rerun.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoSelection {
    /// Undo all effects except those in `keep`.
    pub all: bool,
    pub undo: BTreeSet<EffectSelector>,
    /// Takes precedence over `all` and `undo`.
    pub keep: BTreeSet<EffectSelector>,
}

impl UndoSelection {
    fn contains(&self, step: &StepId, name: &str) -> bool {
        let names = |set: &BTreeSet<EffectSelector>| {
            set.iter().any(|(of, one)| of == step && one.as_ref().is_none_or(|one| one == name))
        };
        (self.all || names(&self.undo)) && !names(&self.keep)
    }
}

/// A request to rewind a task.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RewindRequest {
    /// The steps to rerun. Their dependents rerun too.
    pub to: RewindTarget,
    pub undo: UndoSelection,
    /// What happens to the child tasks of rewound steps.
    pub tasks: TasksSelection,
    /// The digest of the reviewed preview. Without it, the rejection contains the preview.
    pub digest: Option<String>,
    pub reason: Option<String>,
    /// Rewind only if a failed step matches this filter. Used for bulk rewinds.
    pub if_failed: Option<FailureFilter>,
    /// The number of confirmed effects in each later turn of the task's conversation. The digest
    /// covers them.
    pub later_turns: Vec<u32>,
}

pub(super) fn decide(
    view: &View,
    wanted: &RewindRequest,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Meta])?;
    if wanted.digest.is_some() && wanted.digest == last_confirmed(view)? {
        return Ok(Decision::unchanged()); // a retry of the last rewind
    }
    if view.header()?.start_at.is_some() {
        let why = "it has not started; cancel it and submit it again".to_owned();
        return Err(CommandRejection::RewindRefused(why).into());
    }
    if let Some(filter) = &wanted.if_failed {
        require_failure(view, filter)?;
    }
    let reopens = check_phase(view)?;
    lineage::check(view, given.now)?;
    let tree = StepTree::read(view)?;
    let first = first_steps(view, &tree, &wanted.to, reopens)?;
    let scope = rewind_scope::compute(view, &tree, first.clone(), &wanted.to)?;
    view.require(scope.affected().cloned().map(Key::Claim))?;
    let effects = confirmed_effects(view, &wanted.undo, &scope)?;
    for step in scope.affected() {
        check_step(view, step, given)?;
    }

    let is_correction = matches!(wanted.to, RewindTarget::Input(..) | RewindTarget::Output(..));
    let retried = if is_correction { BTreeSet::new() } else { first };
    foreign_callbacks::check_rewind(view, &retried, &Vec::from_iter(scope.affected()))?;
    let plan = plan(view, wanted, &scope, effects, reopens)?;
    let replaced = lineage::changes(view, &wanted.to, &scope, &plan.tasks, given.now)?;
    let confirmed = wanted.digest.as_ref().is_some_and(|digest| {
        digest.len() >= DIGEST_CHARS_MIN && plan.digest.starts_with(digest.as_str())
    });
    if !confirmed {
        let plan = Box::new(in_plan_order(view, plan)?);
        return Err(CommandRejection::RewindNotConfirmed(plan).into());
    }
    let superseded = superseded::list(view, scope.steps.keys(), &scope.added.withdrawn)?;
    let mut decision = open_round(view, wanted, scope, &plan, given)?;
    decision.changes.splice(0..0, superseded);
    decision.changes.extend(replaced);
    Ok(decision)
}

/// Rewinds the calls that made a function fail, if any. A plain retry would replay their failures.
pub(super) fn retry_calls(
    view: &View,
    function: &StepId,
    reason: Option<&str>,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let causes = failed_steps::causes(view, function)?;
    if causes.is_empty() {
        return Ok(None);
    }
    let (to, reason) = (RewindTarget::Steps(causes.clone()), reason.map(str::to_owned));
    let request = RewindRequest { to, reason, ..Default::default() };
    match decide(view, &request, given) {
        // The code went on to send other effects, so it had handled those failures.
        Err(DecideError::Rejected(CommandRejection::RewindNotConfirmed(plan)))
            if plan.effects.iter().any(|effect| !causes.contains(&effect.step)) =>
        {
            Ok(None)
        }
        Err(DecideError::Rejected(CommandRejection::RewindNotConfirmed(plan))) => {
            decide(view, &RewindRequest { digest: Some(plan.digest), ..request }, given).map(Some)
        }
        other => other.map(Some),
    }
}

/// Rewinds steps for the answer `retry`, unless that affects confirmed effects.
pub(super) fn without_preview(
    view: &View,
    steps: BTreeSet<StepId>,
    reason: Option<&str>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let first = view.step_ids()?.into_iter().find(|step| steps.contains(*step));
    let target = first.map_or_else(String::new, |step| format!("/{step}"));
    let reason = reason.map(str::to_owned);
    let request = RewindRequest { to: RewindTarget::Steps(steps), reason, ..Default::default() };
    match decide(view, &request, given) {
        Err(DecideError::Rejected(CommandRejection::RewindNotConfirmed(plan)))
            if plan.effects.is_empty() =>
        {
            decide(view, &RewindRequest { digest: Some(plan.digest), ..request }, given)
        }
        Err(DecideError::Rejected(CommandRejection::RewindNotConfirmed(_))) => {
            let why = format!(
                "steps with confirmed effects would rerun; review them with `standfast rewind \
                 {}{target}`",
                view.task()
            );
            Err(CommandRejection::AnswerNotApplicable { answer: Answer::Retry, why }.into())
        }
        other => other,
    }
}

fn last_confirmed(view: &View) -> Result<Option<String>, DecideError> {
    Ok(match view.get(&Key::Failure(view.header()?.round))? {
        Some(Record::Failure(round)) => round.rewind_sha256.clone(),
        _ => None,
    })
}

/// Returns true if the task has ended. Rejects a task that cannot be rewound in its phase.
fn check_phase(view: &View) -> Result<bool, DecideError> {
    let header = view.header()?;
    let refuse = |why: &str| Err(CommandRejection::RewindRefused(why.to_owned()).into());
    match header.phase {
        Phase::Main => Ok(false),
        Phase::Ended { ending: TaskOutcome::Cancelled, .. } => {
            refuse("a cancelled task cannot be rewound; submit it again")
        }
        Phase::Ended { .. } if header.is_child => {
            refuse("its parent has already continued; rewind the parent instead")
        }
        Phase::Ended { .. } if header.has_stale_entries => {
            refuse("the task is still ending; try again soon")
        }
        Phase::Ended { .. } => Ok(true),
        Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {
            Err(CommandRejection::TaskEnding(header.state).into())
        }
    }
}

fn confirmed_effects(
    view: &View,
    selection: &UndoSelection,
    scope: &RewindScope,
) -> Result<Vec<RewoundEffect>, DecideError> {
    let numbered = undo::progress_by_effect(view)?;
    let mut with_effects = Vec::new();
    for step in scope.affected() {
        if view.step(step)?.effects > 0 {
            with_effects.push(step);
        }
    }
    view.require(with_effects.iter().map(|step| Key::Effects((*step).clone())))?;
    let undone = undo::undone_elsewhere(view, &with_effects, true)?;
    let mut effects = Vec::new();
    for step in with_effects {
        for (name, effect) in view.effects(step)? {
            let undo = match numbered.get(&(step, &name)) {
                _ if undone.contains_key(&(step, name.clone())) => continue,
                _ if effect.is_confirmed() => undo::progress(view, step, &effect)?,
                // Earlier generations remain, although the latest one was not sent.
                Some(Some(progress)) => *progress,
                None if effect.generation > effect.inherited + 1 => UndoProgress::Impossible,
                Some(None) | None => continue,
            };
            let can_undo = undo != UndoProgress::Impossible;
            // An undo that an earlier rewind has started continues, regardless of this selection.
            let is_undone = undo == UndoProgress::Begun || selection.contains(step, &name);
            effects.push(RewoundEffect { step: step.clone(), name, is_undone, can_undo });
        }
    }
    Ok(effects)
}

fn plan(
    view: &View,
    wanted: &RewindRequest,
    scope: &RewindScope,
    effects: Vec<RewoundEffect>,
    reopens: bool,
) -> Result<RewindPlan, DecideError> {
    check_undo(&wanted.undo, &effects)?;
    let tasks = rewound_tasks::plan(view, &wanted.tasks, scope)?;
    let steps: Vec<StepId> = scope.steps.keys().cloned().collect();
    let corrected = corrected(view, &wanted.to)?;
    let mut kept = view.header()?.steps.saturating_sub(scope.affected().count() as u32);
    for step in view.step_ids()? {
        kept = kept.saturating_sub(u32::from(view.step(step)?.is_withdrawn()));
    }
    // Withdrawn steps count only through their effects and child tasks. Otherwise every turn of a
    // running agent would invalidate the preview.
    let mut known = json!([view.header()?.round, reopens, steps, effects, corrected]);
    if let Value::Array(known) = &mut known
        && !tasks.is_empty()
    {
        // The number of open child tasks is excluded, because it changes as they run.
        known.push(json!(tasks.iter().map(|it| (&it.step, it.choice)).collect::<Vec<_>>()));
    }
    if let Value::Array(known) = &mut known {
        let calls = scope.journals.starts.iter().chain(&scope.journals.parallel);
        known.extend(calls.map(|call| json!(call)));
        known.extend(wanted.later_turns.iter().map(|effects| json!(effects)));
    }
    let digest = digest_hex(&known);
    let withdrawn = scope.added.withdrawn.clone();
    let resumed = scope.journals.resumed.clone();
    let cleaned_up = journals::finished_cleanups(view, &scope.journals)?;
    let forks = undo::forks_with_receipts(view, &effects)?;
    Ok(RewindPlan {
        steps,
        resumed,
        cleaned_up,
        signals: finished_waits(view, scope)?,
        approvals: Vec::new(),
        withdrawn,
        kept,
        effects,
        tasks,
        forks,
        reopens,
        digest,
    })
}

/// Returns the affected steps that have received a signal.
fn finished_waits(view: &View, scope: &RewindScope) -> Result<Vec<StepId>, DecideError> {
    let mut waits = Vec::new();
    for step in scope.affected() {
        if matches!(view.definition(step)?.plan.uses, Uses::Signal(_))
            && view.definition(step)?.awaited_callback().is_none()
            && matches!(view.step(step)?.status, StepStatus::Succeeded { .. })
        {
            waits.push(step.clone());
        }
    }
    Ok(waits)
}

/// Sorts the steps, effects and child tasks in plan order.
fn in_plan_order(view: &View, mut plan: RewindPlan) -> Result<RewindPlan, DecideError> {
    let places: BTreeMap<&StepId, usize> = view.step_ids()?.into_iter().zip(0..).collect();
    plan.withdrawn.sort_by_cached_key(|step| places.get(step));
    plan.steps.sort_by_cached_key(|step| places.get(step));
    plan.effects.sort_by_cached_key(|effect| places.get(&effect.step));
    plan.tasks.sort_by_key(|tasks| places.get(&tasks.step));
    Ok(plan)
}

/// Rejects a selection with effects that cannot be undone, listing all of them, or with one that is
/// not confirmed.
fn check_undo(wanted: &UndoSelection, effects: &[RewoundEffect]) -> Result<(), DecideError> {
    let refuse = |why: String| Err(CommandRejection::RewindRefused(why).into());
    let impossible: Vec<String> = effects
        .iter()
        .filter(|effect| effect.is_undone && !effect.can_undo)
        .map(|effect| format!("{}/{}", effect.step, effect.name))
        .collect();
    if !impossible.is_empty() {
        let names = impossible.join(", ");
        return refuse(format!("these effects cannot be undone: {names}; keep them"));
    }
    for (step, name) in wanted.undo.iter().chain(&wanted.keep) {
        let is_named = |effect: &RewoundEffect| {
            effect.step == *step && name.as_ref().is_none_or(|name| *name == effect.name)
        };
        if !effects.iter().any(is_named) {
            let name = name.as_ref().map_or_else(String::new, |name| format!("/{name}"));
            return refuse(format!(
                "`{step}{name}` is not a confirmed effect of a step that would rerun"
            ));
        }
    }
    Ok(())
}

fn corrected(view: &View, target: &RewindTarget) -> Result<Option<CorrectedValue>, DecideError> {
    Ok(match target {
        RewindTarget::Failed | RewindTarget::Step(_) | RewindTarget::Steps(_) => None,
        RewindTarget::Output(step, output) => {
            if view.definition(step)?.call.as_ref().is_some_and(|it| it.publishes.is_some()) {
                let why = format!("`{step}` only publishes a value; correct the step that made it");
                return Err(CommandRejection::RewindRefused(why).into());
            }
            Some(CorrectedValue::Output { step: step.clone(), output_sha256: digest(output) })
        }
        RewindTarget::Input(fields, _) => {
            Some(CorrectedValue::Input { input_sha256: digest(&corrected_input(view, fields)?) })
        }
    })
}

fn corrected_input(view: &View, fields: &Value) -> Result<Value, DecideError> {
    let mut input = view.input()?.as_object().cloned().unwrap_or_default();
    input.extend(fields.as_object().cloned().unwrap_or_default());
    Ok(Value::Object(input))
}

fn open_round(
    view: &View,
    wanted: &RewindRequest,
    mut scope: RewindScope,
    plan: &RewindPlan,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let round = view.header()?.round + 1;
    let undone: Vec<&RewoundEffect> = plan.effects.iter().filter(|it| it.is_undone).collect();
    let undos = undo::before_rewind(view, &undone, &mut scope.steps)?;
    let steps: Vec<_> = scope.steps.iter().map(|(step, it)| (step.clone(), it.waits)).collect();
    let to = match &wanted.to {
        RewindTarget::Step(step) | RewindTarget::Output(step, _) => Some(step.clone()),
        RewindTarget::Failed | RewindTarget::Steps(_) | RewindTarget::Input(..) => None,
    };
    let first = to.as_ref().or(plan.steps.first()).or(view.names(&Key::Order(0))?.first());
    let first = first.cloned().expect("a plan has a step");
    let message = format!("{} rewound the task to round {round}", given.actor);
    let children = plan.tasks.iter().filter(|tasks| tasks.successor.is_none());
    let mut cause = RoundFailure {
        steps: plan.steps.clone(),
        skipped: redo::skipped(view, &steps)?,
        rewind_sha256: wanted.digest.clone(),
        confirmations: view.header()?.confirmations,
        waits: steps.iter().map(|(_, waits)| *waits).collect(),
        tasks: children.map(|tasks| (tasks.step.clone(), tasks.choice)).collect(),
        added: scope.added.clone(),
        notifies_all: true,
        corrects_output: matches!(wanted.to, RewindTarget::Output(..)),
        ..RoundFailure::new(first, FailureClass::Cancelled, message, round)
    };
    let part = rewind_parts::part(view, &cause, 0, given)?;
    let StepsRewound { steps, adopted, added, left, .. } = part.rewound;
    if left == 0 {
        (cause.waits, cause.added) = Default::default();
    }
    let mut payloads = vec![(Key::Failure(round), Record::Failure(cause))];
    payloads.extend(corrected_records(view, &wanted.to, round)?);
    let mut changes = part.interrupted;
    let ends = |hold: &Hold| {
        matches!(hold.reason, HoldReason::Verification | HoldReason::StaleData)
            || scope.affected().any(|step| hold.by.as_ref() == Some(step))
    };
    let holds = view.gate()?.holds.into_iter().filter(ends);
    changes.extend(holds.map(|hold| Change::TaskReleased { reason: hold.reason, by: hold.by }));
    if plan.reopens {
        changes.push(Change::EpochRaised { epoch: view.gate()?.epoch + 1 });
    }
    let reason = wanted.reason.as_deref().map(|reason| truncate(reason, stop::NOTE_BYTES_MAX));
    let corrected = corrected(view, &wanted.to)?;
    let rewinding = Rewinding { to, round, steps, reason, corrected, adopted, added, left };
    changes.push(Change::TaskRewound(rewinding));
    changes.extend(scope.journals.changes.into_iter().map(Change::JournalChanged));
    changes.extend(part.children);
    changes.extend(undos.changes);
    payloads.extend(undos.payloads);
    Ok(Decision { changes, payloads })
}

/// Returns the records for a corrected input or output. A corrected output belongs to the new
/// round, so the step's resolved templates are copied to that round too.
fn corrected_records(
    view: &View,
    target: &RewindTarget,
    round: u32,
) -> Result<Vec<(Key, Record)>, DecideError> {
    let (step, output) = match target {
        RewindTarget::Failed | RewindTarget::Step(_) | RewindTarget::Steps(_) => {
            return Ok(Vec::new());
        }
        RewindTarget::Input(fields, _) => {
            return Ok(vec![(Key::Input(round), Record::Value(corrected_input(view, fields)?))]);
        }
        RewindTarget::Output(step, output) => (step, output),
    };
    let before = view.step(step)?.round;
    let of_round: [fn(StepId, u32) -> Key; 3] = [Key::Resolution, Key::Description, Key::Check];
    view.require(of_round.map(|key| key(step.clone(), before)))?;
    let mut records = vec![(Key::Output(step.clone(), round), Record::Payload(output.clone()))];
    for key in of_round {
        if let Some(record) = view.get(&key(step.clone(), before))? {
            records.push((key(step.clone(), round), record.clone()));
        }
    }
    Ok(records)
}
