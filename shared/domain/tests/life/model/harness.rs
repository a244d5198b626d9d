//! Two processes with cached views of one store. They run commands as the engine's lanes do.

use serde_json::json;
use standfast_domain::commit::batch::{
    BatchCommand, BatchContext, DecidedBatch, Evaluator, command_for, decide_batch,
};
use standfast_domain::commit::stage::StagedCommit;
use standfast_domain::commit::{CommitId, IndexChange};
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::plan::{ChildrenInput, StepPlan, Uses};
use standfast_domain::rules::{Command, Resolution, StepReads, Submission, to_resolve};
use standfast_domain::state::evolve::header_follow_up;
use standfast_domain::state::index::{CLAIMS, ClaimEntry, entries, parse_step_member};
use standfast_domain::state::record::{Key, Payload, Record};
use standfast_domain::state::view::{FollowUp, View};
use standfast_domain::time::{Span, Time};

use super::history_checker::HistoryChecker;
use super::store::ModelStore;

/// Whether a command changed anything, or why it was rejected.
pub type CommandResult = Result<bool, CommandRejection>;

/// One task with its store, two processes and the history checker.
pub struct DomainHarness {
    pub task: TaskId,
    pub store: ModelStore,
    pub now: Time,
    pub history_checker: HistoryChecker,
    /// Determines the results of templates and completion checks.
    pub seed: u64,
    /// The number of records that a commit may change before follow-up work is deferred.
    pub soft_max: usize,
    /// The actor for decisions, escalations and signals. Other commands use the local principal.
    pub person: Principal,
    views: [View; 2],
    commits: u64,
}

