//! Holds: the reasons why a step or task is waiting, and the answers that resolve them.

mod answer;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::answer::Answer;
use crate::ids::{Meter, Principal, StepId, TaskId};
use crate::plan::OnExpiry;
use crate::state::ledger::EarlierEffect;
use crate::time::Time;

/// A source of which a task has used an outdated version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleSource {
    pub name: String,
    /// The version that was read.
    pub used: String,
    /// The announced version.
    pub current: String,
    /// The ancestor that read it; `None` for the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
}

/// The name and key that match a signal to a waiting step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SignalName {
    pub name: String,
    /// The correlation key, such as an order number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// Whether a hold is an expected wait or needs an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldClass {
    /// An expected wait: for a timer, child tasks, a signal, a decision or input.
    Waiting,
    /// An operator must intervene.
    Blocked,
}

/// Introduces the rewind in the error of a cancelled child task. Functions pass that error on as
/// text, so this is also how their holds are recognised.
pub(crate) const REWIND_ADVICE: &str = "; to run it again, use ";

/// The properties of a hold reason, shared by the rules, the API, the CLI and the docs test.
#[derive(Clone, Copy, Debug)]
pub struct HoldFacts {
    /// The name used in storage and in the API.
    pub word: &'static str,
    pub class: HoldClass,
    /// What ends the hold automatically, if anything.
    pub ended_by: Option<&'static str>,
    /// The answers that end it.
    pub answers: &'static [Answer],
    /// True if the first answer is suggested by default.
    pub suggests_first: bool,
    /// Descriptions of the answers whose effect differs from the usual one.
    pub effects: &'static [(Answer, &'static str)],
}

/// The defaults for a blocked step. Each reason overrides what differs.
const BLOCKED_STEP: HoldFacts = HoldFacts {
    word: "",
    class: HoldClass::Blocked,
    ended_by: None,
    answers: &[Answer::Retry, Answer::Skip, Answer::Stop],
    suggests_first: true,
    effects: &[],
};

/// The answers for a step that has failed permanently.
const FAILED_STEP: &[Answer] = &[Answer::Retry, Answer::Skip, Answer::Respond, Answer::Stop];

