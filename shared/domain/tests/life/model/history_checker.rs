//! Checks invariants over a task's whole history after each commit.

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::error::DecideError;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::Submission;
use standfast_domain::state::event::{
    Change, Event, Inheriting, TreeChange, decode_event, verify_event,
};
use standfast_domain::state::evolve::evolve;
use standfast_domain::state::index::entries;
use standfast_domain::state::invariants::{Records, violations};
use standfast_domain::state::record::{
    EffectClass, FIRST_HASH, Header, Key, Phase, Record, StepGroup, StepStatus, StopMode,
};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use super::result_checker::ResultChecker;
use super::stop_plan_checker::StopPlanChecker;
use super::store::ModelStore;

/// The possible external state of an effect's newest generation.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ExternalEffect {
    #[default]
    Nothing,
    Sent,
    Confirmed,
}

/// The task's history so far.
pub struct HistoryChecker {
    finally: BTreeSet<StepId>,
    charged: BTreeMap<StepId, u32>,
    settled: BTreeSet<StepId>,
    claimed: BTreeSet<(StepId, u32)>,
    ended: BTreeSet<(StepId, u32)>,
    effects: BTreeMap<(StepId, String), ExternalEffect>,
    last: Time,
    planned: StopPlanChecker,
    results: ResultChecker,
    /// The mode of the requested stop, if any.
    pub stop: Option<StopMode>,
    /// Whether the epoch was raised, which fences all attempts of the main steps.
    raised: bool,
    /// Whether the task had ended before its undo. Its main steps then stay out of the indexes.
    is_reopened_for_undo: bool,
    /// The confirmation numbers of effects that can be undone and have no undo yet.
    to_undo: BTreeSet<u32>,
    landings: u32,
    pub history: Vec<Change>,
}

impl HistoryChecker {
    pub fn new(submission: &Submission) -> Self {
        let plan = &submission.plan;
        Self {
            finally: plan.finally.iter().map(|step| step.id.clone()).collect(),
            charged: BTreeMap::new(),
            settled: BTreeSet::new(),
            claimed: BTreeSet::new(),
            ended: BTreeSet::new(),
            effects: BTreeMap::new(),
            last: Time(0),
            planned: StopPlanChecker::default(),
            results: ResultChecker::new(submission),
            stop: None,
            raised: false,
            is_reopened_for_undo: false,
            to_undo: BTreeSet::new(),
            landings: 0,
            history: Vec::new(),
        }
    }

    /// Starts with the side effects of the source task, except those of its `finally` steps.
    pub fn inheriting(submission: &Submission, from: &Self) -> Self {
        let mut effects = from.effects.clone();
        effects.retain(|(step, _), _| from.part(step) == StepGroup::Main);
        let results = ResultChecker::inheriting(submission, &from.results);
        Self { effects, results, ..Self::new(submission) }
    }

    /// Checks a commit that was applied over the records `before`.
    pub fn commit(
        &mut self,
        task: &TaskId,
        store: &mut ModelStore,
        before: &Records,
        events: &[Event],
    ) {
        let now = store.records();
        for event in events {
            self.event(event, before, &now);
            self.results.event(&event.change, &now);
        }
        let found = violations(&now);
        assert!(found.is_empty(), "{found:#?}\nafter {:#?}", self.history);
        self.immutable(before, &now);
        self.results.check(task, &now);
        self.indexes(task, store, &now);
        self.planned.commit(task, before, &now, events);
    }

    /// Forgets the settled state and charged attempts of the steps that `change` reopens.
    fn run_again(&mut self, change: &Change) {
        let (steps, ends_again) = match change {
            Change::RoundOpened { steps, .. } | Change::StepsRepeated { steps, .. } => {
                (steps, false)
            }
            Change::TaskRewound(rewinding) => (&rewinding.steps, true),
            Change::StepsRewound(rewound) => (&rewound.steps, false),
            _ => return,
        };
        let mut again: Vec<StepId> = steps.iter().map(|(step, _)| step.clone()).collect();
        let of_the_end = self.settled.iter().filter(|step| ends_again && self.is_of_the_end(step));
        again.extend(of_the_end.cloned());
        for step in again {
            self.settled.remove(&step);
            self.charged.remove(&step);
        }
    }

