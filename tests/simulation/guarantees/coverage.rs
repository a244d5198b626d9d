//! Maps every command and step type to what generates it, and to the evidence that it took effect.
//!
//! The generators draw from these tables, and each table expands to an exhaustive `match`. A new
//! variant therefore does not compile without a row, and fails the run until its evidence occurs.

use standfast_domain::plan::Uses;
use standfast_domain::rules::Command;

use super::actions::Action;
use super::app::{Edit, Entry};
use super::journal::{Event, Journal, text};
use super::plans::{Block, role};
use crate::trace::Trace;

pub struct Row<T: 'static> {
    /// What the generator draws; a repeated entry is more likely. Empty for commands that
    /// sessions, workers, schedulers or the engine send as a consequence.
    pub drawn: &'static [T],
    /// The counter that proves it.
    evidence: &'static str,
}

macro_rules! table {
    ($name:ident: $covered:ident => $generator:ident $(, except $other:ident)?;
     $($variant:ident: [$($drawn:ident),*] $evidence:literal,)*) => {
        pub const $name: &[Row<$generator>] =
            &[$(Row { drawn: &[$($generator::$drawn),*], evidence: $evidence }),*];
        const _: fn(&$covered) = |value| match value {
            $($covered::$variant { .. } => {})*
            $($covered::$other { .. } => {})?
        };
    };
}

// These histories only grow. `lost_writes` requires the evidence of `Recovery`.
table! {
    COMMANDS: Command => Action, except Recovery;
    Submit: [] "key reused",
    OpenRoots: [] "event roots_opened",
    ResumeTimers: [PauseTimer, PauseTimer, PauseTimer, PauseTimer] "event timers_resumed",
    ReleaseStep: [] "event step_ready",
    NotifyDependents: [] "event dependents_told",
    VerifyCompletion: [] "task completed",
    AdvanceEnding: [] "event epoch_raised",
    Children: [] "event children_joined",
    ClaimStep: [] "event claimed",
    RenewClaim: [] "claim renewed",
    Rewind: [
        Rewind, Rewind, Rewind, Rewind, RewindToCheckpoint, RewindFailed,
        CorrectInput, CorrectInput, CorrectOutput, CorrectOutput, CorrectOutput
    ] "event task_rewound",
    ContinueRewind: [] "event steps_rewound",
    ReserveHeadroom: [] "headroom reserved",
    ReserveCost: [] "cost reserved",
    CompleteAttempt: [] "event steps_added",
    RecordIntent: [] "event effect_intended",
    ConfirmEffect: [] "receipt for charge",
    RetractEffect: [] "effect retracted",
    HandBack: [] "handed back",
    ExpireClaim: [] "failure lost",
    FireTimer: [] "event timer_fired",
    Answer: [Answer] "answer retry",
    DecideApproval: [Answer] "answer approve",
    Signal: [Signal, Signal] "event signal_received",
    DeliverMessage: [] "mail SignalArrivesOnce",
    Callback: [] "mail ValuesFollowTheJournal",
    StopTurn: [] "mail StoppedTurnStaysStopped",
    Stop: [Stop, StopChild] "action Stop",
    StopAsPlanned: [StopAsPreviewed] "action StopAsPreviewed",
    StopAttempt: [StopAttempt, StopAttempt] "action StopAttempt",
    TakeStep: [Take, Take] "hold taken",
    Escalate: [Escalate, Escalate] "action Escalate",
    Pause: [Pause] "action Pause",
    Resume: [Resume] "action Resume",
    HandOver: [HandOver] "event handed_over",
    Amend: [AmendStep, AmendStep, AmendStep, AmendTask] "event task_amended",
    ChangeLease: [NarrowLease, NarrowLease, RenewLease, RevokeLease] "event lease_changed",
    RequestResult: [RequestResult] "event result_requested",
    NoteFork: [Fork, ForkWithInput, ForkWithPlan] "event task_forked",
    Detach: [DetachChildren, DetachChildren] "event detached",
    Tree: [] "event tree_changed",
    Function: [] "event function_suspended",
    MatchBuilds: [] "hold replay_mismatch",
    Flow: [] "event step_throttled",
    DeclareSource: [] "source read",
    RevokeStanding: [] "standing revoked",
    Restricted: [] "denied by ceiling",
    IndexEntriesCleared: [] "event entries_cleared",
}

table! {
    STEP_TYPES: Uses => Block;
    Handler: [
        Work, Redo, Payment, Payment, Payment, ApprovalField, ApprovalField,
        Function, Function, Function, Function
    ] "succeeded pay",
    Timer: [Timer] "succeeded timer",
    Task: [FanIn, ApprovalInChild] "succeeded tasks",
    Approval: [ApprovalStep, ApprovalStep, ApprovalStep, ApprovalStep, ApprovalBranch]
        "succeeded ask",
    Input: [Input] "succeeded input",
    Signal: [Signal] "succeeded signal",
}

