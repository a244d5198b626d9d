//! The traversal of a task's records that stop plans and settlements share.

use std::collections::{BTreeMap, BTreeSet};

use super::item::{ItemState, PlanItem, PlannedAction, StopSubject};
use crate::error::DecideError;
use crate::ids::{HandlerName, StepId, TaskId, WorkerId};
use crate::plan::{EffectLabels, OnStop};
use crate::state::record::{
    Claim, Definition, Effect, EffectClass, EffectStatus, Effects, Gate, Header, Key, LastAttempt,
    MAIN_EFFECT, Phase, Record, StepGroup, StepState, StepStatus, StopMode, sender_of,
};
use crate::state::view::{View, finishes_before_undo};
use crate::time::Time;

/// The point in time at which items are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AsOf {
    Now,
    /// The time of the cancellation request.
    Stop,
}

/// A task and the steps that a cancellation may affect.
pub(super) struct AffectedSteps<'v> {
    task: &'v TaskId,
    /// In a fork, the effects that reuse a receipt of its source, which no other item lists.
    reused_from_source: BTreeSet<StopSubject>,
    pub header: &'v Header,
    pub gate: Gate,
    /// In plan order, with undo steps last.
    pub steps: Vec<StepRecords<'v>>,
    places: BTreeMap<&'v StepId, usize>,
    /// The confirmation number of each undoable effect, by step, name and generation.
    confirmations: BTreeMap<(&'v StepId, &'v str, u32), u32>,
    /// The undo turn of each confirmation, by its number.
    undo_turns: BTreeMap<u32, Time>,
}

pub(super) struct StepRecords<'v> {
    pub step: &'v StepId,
    pub definition: &'v Definition,
    pub state: Option<&'v StepState>,
    pub claim: Option<&'v Claim>,
    pub effects: Option<&'v Effects>,
    labels: EffectLabels,
}

/// Loads the affected steps, requesting their records in batches.
pub(super) fn load_affected_steps(view: &View) -> Result<AffectedSteps<'_>, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Meta])?;
    let header = view.header()?;
    view.require((0..header.order_chunks).map(Key::Order))?;
    let mut names = Vec::new();
    for chunk in 0..header.order_chunks {
        names.extend(view.names(&Key::Order(chunk))?);
    }
    view.require(names.iter().map(|step| Key::Step((*step).clone())))?;
    let finally: BTreeSet<&StepId> = view.meta()?.finally.iter().collect();
    let mut touched = Vec::new();
    for step in names {
        let state = state(view, step)?;
        let at_the_end = finally.contains(step)
            || step.undo_target().is_some()
            || (step.is_cleanup() && state.is_some_and(|state| state.after_stop));
        if is_touched(state) || at_the_end || header.needs_cleanup.contains(step) {
            touched.push((step, state));
        }
    }
    view.require(touched.iter().flat_map(|(step, state)| keys_to_load(step, *state)))?;
    let round = |state: Option<&StepState>| state.map_or(1, |state| state.round);
    let mut descriptions = Vec::new();
    for (step, state) in &touched {
        if view.definition(step)?.plan.effect_templates().is_some() {
            descriptions.push(Key::Description((*step).clone(), round(*state)));
        }
    }
    view.require(descriptions)?;
    let mut steps = Vec::with_capacity(touched.len());
    for (step, state) in touched {
        let definition = view.definition(step)?;
        let claim = if may_be_claimed(state) { view.claim(step)? } else { None };
        let effects = match has_effects(state) {
            true => view.get(&Key::Effects(step.clone()))?,
            false => None,
        };
        let effects = match effects {
            Some(Record::Effects(effects)) => Some(effects),
            _ => None,
        };
        let labels = view.effect_labels(&definition.plan, round(state))?;
        steps.push(StepRecords { step, definition, state, claim, effects, labels });
    }
    view.require((1..=header.confirmations).map(Key::Confirmation))?;
    let (mut confirmations, mut undo_turns) = (BTreeMap::new(), BTreeMap::new());
    for number in 1..=header.confirmations {
        let confirmation = view.confirmation(number)?;
        undo_turns.insert(number, confirmation.undo_turn());
        confirmations.insert(
            (&confirmation.step, confirmation.name.as_str(), confirmation.generation),
            number,
        );
    }
    let places = steps.iter().enumerate().map(|(place, seen)| (seen.step, place)).collect();
    let (task, gate) = (view.task(), view.gate()?);
    let reused_from_source = reused_from_source(view, &steps)?;
    Ok(AffectedSteps {
        task,
        reused_from_source,
        header,
        gate,
        steps,
        places,
        confirmations,
        undo_turns,
    })
}

