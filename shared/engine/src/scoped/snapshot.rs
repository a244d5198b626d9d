//! Reads the part of a task that a scoped token may see.

use std::collections::{BTreeMap, BTreeSet};

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::rules::permissions::scoped::TokenScope;

use super::ScopedCaller;
use crate::queries::approval_requests::{
    PendingApprovalRequest, own_approval_request, step_approval_request,
};
use crate::queries::children::find_blocked_children;
use crate::queries::records::{TaskRecords, read_definition};
use crate::queries::step_status::open_hold;
use crate::queries::summary::summarize_task;
use crate::{Engine, RequestError};

/// The requests in one snapshot. Later ones appear as these are answered.
const REQUESTS_MAX: usize = 50;

#[derive(Default)]
pub struct Snapshot {
    pub values: BTreeMap<String, Value>,
    /// The reasons of the task's holds, and of the requests in its descendants.
    pub waiting_for: BTreeSet<&'static str>,
    /// The requests that the holder has yet to answer.
    pub requests: Vec<PendingApprovalRequest>,
}

impl ScopedCaller {
    #[boxed]
    pub async fn snapshot(
        &self,
        engine: &Engine,
        of: &TaskRecords,
    ) -> Result<Snapshot, RequestError> {
        let mut snapshot = Snapshot::default();
        if let TokenScope::Request { step, id, .. } = &self.grant.scope {
            match step_approval_request(engine, &self.identity, of, step).await {
                Ok(it) if it.id() == *id && it.awaits(engine, &self.identity).await? => {
                    snapshot.requests.push(it);
                }
                Ok(_) | Err(RequestError::NotApplicable(_) | RequestError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
            return Ok(snapshot);
        }
        if of.header.has_published {
            snapshot.values = engine.published(&of.task).await?;
        }
        if !of.header.state.is_final() {
            snapshot.waiting_for.extend(of.gate.holds.iter().map(|hold| hold.reason.as_str()));
            if of.header.waiting + of.header.blocked > 0 {
                self.add_holds(engine, of, &mut snapshot).await?;
            }
        }
        Ok(snapshot)
    }

    async fn add_holds(
        &self,
        engine: &Engine,
        of: &TaskRecords,
        snapshot: &mut Snapshot,
    ) -> Result<(), RequestError> {
        let mut summary = summarize_task(engine, of.clone()).await?;
        find_blocked_children(engine, &mut summary).await?;
        let mut held = Vec::new();
        for it in &summary.active_steps {
            let hold = open_hold(&of.header.phase, it.step_group, &it.state);
            held.extend(hold.map(|hold| (of, &it.step, &it.state, hold)));
        }
        for it in summary.blocked_children.values().flat_map(|it| &it.approval_requests) {
            held.push((&it.records, &it.step, &it.state, &it.hold));
        }
        for (task, step, state, hold) in held {
            snapshot.waiting_for.insert(hold.reason.as_str());
            if !self.grant.reaches(hold) || snapshot.requests.len() == REQUESTS_MAX {
                continue;
            }
            let definition = read_definition(engine, &task.task, step).await?;
            if let Some(request) =
                own_approval_request(engine, &self.identity, task, &definition, state).await?
                && request.awaits(engine, &self.identity).await?
            {
                snapshot.requests.push(request);
            }
        }
        Ok(())
    }
}
