//! Invariants over all records of a task. The check is linear in the task's size, so it runs after
//! each commit in tests but not in production.

mod children;
mod functions;
mod lease;

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::StepId;
use crate::state::evolve::header_follow_up;
use crate::state::hold::HoldClass;
use crate::state::record::{
    Claim, Confirmation, Definition, Dependent, EffectCounts, EffectStatus, Effects, Gate, Header,
    Key, Phase, Record, StepGroup, StepState, StepStatus, StopMode, TaskOutcome,
};

/// All records of one task, by their keys.
pub type Records = BTreeMap<Key, Record>;

/// Returns one message per violated invariant. `records` must be all records of one task.
pub fn violations(records: &Records) -> Vec<String> {
    let Some(Record::Header(header)) = records.get(&Key::Header) else {
        return Vec::new(); // not created yet, or being deleted
    };
    if header.rewinding > 0 {
        return Vec::new(); // no command is decided during a partial rewind
    }
    let task = InvariantCheck { records, header };
    let mut faults = Vec::new();
    task.counts(&mut faults);
    task.holds(&mut faults);
    task.claims(&mut faults);
    task.effects(&mut faults);
    task.confirmations(&mut faults);
    task.suspended_timers(&mut faults);
    children::check(records, header, &mut faults);
    functions::check(records, header, &mut faults);
    lease::check(records, header, &task.gate(), &mut faults);
    let (waits, added) = (task.unsettled_needs(), task.open_added_steps());
    let count = |counts: &BTreeMap<&StepId, u32>, step| counts.get(step).copied().unwrap_or(0);
    for (step, definition) in task.definitions() {
        let state = task.state(step, definition);
        task.remaining(step, &state, count(&waits, step), &mut faults);
        task.approval(step, definition, &state, &mut faults);
        if task.is_wanted(definition) {
            task.check_progress(step, &state, count(&added, step), &mut faults);
        }
    }
    task.end(&mut faults);
    faults
}

struct InvariantCheck<'r> {
    records: &'r Records,
    header: &'r Header,
}