fn reused_from_source(
    view: &View,
    steps: &[StepRecords<'_>],
) -> Result<BTreeSet<StopSubject>, DecideError> {
    let Some(source) = &view.meta()?.forked_from else { return Ok(BTreeSet::new()) };
    let mut reused = Vec::new();
    for seen in steps {
        let effects = seen.effects.into_iter().flatten();
        for (name, effect) in effects.filter(|(_, it)| it.origin.as_ref() == Some(view.task())) {
            let sender = effect.reused_key.as_deref().and_then(sender_of).map(|(task, _)| task);
            reused.push((
                seen.effect(name, effect.generation),
                sender.filter(|it| *it != source.task),
            ));
        }
    }
    let own = tasks_of_job(view, reused.iter().filter_map(|it| it.1.clone()).collect())?;
    reused.retain(|(_, sender)| sender.as_ref().is_none_or(|it| !own.contains(it)));
    Ok(reused.into_iter().map(|(subject, _)| subject).collect())
}

/// Returns a root task, and those of the `candidates` that it has started or continued as, directly
/// or through other tasks.
fn tasks_of_job(
    root: &View,
    candidates: BTreeSet<TaskId>,
) -> Result<BTreeSet<TaskId>, DecideError> {
    let mut found = BTreeSet::from([root.task().clone()]);
    if root.header()?.children == 0 && root.header()?.lineage().chain.is_none() {
        return Ok(found);
    }
    let keys = |task: &TaskId| [Key::Header, Key::Meta].map(|key| root.key_of(task, key));
    root.require(candidates.iter().flat_map(keys))?;
    for task in candidates {
        let [header, meta] = keys(&task);
        if let Some(Record::Header(header)) = root.get(&header)?
            && let Some(Record::Meta(meta)) = root.get(&meta)?
        {
            let ancestors = meta.parent.iter().flat_map(|link| &link.ancestors);
            let mut above = ancestors.chain(header.series()).chain(&header.lineage().starters);
            found.extend(above.any(|it| it == root.task()).then_some(task));
        }
    }
    Ok(found)
}

fn state<'v>(view: &'v View, step: &StepId) -> Result<Option<&'v StepState>, DecideError> {
    match view.get(&Key::Step(step.clone()))? {
        Some(Record::Step(state)) => Ok(Some(state)),
        _ => Ok(None),
    }
}

/// Returns false for a step that settled without effects before any cancellation.
fn is_touched(state: Option<&StepState>) -> bool {
    state.is_none_or(|state| {
        !state.is_settled() || state.effects > 0 || ended_after_stop(state).is_some()
    })
}

fn may_be_claimed(state: Option<&StepState>) -> bool {
    state.is_some_and(|state| matches!(state.status, StepStatus::Ready { .. }))
}

fn has_effects(state: Option<&StepState>) -> bool {
    state.is_some_and(|state| state.effects > 0)
}

fn keys_to_load(step: &StepId, state: Option<&StepState>) -> Vec<Key> {
    let mut keys = vec![Key::Definition(step.clone())];
    keys.extend(may_be_claimed(state).then(|| Key::Claim(step.clone())));
    keys.extend(has_effects(state).then(|| Key::Effects(step.clone())));
    keys
}