/// Other cases that every run must reach.
const FEATURES: [&str; 18] = [
    "billing forks of an open task",
    "billing restore lost writes",
    "billing call repeated",
    "billing hold effect_changed",
    "billing paid an order several times",
    "billing ChangedPaymentIsDecided",
    "task archived",
    "task compressed",
    "child archived",
    "task restored",
    "task purged",
    "lineage continued",
    "lineage superseded",
    "signal carried over",
    "receipt reused in another task",
    "limit of an early start",
    "stale approval refused",
    "check DeclaredCostIsCharged",
];

/// Rarer cases that a long run must reach.
const COMBINATIONS: &[&str] = &[
    "answer reject",
    "answer modify",
    "answer skip",
    "answer respond",
    "answer keep",
    "answer send_also",
    "answer happened",
    "answer not_happened",
    "answer grant",
    "skipped expired",
    "skipped cancelled",
    "succeeded inline",
    "succeeded value",
    "event journal_changed",
    "journal adopted",
    "build rolled back",
    "succeeded fallback",
    "hold limit",
    "hold lease",
    "hold lease_expired",
    "event round_opened",
    "event undo_added",
    "event start_reached",
    "hold stale_data",
    "hold lease_data",
    "source accepted",
    "standing used",
    "unfrozen",
    "lineage effects_collected",
    "lineage generation_undone",
    "lineage budget_shared",
    "event policy_changed",
    "rewind suggested",
    "shape LongChain",
    "shape LargeData",
    "mail rewound",
    "mail steered",
    "mail discarded",
    "mail busy",
    "mail budget renewed",
    "mail BudgetIsShared",
    "mail MessageIsPaidOnce",
    "mail payment retried",
    "mail payment timed out",
    "mail payment lost a race",
    "mail child task failed after paying",
    "mail payment retried in another task",
    "mail SharedOrderIsNotRepeated",
    "billing hundreds of detached tasks",
    "billing rewind that keeps tasks",
    "billing stop of an open task",
    "billing failover lost writes",
    "billing race cancel",
    "billing race abandon",
    "billing hold uncertain_effect",
    "billing hold once_conflict",
];

/// Returns the counters that every run must have.
pub fn commands_and_step_types() -> impl Iterator<Item = String> {
    let commands = COMMANDS.iter().map(|row| row.evidence);
    let named = commands.chain(STEP_TYPES.iter().map(|row| row.evidence)).chain(FEATURES);
    let entries = Entry::ALL.map(|entry| format!("paid after {entry:?}"));
    let floors = Entry::ALL.map(|entry| format!("floor held after {entry:?}"));
    let edits = Edit::ALL.map(|edit| format!("edit {edit:?}"));
    named.map(str::to_owned).chain(entries).chain(floors).chain(edits)
}

/// Returns the counters that a long run must have, including one for each check of the oracle.
pub fn combinations() -> impl Iterator<Item = String> {
    let actions = COMMANDS.iter().flat_map(|row| row.drawn);
    let checks = super::oracle::Check::ALL.iter().map(|check| format!("check {check:?}"));
    let named = COMBINATIONS.iter().map(|name| (*name).to_owned());
    actions.map(|action| format!("action {action:?}")).chain(checks).chain(named)
}

/// Counts what the histories contain.
pub fn count(journal: &Journal, trace: &Trace) {
    if let Some(entry) = journal.app.entry.filter(|_| !journal.app.payments.is_empty()) {
        trace.count(&format!("paid after {entry:?}"));
    }
    for task in &journal.tasks {
        let is_mismatch = |it: &Event| it.data["hold"]["reason"] == "replay_mismatch";
        for held in task.events.iter().filter(|it| is_mismatch(it)) {
            let mut later = task.between(held.moment, u64::MAX);
            let end = later
                .find(|it| it.call.is_some() || (it.step == held.step && it.kind == "step_ready"));
            if end.is_some_and(|it| it.call.is_none()) {
                trace.count("build rolled back");
            }
        }
    }
    for event in journal.tasks.iter().flat_map(|task| &task.events) {
        trace.count(&format!("event {}", event.kind));
        let (name, detail) = match event.kind.as_str() {
            "task_ended" => ("task", text(&event.data["ending"])),
            "attempt_failed" => ("failure", text(&event.data["class"])),
            "hold_answered" => ("answer", text(&event.data["answer"])),
            "step_held" | "task_held" => ("hold", text(&event.data["hold"]["reason"])),
            "sources_changed" => ("source", text(&event.data["change"])),
            "journal_changed" => ("journal", text(&event.data["change"])),
            "standing_approval" => ("standing", text(&event.data["change"])),
            "tree_changed" if event.data["lineage"].is_string() => {
                ("lineage", text(&event.data["lineage"]))
            }
            "step_skipped" => ("skipped", text(&event.data["reason"])),
            "effect_landed" => ("receipt for", text(&event.data["name"])),
            "effect_not_landed" if event.data["how"] != "answered" => ("effect", "retracted"),
            _ if event.is_success() => ("succeeded", role(&event.step)),
            _ => continue,
        };
        trace.count(&format!("{name} {detail}"));
    }
}
