//! The use cases of scoped tokens. Each runs with the permissions of the token's issuer, and
//! reaches only what the token names.

mod commands;
mod snapshot;
mod transcript;

use standfast_domain::ids::TaskId;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::rules::permissions::scoped::{ScopedGrant, TokenScope};

pub use self::snapshot::Snapshot;
pub use self::transcript::{Transcript, TranscriptEvent};
use crate::mailboxes::queries::{ConversationDetails, ConversationRef};
use crate::queries::access::require_visible;
use crate::queries::records::{TaskRecords, find_task};
use crate::{Engine, RequestError};

/// The holder of a valid scoped token.
#[derive(Clone, Debug)]
pub struct ScopedCaller {
    pub identity: Identity,
    pub grant: ScopedGrant,
}

/// What a scope stands for at the moment.
pub struct ScopeTarget {
    pub conversation: Option<ConversationDetails>,
    /// The latest generation or turn.
    pub task: Option<TaskRecords>,
}

impl ScopedCaller {
    /// Returns the ID of its task or mailbox.
    pub fn id(&self) -> Result<TaskId, RequestError> {
        match &self.grant.scope {
            TokenScope::Task { task, .. } | TokenScope::Request { task, .. } => Ok(task.clone()),
            TokenScope::Conversation { .. } => Ok(self.conversation()?.id),
        }
    }

    fn conversation(&self) -> Result<ConversationRef, RequestError> {
        let TokenScope::Conversation { name, key, owner, .. } = &self.grant.scope else {
            return Err(RequestError::NotApplicable("the token is not for a conversation".into()));
        };
        ConversationRef::new(&self.identity, name, key, owner.as_deref())
    }

    pub async fn target(&self, engine: &Engine) -> Result<ScopeTarget, RequestError> {
        if !matches!(self.grant.scope, TokenScope::Conversation { .. }) {
            return Ok(ScopeTarget { conversation: None, task: Some(self.task(engine).await?) });
        }
        let conversation = self.conversation()?.read(engine).await?;
        let task = match conversation.as_ref().and_then(ConversationDetails::latest_task) {
            Some(task) => find_task(engine, task).await?,
            None => None,
        };
        Ok(ScopeTarget { conversation, task })
    }

    async fn task(&self, engine: &Engine) -> Result<TaskRecords, RequestError> {
        let id = self.id()?;
        let mut found = find_task(engine, &id).await?;
        if let TokenScope::Task { at, .. } = self.grant.scope {
            found = found.filter(|it| it.header.created_at == at);
            if let Some(first) = found.as_ref().filter(|it| it.header.lineage().chain.is_some()) {
                let (latest, _) = engine.latest_generation(&id, &first.header).await?;
                found = find_task(engine, &latest).await?;
            }
        }
        require_visible(&self.identity, &id, found)
    }
}