/// Derives a deterministic pseudorandom number from a seed and strings.
pub fn seeded_number(seed: u64, parts: &[&str]) -> u64 {
    let bytes = parts.iter().flat_map(|part| part.bytes().chain([0]));
    let hash = bytes.fold(seed ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash ^ hash >> 29
}

impl DomainHarness {
    /// Submits a plan.
    pub fn new(submission: Submission, seed: u64, soft_max: usize) -> Self {
        let watch = HistoryChecker::new(&submission);
        Self::watched(
            TaskId::random([7; 16]),
            submission,
            watch,
            ModelStore::default(),
            seed,
            soft_max,
        )
    }

    /// Like `new`, with a given task ID and history checker.
    pub fn watched(
        task: TaskId,
        submission: Submission,
        watch: HistoryChecker,
        store: ModelStore,
        seed: u64,
        soft_max: usize,
    ) -> Self {
        let views = [View::new(task.clone()), View::new(task.clone())];
        let now = Time(1_000_000);
        let mut world = Self {
            task,
            store,
            now,
            history_checker: watch,
            seed,
            soft_max,
            person: Principal::local(),
            views,
            commits: 0,
        };
        let said = world.execute(0, &[Command::Submit(Box::new(submission))]);
        assert_eq!(said, [Ok(true)], "a new task is accepted");
        world
    }

    /// Runs one command in one process.
    pub fn run(&mut self, process: usize, command: Command) -> CommandResult {
        self.execute(process, &[command]).pop().expect("one result per command")
    }

    /// Runs a batch: decides on the cached view, loads missing records, commits, and retries on a
    /// conflict.
    pub fn execute(&mut self, process: usize, batch: &[Command]) -> Vec<CommandResult> {
        let mut results = Vec::with_capacity(batch.len());
        while results.len() < batch.len() {
            results.extend(self.commit(process, &batch[results.len()..]));
        }
        results
    }

    /// Runs as many commands of a batch as fit in one commit.
    fn commit(&mut self, process: usize, batch: &[Command]) -> Vec<CommandResult> {
        self.views[process].forget_announcements();
        let mut fresh = self.views[process].is_empty();
        for _ in 0..200 {
            self.commits += 1;
            let id = CommitId(seeded_number(self.commits, &["commit"]));
            let mut view =
                std::mem::replace(&mut self.views[process], View::new(self.task.clone()));
            let decided = self.decide(&mut view, batch, id);
            let results: Vec<CommandResult> = decided
                .results
                .into_iter()
                .zip(decided.changed)
                .map(|(result, changed)| result.map(|()| changed))
                .collect();
            let doubtful = results.iter().any(|result| *result != Ok(true));
            if doubtful && !fresh {
                view.commit_refused();
                fresh = true;
                self.views[process] = view;
                continue;
            }
            let Some(staged) = decided.staged else {
                self.views[process] = view;
                return results;
            };
            for (key, _, _) in view.changes() {
                self.store.learn(key);
            }
            let before = self.store.records();
            let mut snapshot = self.store.clone();
            if self.store.commit(&staged.commit) {
                view.commit_applied(id);
                self.views[process] = view;
                self.same_on_full_view(&mut snapshot, batch, id, &staged);
                self.history_checker.commit(&self.task, &mut self.store, &before, &decided.events);
                return results;
            }
            view.commit_refused();
            fresh = true;
            self.views[process] = view;
        }
        panic!("too many commit conflicts: {batch:?}");
    }

    /// Asserts that a view of all records produces the same commit as the partial view.
    fn same_on_full_view(
        &mut self,
        snapshot: &mut ModelStore,
        batch: &[Command],
        id: CommitId,
        staged: &StagedCommit,
    ) {
        let mut view = View::new(self.task.clone());
        for key in snapshot.records().into_keys() {
            let (record, version) = snapshot.load(&key);
            view.load(key, record, version);
        }
        std::mem::swap(&mut self.store, snapshot);
        let full = self.decide(&mut view, batch, id).staged;
        let Some(full) = full else {
            panic!("only the partial view commits: {batch:?} {staged:?}")
        };
        std::mem::swap(&mut self.store, snapshot);
        assert_eq!(full.commit.writes, staged.commit.writes, "full and partial views differ");
        assert_eq!(full.commit.events, staged.commit.events, "full and partial views differ");
        assert_eq!(full.commit.indexes, staged.commit.indexes, "full and partial views differ");
        assert_eq!(full.wakes, staged.wakes, "full and partial views differ");
    }

    fn evaluator(&self) -> SeededEvaluator {
        SeededEvaluator { seed: self.seed }
    }

    fn decide(&mut self, view: &mut View, batch: &[Command], id: CommitId) -> Box<DecidedBatch> {
        let (local, person) = (Principal::local(), self.person.clone());
        let commands: Vec<BatchCommand<'_>> = batch
            .iter()
            .map(|command| BatchCommand {
                command,
                actor: match command {
                    Command::DecideApproval(_) | Command::Escalate(_) | Command::Signal(_) => {
                        &person
                    }
                    _ => &local,
                },
                wanted_keys: &[],
                chained_claim: None,
            })
            .collect();
        let evaluator = &self.evaluator();
        let (changes_max, notifies) = (self.soft_max, true);
        let context = BatchContext {
            now: self.now,
            changes_max,
            evaluator,
            notifies,
            pause: None,
            recovered_at: None,
            jitter: true,
        };
        for _ in 0..2_000 {
            let decided = decide_batch(view, &commands, &[], &context)
                .and_then(|mut decided| decided.stage(view, id).map(|()| decided));
            match decided {
                Ok(decided) => return decided,
                Err(DecideError::MissingRecords(keys)) => self.load(view, keys),
                Err(DecideError::Rejected(refusal)) => panic!("follow-up rejected: {refusal}"),
            }
        }
        panic!("too many record loads: {batch:?}");
    }

    /// Loads records. The header is always loaded first, to detect a stale view.
    fn load(&mut self, view: &mut View, mut keys: Vec<Key>) {
        keys.retain(|key| *key != Key::Header);
        keys.insert(0, Key::Header);
        let (known, before) = (view.knows(&Key::Header), view.version(&Key::Header));
        for key in keys {
            let (record, version) = self.store.load(&key);
            if key == Key::Header && known && version != before {
                view.forget_mutable();
            }
            view.load(key, record, version);
        }
    }

    /// Processes an entry of the `work` index, as the sweep does.
    pub fn sweep(&mut self, process: usize, member: &str) {
        let (_, step) = parse_step_member(member).expect("a valid index entry");
        let Some(step) = step else { return self.settle(process) };
        let mut view = View::new(self.task.clone());
        let telling = match self.store.load(&Key::Step(step.clone())).0 {
            Some(Record::Step(state)) => state.notifying_chunk.is_some(),
            _ => return,
        };
        let todo = if telling { FollowUp::NotifyDependents(step) } else { FollowUp::Release(step) };
        let command = loop {
            match command_for(&view, &todo, self.now, &self.evaluator()) {
                Ok(command) => break command,
                Err(DecideError::MissingRecords(keys)) => self.load(&mut view, keys),
                Err(DecideError::Rejected(refusal)) => panic!("follow-up rejected: {refusal}"),
            }
        };
        let said = self.run(process, command);
        assert!(said.is_ok(), "follow-up rejected: {said:?}");
    }

    /// Runs the follow-up work that the header requires.
    pub fn settle(&mut self, process: usize) {
        self.finish_tree_work(process);
        let header = self.store.header();
        if header.state.is_final() {
            if header.has_stale_entries {
                self.clear(process);
            }
            return;
        }
        let command = match header_follow_up(&header) {
            Some(FollowUp::AdvanceEnding) => Command::AdvanceEnding { claimed: self.claimed() },
            Some(FollowUp::OpenRoots) => Command::OpenRoots,
            Some(FollowUp::ResumeTimers) => Command::ResumeTimers,
            Some(FollowUp::Rewind) => Command::ContinueRewind,
            Some(FollowUp::VerifyCompletion) => {
                Command::VerifyCompletion { fault: self.evaluator().fault(), output: None }
            }
            Some(FollowUp::Release(_) | FollowUp::NotifyDependents(_)) | None => return,
        };
        let said = self.run(process, command);
        assert!(said.is_ok(), "follow-up rejected: {said:?}");
    }

    fn claimed(&self) -> Vec<StepId> {
        let members = self.store.members(CLAIMS);
        members.iter().filter_map(|member| Some(ClaimEntry::parse(member)?.step)).collect()
    }

    fn clear(&mut self, process: usize) {
        for (key, record) in self.store.records() {
            if matches!(key, Key::Step(_)) {
                let stale = entries(&self.task, &key, &record).into_iter();
                let changes: Vec<IndexChange> = stale.map(IndexChange::remove).collect();
                self.store.change(&changes);
            }
        }
        assert_eq!(self.run(process, Command::IndexEntriesCleared), Ok(true));
    }
}

/// Derives the results of templates and completion checks from a seed.
pub struct SeededEvaluator {
    pub seed: u64,
}

impl SeededEvaluator {
    fn fault(&self) -> Option<String> {
        (self.seed % 5 == 1).then(|| "`complete_when` is false".to_owned())
    }
}

impl Evaluator for SeededEvaluator {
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
        let drawn = seeded_number(self.seed, &[step.as_str(), &round.to_string()]);
        if definition.templated {
            match drawn % 8 {
                // An undo is never skipped. Its input fails to evaluate only with seeds above 1,
                // which the scenario tests avoid.
                0 if step.undo_target().is_none() => return Ok(Resolution::Skip),
                1 if step.undo_target().is_none() || self.seed > 1 => {
                    return Ok(Resolution::Fault { message: "no such value".to_owned() });
                }
                _ => {}
            }
        }
        Ok(match definition.plan.uses {
            Uses::Timer => Resolution::Timer { due: now.after(Span::from_secs(drawn % 30)) },
            Uses::Task(_) => {
                let input = ChildrenInput::read(&definition.plan.with).expect("a valid `with`");
                Resolution::Children { with: None, count: input.count() }
            }
            Uses::Handler(_) if definition.templated => {
                // Some rounds repeat an earlier request, and others change it.
                let with = Some(json!({ "round": drawn % 2 }));
                Resolution::Run { with, check: None, description: None, is_exempt: false }
            }
            _ => Resolution::PLAIN,
        })
    }

    fn reads(&self, _: &StepPlan) -> StepReads {
        StepReads::default()
    }

    fn completion_fault(&self, _: &View) -> Result<Option<String>, DecideError> {
        Ok(self.fault())
    }

    fn task_output(&self, view: &View) -> Result<Option<Result<Payload, String>>, DecideError> {
        Ok(view.meta()?.output.clone().map(|output| Ok(Payload::Inline(output))))
    }
}
