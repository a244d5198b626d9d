//! The commands that are acknowledged only once a failover cannot lose them.

use super::Command;
use crate::ids::Principal;

impl Command {
    /// Returns true if losing the command after its acknowledgement would break a guarantee: it
    /// permits a side effect, or records an operator's decision about what may run.
    pub fn needs_replication(&self, actor: &Principal) -> bool {
        if let Self::RecordIntent { intent, .. } = self {
            return intent.class.needs_durable_store();
        }
        let is_decision = matches!(
            self,
            Self::Stop { .. }
                | Self::StopAsPlanned { .. }
                | Self::Pause { .. }
                | Self::Answer { .. }
                | Self::AnswerAsk(_)
                | Self::RevokeStanding { .. }
                | Self::TakeStep { .. }
                | Self::ChangeLease(_)
        );
        // The system derives its commands from stored state, and repeats them if they are lost.
        is_decision && *actor != Principal::system()
    }
}
