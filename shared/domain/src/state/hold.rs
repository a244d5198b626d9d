//! Holds: the reasons why a step or task is waiting, and the answers that resolve them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{Meter, Principal, StepId, TaskId};
use crate::plan::OnExpiry;
use crate::state::superseded::SupersededEffect;
use crate::time::Time;

/// A source of which a task has used an outdated version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleSource {
    /// The source.
    pub name: String,
    /// The version that was read.
    pub used: String,
    /// The announced version.
    pub current: String,
    /// The ancestor that read it; `None` for the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
}

/// What a signal is matched by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SignalName {
    /// Its name.
    pub name: String,
    /// What it is about, such as an order's number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// Whether a hold ends by itself or needs a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldClass {
    /// Ends by itself or by what it waits for.
    Waiting,
    /// Needs a person.
    Blocked,
}

/// What a person may say to a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Go on: run the step again, or lift the task's hold.
    Retry,
    /// Go on without: the step counts as skipped, the check as passed, what was not undone as
    /// settled by hand.
    Skip,
    /// The effect has happened; its receipt may come with the answer.
    Happened,
    /// The effect has not happened: send the stored request.
    NotHappened,
    /// Take the receipt of what has happened for the changed request too.
    Keep,
    /// Send the changed request additionally, under a key of its own.
    SendAlso,
    /// Run exactly what was shown.
    Approve,
    /// Run it with another input.
    Modify,
    /// Do not run it.
    Reject,
    /// Take this as the step's output.
    Respond,
    /// Let it go on, with a lease that is wider by just that.
    Grant,
    /// Stop the task (`halt`).
    Stop,
}

/// What is known of a reason: the rules, the api, the command line and the docs' test read it here.
#[derive(Clone, Copy, Debug)]
pub struct HoldFacts {
    /// The word used everywhere.
    pub word: &'static str,
    /// Whether a person is needed.
    pub class: HoldClass,
    /// What ends it without a person.
    pub ended_by: Option<&'static str>,
    /// The answers that end it.
    pub answers: &'static [Answer],
    /// True if the first answer is the one to give when nothing speaks for another.
    pub suggests_first: bool,
    /// What answers do where that is not what they do to most holds.
    pub effects: &'static [(Answer, &'static str)],
}

/// A step that needs a person; each reason says how it differs.
const BLOCKED_STEP: HoldFacts = HoldFacts {
    word: "",
    class: HoldClass::Blocked,
    ended_by: None,
    answers: &[Answer::Retry, Answer::Skip, Answer::Stop],
    suggests_first: true,
    effects: &[],
};

/// What may be said to a step that has failed for good.
const FAILED_STEP: &[Answer] = &[Answer::Retry, Answer::Skip, Answer::Respond, Answer::Stop];

