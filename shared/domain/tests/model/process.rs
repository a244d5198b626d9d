//! Runs commands as the engine's lanes do: a process decides on its cached view, loads missing
//! records, commits, and retries on fresh records after a conflict.

use std::sync::Arc;

use standfast_domain::commit::batch::{
    BatchCommand, BatchContext, DecidedBatch, Evaluator, command_for, decide_batch,
};
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::plan::{ChildrenInput, StepPlan, Uses};
use standfast_domain::rules::{Command, Resolution, StepReads, to_resolve};
use standfast_domain::state::evolve::header_follow_up;
use standfast_domain::state::index::{CLAIMS, ClaimEntry, entries, parse_step_member};
use standfast_domain::state::record::{Key, Payload, Record};
use standfast_domain::state::view::{FollowUp, View};
use standfast_domain::time::{Span, Time};

use super::children;
use super::rules::{ModelRule, RuleViolation};
use super::scenario::{ModelScenario, ObservedEvent};
use super::state::{ModelMessage, ModelState};

/// The maximum number of times that a command is decided while its missing records are loaded.
const ROUNDS_MAX: usize = 100;
/// How long a timer step of a plan waits.
pub const TIMER_WAIT: Span = Span::from_secs(5);

impl ModelScenario {
    /// Runs one command in one process.
    pub fn execute(
        &self,
        state: &mut ModelState,
        process: usize,
        command: &Command,
    ) -> Result<bool, CommandRejection> {
        let mut view = (*state.views[process]).clone();
        let mut fresh = view.is_empty();
        let said = loop {
            let decided = match self.decide(state, &mut view, command) {
                Ok(decided) => decided,
                Err(why) => {
                    state.broken = Some(RuleViolation { rule: ModelRule::FollowUps, why });
                    break Ok(false);
                }
            };
            let changed = decided.changed == [true];
            let result = decided.results.into_iter().next().expect("one result per command");
            let result = result.map(|()| changed);
            let doubtful = result != Ok(true);
            if doubtful && !fresh {
                view.commit_refused();
                fresh = true;
                continue;
            }
            let Some(staged) = decided.staged else { break result };
            let before = state.records.clone();
            if state.commit(&staged.commit, &view) {
                view.commit_applied(staged.commit.id);
                let wakes = staged.wakes.into_iter();
                state.messages.extend(wakes.map(|wake| ModelMessage {
                    step: wake.step,
                    attempt: wake.attempt,
                    epoch: wake.epoch,
                }));
                self.check_commit(state, &before, &decided.events);
                break result;
            }
            self.observe(ObservedEvent::CommitRefused);
            view.commit_refused();
            fresh = true;
        };
        let ended = view.header().is_ok_and(|header| header.state.is_final());
        if ended {
            view = View::new(self.task.clone()); // ended tasks are not cached
        }
        state.cache(process, view);
        said
    }

    fn decide(
        &self,
        state: &ModelState,
        view: &mut View,
        command: &Command,
    ) -> Result<Box<DecidedBatch>, String> {
        let actor = match command {
            Command::DecideApproval(_) => Principal::new("user:ana").expect("a principal"),
            _ => Principal::local(),
        };
        let batch =
            [BatchCommand { command, actor: &actor, wanted_keys: &[], chained_claim: None }];
        let (changes_max, evaluator, notifies) = (self.room, self, false);
        let context = BatchContext {
            now: state.now,
            changes_max,
            evaluator,
            notifies,
            pause: None,
            recovered_at: None,
            jitter: true,
        };
        for _ in 0..ROUNDS_MAX {
            let decided = decide_batch(view, &batch, &[], &context)
                .and_then(|mut decided| decided.stage(view, state.next_commit()).map(|()| decided));
            match decided {
                Ok(decided) => return Ok(decided),
                Err(DecideError::MissingRecords(keys)) => load(state, view, keys),
                Err(DecideError::Rejected(refusal)) => return Err(refusal.to_string()),
            }
        }
        Err(format!("too many record loads: {command:?}"))
    }

    /// Processes an entry of the `work` index, as the sweep does.
    pub fn sweep(&self, state: &mut ModelState, process: usize, member: &str) {
        let (_, step) = parse_step_member(member).expect("a valid index entry");
        let command = match step {
            Some(step) => self.of_step(state, step),
            None => self.of_header(state),
        };
        let Some(command) = command else { return };
        if command == Command::IndexEntriesCleared {
            self.clear(state);
        }
        if let Err(refusal) = self.execute(state, process, &command) {
            state.broken =
                Some(RuleViolation { rule: ModelRule::FollowUps, why: refusal.to_string() });
        }
    }

