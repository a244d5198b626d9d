//! Checks the guarantees against the journal, without any code of the product.
//!
//! Amounts, inputs and previews come from handlers, the external system and clients. Task histories
//! are read as plain JSON, for the order in which calls, claims and outcomes took effect.

mod added_steps;
mod agents;
mod approvals;
mod builds;
mod data;
mod decisions;
mod effects;
mod flow;
mod functions;
mod guards;
mod ledger;
mod lineage;
mod previews;

use std::cell::RefCell;
use std::fmt::Display;

use serde_json::Value;

use super::journal::{Call, Event, Journal, Run, Task, items};
use super::plans::{role, stem};
use crate::external_system::ReceivedRequest;
use crate::state::Simulation;
use crate::trace::Trace;

macro_rules! checks {
    ($($check:ident,)*) => {
        /// The statements that the oracle checks. A long run must evaluate each of them.
        #[derive(Clone, Copy, Debug)]
        pub enum Check {
            $($check,)*
        }

        impl Check {
            pub const ALL: &[Self] = &[$(Self::$check),*];
        }
    };
}

checks! {
    PaymentIsApproved,
    ApprovalIsUsedOnce,
    ApprovalSurfacesAtRoot,
    ExpirySkipsDependents,
    FallbackRuns,
    RepeatedPaymentWasDecided,
    ChangedPaymentWasDecided,
    HoldIsCalledFor,
    RefundWasRequested,
    RewindRerunsListedSteps,
    RewindKeepsOtherSteps,
    RewindListsPayments,
    RewindUndoesAsPreviewed,
    ForkKeepsListedSteps,
    StopMatchesPreview,
    ExplainPredictsAnswer,
    RewindKeepsAdder,
    ReplacedStepDoesNotRun,
    AddedStepsAreAccepted,
    ReaderHasLatestOutput,
    ReplayMatches,
    SettledCallDoesNotRerun,
    RewindKeepsEarlierCalls,
    CleanupRuns,
    CleanupRunsOnlyAtTheEnd,
    InterruptionSparesEffects,
    DataIsUnchanged,
    LargeDataArrives,
    InputIsEvaluated,
    PlanIsOwn,
    LeaseAllowsPayment,
    LeaseApprovalIsGiven,
    LeaseHasNotEnded,
    BudgetIsKept,
    BudgetIsShared,
    CeilingApplies,
    PauseAndStopApply,
    UndoReachesChildren,
    ConcurrencyIsKept,
    RateIsKept,
    StartIsDelayed,
    WorkspaceHasKeptSteps,
    StaleDataBlocksEffects,
    OrderIsPaidOnce,
    PayingBuildMadeTheCall,
    MismatchIsNotReplayed,
    KeyNamesOnePayment,
    ReusedReceiptIsValid,
    UndoCoversTheChain,
    DefinedApprovalIsGiven,
    DefinedLimitApplies,
    DefinitionIsAFloor,
    JobKeepsItsBudget,
    DeclaredCostIsCharged,
    OneGenerationRuns,
    ChainHoldsItsSchedule,
    SignalIsNotLost,
    StaleAnswerIsRefused,
    CancellationIsKept,
    CancelledChainStaysCancelled,
    SuggestionWorks,
}

struct Oracle<'a> {
    journal: &'a Journal,
    /// The requests that the external system received.
    sent: Vec<ReceivedRequest>,
    trace: &'a Trace,
    violations: RefCell<Vec<String>>,
}

/// Returns all violations of a run in which every step passes on `data`.
pub fn check(journal: &Journal, world: &Simulation, data: &Value) -> Vec<String> {
    let violations = RefCell::new(journal.violations.clone());
    let oracle = Oracle { journal, sent: world.external.sent(), trace: &world.trace, violations };
    oracle.check_approvals();
    oracle.check_effects();
    oracle.check_previews();
    oracle.check_added_steps();
    oracle.check_data(data);
    oracle.check_guards();
    oracle.check_functions();
    oracle.check_cleanups();
    oracle.check_flow();
    oracle.check_agents();
    oracle.check_ledger();
    oracle.check_builds();
    oracle.check_lineage();
    oracle.check_decisions();
    oracle.violations.into_inner()
}