/// Makes the enum of the reasons, their list and the look-up of what is known of each.
macro_rules! hold_reasons {
    ($($(#[$doc:meta])* $reason:ident => $facts:expr,)*) => {
        /// Why something does not move.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum HoldReason {
            $($(#[$doc])* $reason,)*
        }

        impl HoldReason {
            /// All reasons.
            pub const ALL: &[Self] = &[$(Self::$reason),*];

            /// Gives what is known of it.
            pub fn facts(self) -> HoldFacts {
                match self {
                    $(Self::$reason => $facts,)*
                }
            }
        }
    };
}

hold_reasons! {
    /// A timer step waits for its time.
    Timer => HoldFacts {
        word: "timer",
        class: HoldClass::Waiting,
        ended_by: Some("the timer"),
        answers: &[Answer::Skip, Answer::Stop],
        suggests_first: false,
        effects: &[(Answer::Skip, "ends the wait now")],
    },
    /// A step waits for the tasks that it runs.
    Task => HoldFacts {
        word: "task",
        class: HoldClass::Waiting,
        ended_by: Some("its child tasks"),
        answers: &[Answer::Skip, Answer::Stop],
        suggests_first: false,
        effects: &[(Answer::Skip, "skips `{}`, cancels its child tasks and continues")],
    },
    /// People must approve what would run.
    Approval => HoldFacts {
        word: "approval",
        class: HoldClass::Waiting,
        answers: &[Answer::Approve, Answer::Modify, Answer::Reject, Answer::Stop],
        suggests_first: false,
        ..BLOCKED_STEP
    },
    /// A person must give the step's output.
    Input => HoldFacts {
        word: "input",
        class: HoldClass::Waiting,
        answers: &[Answer::Respond, Answer::Skip, Answer::Stop],
        suggests_first: false,
        ..BLOCKED_STEP
    },
    /// Another program must send the step's output.
    Signal => HoldFacts {
        word: "signal",
        class: HoldClass::Waiting,
        ended_by: Some("a signal"),
        answers: &[Answer::Respond, Answer::Skip, Answer::Stop],
        suggests_first: false,
        effects: &[],
    },
    /// A person does the step by hand.
    Taken => HoldFacts {
        word: "taken",
        answers: &[Answer::Respond, Answer::Retry, Answer::Skip, Answer::Stop],
        effects: &[(Answer::Retry, "returns `{}` to the workers")],
        ..BLOCKED_STEP
    },
    /// Nothing new starts: `on_failure: pause`, or a deadline under `then: pause`.
    Paused => HoldFacts {
        word: "paused",
        answers: &[Answer::Retry, Answer::Stop],
        effects: &[(Answer::Retry, "resumes the task")],
        ..BLOCKED_STEP
    },
    /// A step has failed for good and the owner decides.
    Failures => HoldFacts { word: "failures", answers: FAILED_STEP, ..BLOCKED_STEP },
    /// A step's attempts were lost with their workers, up to its limit.
    WorkerDied => HoldFacts { word: "worker_died", answers: FAILED_STEP, ..BLOCKED_STEP },
    /// The checks of completion do not hold.
    Verification => HoldFacts {
        word: "verification",
        answers: &[Answer::Skip, Answer::Retry, Answer::Stop],
        effects: &[
            (Answer::Skip, "completes the task despite the failed check"),
            (Answer::Retry, "checks again whether the task is complete"),
        ],
        ..BLOCKED_STEP
    },
    /// It cannot be known from here whether an effect has happened.
    UncertainEffect => HoldFacts {
        word: "uncertain_effect",
        answers: &[Answer::Happened, Answer::NotHappened, Answer::Stop],
        suggests_first: false, // which answer is true cannot be known from here
        ..BLOCKED_STEP
    },
    /// An effect has happened, and the step would now send another request under its name.
    EffectChanged => HoldFacts {
        word: "effect_changed",
        answers: &[Answer::Keep, Answer::SendAlso, Answer::Stop],
        ..BLOCKED_STEP
    },
    /// A step would do what its lease does not allow.
    Lease => HoldFacts {
        word: "lease",
        answers: &[Answer::Grant, Answer::Skip, Answer::Stop],
        suggests_first: false,
        ..BLOCKED_STEP
    },
    /// A limit of the lease is spent, or a person is to be asked before more is.
    Limit => HoldFacts {
        word: "limit",
        answers: &[Answer::Grant, Answer::Stop],
        suggests_first: false,
        effects: &[(Answer::Grant, "raises the limit as described and continues")],
        ..BLOCKED_STEP
    },
    /// The lease has ended, or was revoked.
    LeaseExpired => HoldFacts {
        word: "lease_expired",
        answers: &[Answer::Grant, Answer::Stop],
        suggests_first: false,
        effects: &[(Answer::Grant, "renews the lease for its original duration")],
        ..BLOCKED_STEP
    },
    /// A function's code does not make the calls that its journal records.
    ReplayMismatch => HoldFacts {
        word: "replay_mismatch",
        answers: &[Answer::Retry, Answer::Keep, Answer::Stop],
        effects: &[
            (Answer::Retry, "replays `{}` again; deploy compatible code first"),
            (
                Answer::Keep,
                "continues `{}` with the recorded results of this call and of all calls without \
                 side effects",
            ),
        ],
        ..BLOCKED_STEP
    },
    /// A step declared a data source that its lease does not allow.
    LeaseData => HoldFacts {
        word: "lease_data",
        answers: &[Answer::Grant, Answer::Stop],
        suggests_first: false,
        effects: &[(Answer::Grant, "allows this data source and continues")],
        ..BLOCKED_STEP
    },
    /// A data source has changed since a step read it.
    StaleData => HoldFacts {
        word: "stale_data",
        answers: &[Answer::Retry, Answer::Keep, Answer::Stop],
        suggests_first: false,
        effects: &[
            (
                Answer::Retry,
                "reruns the task from the steps that read the old version; if a side effect was \
                 sent since, use `standfast rewind` instead",
            ),
            (Answer::Keep, "accepts the old data and continues"),
        ],
        ..BLOCKED_STEP
    },
    /// A stop could not undo a confirmed effect.
    UndoFailed => HoldFacts {
        word: "undo_failed",
        answers: &[Answer::Retry, Answer::Skip],
        effects: &[(
            Answer::Skip,
            "marks the effect as handled manually and undoes the remaining effects",
        )],
        ..BLOCKED_STEP
    },
}

impl HoldReason {
    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        self.facts().word
    }

    /// Reads the word.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.as_str() == text)
    }

    /// Says whether a person is needed.
    pub fn class(self) -> HoldClass {
        self.facts().class
    }

    /// Says whether it waits for a person, be it one who was asked or one who must see to it.
    pub fn needs_person(self) -> bool {
        self.class() == HoldClass::Blocked || matches!(self, Self::Approval | Self::Input)
    }

    /// Returns true for the holds about data sources.
    pub(crate) fn is_about_data(self) -> bool {
        matches!(self, Self::LeaseData | Self::StaleData)
    }

    /// Gives the answers that end it.
    pub fn answers(self) -> &'static [Answer] {
        self.facts().answers
    }

    /// Says what an answer will do; `{}` stands for the name of the step, or for the task.
    pub fn effect_of(self, answer: Answer) -> &'static str {
        let own = self.facts().effects.iter().find(|(of, _)| *of == answer);
        own.map_or_else(|| answer.usual_effect(), |(_, effect)| effect)
    }
}

