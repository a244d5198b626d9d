//! Stores an attempt's log.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::{AttemptLog, Key, Record};
use standfast_domain::state::view::Attempt;

use super::ClaimService;
use crate::EngineError;

impl ClaimService {
    /// Stores an attempt's log so far. The last write wins. Returns false if it conflicted with a
    /// concurrent renewal, in which case the caller retries.
    #[boxed]
    pub async fn append_log(
        &self,
        task: &TaskId,
        at: &Attempt,
        log: AttemptLog,
    ) -> Result<bool, EngineError> {
        let claim = Key::Claim(at.step.clone());
        let key = Key::Log(at.step.clone(), at.attempt);
        // A late write from a fenced attempt must not recreate its log.
        let scope = Scope::Task(task.clone());
        let [stored] = self.engine.load_stored(scope.clone(), [claim.field()]).await?;
        let held = stored.as_ref().and_then(|stored| {
            match Record::decode(&claim, &stored.bytes).ok()? {
                Record::Claim(held) => Some(held),
                _ => None,
            }
        });
        let (step, attempt) = (at.step.clone(), at.attempt);
        if held.is_none_or(|held| held.attempt != attempt || held.worker != at.worker) {
            return Err(CommandRejection::Fenced { step, attempt }.into());
        }
        let version = stored.map(|stored| stored.version);
        let commit = self.engine.new_commit(scope).guard(claim.field(), version);
        self.engine.commit_raw(commit.put(key.field(), Record::Log(log).encode())).await
    }
}