impl Oracle<'_> {
    fn require(&self, check: Check, holds: bool, task: &Task, moment: u64, detail: impl Display) {
        self.trace.count(&format!("check {check:?}"));
        if !holds {
            let violation = format!("{check:?}: {} at trace line {moment}: {detail}", task.id);
            self.violations.borrow_mut().push(violation);
        }
    }

    fn require_of_run(&self, check: Check, holds: bool, run: &Run) {
        let detail = format_args!("{} with {} cents", run.step, run.input["cents"]);
        self.require(check, holds, self.task(run), run.moment, detail);
    }

    fn task(&self, run: &Run) -> &Task {
        &self.journal.tasks[run.task]
    }

    fn call(&self, event: &Event) -> Option<&Call> {
        Some(&self.journal.calls[event.call?])
    }

    /// Returns the events of one type in all tasks.
    fn events(&self, kind: &'static str) -> impl Iterator<Item = (&Task, &Event)> {
        let tasks = self.journal.tasks.iter();
        tasks.flat_map(move |task| task.all(kind).map(move |event| (task, event)))
    }

    /// Returns all runs except those of checks, undos and `finally` steps.
    fn main_runs(&self) -> impl Iterator<Item = &Run> {
        let runs = self.journal.runs.iter();
        runs.filter(|run| run.handler != "check" && !["", "finally"].contains(&role(&run.step)))
    }

    /// Returns the requests of one handler, each with the run that sent it.
    fn requests(&self, handler: &'static str) -> impl Iterator<Item = (&ReceivedRequest, &Run)> {
        let all = self.sent.iter().map(|sent| (sent, self.journal.sender(sent)));
        all.filter(move |(_, run)| run.handler == handler)
    }

    /// Returns a step as its plan defines it.
    fn definition(&self, task: &Task, step: &str) -> &Value {
        self.journal.jobs[task.job].steps.get(stem(step)).unwrap_or(&Value::Null)
    }

    /// Returns the submitted task from which a task descends, also through forks.
    fn family(&self, task: &Task) -> usize {
        let origin = self.journal.origin(task);
        let source = origin.fork_call.map(|call| self.journal.calls[call].task);
        source.map_or(origin.index, |source| self.family(&self.journal.tasks[source]))
    }

    /// Returns the events of one type in a task's family before a moment.
    fn family_events(
        &self,
        task: &Task,
        kind: &'static str,
        before: u64,
    ) -> impl Iterator<Item = (&Task, &Event)> {
        let family = self.family(task);
        self.events(kind).filter(move |it| it.1.moment < before && self.family(it.0) == family)
    }

    /// Returns true if the work that `new` does at `now` replaces what `old` did at `then`. What
    /// two copies do after they have separated replaces nothing, so only identical requests match.
    fn is_rewound(&self, old: &Task, then: u64, new: &Task, now: u64) -> bool {
        let is_copy = |task, moment| self.kept_at(task).is_some_and(|rewind| rewind < moment);
        self.shared_until(old, new).is_some_and(|until| then < until)
            && (old.index == new.index || !(is_copy(old, then) || is_copy(new, now)))
    }

    /// Returns until when the work of `old` belongs to the past of `new`.
    fn shared_until(&self, old: &Task, new: &Task) -> Option<u64> {
        let (mut origin, mut until) = (self.journal.origin(new), u64::MAX);
        while origin.index != self.journal.origin(old).index {
            let fork = &self.journal.calls[origin.fork_call?];
            (origin, until) = (self.journal.origin(&self.journal.tasks[fork.task]), fork.began);
        }
        Some(until)
    }

    /// Returns the moment of a rewind whose user chose to leave a task running beside its
    /// replacement.
    fn kept_at(&self, task: &Task) -> Option<u64> {
        let own = self.journal.ancestry(task.index);
        let rewinds = own.filter_map(|child| {
            let mut later = self.journal.tasks[child.parent?].between(child.created(), u64::MAX);
            later.find(|event| {
                let mut listed =
                    self.call(event).into_iter().flat_map(|it| items(&it.shown["tasks"]));
                event.kind == "task_rewound"
                    && listed.any(|it| it["step"] == child.parent_step && it["choice"] == "keep")
            })
        });
        rewinds.map(|event| event.moment).min()
    }

    /// Returns a task and the ancestors that it belongs to at a moment.
    fn attached(&self, task: &Task, moment: u64) -> impl Iterator<Item = &Task> {
        std::iter::successors(Some(&self.journal.tasks[task.index]), move |task| {
            let parent = task.parent.filter(|_| task.detached.is_none_or(|at| at > moment))?;
            Some(&self.journal.tasks[parent])
        })
    }
}

/// Returns the event that last settled the step with this stem before a moment.
fn last_outcome<'a>(task: &'a Task, step: &str, moment: u64) -> Option<&'a Event> {
    // The cleanup or undo of an added step has the same stem, but is another step.
    let is_same =
        |other: &str| stem(other) == stem(step) && other.contains('~') == step.contains('~');
    let is_outcome = |event: &&Event| is_same(&event.step) && event.settles();
    task.between(0, moment).filter(is_outcome).rfind(|event| !event.step.contains("_link"))
}

/// Returns the moment of the next rewind or `redo`, which ends what a preview predicts.
fn next_round(task: &Task, moment: u64) -> u64 {
    let opens = |event: &&Event| ["task_rewound", "round_opened"].contains(&event.kind.as_str());
    task.between(moment, u64::MAX).find(opens).map_or(u64::MAX, |event| event.commit)
}

/// Returns a step, the step that added it, and so on.
fn with_adders<'a>(task: &'a Task, step: &'a str) -> impl Iterator<Item = &'a str> {
    std::iter::successors(Some(step), |step| task.adder(step))
}

/// Returns true if a step was added, or added again, between two moments.
fn was_added(task: &Task, step: &str, from: u64, to: u64) -> bool {
    task.between(from, to).any(|event| {
        ["steps_added", "steps_repeated"].contains(&event.kind.as_str())
            && event.steps().any(|added| added == step)
    })
}

/// Returns the step from whose output a definition takes its amount.
fn source(definition: &Value) -> Option<&str> {
    let with = &definition["with"];
    let template = with["cents"].as_str().or(with["input"]["cents"].as_str())?;
    template.strip_prefix("${{ steps.")?.split('.').next()
}
