//! Keeps the schedules that apps declare in line with their connected builds.

use async_recursion::async_recursion as boxed;
use futures::future::try_join_all;
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{AppName, Queue};
use standfast_domain::plan::read::QUEUE_DEFAULT;
use standfast_domain::schedule::{Declarer, Schedule};
use standfast_domain::time::Time;

use super::Automation;
use super::schedules::{NAMES, calendar};
use crate::commands::submission::Announced;
use crate::dispatch::registry::Definer;
use crate::ports::IndexRange;
use crate::{EngineError, RequestError, retry_on_conflict};

impl Automation<'_> {
    /// Withdraws, restores and updates the declared schedules of a worker's app and functions. If
    /// one changes meanwhile, it is left to the worker's next announcement.
    #[boxed]
    pub async fn reconcile_schedules(&self, worker: &Definer) -> Result<(), EngineError> {
        let functions = worker.defined.iter().filter(|(_, it)| it.definition.is_function());
        let mut names = Vec::from_iter(functions.map(|(name, _)| name.clone()));
        if let Some(app) = &worker.app {
            names.extend(self.names_with_prefix(app).await?);
        }
        let reads: Vec<_> = names.iter().map(|name| self.read_schedule(name)).collect();
        let mut declared = try_join_all(reads).await?;
        declared.retain(|it| it.0.as_ref().is_some_and(|it| it.declaration.is_some()));
        if declared.is_empty() {
            return Ok(());
        }
        let (workers, now) = (self.registry.declaring_workers().await?, self.engine.now().await?);
        for stored in &declared {
            let Some(before) = &stored.0 else { continue };
            let after = before.clone().reconcile(&workers, now);
            if after != stored.0 {
                self.write_schedule(&before.name, stored, after.as_ref()).await?;
            }
        }
        Ok(())
    }

    /// Releases the names of an app that has no workers, and deletes the schedules that it has
    /// declared. Returns false if it had neither.
    #[boxed]
    pub async fn forget_app(&self, name: &str) -> Result<bool, RequestError> {
        let app =
            AppName::new(name).map_err(|it| RequestError::invalid("/name", it.to_string()))?;
        let mut existed = self.registry.forget_app(&app).await?;
        for name in self.names_with_prefix(&app).await? {
            existed |= retry_on_conflict(|| async {
                let stored = self.read_schedule(&name).await?;
                if stored.0.as_ref().and_then(Schedule::app) != Some(&app) {
                    return Ok::<_, EngineError>(Some(false));
                }
                Ok(self.write_schedule(&name, &stored, None).await?.then_some(true))
            })
            .await?;
        }
        Ok(existed)
    }

    /// Returns a schedule that code has just applied, as the newest connected build has it.
    pub(super) async fn declare(
        &self,
        mut schedule: Schedule,
        by: &Declarer,
        previous: Option<&Schedule>,
        now: Time,
    ) -> Result<Schedule, RequestError> {
        // A schedule that was paused stays so when its app gets a name.
        if let (None, Some(app)) = (previous, &by.app)
            && let (Some(unnamed), _) = self.read_schedule(schedule.spec.target.name()).await?
            && self.named_app(&unnamed).await?.as_ref() == Some(app)
        {
            schedule.set_paused(unnamed.paused, &calendar(&schedule)?, now);
        }
        let workers = self.registry.declaring_workers().await?;
        schedule.declare(by, previous.and_then(|it| it.declaration.as_ref()), &workers);
        Ok(schedule.reconcile(&workers, now).expect("it has not been withdrawn before now"))
    }

    /// Returns the schedule `APP.FUNCTION`, if `FUNCTION` would start the same function again.
    pub(super) async fn successor(
        &self,
        schedule: &Schedule,
    ) -> Result<Option<String>, EngineError> {
        let Some(app) = self.named_app(schedule).await? else { return Ok(None) };
        let name = Schedule::declared_name(Some(&app), &schedule.name);
        let (found, _) = self.read_schedule(&name).await?;
        Ok(found.filter(|it| it.app() == Some(&app)).map(|it| it.name))
    }

    /// If a schedule has the name of its function, returns the named app that would run it.
    async fn named_app(&self, schedule: &Schedule) -> Result<Option<AppName>, EngineError> {
        let target = &schedule.spec.target;
        if target.function() != Some(&schedule.name) {
            return Ok(None);
        }
        let owner = |announced: &dyn Announced| {
            let all = announced.definitions();
            let queue = target.plan["queue"].as_str();
            let queue = queue.or(all.route(&schedule.name).map(Queue::as_str));
            let queue = Queue::new(queue.unwrap_or(QUEUE_DEFAULT)).map_err(drop)?;
            Ok::<_, ()>(all.owner(&schedule.name, &queue).cloned())
        };
        Ok(self.registry.check(owner).await?.unwrap_or_default())
    }

    /// Lists the names that an app's declared schedules can have.
    async fn names_with_prefix(&self, app: &AppName) -> Result<Vec<String>, EngineError> {
        let prefix = (format!("{app}."), format!("{app}/")); // the character after `.`
        let range = IndexRange::of(IndexScope::Installation, NAMES).between(prefix);
        self.engine.read_members(vec![range], |name| Some(name.to_owned())).await
    }
}
