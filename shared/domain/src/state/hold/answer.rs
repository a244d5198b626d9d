//! The answers that resolve a hold.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An action that resolves a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Run the step again, or lift the task's hold.
    Retry,
    /// Skip the step, accept the failed check, or treat a failed undo as handled manually.
    Skip,
    /// The effect has happened; its receipt may come with the answer.
    Happened,
    /// The effect has not happened: send the stored request.
    NotHappened,
    /// Reuse the existing receipt for the changed request.
    Keep,
    /// Also send the changed request, under a new key.
    SendAlso,
    /// Run exactly what was shown.
    Approve,
    /// Run it with another input.
    Modify,
    /// Do not run it.
    Reject,
    /// Use the supplied value as the step's output.
    Respond,
    /// Widen the lease by exactly what is needed, and continue.
    Grant,
    /// Stop the task (`halt`).
    Stop,
}

impl Answer {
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

    /// Returns the name used in storage and in the API.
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

    /// Describes its effect on most holds. `{}` is a placeholder for the step's name.
    pub(super) fn usual_effect(self) -> &'static str {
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

    /// Returns whether a held step runs again or is settled, or `None` if this ends the task.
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

    /// Parses the name that [`Self::as_str`] returns.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|answer| answer.as_str() == text)
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