    fn event(&mut self, event: &Event, before: &Records, now: &Records) {
        self.history.push(event.change.clone());
        let trail = &self.history;
        if event.change.is_logged() {
            assert!(event.at >= self.last, "time went backwards: {trail:#?}");
            self.last = event.at;
        }
        match &event.change {
            Change::StopRequested { mode, .. } => self.stop = Some(*mode),
            Change::TreeChanged(TreeChange::ReopenedForUndo { .. }) => {
                (self.stop, self.is_reopened_for_undo) = (Some(StopMode::Undo), true);
            }
            Change::StopStrengthened { mode, .. } => {
                assert!(self.stop < Some(*mode) && !self.raised, "a stop is weakened: {trail:#?}");
                self.stop = Some(*mode);
            }
            Change::EpochRaised { .. } => {
                let claims = now.keys().any(|key| matches!(key, Key::Claim(_)));
                assert!(!claims, "an attempt outlives its epoch: {trail:#?}");
                self.raised = true;
            }
            Change::UndoAdded { confirmation, by_rewind, .. } => {
                self.undo_added(*confirmation, *by_rewind);
            }
            Change::StepReady { step, afresh, .. } => {
                let allowed = self.stop.is_none() || self.is_of_the_end(step);
                assert!(allowed, "`{step}` starts after a stop: {trail:#?}");
                assert!(!self.settled.contains(step), "settled `{step}` starts: {trail:#?}");
                if *afresh {
                    self.charged.remove(step);
                }
            }
            Change::StepClaimed { step, claim } => {
                let allowed = self.stop.is_none() || self.is_of_the_end(step);
                assert!(allowed, "`{step}` is claimed after a stop: {trail:#?}");
                let new = self.claimed.insert((step.clone(), claim.attempt));
                assert!(new, "attempt {} of `{step}` is used again: {trail:#?}", claim.attempt);
            }
            Change::AttemptFailed { step, attempt, charged, .. } => {
                self.attempt_ends(step, *attempt, before);
                let count = self.charged.entry(step.clone()).or_default();
                *count += u32::from(*charged);
                let most = max_attempts(now, step);
                assert!(*count <= most, "`{step}` had {count} attempts: {:#?}", self.history);
            }
            Change::StepSucceeded { step, attempt, .. } => {
                self.attempt_ends(step, *attempt, before);
                self.settled.insert(step.clone());
                self.undone(step, before);
            }
            Change::StepInherited(Inheriting { step, settled: Some(_), .. })
            | Change::StepFailed { step, .. }
            | Change::StepSkipped { step, .. }
            | Change::ChildrenJoined { step, .. }
            | Change::StepAnswered { step, .. }
            | Change::TimerFired { step } => {
                let new = self.settled.insert(step.clone());
                assert!(new, "`{step}` settles twice: {trail:#?}");
            }
            _ => {}
        }
        self.run_again(&event.change);
        self.effect(&event.change);
        if let Change::EffectConfirmed { step, .. } = &event.change
            && has_undo(now, step)
        {
            self.landings += 1;
            self.to_undo.insert(self.landings);
        }
    }

    fn undo_added(&mut self, confirmation: u32, by_rewind: bool) {
        let trail = &self.history;
        if by_rewind {
            assert_eq!(self.stop, None, "undone after a stop: {trail:#?}");
            assert!(self.to_undo.remove(&confirmation), "undone twice: {trail:#?}");
            return;
        }
        assert_eq!(self.stop, Some(StopMode::Undo), "unrequested undo: {trail:#?}");
        let last = self.to_undo.pop_last();
        assert_eq!(last, Some(confirmation), "undone out of order: {trail:#?}");
    }

    /// Allows an effect that a rewind undid to be sent again. One that a stop undid stays final.
    fn undone(&mut self, run: &StepId, before: &Records) {
        let confirmation = run.undo_target().map(|(_, number)| Key::Confirmation(number));
        if self.stop.is_none()
            && let Some(key) = confirmation
            && let Some(Record::Confirmation(of)) = before.get(&key)
        {
            self.effects.remove(&(of.step.clone(), of.name.clone()));
        }
    }

    /// Returns whether a step is a main step, an undo or a `finally` step.
    pub fn part(&self, step: &StepId) -> StepGroup {
        match (self.finally.contains(step) || step.is_cleanup(), step.undo_target()) {
            (true, _) => StepGroup::Finally,
            (false, Some(_)) => StepGroup::Undo,
            (false, None) => StepGroup::Main,
        }
    }

    fn is_of_the_end(&self, step: &StepId) -> bool {
        self.finally.contains(step)
            || (self.raised && (step.undo_target().is_some() || step.is_cleanup()))
    }