impl fmt::Display for HoldReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Answer {
    /// All answers.
    pub const ALL: [Self; 12] = [
        Self::Retry,
        Self::Skip,
        Self::Happened,
        Self::NotHappened,
        Self::Keep,
        Self::SendAlso,
        Self::Approve,
        Self::Modify,
        Self::Reject,
        Self::Respond,
        Self::Grant,
        Self::Stop,
    ];

    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Skip => "skip",
            Self::Happened => "happened",
            Self::NotHappened => "not_happened",
            Self::Keep => "keep",
            Self::SendAlso => "send_also",
            Self::Approve => "approve",
            Self::Modify => "modify",
            Self::Reject => "reject",
            Self::Respond => "respond",
            Self::Grant => "grant",
            Self::Stop => "stop",
        }
    }

    /// Says what it does to most holds; `{}` stands for the name of the step.
    fn usual_effect(self) -> &'static str {
        match self {
            Self::Retry => "retries `{}` with its attempt limit reset",
            Self::Skip => "skips `{}` and continues with its dependents",
            Self::Happened => "confirms the effect; `{}` continues without resending it",
            Self::NotHappened => {
                "marks the effect as not applied; `{}` resends the stored request with the same \
                 key"
            }
            Self::Keep => "`{}` continues with the receipt of the earlier request",
            Self::SendAlso => "`{}` also sends the changed request, with a new key",
            Self::Approve => "lets `{}` run exactly as shown",
            Self::Modify => "lets `{}` run with a different input and discards earlier approvals",
            Self::Reject => "fails `{}` without running it",
            Self::Respond => "completes `{}` with the output you provide",
            Self::Grant => "grants only this permission and lets `{}` continue",
            Self::Stop => "cancels the task in `halt` mode",
        }
    }

    /// Says whether a held step runs again after it, or is settled by it; nothing of an answer
    /// that ends the task.
    pub fn runs_again(self) -> Option<bool> {
        match self {
            Self::Retry
            | Self::NotHappened
            | Self::SendAlso
            | Self::Approve
            | Self::Modify
            | Self::Grant => Some(true),
            Self::Skip | Self::Happened | Self::Keep | Self::Reject | Self::Respond => Some(false),
            Self::Stop => None,
        }
    }

    /// Reads the word.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|answer| answer.as_str() == text)
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One open hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// Why.
    pub reason: HoldReason,
    /// What happened, in words.
    pub message: String,
    /// Since when.
    pub since: Time,
    /// When it ends by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<Time>,
    /// Of a wait for a span, whose clock stands still while its task is paused: how long the
    /// task had been paused before it began, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<u64>,
    /// When whoever is asked is reminded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remind_at: Option<Time>,
    /// How often they were.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reminders: u32,
    /// What happens then, if something else than going on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<OnExpiry>,
    /// Who is asked to end it; nobody: who may answer for the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asked: Vec<Principal>,
    /// The signal that ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<SignalName>,
    /// Of a hold of the task: the step whose failure made it, and whose answer ends it. A task
    /// has at most one hold for each reason and step, and one for each reason of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<StepId>,
    /// The effect that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<HeldEffect>,
    /// The limit that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<HeldLimit>,
    /// The earlier effect that the step may be about to repeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeats: Option<Box<SupersededEffect>>,
    /// Whether the step is an approval that was not granted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unapproved: bool,
    /// The data source that the lease does not allow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The data sources that have changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<StaleSource>,
}

