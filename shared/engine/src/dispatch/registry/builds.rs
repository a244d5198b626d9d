//! Remembers the order of builds, and tells functions which of them are connected.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{CommitId, Scope};
use standfast_domain::ids::{Build, Principal, StepId, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::rules::functions::connected::{BuildRecord, ConnectedBuilds};
use standfast_domain::rules::functions::offers::BuildMatch;

use super::WorkerRegistry;
use crate::{EngineError, retry_on_conflict};

fn field(build: &Build) -> String {
    format!("build/{build}")
}

impl WorkerRegistry {
    /// Returns the builds of the online workers, which may be seconds old.
    pub async fn connected_builds(&self) -> Result<Arc<ConnectedBuilds>, EngineError> {
        match self.cached(&self.builds) {
            Some(known) => Ok(known),
            None => self.load_builds().await,
        }
    }

    #[boxed]
    pub(crate) async fn load_builds(&self) -> Result<Arc<ConnectedBuilds>, EngineError> {
        let (mut connected, mut records) = (ConnectedBuilds::default(), BTreeMap::new());
        for worker in self.load_workers().await? {
            let build = &worker.process.build;
            if !records.contains_key(build) {
                records.insert(build.clone(), self.read_build(build).await?.0);
            }
            connected.add(build, records[build], &worker.queues, &worker.handlers);
        }
        let connected = Arc::new(connected);
        self.store_cached(&self.builds, connected.clone());
        Ok(connected)
    }

    pub(crate) async fn read_build(
        &self,
        build: &Build,
    ) -> Result<(BuildRecord, Option<CommitId>), EngineError> {
        let [stored] = self.engine.load_stored(Scope::Installation, [field(build)]).await?;
        let record = stored.as_ref().and_then(|it| serde_json::from_slice(&it.bytes).ok());
        Ok((record.unwrap_or_default(), stored.map(|stored| stored.version)))
    }

    #[boxed]
    async fn update_build(
        &self,
        build: &Build,
        update: &(dyn Fn(BuildRecord) -> BuildRecord + Sync),
    ) -> Result<BuildRecord, EngineError> {
        retry_on_conflict(|| async {
            let (before, version) = self.read_build(build).await?;
            let after = update(before);
            if after == before {
                return Ok(Some(after));
            }
            let bytes = serde_json::to_vec(&after).expect("plain data");
            let commit = self.engine.new_commit(Scope::Installation).guard(field(build), version);
            let is_stored = self.engine.commit_raw(commit.put(field(build), bytes)).await?;
            self.forget_workers();
            Ok(is_stored.then_some(after))
        })
        .await
    }

    /// Returns a build's record, which is created when its first worker connects.
    pub(super) async fn register_build(&self, build: &Build) -> Result<BuildRecord, EngineError> {
        if build.is_default() {
            return Ok(BuildRecord::default());
        }
        let now = Some(self.engine.now().await?);
        self.update_build(build, &|it| BuildRecord { first_seen: it.first_seen.or(now), ..it })
            .await
    }

    /// Records that one of two builds cannot replay a function of the other.
    #[boxed]
    pub(crate) async fn note_conflict(
        &self,
        one: &Build,
        other: &Build,
    ) -> Result<(), EngineError> {
        let (first, second) = (self.read_build(one).await?.0, self.read_build(other).await?.0);
        let older = if (first.first_seen, one) < (second.first_seen, other) { one } else { other };
        self.update_build(older, &|it| BuildRecord { has_conflict: true, ..it }).await.map(drop)
    }

    /// Offers, holds or releases a function, unless it no longer exists or cannot change now.
    #[boxed]
    pub async fn match_builds(
        &self,
        task: &TaskId,
        request: BuildMatch,
    ) -> Result<(), EngineError> {
        let command = Command::MatchBuilds(request);
        match self.engine.execute(task, command, Principal::system(), Vec::new()).await {
            Ok(_) | Err(EngineError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Offers the function that has called a step to a new build, if its own has been replaced.
    #[boxed]
    pub(crate) async fn offer_caller(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<(), EngineError> {
        let caller = self.engine.query(task, |view| {
            let Some(function) = view.definition(step)?.called_by() else { return Ok(None) };
            let plan = &view.definition(function)?.plan;
            Ok(Some((plan.clone(), view.function(function)?.build.clone())))
        });
        let Some((plan, build)) = caller.await? else { return Ok(()) };
        let connected = self.connected_builds().await?;
        if connected.serving(&plan).next() == Some(&build) {
            return Ok(());
        }
        let step = plan.id;
        self.match_builds(task, BuildMatch { step, connected, follows_mismatch: false }).await
    }
}
