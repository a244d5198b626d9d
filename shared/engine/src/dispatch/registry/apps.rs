//! The named apps of the workers.

use async_recursion::async_recursion as boxed;
use standfast_domain::apps::NameConflict;
use standfast_domain::ids::{AppName, HandlerName, Queue, WorkerId};
use standfast_domain::schedule::DeclaringWorker;

use super::{WorkerInfo, WorkerRegistry};
use crate::commands::submission::Announced;
use crate::{EngineError, RequestError};

impl WorkerRegistry {
    /// Fails if a worker polls for a handler of another app. A poll does not name its app, so the
    /// handlers of a named one need an announcement.
    #[boxed]
    pub async fn require_own_handlers(
        &self,
        worker: &WorkerId,
        queues: &[Queue],
        handlers: &[HandlerName],
    ) -> Result<(), RequestError> {
        let check = |app: Option<AppName>| {
            self.check(move |announced: &dyn Announced| {
                let mut all = queues.iter().flat_map(|it| handlers.iter().map(move |h| (it, h)));
                all.try_for_each(|(queue, handler)| {
                    let owner = announced.definitions().owner(handler.as_str(), queue);
                    NameConflict::check(handler.as_str(), Some(queue), owner, app.as_ref())
                })
            })
        };
        let known = self.workers().await?.into_iter().find(|it| it.worker == *worker);
        if check(known.and_then(|it| it.process.app)).await?.is_ok() {
            return Ok(());
        }
        match self.read_announcement(worker).await?.0 {
            Some(announced) => Ok(check(announced.process.app).await??),
            None => Err(RequestError::NotReady(format!(
                "worker `{worker}` polls for handlers of a named app; announce it first"
            ))),
        }
    }

    /// Returns the online workers that announce their schedules.
    #[boxed]
    pub(crate) async fn declaring_workers(&self) -> Result<Vec<DeclaringWorker>, EngineError> {
        let (mut all, builds) = (Vec::new(), self.connected_builds().await?);
        for WorkerInfo { queues, handlers, process, .. } in self.load_workers().await? {
            let first_seen = match builds.record(&process.build) {
                Some(record) => record.first_seen,
                None => self.read_build(&process.build).await?.0.first_seen,
            };
            let (app, build) = (process.app, (first_seen, process.build));
            if let Some(schedules) = process.schedules {
                all.push(DeclaringWorker { app, build, queues, handlers, schedules });
            }
        }
        Ok(all)
    }

    /// Releases the names of an app that has no workers, and returns whether it had any.
    #[boxed]
    pub(crate) async fn forget_app(&self, app: &AppName) -> Result<bool, RequestError> {
        let workers = self.load_workers().await?;
        if let Some(it) = workers.iter().find(|it| it.process.app.as_ref() == Some(app)) {
            let message = format!("worker `{}` of app `{app}` is online; stop it first", it.worker);
            return Err(RequestError::NotApplicable(message));
        }
        Ok(self.forget_names(app).await?)
    }
}
