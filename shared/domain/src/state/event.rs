//! The events in a task's log, and the three changes that are not logged.

mod agent;
mod change;
mod codec;
mod flow;
mod function;
mod lineage;
mod parts;
mod tree;

use serde::{Deserialize, Serialize};

use crate::ids::Principal;
use crate::time::Time;

pub use agent::{SourceChange, StandingChange, WorkspaceSaved};
pub use change::Change;
pub use flow::Throttling;
pub use function::{JournalChange, PolicyChange, Suspension};
pub use lineage::{Collected, KeyReused, LineageChange};
pub use parts::AddedApprover;
pub use parts::AmendedInput;
pub use parts::Amendment;
pub use parts::ChildCount;
pub use parts::ClaimRenewal;
pub use parts::CorrectedValue;
pub use parts::EndedChildren;
pub use parts::Forking;
pub use parts::HandOver;
pub use parts::Inheriting;
pub use parts::IntentRecord;
pub use parts::LateResult;
pub use parts::LeaseChange;
pub use parts::ReceivedSignal;
pub use parts::Rewinding;
pub use parts::SetResult;
pub use parts::SettledState;
pub use parts::StepsRewound;
pub use parts::{
    EffectsSuperseded, InputChange, Remainder, RepeatDecided, StepsRevised, TakenSignal,
};
pub use tree::TreeChange;

pub use crate::state::outcome::ArtifactSummary;
pub use codec::{StoredEvent, decode_event, encode_event, verify_event};

/// A pattern for the events that record the outcome of an effect.
macro_rules! effect_outcome {
    () => {
        Change::EffectUncertain { .. }
            | Change::EffectConfirmed { .. }
            | Change::EffectNotApplied { .. }
            | Change::ReceiptReused { .. }
            | Change::EffectReopened { .. }
            | Change::RepeatDecided { .. }
    };
}
pub(crate) use effect_outcome;

/// A pattern for the events that record the progress of a step's child tasks.
macro_rules! children_change {
    () => {
        Change::ChildBlocked(_)
            | Change::ChildrenPlanned { .. }
            | Change::ChildrenRestarted { .. }
            | Change::ChildrenStarted { .. }
            | Change::ChildrenCut { .. }
            | Change::ChildrenEnded { .. }
            | Change::ChildrenLeft { .. }
            | Change::ChildrenDetached { .. }
            | Change::ChildrenJoined { .. }
    };
}
pub(crate) use children_change;

impl Change {
    /// True if the change is appended to the log, and therefore writes the header.
    pub fn is_logged(&self) -> bool {
        !matches!(
            self,
            Self::StepClaimed { .. } | Self::StartDeferred(_) | Self::ClaimRenewed { .. }
        )
    }

    /// Returns the event type as it appears in the log and the API.
    pub fn type_name(&self) -> String {
        let value = serde_json::to_value(self).expect("events are plain data");
        value["type"].as_str().unwrap_or_default().to_owned()
    }
}

/// One entry of a task's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The sequence number, from 0. It is not serialised, because it equals the position in the
    /// log.
    #[serde(skip)]
    pub sequence: u64,
    /// The time by the store's clock. It is never earlier than the previous event's.
    pub at: Time,
    /// Who caused it.
    pub actor: Principal,
    #[serde(flatten)]
    pub change: Change,
}