/// Defines `HoldReason`, its `ALL` list and its `facts` lookup.
macro_rules! hold_reasons {
    ($($(#[$doc:meta])* $reason:ident => $facts:expr,)*) => {
        /// Why a step or task is on hold.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum HoldReason {
            $($(#[$doc])* $reason,)*
        }

        impl HoldReason {
            /// Returns true if an operator can resolve the hold by supplying the step's output.
            pub(crate) fn accepts_manual_output(self) -> bool {
                matches!(self, Self::Taken | Self::Failures | Self::WorkerDied | Self::OnceConflict)
            }

            pub const ALL: &[Self] = &[$(Self::$reason),*];

            /// Returns the properties of this reason.
            pub fn facts(self) -> HoldFacts {
                match self {
                    $(Self::$reason => $facts,)*
                }
            }
        }
    };
}

hold_reasons! {
    /// A timer step waits until it is due.
    Timer => HoldFacts {
        word: "timer",
        class: HoldClass::Waiting,
        ended_by: Some("the timer"),
        answers: &[Answer::Skip, Answer::Stop],
        suggests_first: false,
        effects: &[(Answer::Skip, "ends the wait now")],
    },
    /// A step waits for its child tasks.
    Task => HoldFacts {
        word: "task",
        class: HoldClass::Waiting,
        ended_by: Some("its child tasks"),
        answers: &[Answer::Skip, Answer::Stop],
        suggests_first: false,
        effects: &[(Answer::Skip, "skips `{}`, cancels its child tasks and continues")],
    },
    /// A step waits for a decision on its approval request.
    Approval => HoldFacts {
        word: "approval",
        class: HoldClass::Waiting,
        answers: &[Answer::Approve, Answer::Modify, Answer::Reject, Answer::Stop],
        suggests_first: false,
        ..BLOCKED_STEP
    },
    /// A step waits for a response to its input request, which becomes its output.
    Input => HoldFacts {
        word: "input",
        class: HoldClass::Waiting,
        answers: &[Answer::Respond, Answer::Skip, Answer::Stop],
        suggests_first: false,
        ..BLOCKED_STEP
    },
    /// A step waits for a signal, which becomes its output.
    Signal => HoldFacts {
        word: "signal",
        class: HoldClass::Waiting,
        ended_by: Some("a signal"),
        answers: &[Answer::Respond, Answer::Skip, Answer::Stop],
        suggests_first: false,
        effects: &[],
    },
    /// An operator has taken over the step to do it manually.
    Taken => HoldFacts {
        word: "taken",
        answers: &[Answer::Respond, Answer::Retry, Answer::Skip, Answer::Stop],
        suggests_first: false, // only the operator knows what has been done by hand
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
    /// A step has failed permanently, and the owner decides.
    Failures => HoldFacts { word: "failures", answers: FAILED_STEP, ..BLOCKED_STEP },
    /// A step's attempts were lost with their workers, up to its limit.
    WorkerDied => HoldFacts { word: "worker_died", answers: FAILED_STEP, ..BLOCKED_STEP },
    /// The completion checks failed.
    Verification => HoldFacts {
        word: "verification",
        answers: &[Answer::Skip, Answer::Retry, Answer::Stop],
        effects: &[
            (Answer::Skip, "completes the task despite the failed check"),
            (Answer::Retry, "checks again whether the task is complete"),
        ],
        ..BLOCKED_STEP
    },
    /// It is unknown whether an effect has happened.
    UncertainEffect => HoldFacts {
        word: "uncertain_effect",
        answers: &[Answer::Happened, Answer::NotHappened, Answer::Stop],
        suggests_first: false, // the system cannot know which answer is true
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
    /// A limit of the lease is exhausted, or its `ask` threshold needs confirmation.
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
    /// A step waits for Redis replicas, or for the end of recovery mode.
    Store => HoldFacts {
        word: "store",
        class: HoldClass::Waiting,
        ended_by: Some("the store's recovery"),
        answers: &[Answer::Stop],
        suggests_first: false,
        effects: &[],
    },
    /// An effect waits for the outcome of an identical one in an abandoned branch or another copy.
    CancelledCall => HoldFacts {
        word: "cancelled_call",
        class: HoldClass::Waiting,
        ended_by: Some("the end of the earlier work"),
        answers: &[Answer::Stop],
        suggests_first: false,
        effects: &[],
    },
    /// A step waits for the outcome of another step that has its `once` key.
    OnceWait => HoldFacts {
        word: "once_wait",
        class: HoldClass::Waiting,
        ended_by: Some("the outcome of the other step"),
        answers: &[Answer::Stop],
        suggests_first: false,
        effects: &[],
    },
    /// An effect has a step's `once` key, but no receipt for its request.
    OnceConflict => HoldFacts {
        word: "once_conflict",
        answers: &[
            Answer::Keep,
            Answer::Respond,
            Answer::SendAlso,
            Answer::Retry,
            Answer::Skip,
            Answer::Stop,
        ],
        suggests_first: false,
        effects: &[
            (Answer::SendAlso, "`{}` sends its request too, despite its `once` key"),
            (Answer::Retry, "checks the `once` key of `{}` again"),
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
    /// Returns the name used in storage and in the API.
    pub fn as_str(self) -> &'static str {
        self.facts().word
    }

    /// Parses the name that [`Self::as_str`] returns.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.as_str() == text)
    }

    /// Returns whether the hold is an expected wait or needs an operator.
    pub fn class(self) -> HoldClass {
        self.facts().class
    }

    /// True if it waits for an operator, a decision or input.
    pub fn needs_person(self) -> bool {
        self.class() == HoldClass::Blocked || matches!(self, Self::Approval | Self::Input)
    }

    /// Returns the answers that end it.
    pub fn answers(self) -> &'static [Answer] {
        self.facts().answers
    }

    /// Describes what an answer does. `{}` is a placeholder for the step's name, or for the task.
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

/// One open hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub reason: HoldReason,
    /// A human-readable explanation.
    pub message: String,
    pub since: Time,
    /// The task's round, if that is a later one and an operator has to answer. It tells this hold
    /// from an equal one of an earlier round, even if the clock has not advanced.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub round: u32,
    /// When it ends automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<Time>,
    /// For a relative wait, whose clock stops while the task is paused: the task's total pause time
    /// when the wait began, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<u64>,
    /// When the next reminder is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remind_at: Option<Time>,
    /// The number of reminders sent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reminders: u32,
    /// What happens at `due`; `None` to continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<OnExpiry>,
    /// The principals who may resolve it. If empty, those who may answer for the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asked: Vec<Principal>,
    /// The signal that ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<SignalName>,
    /// For a signal without a key: the task's key, under which mailboxes find the wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_key: Option<String>,
    /// For a task-level hold: the step whose failure caused it. Answering that step's hold ends it.
    /// A task has at most one hold per reason and step, and one per reason without a step.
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
    pub repeats: Option<Box<EarlierEffect>>,
    /// The entry of the ledger whose outcome the step waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaits: Option<crate::state::ledger::LedgerId>,
    /// Whether the step is an approval that was not granted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unapproved: bool,
    /// True if `keep` is refused: the receipt lacks the steps that its sender had added, or the
    /// mismatched call has no result yet.
    #[serde(default, rename = "loses_steps", skip_serializing_if = "std::ops::Not::not")]
    pub refuses_keep: bool,
    /// The call that no connected build can replay. `None` if the hold does not name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<StepId>,
    /// Whether the step is a function with open calls that only it can run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalls_calls: bool,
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
    pub meter: Meter,
    /// The total limit required to continue, in millionths.
    pub needed: u64,
    /// The step whose attempt asked for more while it ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_by: Option<StepId>,
    /// The descendant that `asked_by` belongs to; `None` for the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_in: Option<TaskId>,
    /// Whether the limit belongs to the budget of the task's conversation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_conversation: bool,
    /// Whether the limit is that of the task's tenant, which `grant` cannot raise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_tenant: bool,
}

/// Omits zeros from the stored form.
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The effect that a hold is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldEffect {
    pub name: String,
    /// The idempotency key that the external system may have received.
    pub key: String,
    /// Digest of the request that the step would send now, if that has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_sha256: Option<String>,
    /// The two requests between which an operator must decide.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<Box<ComparedRequests>>,
}

/// An earlier request and the one that would replace it, as JSON that may be truncated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedRequests {
    /// `None` if it is no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<String>,
    pub new: String,
}

impl Hold {
    /// Creates a hold without a timer.
    pub fn new(reason: HoldReason, message: impl Into<String>, since: Time) -> Self {
        Self {
            reason,
            message: message.into(),
            since,
            round: 0,
            due: None,
            remind_at: None,
            reminders: 0,
            then: None,
            asked: Vec::new(),
            signal: None,
            task_key: None,
            paused_ms: None,
            by: None,
            effect: None,
            limit: None,
            repeats: None,
            awaits: None,
            unapproved: false,
            refuses_keep: false,
            call: None,
            stalls_calls: false,
            source: None,
            stale: Vec::new(),
        }
    }

    /// Returns the answers that this hold accepts. An approval cannot be settled by hand.
    pub fn answers(&self) -> &'static [Answer] {
        if self.unapproved { BLOCKED_STEP.answers } else { self.reason.answers() }
    }

    /// Returns the answer that usually resolves it. A retry keeps a person's cancellation.
    pub fn suggested(&self) -> Option<Answer> {
        let facts = self.reason.facts();
        let suggests = facts.suggests_first && !self.message.contains(REWIND_ADVICE);
        facts.answers.first().copied().filter(|_| suggests && !self.repeats_unconfirmed_effect())
    }

    /// Returns true if the step would send exactly the request of the earlier effect.
    pub fn repeats_same_request(&self) -> bool {
        let request = self.effect.as_ref().and_then(|effect| effect.request_sha256.as_ref());
        self.repeats.as_ref().is_some_and(|earlier| request == Some(&earlier.request_sha256))
    }

    /// Returns true if the earlier effect may not have happened, so that an operator has to check.
    pub fn repeats_unconfirmed_effect(&self) -> bool {
        self.repeats.as_ref().is_some_and(|earlier| earlier.receipt.is_none() && !earlier.is_manual)
    }

    /// Returns true if `keep` gets the result from the provider, under the earlier key.
    pub fn may_be_retry(&self) -> bool {
        self.repeats.as_ref().is_some_and(|earlier| earlier.can_resend)
    }

    /// Says how to choose between `keep` and `send_also`, where the requests do not decide that.
    pub fn repeat_advice(&self, task: &TaskId, has_receipt: bool) -> Option<String> {
        let earlier = self.repeats.as_deref().filter(|_| !has_receipt)?;
        if earlier.can_resend {
            return Some(
                "Answer `keep` if this call retries it, and `send_also` if it is a new request or \
                 the earlier one was reversed"
                    .to_owned(),
            );
        }
        let (task, step) = earlier.sent_by(task);
        Some(format!(
            "No response was stored: check the target system for key {}, and answer `send_also` \
             if it did not happen or was reversed. `keep` sends nothing, and the step's result is \
             then null, unless you first run `standfast answer {task}/{step} happened --receipt \
             JSON`",
            earlier.key
        ))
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
    fn a_reason_has_the_same_name_in_storage_and_display() {
        for &reason in HoldReason::ALL {
            assert_eq!(serde_json::to_value(reason).unwrap(), reason.as_str());
            assert_eq!(HoldReason::parse(reason.as_str()), Some(reason));
        }
    }

    #[test]
    fn the_docs_list_the_class_and_answers_of_every_reason() {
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