/// Returns the attempt that was running at the cancellation request, once it has ended.
fn ended_after_stop(state: &StepState) -> Option<&LastAttempt> {
    state.last.as_ref().filter(|last| last.after_stop)
}

impl AffectedSteps<'_> {
    /// Lists the items at `moment`, each with the action that a cancellation in `mode` takes.
    pub fn items(&self, moment: AsOf, mode: StopMode) -> Vec<PlanItem> {
        let mut items = Vec::new();
        for seen in &self.steps {
            match seen.definition.step_group() {
                StepGroup::Main => items.extend(seen.step_item(moment, mode)),
                StepGroup::Undo | StepGroup::Finally => {}
            }
            items.extend(self.effects(seen, moment, mode));
        }
        items.extend(self.holds(moment));
        items.extend(self.deadline(moment));
        items.extend(self.steps.iter().filter_map(|seen| seen.finally_item(self.header)));
        if moment == AsOf::Now && matches!(self.header.phase, Phase::Ended { .. }) {
            // Undoing a task that has ended changes nothing but its effects.
            items.retain(|item| matches!(item.subject, StopSubject::Effect { .. }));
        }
        number_undos(&mut items);
        items
    }

    /// Lists a step's effects that have happened, or may have.
    fn effects(&self, seen: &StepRecords<'_>, moment: AsOf, mode: StopMode) -> Vec<PlanItem> {
        let mut items = seen.effects(moment);
        self.remove_reused(seen, &mut items);
        items.retain(|item| !self.was_undone_before(&item.subject));
        if seen.undoes_for_rewind() {
            // The outcome of the undone effect covers the undo, unless the undo has confirmed an
            // effect of its own.
            items.retain(|item| item.state == ItemState::Confirmed);
        }
        for item in &mut items {
            let (ItemState::Confirmed, Some(number)) =
                (item.state, self.confirmation(&item.subject))
            else {
                continue;
            };
            let undo = self.find_step(&seen.step.undo_run(number));
            if mode == StopMode::Undo {
                item.action = PlannedAction::Undone { position: number };
                item.undo_turn = self.undo_turns.get(&number).copied();
            } else if undo.is_some_and(|undo| undo.running_attempt(moment).is_some()) {
                item.action = PlannedAction::MayBeUndone;
            }
        }
        items
    }

    /// Removes the generations that only reused a receipt, which are listed where they were sent.
    fn remove_reused(&self, seen: &StepRecords<'_>, items: &mut Vec<PlanItem>) {
        for (name, effect) in seen.effects.into_iter().flatten() {
            // The ledger only counts reused generations. None of them has a confirmation.
            let is_latest_reused =
                (effect.origin.is_some() || effect.is_manual) && effect.is_confirmed();
            let count = effect.inherited.saturating_sub(u32::from(is_latest_reused));
            let earlier = (1..effect.generation).map(|generation| seen.effect(name, generation));
            let reused = earlier.filter(|subject| self.confirmation(subject).is_none());
            let reused: Vec<StopSubject> = reused.take(count as usize).collect();
            items.retain(|it| it.state != ItemState::Confirmed || !reused.contains(&it.subject));
        }
        items.retain(|item| {
            item.sent_by.as_ref() != Some(self.task)
                || self.reused_from_source.contains(&item.subject)
        });
    }

    /// Returns true if a rewind undid the effect before any cancellation was requested.
    fn was_undone_before(&self, subject: &StopSubject) -> bool {
        let run = self.confirmation(subject).and_then(|number| {
            let run = subject.step()?.undo_run(number);
            self.find_step(&run)?.state
        });
        let Some(StepStatus::Succeeded { at }) = run.map(|state| &state.status) else {
            return false;
        };
        let ended_after_stop = run.and_then(ended_after_stop).is_some();
        self.gate.stop.as_ref().is_none_or(|stop| *at <= stop.at && !ended_after_stop)
    }

    /// Returns an effect's confirmation number. Only undoable effects have one.
    pub fn confirmation(&self, subject: &StopSubject) -> Option<u32> {
        match subject {
            StopSubject::Effect { step, name, generation } => {
                self.confirmations.get(&(step, name.as_str(), *generation)).copied()
            }
            StopSubject::Attempt { .. }
            | StopSubject::Step { .. }
            | StopSubject::Hold { .. }
            | StopSubject::Deadline
            | StopSubject::Finally { .. } => None,
        }
    }

    pub fn find_step(&self, step: &StepId) -> Option<&StepRecords<'_>> {
        self.places.get(step).map(|place| &self.steps[*place])
    }

    fn holds(&self, moment: AsOf) -> impl Iterator<Item = PlanItem> {
        let holds = match (moment, &self.gate.stop) {
            (AsOf::Stop, Some(stop)) => &stop.ended_holds,
            (AsOf::Stop, None) | (AsOf::Now, _) => &self.gate.holds,
        };
        holds.iter().map(|hold| {
            let subject = StopSubject::Hold { reason: hold.reason, by: hold.by.clone() };
            let (since, due) = (Some(hold.since), hold.due);
            PlanItem {
                since,
                due,
                ..PlanItem::new(subject, ItemState::Held, PlannedAction::Lapses)
            }
        })
    }

    fn deadline(&self, moment: AsOf) -> Option<PlanItem> {
        let due = match (moment, &self.gate.stop) {
            (AsOf::Stop, Some(stop)) => stop.deadline_at,
            (AsOf::Stop, None) | (AsOf::Now, _) => self.header.deadline_at,
        };
        let due = Some(due?);
        Some(PlanItem {
            due,
            ..PlanItem::new(StopSubject::Deadline, ItemState::Waiting, PlannedAction::Lapses)
        })
    }
}

