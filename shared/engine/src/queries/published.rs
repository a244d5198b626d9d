//! Reads published values. No worker is needed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use standfast_domain::ids::TaskId;

use crate::mailboxes::queries::ConversationDetails;
use crate::runtime::result_notices::ResultWatch;
use crate::{Engine, EngineError};

impl Engine {
    pub async fn published(&self, task: &TaskId) -> Result<BTreeMap<String, Value>, EngineError> {
        self.query(task, |view| Ok(view.published()?.values())).await
    }

    /// Watches tasks or mailboxes for any change, in any process.
    pub fn watch_live(&self, ids: BTreeSet<TaskId>) -> ResultWatch {
        self.core.live_notices.watch(ids)
    }
}

impl ConversationDetails {
    /// Returns the task to watch for changes. The mailbox names it before it is created.
    pub fn watched_task(&self) -> Option<&TaskId> {
        Some(&self.mailbox.conversation()?.turn.as_ref()?.task)
    }

    /// Returns the latest turn whose task exists. It has the conversation's published values.
    pub fn latest_task(&self) -> Option<&TaskId> {
        let turn = self.mailbox.conversation()?.turn.as_ref()?;
        if self.turn.is_some() { Some(&turn.task) } else { turn.previous.as_ref() }
    }
}