    /// Checks that a possibly sent effect is resent only if its class or an operator allows it, and
    /// that a confirmed effect stays confirmed.
    fn effect(&mut self, change: &Change) {
        let trail = &self.history;
        let (step, name) = match change {
            Change::RepeatDecided(it) if it.receipt_sha256.is_none() => {
                // An operator has allowed the step to send its effect besides the earlier one.
                self.effects.remove(&(it.step.clone(), it.name.clone()));
                return;
            }
            Change::EffectIntended { step, name, .. }
            | Change::EffectConfirmed { step, name, .. }
            | Change::EffectNotApplied { step, name, .. }
            | Change::EffectReopened { step, name, .. } => (step.clone(), name.clone()),
            _ => return,
        };
        let drains = self.stop == Some(StopMode::Drain) && !self.raised;
        // A stop does not fence an undo that a rewind has started. New claims are checked above.
        let is_undo = self.part(&step) == StepGroup::Undo;
        let may_send = self.stop.is_none() || drains || is_undo || self.is_of_the_end(&step);
        let outside = self.effects.entry((step, name)).or_default();
        match change {
            Change::EffectIntended { intent, .. } => {
                assert!(
                    *outside != ExternalEffect::Confirmed,
                    "a confirmed effect was resent: {trail:#?}"
                );
                let free = intent.class != EffectClass::Irreversible;
                assert!(
                    free || *outside == ExternalEffect::Nothing,
                    "an irreversible effect was sent twice: {trail:#?}"
                );
                assert!(may_send, "effect sent after a stop: {trail:#?}");
                *outside = ExternalEffect::Sent;
            }
            Change::EffectConfirmed { .. } => {
                assert!(*outside != ExternalEffect::Confirmed, "confirmed twice: {trail:#?}");
                *outside = ExternalEffect::Confirmed;
            }
            Change::EffectNotApplied { .. } => {
                assert!(
                    *outside != ExternalEffect::Confirmed,
                    "a confirmed effect was retracted: {trail:#?}"
                );
                *outside = ExternalEffect::Nothing;
            }
            Change::EffectReopened { is_ruled_out: true, .. } => assert!(
                *outside == ExternalEffect::Nothing,
                "an effect that may have happened got a new key: {trail:#?}"
            ),
            _ => {
                assert!(
                    *outside == ExternalEffect::Confirmed,
                    "an unconfirmed effect was reopened: {trail:#?}"
                );
                *outside = ExternalEffect::Nothing;
            }
        }
    }

    /// Checks that an attempt ends only once, and only while it holds the claim.
    fn attempt_ends(&mut self, step: &StepId, attempt: u32, before: &Records) {
        let held = match before.get(&Key::Claim(step.clone())) {
            Some(Record::Claim(claim)) => claim.attempt == attempt,
            _ => self.claimed.contains(&(step.clone(), attempt)), // claimed in the same batch
        };
        assert!(held, "attempt {attempt} of `{step}` ends without a claim: {:#?}", self.history);
        let new = self.ended.insert((step.clone(), attempt));
        assert!(new, "attempt {attempt} of `{step}` ends twice: {:#?}", self.history);
    }

    fn immutable(&self, before: &Records, now: &Records) {
        for (key, record) in before.iter().filter(|(key, _)| key.is_immutable()) {
            if let Key::Definition(step) | Key::Needs(step, _) = key
                && let Some(Record::Step(state)) = before.get(&Key::Step(step.clone()))
                && state.is_withdrawn()
            {
                continue;
            }
            assert_eq!(now.get(key), Some(record), "{key:?} changes: {:#?}", self.history);
        }
    }