/// The limit of a lease that a hold is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLimit {
    /// Of what.
    pub meter: Meter,
    /// What must be allowed in all to go on, in millionths.
    pub needed: u64,
    /// The step whose attempt asked for more while it ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_by: Option<StepId>,
    /// The descendant that `asked_by` belongs to; `None` for the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_in: Option<TaskId>,
}

/// Leaves zeros out of what is stored.
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The effect that a hold is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldEffect {
    /// Its name.
    pub name: String,
    /// The key under which the outside world may know it.
    pub key: String,
    /// Digest of the request that the step would send now, if that has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_sha256: Option<String>,
}

impl Hold {
    /// Makes a hold without a clock.
    pub fn new(reason: HoldReason, message: impl Into<String>, since: Time) -> Self {
        Self {
            reason,
            message: message.into(),
            since,
            due: None,
            remind_at: None,
            reminders: 0,
            then: None,
            asked: Vec::new(),
            signal: None,
            paused_ms: None,
            by: None,
            effect: None,
            limit: None,
            repeats: None,
            unapproved: false,
            source: None,
            stale: Vec::new(),
        }
    }

    /// Returns the answers that this hold accepts. An approval cannot be settled by hand.
    pub fn answers(&self) -> &'static [Answer] {
        if self.unapproved { BLOCKED_STEP.answers } else { self.reason.answers() }
    }

    /// Returns true if the step would send exactly the request of the earlier effect.
    pub fn repeats_same_request(&self) -> bool {
        let request = self.effect.as_ref().and_then(|effect| effect.request_sha256.as_ref());
        self.repeats.as_ref().is_some_and(|earlier| request == Some(&earlier.request_sha256))
    }

    /// Describes what an answer does. `{}` stands for the step.
    pub fn effect_of(&self, answer: Answer) -> &'static str {
        match answer {
            Answer::Retry if self.unapproved => "requests approval for `{}` again",
            Answer::Skip if self.unapproved => "skips `{}` and the steps that it guards",
            Answer::SendAlso if self.repeats_same_request() => {
                "`{}` sends the same request again, with a new key"
            }
            _ => self.reason.effect_of(answer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_stored_and_shown_by_the_same_word() {
        for &reason in HoldReason::ALL {
            assert_eq!(serde_json::to_value(reason).unwrap(), reason.as_str());
            assert_eq!(HoldReason::parse(reason.as_str()), Some(reason));
        }
    }

    #[test]
    fn the_docs_tell_of_each_reason_what_is_known_of_it() {
        let page = include_str!("../../../../docs/reference/tasks.md");
        for &reason in HoldReason::ALL {
            let facts = reason.facts();
            let class = match facts.class {
                HoldClass::Waiting => "waiting",
                HoldClass::Blocked => "blocked",
            };
            let start = format!("| `{reason}` | {class} | ");
            let row = page.lines().find(|line| line.starts_with(&start));
            let row =
                row.unwrap_or_else(|| panic!("docs/reference/tasks.md has no row `{start}…`"));
            let answers: Vec<_> = facts.answers.iter().map(|word| format!("`{word}`")).collect();
            let unclear = facts.class == HoldClass::Blocked && !facts.suggests_first;
            let note = if unclear { "; none is suggested" } else { "" };
            let end = format!("| {}{note} |", answers.join(", "));
            assert!(row.ends_with(&end), "expected `{end}` at the end of `{row}`");
        }
    }
}