    fn of_step(&self, state: &ModelState, step: StepId) -> Option<Command> {
        if let Some(command) = children::next_command(state, &step) {
            return Some(command);
        }
        let telling = match state.get(&Key::Step(step.clone())) {
            Some(Record::Step(own)) => own.notifying_chunk.is_some(),
            _ => return None,
        };
        let todo = if telling { FollowUp::NotifyDependents(step) } else { FollowUp::Release(step) };
        let mut view = View::new(self.task.clone());
        loop {
            match command_for(&view, &todo, state.now, self) {
                Ok(command) => return Some(command),
                Err(DecideError::MissingRecords(keys)) => load(state, &mut view, keys),
                Err(DecideError::Rejected(_)) => return None,
            }
        }
    }

    fn of_header(&self, state: &ModelState) -> Option<Command> {
        let header = state.header();
        if header.state.is_final() {
            return header.has_stale_entries.then_some(Command::IndexEntriesCleared);
        }
        let claimed =
            state.members(CLAIMS).filter_map(|member| Some(ClaimEntry::parse(member)?.step));
        match header_follow_up(header)? {
            FollowUp::AdvanceEnding => Some(Command::AdvanceEnding { claimed: claimed.collect() }),
            FollowUp::OpenRoots => Some(Command::OpenRoots),
            FollowUp::ResumeTimers => Some(Command::ResumeTimers),
            FollowUp::Rewind => Some(Command::ContinueRewind),
            FollowUp::VerifyCompletion => Some(Command::VerifyCompletion {
                fault: self.fault.map(str::to_owned),
                output: None,
            }),
            FollowUp::Release(_) | FollowUp::NotifyDependents(_) => None,
        }
    }

    /// Loads every record that a command could need.
    pub fn read(&self, state: &ModelState) -> View {
        let plan = &self.submission.plan;
        let steps = plan.steps.iter().chain(&plan.finally).map(|step| step.id.clone());
        let own = |step: StepId| [Key::Step(step.clone()), Key::Claim(step)];
        let absent = steps.flat_map(own).chain([Key::Gate]);
        let mut view = View::new(self.task.clone());
        load(state, &mut view, absent.chain(state.records.keys().cloned()).collect());
        view
    }

    /// Removes entries of steps that never settled, as the engine does after a task's end.
    fn clear(&self, state: &mut ModelState) {
        let stale: Vec<_> = state
            .records
            .iter()
            .filter(|(key, _)| matches!(key, Key::Step(_)))
            .flat_map(|(key, kept)| entries(&self.task, key, &kept.record))
            .collect();
        let own = Arc::make_mut(&mut state.entries);
        stale.iter().for_each(|entry| {
            own.remove(entry);
        });
    }
}

/// Loads records. The header is always loaded first, to detect a stale view.
fn load(state: &ModelState, view: &mut View, mut keys: Vec<Key>) {
    keys.retain(|key| *key != Key::Header);
    keys.insert(0, Key::Header);
    let (known, before) = (view.knows(&Key::Header), view.version(&Key::Header));
    for key in keys {
        let kept = state.records.get(&key);
        let version = kept.map(|kept| kept.version);
        if key == Key::Header && known && version != before {
            view.forget_mutable();
        }
        view.load(key, kept.map(|kept| kept.record.clone()), version);
    }
}

/// Evaluates templates to the round number. All timers have the same duration.
impl Evaluator for ModelScenario {
    fn resolve_step(
        &self,
        view: &View,
        step: &StepId,
        now: Time,
    ) -> Result<Resolution, DecideError> {
        let Some(definition) = to_resolve(view, step)? else {
            return Ok(Resolution::PLAIN);
        };
        let round = view.step(step)?.round;
        let with = definition.templated.then(|| serde_json::json!({ "round": round }));
        Ok(match definition.plan.uses {
            Uses::Timer => Resolution::Timer { due: now.after(TIMER_WAIT) },
            Uses::Task(_) => {
                let input = ChildrenInput::read(&definition.plan.with).expect("a valid `with`");
                Resolution::Children { with, count: input.count() }
            }
            _ => Resolution::Run { with, check: None, description: None, is_exempt: false },
        })
    }

    fn task_output(&self, _: &View) -> Result<Option<Result<Payload, String>>, DecideError> {
        Ok(None)
    }

    fn reads(&self, _: &StepPlan) -> StepReads {
        StepReads::default()
    }

    fn completion_fault(&self, _: &View) -> Result<Option<String>, DecideError> {
        Ok(self.fault.map(str::to_owned))
    }
}
