//! The commands that are acknowledged only once a failover cannot lose them.

use super::Command;
use crate::ids::Principal;

impl Command {
    /// Returns true if losing the command after its acknowledgement would break a guarantee: it
    /// permits a side effect, or records an operator's decision about what may run.
    pub fn needs_replication(&self, actor: &Principal) -> bool {
        match self {
            Self::Restricted { command, .. } => return command.needs_replication(actor),
            Self::RecordIntent { intent, .. } => return intent.class.needs_durable_store(),
            _ => {}
        }
        let is_decision = matches!(
            self,
            Self::Stop { .. }
                | Self::StopAsPlanned { .. }
                | Self::StopTurn { .. }
                | Self::Pause { .. }
                | Self::Answer { .. }
                | Self::DecideApproval(_)
                | Self::RevokeStanding { .. }
                | Self::TakeStep { .. }
                | Self::ChangeLease(_)
        );
        // The system derives its commands from stored state, and repeats them if they are lost.
        is_decision && *actor != Principal::system()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::state::ceiling::Ceiling;

    #[test]
    fn a_token_ceiling_does_not_change_whether_a_command_needs_replication() {
        let ceiling = Arc::new(Ceiling { queues: Some(BTreeSet::new()), ..Ceiling::default() });
        let actor = Principal::new("user:operator").unwrap();
        assert!(Command::Pause { reason: None }.within(&ceiling).needs_replication(&actor));
        assert!(!Command::Resume { reason: None }.within(&ceiling).needs_replication(&actor));
    }
}