    /// Checks that the indexes match the records. A ready step has no ready entry while it is
    /// claimed, or after its attempt ended in an ending task. An ended task may lack some entries.
    fn indexes(&self, task: &TaskId, store: &mut ModelStore, now: &Records) {
        let mut wanted = BTreeSet::from_iter(store.held_entries(task));
        for (key, record) in now {
            let claimed = match key {
                Key::Step(step) => now.contains_key(&Key::Claim(step.clone())),
                _ => false,
            };
            let own = entries(task, key, record).into_iter();
            wanted.extend(own.filter(|entry| !claimed || !is_startable(entry)));
        }
        let header = store.header();
        if header.rewinding > 0 {
            return; // a rewound task that had ended still lacks some entries
        }
        let starts = !matches!(header.phase, Phase::Closing { .. } | Phase::Ended { .. });
        // The engine removes these once it has checked the mailboxes.
        store.indexes.retain(|(index, member)| index != "timers" || !member.ends_with("|mail"));
        let extra: Vec<_> = store.indexes.difference(&wanted).collect();
        assert!(extra.is_empty(), "orphaned entries: {extra:?}\nafter {:#?}", self.history);
        let missing = wanted.difference(&store.indexes).filter(|entry @ (index, member)| {
            let ready = is_startable(entry);
            let member_step = member.trim_end_matches("|queue");
            let mut finally = self.finally.iter();
            let of_plan = !finally.any(|step| member_step.ends_with(&format!("|{step}")))
                && !member_step.contains("~undo-");
            let excused = ready && (!starts || (header.phase != Phase::Main && of_plan));
            let is_of_main_step = |part: &str| {
                let step = StepId::new(part).ok().filter(|it| self.part(it) == StepGroup::Main);
                step.is_some_and(|step| now.contains_key(&Key::Definition(step)))
            };
            let is_left = self.is_reopened_for_undo && member.split('|').any(is_of_main_step);
            !excused && !is_left && (!header.state.is_final() || of_the_end(index, member))
        });
        let missing: Vec<_> = missing.collect();
        assert!(missing.is_empty(), "entries are missing: {missing:?}\nafter {:#?}", self.history);
    }

    /// Checks that replaying the log over the immutable records reproduces the mutable ones.
    pub fn fold(&self, task: &TaskId, store: &mut ModelStore) {
        let mut view = View::new(task.clone());
        let mut hash = FIRST_HASH.to_owned();
        for (number, bytes) in (0..).zip(store.events.clone()) {
            hash = verify_event(number, &bytes, &hash).expect("the hash chain is intact");
            let event = decode_event(number, &bytes).expect("the event decodes").event;
            fold_one(&mut view, store, &event);
        }
        let stored = store.header();
        assert_eq!(stored.hash, hash, "the header has the last event's hash");
        for (key, record) in store.records() {
            let folded = match (&key, view.get(&key).ok().flatten()) {
                (Key::Header, Some(Record::Header(header))) => {
                    let (next_event, hash) = (stored.next_event, stored.hash.clone());
                    Some(Record::Header(Header { next_event, hash, ..header.clone() }))
                }
                (
                    Key::Gate
                    | Key::Owner
                    | Key::Step(_)
                    | Key::Effects(_)
                    | Key::Children(..)
                    | Key::Superseded(_),
                    folded,
                ) => folded.cloned(),
                _ => continue,
            };
            assert_eq!(folded, Some(record), "{key:?} differs from the replayed log");
        }
    }
}

/// Returns true for entries that a ready step has only while it is unclaimed.
fn is_startable((index, member): &(String, String)) -> bool {
    index.starts_with("ready:") || (index == "timers" && member.ends_with("|queue"))
}

/// Returns true for entries that remain after the task has ended.
fn of_the_end(index: &str, member: &str) -> bool {
    index.starts_with("state:") || index == "tasks" || member.ends_with("|remove")
}

fn has_undo(records: &Records, step: &StepId) -> bool {
    match records.get(&Key::Definition(step.clone())) {
        Some(Record::Definition(definition)) => definition.plan.undo.is_some(),
        _ => panic!("`{step}` has no definition"),
    }
}

fn max_attempts(records: &Records, step: &StepId) -> u32 {
    match records.get(&Key::Definition(step.clone())) {
        Some(Record::Definition(definition)) => definition.plan.retry.max_attempts,
        _ => panic!("`{step}` has no definition"),
    }
}

fn fold_one(view: &mut View, store: &mut ModelStore, event: &Event) {
    loop {
        let savepoint = view.savepoint();
        match evolve(view, event) {
            Ok(()) => {
                view.follow_ups.clear();
                return;
            }
            Err(DecideError::MissingRecords(keys)) => {
                view.rollback(savepoint);
                for key in keys {
                    match key.is_immutable() {
                        true => {
                            let (record, _) = store.load(&key);
                            view.load(key, record, None);
                        }
                        false => view.load_absent(key),
                    }
                }
            }
            Err(DecideError::Rejected(refusal)) => panic!("replay rejected an event: {refusal}"),
        }
    }
}

pub fn status(store: &mut ModelStore, step: &StepId) -> Option<StepStatus> {
    match store.load(&Key::Step(step.clone())).0 {
        Some(Record::Step(state)) => Some(state.status),
        _ => None,
    }
}
