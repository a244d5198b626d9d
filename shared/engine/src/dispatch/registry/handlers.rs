//! The handlers and functions that workers have announced. They outlive those workers.

use std::sync::{Arc, PoisonError};

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::ids::HandlerName;
use standfast_domain::plan::function::Functions;

use super::{HANDLERS, WorkerRegistry};
use crate::EngineError;
use crate::commands::submission::{Announced, AnnouncedHandlers};
use crate::ports::{BATCH_MAX, LoadRequest};

fn field(function: &str) -> String {
    format!("function/{function}")
}

impl WorkerRegistry {
    /// Runs a check against the announced handlers. It may pass on a cached list that is seconds
    /// old, but a failure is always rechecked against a fresh one.
    pub async fn check<T, F>(
        &self,
        check: impl Fn(&dyn Announced) -> Result<T, F>,
    ) -> Result<Result<T, F>, EngineError> {
        if let Some(known) = self.cached(&self.handlers)
            && let Ok(passed) = check(&*known)
        {
            return Ok(Ok(passed));
        }
        let names = self.engine.installation_members(HANDLERS).await?;
        let functions = self.read_functions(&names).await?;
        let known = Arc::new(AnnouncedHandlers { names: names.into_iter().collect(), functions });
        self.store_cached(&self.handlers, known.clone());
        Ok(check(&*known))
    }

    /// Records which of a worker's handlers are functions. The worker that connected last wins.
    #[boxed]
    pub async fn define_functions(
        &self,
        handlers: &[HandlerName],
        functions: &Functions,
    ) -> Result<(), EngineError> {
        let mut names: Vec<String> = handlers.iter().map(ToString::to_string).collect();
        let stored = self.read_functions(&names).await?;
        names.retain(|name| stored.get(name) != functions.get(name));
        for names in names.chunks(BATCH_MAX) {
            let mut commit = self.engine.new_commit(Scope::Installation);
            for name in names {
                commit = match functions.get(name) {
                    Some(options) => {
                        commit.put(field(name), serde_json::to_vec(options).expect("plain data"))
                    }
                    None => commit.remove(field(name)),
                };
            }
            self.engine.commit_raw(commit).await?;
            *self.handlers.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        Ok(())
    }

    async fn read_functions(&self, handlers: &[String]) -> Result<Functions, EngineError> {
        let mut functions = Functions::new();
        for names in handlers.chunks(BATCH_MAX) {
            let fields = names.iter().map(|name| field(name)).collect();
            let load = LoadRequest { scope: Scope::Installation, fields };
            let (_, records) = self.engine.store().load(&[load]).await?;
            let found = names.iter().zip(records.into_iter().flatten());
            functions.extend(found.filter_map(|(name, stored)| {
                Some((name.clone(), serde_json::from_slice(&stored?.bytes).ok()?))
            }));
        }
        Ok(functions)
    }
}