impl<'r> InvariantCheck<'r> {
    fn definitions(&self) -> impl Iterator<Item = (&'r StepId, &'r Definition)> {
        self.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Definition(step), Record::Definition(definition)) => Some((step, &**definition)),
            _ => None,
        })
    }

    fn state(&self, step: &StepId, definition: &Definition) -> StepState {
        match self.records.get(&Key::Step(step.clone())) {
            Some(Record::Step(state)) => state.clone(),
            _ => StepState::pending(definition.needs_count),
        }
    }

    fn gate(&self) -> Gate {
        match self.records.get(&Key::Gate) {
            Some(Record::Gate(gate)) => gate.clone(),
            _ => Gate::default(),
        }
    }

    fn claim(&self, step: &StepId) -> Option<&'r Claim> {
        match self.records.get(&Key::Claim(step.clone())) {
            Some(Record::Claim(claim)) => Some(claim),
            _ => None,
        }
    }

    fn is_wanted(&self, definition: &Definition) -> bool {
        self.header.phase.allows(definition.step_group())
    }

    /// A step that needs approval runs only once it is approved.
    fn approval(
        &self,
        step: &StepId,
        definition: &Definition,
        state: &StepState,
        faults: &mut Vec<String>,
    ) {
        let runs = matches!(state.status, StepStatus::Ready { .. } | StepStatus::Retrying { .. });
        let is_approved = state.ask.as_ref().is_some_and(|request| request.is_approved());
        let request = definition.plan.approval_request();
        let is_exempt = state.is_exempt && request.is_some_and(|it| !it.conditions.is_empty());
        let needs_approval = (request.is_some() && !is_exempt) || state.ask.is_some();
        if needs_approval && !is_approved && (runs || self.claim(step).is_some()) {
            faults.push(format!("`{step}` can run without approval"));
        }
    }

    /// The counts of the header equal a recount.
    fn counts(&self, faults: &mut Vec<String>) {
        let mut found: BTreeMap<&str, u32> = BTreeMap::new();
        let mut count = |name| *found.entry(name).or_default() += 1;
        for (step, definition) in self.definitions() {
            let state = self.state(step, definition);
            let (all, open) = match definition.step_group() {
                StepGroup::Main => (Some("steps"), "open"),
                StepGroup::Undo => (Some("undos"), "undo_open"),
                StepGroup::Finally => (step.is_cleanup().then_some("cleanups"), "finally_open"),
            };
            all.into_iter().for_each(&mut count);
            if !state.is_settled() {
                count(open);
            }
            if matches!(&state.status, StepStatus::Held { hold } if hold.stalls_calls) {
                count("stalled");
            }
            match &state.status {
                StepStatus::Pending => {}
                StepStatus::Ready { .. } | StepStatus::Retrying { .. } => count("active"),
                StepStatus::Held { hold } => match hold.reason.class() {
                    HoldClass::Waiting => count("waiting"),
                    HoldClass::Blocked => count("blocked"),
                },
                StepStatus::Succeeded { .. } => count("succeeded"),
                StepStatus::Failed { .. } => count("failed"),
                StepStatus::Skipped { .. } => count("skipped"),
            }
        }
        let header = self.header;
        for (name, said) in [
            ("steps", header.steps),
            ("open", header.open),
            ("undos", header.undos),
            ("undo_open", header.undo_open),
            ("finally_open", header.finally_open),
            ("cleanups", header.cleanups),
            ("active", header.active),
            ("waiting", header.waiting),
            ("blocked", header.blocked),
            ("stalled", header.stalled),
            ("succeeded", header.succeeded),
            ("failed", header.failed),
            ("skipped", header.skipped),
        ] {
            let counted = found.get(name).copied().unwrap_or(0);
            if counted != said {
                faults.push(format!(
                    "the header has {name} = {said}, but the actual count is {counted}"
                ));
            }
        }
        if header.state != header.shown() {
            let (state, right) = (header.state, header.shown());
            faults.push(format!("the header has state {state}, but its fields imply {right}"));
        }
    }

    /// The header's count of task-level holds matches the gate.
    fn holds(&self, faults: &mut Vec<String>) {
        let holds = self.gate().holds.len();
        if holds as u64 != u64::from(self.header.task_holds) {
            let said = self.header.task_holds;
            faults.push(format!("the header counts {said} task holds, but the gate has {holds}"));
        }
        if holds > 0 && !matches!(self.header.phase, Phase::Main) {
            faults.push("the task is ending and held".to_owned());
        }
    }

    /// Suspended timers are numbered without gaps, and include every step whose timer is suspended.
    fn suspended_timers(&self, faults: &mut Vec<String>) {
        let said = self.header.suspended_timers;
        let mut named = BTreeSet::new();
        for (key, record) in self.records {
            let (Key::SuspendedTimer(number), Record::Names(steps)) = (key, record) else {
                continue;
            };
            if *number > said {
                faults
                    .push(format!("suspended timer {number} exceeds the recorded count of {said}"));
            }
            named.extend(steps);
        }
        for (step, definition) in self.definitions() {
            let suspended = self.state(step, definition).timer_suspended;
            if suspended && self.is_wanted(definition) && !named.contains(step) {
                faults.push(format!("the timer of step `{step}` will never be rescheduled"));
            }
        }
    }

    /// Only a ready step has a claim, and the claim matches its attempt and the task's epoch.
    fn claims(&self, faults: &mut Vec<String>) {
        for (step, definition) in self.definitions() {
            let Some(claim) = self.claim(step) else { continue };
            let state = self.state(step, definition);
            if !matches!(state.status, StepStatus::Ready { .. }) {
                faults.push(format!("step `{step}` has a claim and is not ready"));
            }
            if state.attempt != claim.attempt {
                let (attempt, claimed) = (state.attempt, claim.attempt);
                faults.push(format!(
                    "step `{step}` is at attempt {attempt}, but its claim is for {claimed}"
                ));
            }
            if claim.epoch != self.gate().epoch {
                faults.push(format!("step `{step}` has a claim of epoch {}", claim.epoch));
            }
        }
    }

    /// The effect counts equal a recount, every in-flight effect has a running attempt, and a
    /// completed task has no unresolved effects.
    fn effects(&self, faults: &mut Vec<String>) {
        let (mut all, mut confirmed, mut owed) = (0, 0, 0);
        for (step, definition) in self.definitions() {
            let none = Effects::new();
            let effects = match self.records.get(&Key::Effects(step.clone())) {
                Some(Record::Effects(effects)) => effects,
                _ => &none,
            };
            let (state, counts) = (self.state(step, definition), EffectCounts::of(effects));
            if (state.effects, state.effects_unresolved) != (counts.all, counts.unresolved) {
                faults.push(format!("step `{step}` has incorrect effect counts: {counts:?}"));
            }
            all += counts.all;
            confirmed += counts.confirmed;
            owed += counts.unresolved;
            for (name, effect) in effects {
                let claim = self.claim(step).filter(|claim| claim.attempt == effect.attempt);
                if effect.status == EffectStatus::InFlight && claim.is_none() {
                    faults.push(format!(
                        "effect `{name}` of step `{step}` is in flight without an attempt"
                    ));
                }
            }
        }
        let header = &self.header;
        let (said, are) = (
            (header.effects, header.effects_confirmed, header.effects_unresolved),
            (all, confirmed, owed),
        );
        if said != are {
            faults.push(format!(
                "the header has effect counts {said:?}, but the actual counts are {are:?}"
            ));
        }
        let completed =
            matches!(self.header.phase, Phase::Ended { ending: TaskOutcome::Completed, .. });
        if completed && owed > 0 {
            faults.push(format!("the task completed with {owed} uncertain effects"));
        }
    }

    /// Undoable confirmed effects are numbered without gaps or duplicates. Each either has an undo
    /// step or is on the undo stack, the latest on top. A stop with `undo` ends only when the stack
    /// is empty, except for effects confirmed after the end.
    fn confirmations(&self, faults: &mut Vec<String>) {
        let mut confirmations: BTreeMap<u32, &Confirmation> = BTreeMap::new();
        let mut due = 0;
        for (key, record) in self.records {
            match (key, record) {
                (Key::Confirmation(number), Record::Confirmation(confirmation)) => {
                    confirmations.insert(*number, confirmation);
                }
                (Key::Effects(step), Record::Effects(effects)) if self.has_undo(step) => {
                    due += EffectCounts::of(effects).confirmed;
                }
                _ => {}
            }
        }
        let last = confirmations.keys().last().copied().unwrap_or(0);
        let (said, found) = (self.header.confirmations, confirmations.len() as u64);
        if u64::from(said) != found || last != said || (due != said && self.header.revised == 0) {
            faults.push(format!(
                "the header counts {said} confirmations; found {found} up to {last}, expected \
                 {due}"
            ));
        }
        let mut open: BTreeSet<u32> = confirmations.keys().copied().collect();
        for (step, definition) in self.definitions() {
            let Some(of) = &definition.undo_of else { continue };
            if !open.remove(&of.confirmation) {
                faults.push(format!(
                    "`{step}` undoes an effect that is unconfirmed or already undone"
                ));
            }
        }
        let mut next = self.header.undo_top;
        while let Some(confirmation) = confirmations.get(&next) {
            // A rewind undoes individual effects anywhere in the stack.
            let is_undone = !open.remove(&next);
            let run = confirmation.step.undo_run(next);
            let by_rewind = is_undone && self.records.contains_key(&Key::Step(run));
            if (is_undone && !by_rewind) || confirmation.previous >= next {
                faults.push(format!("confirmation {next} is out of order on the undo stack"));
                break;
            }
            let is_undo_requested =
                self.gate().stop.is_some_and(|stop| stop.mode == StopMode::Undo);
            if let Phase::Ended { ending: TaskOutcome::Cancelled, at } = self.header.phase
                && is_undo_requested
                && !is_undone
                && confirmation.at < at
            {
                faults.push(format!("confirmation {next} was never undone"));
            }
            next = confirmation.previous;
        }
        if next != 0 || !open.is_empty() {
            faults.push(format!("confirmations {open:?} are unaccounted for after {next}"));
        }
    }

    fn has_undo(&self, step: &StepId) -> bool {
        match self.records.get(&Key::Definition(step.clone())) {
            Some(Record::Definition(definition)) => definition.plan.undo.is_some(),
            _ => false,
        }
    }

    /// Counts, for each step, its needs that have not notified it in its round.
    fn unsettled_needs(&self) -> BTreeMap<&'r StepId, u32> {
        let mut waits = BTreeMap::new();
        for (need, definition) in self.definitions() {
            let of = self.state(need, definition);
            for (list, dependent) in self.dependents(need, definition) {
                let left = of.notifying_chunk.map_or(of.blocks_dependents(), |chunk| chunk < list);
                let again = left && of.round == self.round(&dependent.step);
                if of.notified_chunks <= list || again {
                    *waits.entry(&dependent.step).or_default() += 1;
                }
            }
        }
        waits
    }

    fn round(&self, step: &StepId) -> u32 {
        match self.records.get(&Key::Step(step.clone())) {
            Some(Record::Step(state)) => state.round,
            _ => 1,
        }
    }

    /// Returns the dependents of a step, each with the index of its list.
    fn dependents(
        &self,
        step: &StepId,
        definition: &'r Definition,
    ) -> impl Iterator<Item = (u32, &'r Dependent)> {
        let further = (0..definition.dependents_chunks).flat_map(|chunk| {
            let list = match self.records.get(&Key::Dependents(step.clone(), chunk)) {
                Some(Record::Dependents(list)) => &list[..],
                _ => &[],
            };
            list.iter().map(move |dependent| (chunk + 1, dependent))
        });
        definition.dependents.iter().map(|dependent| (0, dependent)).chain(further)
    }

    /// A step waits for exactly those of its needs that have not notified it.
    fn remaining(&self, step: &StepId, state: &StepState, waits: u32, faults: &mut Vec<String>) {
        let waits = waits + state.awaits.len() as u32 + u32::from(state.is_suspended());
        if waits != state.remaining {
            let said = state.remaining;
            faults.push(format!(
                "step `{step}` counts {said} unfinished dependencies, but has {waits}"
            ));
        }
        if state.remaining > 0 && state.status != StepStatus::Pending {
            faults.push(format!("step `{step}` was released with unfinished dependencies"));
        }
    }

    /// Counts, for each step, the steps that it has added and that are not done.
    fn open_added_steps(&self) -> BTreeMap<&'r StepId, u32> {
        let mut added = BTreeMap::new();
        for (step, definition) in self.definitions() {
            if let Some(by) = definition.waiter()
                && !self.state(step, definition).dependents_notified
            {
                *added.entry(by).or_default() += 1;
            }
        }
        added
    }

    /// Every unsettled step can progress through an open need, a `work` index entry, a worker, a
    /// timer or an answer to its hold.
    fn check_progress(
        &self,
        step: &StepId,
        state: &StepState,
        open: u32,
        faults: &mut Vec<String>,
    ) {
        let stored = self.records.contains_key(&Key::Step(step.clone()));
        let moves = match &state.status {
            StepStatus::Pending if state.remaining > 0 => true,
            StepStatus::Pending => stored || self.header.roots_from.is_some(),
            StepStatus::Ready { .. } | StepStatus::Retrying { .. } => true,
            StepStatus::Held { hold } => hold.due.is_some() || !hold.reason.answers().is_empty(),
            StepStatus::Succeeded { .. }
            | StepStatus::Failed { .. }
            | StepStatus::Skipped { .. } => {
                state.dependents_notified || state.added_open > 0 || state.notifying_chunk.is_some()
            }
        };
        if !moves {
            faults.push(format!("step `{step}` can never make progress"));
        }
        if open != state.added_open {
            let said = state.added_open;
            faults.push(format!(
                "step `{step}` counts {said} unfinished added steps, but has {open}"
            ));
        }
    }

    /// An ended task has no claims and is scheduled for removal. An ending task has no deadline. A
    /// task without open steps has a follow-up or a hold.
    fn end(&self, faults: &mut Vec<String>) {
        let header = self.header;
        let claimed = || self.records.keys().filter(|key| matches!(key, Key::Claim(_)));
        match header.phase {
            Phase::Ended { .. } => {
                for claim in claimed() {
                    faults.push(format!("the task has ended, but `{}` remains", claim.field()));
                }
                if header.remove_at.is_none() {
                    faults.push("the task has ended, but its removal is not scheduled".to_owned());
                }
            }
            Phase::Main if header.open + header.children_open == 0 => {
                if header_follow_up(header).is_none() && header.task_holds == 0 {
                    faults.push(
                        "all steps have finished, but completion is not scheduled".to_owned(),
                    );
                }
            }
            Phase::Finally { .. } if header.finally_open == 0 => {
                if header_follow_up(header).is_none() {
                    faults.push(
                        "all `finally` steps have finished, but the task's end is not scheduled"
                            .to_owned(),
                    );
                }
            }
            Phase::Undoing { .. } if header.undo_open == 0 => {
                if header_follow_up(header).is_none() {
                    faults.push(
                        "the task is undoing, but no undo is running or scheduled".to_owned(),
                    );
                }
            }
            Phase::Main | Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {
            }
        }
        if header.deadline_at.is_some() && header.phase != Phase::Main {
            faults.push("the task is ending, but its deadline is still scheduled".to_owned());
        }
    }
}