impl StepRecords<'_> {
    /// Returns the item of a `finally` or cleanup step, or of the cleanup that a function will get.
    fn finally_item(&self, header: &Header) -> Option<PlanItem> {
        let function = self.state.and_then(|state| state.function.as_deref());
        let handlers = function.and_then(|it| it.cleanup.as_deref()).unwrap_or_default();
        let step = match self.state {
            Some(state) if header.needs_cleanup.contains(self.step) && !handlers.is_empty() => {
                self.step.cleanup_step(state.round)
            }
            Some(state) if self.step.is_cleanup() => {
                // Without cleanup steps, it is only of interest if it reports a refused call.
                let is_quiet = function.is_some()
                    && handlers.is_empty()
                    && matches!(
                        state.status,
                        StepStatus::Succeeded { .. } | StepStatus::Skipped { .. }
                    );
                (state.after_stop && !is_quiet).then(|| self.step.clone())?
            }
            _ => self.definition.finally.then(|| self.step.clone())?,
        };
        let names = Vec::from_iter(handlers.iter().map(HandlerName::as_str));
        let says = match self.state.map(|state| (&state.status, &state.failure)) {
            Some((StepStatus::Failed { .. }, Some(failure))) if self.step.is_cleanup() => {
                Some(failure.message.clone())
            }
            _ => (!names.is_empty()).then(|| format!("may call {}", names.join(", "))),
        };
        let subject = StopSubject::Finally { step };
        Some(PlanItem { says, ..PlanItem::new(subject, ItemState::Waiting, PlannedAction::Runs) })
    }

    /// Returns the number, worker and start time of the attempt that is running at `moment`.
    fn running_attempt(&self, moment: AsOf) -> Option<(u32, &WorkerId, Time)> {
        if let Some(claim) = self.claim {
            return Some((claim.attempt, &claim.worker, claim.started_at));
        }
        let last = self.state.and_then(ended_after_stop).filter(|_| moment == AsOf::Stop)?;
        Some((last.attempt, &last.worker, last.started_at))
    }

    /// Returns the item for the step's running attempt, or for the step itself if it has not
    /// settled.
    fn step_item(&self, moment: AsOf, mode: StopMode) -> Option<PlanItem> {
        if let Some((attempt, worker, since)) = self.running_attempt(moment) {
            let subject = StopSubject::Attempt { step: self.step.clone(), attempt };
            let action = match mode {
                _ if self.definition.is_cleanup_call() => PlannedAction::MayFinish,
                StopMode::Drain => PlannedAction::MayFinish,
                StopMode::Undo if finishes_before_undo(self.definition) => PlannedAction::MayFinish,
                StopMode::Halt | StopMode::Undo => PlannedAction::AskedToEnd,
            };
            let (since, worker) = (Some(since), Some(worker.clone()));
            let item =
                PlanItem { since, worker, ..PlanItem::new(subject, ItemState::Running, action) };
            return Some(self.declared(item));
        }
        let pending = StepState::pending(0);
        let state = self.state.unwrap_or(&pending);
        let (now, since, due, reason) = match &state.status {
            StepStatus::Pending => (ItemState::Pending, None, None, None),
            StepStatus::Ready { since, .. } => {
                (ItemState::Ready, Some(*since), state.start_by, None)
            }
            StepStatus::Retrying { at } => {
                let failed = state.failure.as_ref().map(|failure| failure.at);
                (ItemState::Retrying, failed, Some(*at), None)
            }
            StepStatus::Held { hold } => {
                (ItemState::Held, Some(hold.since), hold.due, Some(hold.reason))
            }
            StepStatus::Succeeded { .. }
            | StepStatus::Failed { .. }
            | StepStatus::Skipped { .. } => {
                return None;
            }
        };
        let subject = StopSubject::Step { step: self.step.clone() };
        let attempt = Some(state.attempt);
        let item = PlanItem::new(subject, now, PlannedAction::WillNotHappen);
        let children = state.children.as_ref().filter(|_| moment == AsOf::Now);
        let open_children = children.map(|children| children.open());
        let on_stop = self.definition.plan.uses.children().map_or(OnStop::Stop, |it| it.on_stop);
        let item = PlanItem { since, due, reason, attempt, open_children, on_stop, ..item };
        Some(self.declared(item))
    }

    /// Adds the effect that the step declares to an item.
    fn declared(&self, item: PlanItem) -> PlanItem {
        let class = self.definition.plan.effect_class();
        PlanItem {
            class: (class != EffectClass::None).then_some(class),
            undo: self.undo(),
            target: self.labels.target.clone(),
            says: self.labels.says.clone(),
            ..item
        }
    }

    /// Lists the effects that have happened, or may have.
    fn effects(&self, moment: AsOf) -> Vec<PlanItem> {
        let mut items = Vec::new();
        for (name, effect) in self.effects.into_iter().flatten() {
            items.extend((1..effect.generation).map(|generation| {
                let item = PlanItem::new(
                    self.effect(name, generation),
                    ItemState::Confirmed,
                    PlannedAction::Stays,
                );
                PlanItem { class: Some(effect.class), undo: self.undo(), ..item }
            }));
            items.extend(self.latest_generation(moment, name, effect));
        }
        items.extend(self.claimed_effect(moment));
        items
    }

    /// Returns true for an undo step that a rewind added.
    pub fn undoes_for_rewind(&self) -> bool {
        self.definition.undo_of.as_ref().is_some_and(|undo| undo.by_rewind)
    }

    fn undo(&self) -> Option<HandlerName> {
        self.definition.plan.undo.as_ref().map(|undo| undo.uses.clone())
    }

    fn effect(&self, name: &str, generation: u32) -> StopSubject {
        StopSubject::Effect { step: self.step.clone(), name: name.to_owned(), generation }
    }

    /// Returns the latest generation of an effect, unless it was known not to have happened.
    fn latest_generation(&self, moment: AsOf, name: &str, effect: &Effect) -> Option<PlanItem> {
        let known_later = moment == AsOf::Stop && effect.after_stop;
        let (now, action, since) = match &effect.status {
            EffectStatus::Confirmed { at, .. } if !known_later => {
                (ItemState::Confirmed, PlannedAction::Stays, Some(*at))
            }
            EffectStatus::NotApplied { .. } if !known_later => return None,
            EffectStatus::Uncertain { since } if !known_later => {
                (ItemState::Uncertain, uncertain(effect.class), Some(*since))
            }
            EffectStatus::InFlight
            | EffectStatus::Uncertain { .. }
            | EffectStatus::Confirmed { .. }
            | EffectStatus::NotApplied { .. } => match effect.uncertain_at_stop {
                Some(since) if moment == AsOf::Stop => {
                    (ItemState::Uncertain, uncertain(effect.class), Some(since))
                }
                _ => (ItemState::InFlight, PlannedAction::MayBeConfirmed, Some(effect.intended_at)),
            },
        };
        let item = PlanItem::new(self.effect(name, effect.sent_generation()), now, action);
        Some(PlanItem {
            class: Some(effect.class),
            undo: self.undo(),
            sent_by: effect.origin.clone(),
            target: effect.target.clone(),
            says: effect.says.clone(),
            since,
            worker: Some(effect.worker.clone()),
            attempt: Some(effect.attempt),
            request_sha256: Some(effect.sent_sha256().to_owned()),
            receipt_sha256: match &effect.status {
                EffectStatus::Confirmed { receipt_sha256, .. } => Some(receipt_sha256.clone()),
                EffectStatus::InFlight
                | EffectStatus::Uncertain { .. }
                | EffectStatus::NotApplied { .. } => None,
            },
            ..item
        })
    }

    /// Returns the in-flight effect whose only intent is the attempt's claim. It has no ledger
    /// entry.
    fn claimed_effect(&self, moment: AsOf) -> Option<PlanItem> {
        let (attempt, worker, since) = self.running_attempt(moment)?;
        if self.definition.plan.effect_class() != EffectClass::Idempotent {
            return None;
        }
        let main = self.effects.and_then(|effects| effects.get(MAIN_EFFECT));
        let generation = match main {
            None => 1,
            Some(effect) => match effect.status {
                EffectStatus::NotApplied { .. } if !(moment == AsOf::Stop && effect.after_stop) => {
                    effect.generation
                }
                EffectStatus::InFlight
                | EffectStatus::Uncertain { .. }
                | EffectStatus::Confirmed { .. }
                | EffectStatus::NotApplied { .. } => return None, // listed from the ledger
            },
        };
        let subject = self.effect(MAIN_EFFECT, generation);
        let item = PlanItem::new(subject, ItemState::InFlight, PlannedAction::MayBeConfirmed);
        let (since, worker, attempt) = (Some(since), Some(worker.clone()), Some(attempt));
        Some(self.declared(PlanItem { since, worker, attempt, ..item }))
    }
}

/// Replaces confirmation numbers with positions in the undo order, most recent effect first.
fn number_undos(items: &mut [PlanItem]) {
    let mut numbers: Vec<&mut u32> = items
        .iter_mut()
        .filter_map(|item| match &mut item.action {
            PlannedAction::Undone { position } => Some(position),
            _ => None,
        })
        .collect();
    numbers.sort_unstable_by(|one, other| other.cmp(one));
    for (position, number) in (1..).zip(numbers) {
        *number = position;
    }
}

/// Returns the planned action for an uncertain effect.
fn uncertain(class: EffectClass) -> PlannedAction {
    match class.needs_known_outcome() {
        true => PlannedAction::NeedsAnswer,
        false => PlannedAction::StaysUncertain,
    }
}
