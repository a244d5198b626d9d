//! The handlers that workers have announced, and their definitions on each queue. They outlive
//! those workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use standfast_domain::apps::NameConflict;
use standfast_domain::commit::{CommitId, Scope};
use standfast_domain::ids::{AppName, Build, HandlerName, Queue, WorkerId};
use standfast_domain::plan::definition::{Definitions, HandlerDefinition};
use standfast_domain::plan::read::{QUEUE_DEFAULT, read_definition};
use standfast_domain::plan::sensitive::DeclaredNames;
use standfast_domain::plan::{FREE_HANDLERS, Fault};
use standfast_domain::state::ceiling::Ceiling;

use super::{CACHE_TTL, HANDLERS, WorkerRegistry};
use crate::commands::submission::{Announced, AnnouncedHandlers};
use crate::ports::{BATCH_MAX, LoadRequest};
use crate::{Engine, EngineError, RequestError, retry_on_conflict};

/// Holds a handler's queues in its record.
const QUEUES_FIELD: &str = "x-queues";

/// The options of a handler, in the form in which they are announced and stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Options {
    Function(Map<String, Value>),
    Step(Map<String, Value>),
}

impl Options {
    /// Parses them as the definition of the handler `name`.
    pub fn read(&self, name: &str) -> Result<HandlerDefinition, Vec<Fault>> {
        match self {
            Self::Function(options) => read_definition(name, true, options.clone()),
            Self::Step(options) => read_definition(name, false, options.clone()),
        }
    }

    /// Parses options that were validated before. `app` scopes the handler's default keys.
    fn read_in(&self, name: &str, app: Option<&AppName>) -> Option<Arc<HandlerDefinition>> {
        let (Self::Function(options) | Self::Step(options)) = self;
        let definition = self.read(name).ok()?;
        Some(Arc::new(match app {
            Some(app) => definition.in_app(app, options),
            None => definition,
        }))
    }

    fn is_conversation(&self) -> bool {
        matches!(self, Self::Function(options) if options.contains_key("conversation"))
    }
}

/// A handler with options.
#[derive(Clone, Debug)]
pub struct DefinedHandler {
    pub options: Options,
    pub definition: Arc<HandlerDefinition>,
}

/// A worker that defines its handlers.
#[derive(Clone, Debug)]
pub struct Definer {
    pub queues: Vec<Queue>,
    pub handlers: Vec<HandlerName>,
    pub defined: BTreeMap<String, DefinedHandler>,
    /// The ceiling of its token.
    pub ceiling: Arc<Ceiling>,
    pub build: Build,
    pub app: Option<AppName>,
}

/// The handlers of a worker whose default keys are scoped to its app.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KeyApps(BTreeMap<String, AppName>);

/// A handler on one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Served {
    queue: Queue,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    options: Option<Options>,
    /// Whether its worker's token also allowed the handler's first queue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_replace_first: bool,
    /// The build that has defined it.
    #[serde(default, skip_serializing_if = "Build::is_default")]
    build: Build,
    /// The named app that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    app: Option<AppName>,
    /// Whether the app has taken the handler over from unnamed workers. It keeps their keys, so
    /// that their open tasks still count for its singletons and limits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    keeps_keys: bool,
}

impl Served {
    fn key_app(&self) -> Option<&AppName> {
        self.app.as_ref().filter(|_| !self.keeps_keys)
    }
}

impl Definer {
    /// Returns the definitions that the worker presents with its claims.
    pub fn definitions(&self, key_apps: &KeyApps) -> Definitions {
        let options = self.defined.iter().map(|(name, handler)| (name, &handler.options));
        presented(&self.queues, options, key_apps).expect("they were validated")
    }

    /// Returns the app that owns a handler once this worker has defined it.
    fn app_of(&self, name: &str) -> Option<&AppName> {
        self.app.as_ref().filter(|_| !FREE_HANDLERS.contains(&name))
    }

    /// Fails if a handler belongs to another app.
    fn require_free(&self, name: &str, all: &[Served]) -> Result<(), NameConflict> {
        let is_conversation = self.defined.get(name).is_some_and(|it| it.options.is_conversation());
        let app = self.app.as_ref();
        for Served { queue, options, app: owner, .. } in all {
            if self.queues.contains(queue) {
                NameConflict::check(name, Some(queue), owner.as_ref(), app)?;
            }
            if is_conversation && app.is_some() && options.iter().any(Options::is_conversation) {
                NameConflict::check(name, None, owner.as_ref(), app)?;
            }
        }
        Ok(())
    }

    /// Returns true if its app has the keys of the unnamed workers. That is decided when the app
    /// first defines the handler, and for only one app.
    fn keeps_keys(&self, name: &str, all: &[Served]) -> bool {
        let Some(app) = self.app_of(name) else { return false };
        match all.iter().find(|it| it.app.as_ref() == Some(app)) {
            Some(own) => own.keeps_keys,
            None => {
                all.iter().any(|it| self.queues.contains(&it.queue))
                    && !all.iter().any(|it| it.keeps_keys)
            }
        }
    }

    fn may_serve(&self, queue: &Queue) -> bool {
        self.ceiling.queues.as_ref().is_none_or(|allowed| allowed.contains(queue))
    }

    /// Returns the queues of a handler after this worker has defined it on its own, except where
    /// it `keeps` the stored definition.
    fn update(
        &self,
        name: &str,
        mut all: Vec<Served>,
        keeps: impl Fn(&Served) -> bool,
    ) -> Vec<Served> {
        let handler = self.defined.get(name);
        let named = handler.and_then(|it| it.definition.queue()).filter(|it| self.may_serve(it));
        let served = |queue: &str| self.queues.iter().find(|it| it.as_str() == queue);
        let usual = named.or_else(|| served(self.app.as_ref()?.as_str()));
        let usual = usual.or(served(QUEUE_DEFAULT)).or(self.queues.first());
        let keeps_keys = self.keeps_keys(name, &all);
        for queue in usual.into_iter().chain(self.queues.iter().filter(|it| Some(*it) != usual)) {
            let may_serve_first =
                all.first().is_some_and(|it| it.queue != *queue && self.may_serve(&it.queue));
            let app = self.app_of(name).filter(|_| self.queues.contains(queue));
            let served = Served {
                queue: queue.clone(),
                options: handler.map(|it| it.options.clone()),
                may_replace_first: may_serve_first && Some(queue) == usual,
                build: self.build.clone(),
                app: app.cloned(),
                keeps_keys: keeps_keys && app.is_some(),
            };
            match all.iter_mut().find(|it| it.queue == *queue) {
                // The worker names this queue without serving it, so its own workers know better.
                Some(_) if !self.queues.contains(queue) => {}
                Some(known) if keeps(known) => {
                    (known.app, known.keeps_keys) = (served.app, served.keeps_keys);
                }
                Some(known) => *known = served,
                None => all.push(served),
            }
        }
        all
    }
}

fn field(handler: &str) -> String {
    format!("function/{handler}")
}

pub(super) fn worker_field(worker: &str) -> String {
    format!("worker-definitions/{worker}")
}

fn encode(all: &[Served]) -> Vec<u8> {
    serde_json::json!({ QUEUES_FIELD: all }).to_string().into_bytes()
}

/// Decodes a handler's record. One stored without queues belongs to the queue that it names.
fn decode(bytes: &[u8]) -> Option<Vec<Served>> {
    let mut record: Map<String, Value> = serde_json::from_slice(bytes).ok()?;
    if let Some(all) = record.remove(QUEUES_FIELD) {
        return serde_json::from_value(all).ok();
    }
    let queue = Queue::new(record.get("queue").and_then(Value::as_str).unwrap_or(QUEUE_DEFAULT));
    if let Some(schema) = record.remove("x-parameters") {
        record.insert("parameters".to_owned(), schema);
    }
    let options = match record.remove("function") {
        Some(_) => Options::Step(record),
        None => Options::Function(record),
    };
    Some(vec![Served {
        queue: queue.ok()?,
        options: Some(options),
        may_replace_first: false,
        build: Build::default(),
        app: None,
        keeps_keys: false,
    }])
}

impl Engine {
    /// Returns the names that definitions declare sensitive. Those that another process has
    /// received may be missing for seconds.
    pub(crate) async fn declared_names(&self) -> Result<Arc<DeclaredNames>, EngineError> {
        let (cache, now) = (&self.core().sensitive, self.clock().monotonic());
        let cached = cache.declared().clone();
        if let Some((_, names)) = cached.filter(|(at, _)| now.saturating_sub(*at) < CACHE_TTL) {
            return Ok(names);
        }
        let announced = WorkerRegistry::new(self.clone()).load_handlers().await?;
        let names = Arc::new(DeclaredNames::of(announced.definitions()));
        *cache.declared() = Some((now, names.clone()));
        Ok(names)
    }
}

impl WorkerRegistry {
    /// Returns the JSON Schema of the input of the function that a start names, if it has one.
    pub(crate) async fn parameters(&self, start: &Value) -> Result<Option<Value>, EngineError> {
        let read = |announced: &dyn Announced| match start["function"].as_str() {
            Some(name) if !announced.has_handler(name) => Err(()),
            _ => {
                Ok(standfast_domain::arguments::parameters(start, announced.definitions()).cloned())
            }
        };
        Ok(self.check(read).await?.unwrap_or_default())
    }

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
        Ok(check(&*self.load_handlers().await?))
    }

    #[boxed]
    async fn load_handlers(&self) -> Result<Arc<AnnouncedHandlers>, EngineError> {
        let names = self.engine.installation_members(HANDLERS).await?;
        let mut definitions = Definitions::cumulative();
        for (name, (mut all, _)) in names.iter().zip(self.read_served(&names).await?) {
            self.put_default_first(name, &mut all).await?;
            for served in all {
                let options = served.options.as_ref();
                let definition = options.and_then(|it| it.read_in(name, served.key_app()));
                definitions.add_owned(name, served.queue, definition, served.app);
            }
        }
        let (names, definitions) = (names.into_iter().collect(), Arc::new(definitions));
        let known = Arc::new(AnnouncedHandlers { names, definitions });
        self.store_cached(&self.handlers, known.clone());
        Ok(known)
    }

    /// Chooses the queue of starts that name none. It is the first that had the handler, unless the
    /// handler has moved: no worker serves it there, and one that may serve it there has defined
    /// it elsewhere. It never moves out of a named app.
    async fn put_default_first(&self, name: &str, all: &mut [Served]) -> Result<(), EngineError> {
        let may_replace =
            |it: &Served| it.may_replace_first && (all[0].app.is_none() || it.app == all[0].app);
        let Some(latest) = all.iter().rposition(may_replace) else { return Ok(()) };
        let (workers, handler) = (self.workers().await?, HandlerName::new(name).ok());
        let is_served = |index: &usize| {
            let queue = &all[*index].queue;
            workers.iter().any(|it| handler.as_ref().is_some_and(|name| it.serves(queue, name)))
        };
        let mut candidates = (0..=latest).filter(|at| *at == 0 || may_replace(&all[*at]));
        let chosen = candidates.find(is_served).unwrap_or(latest);
        all.swap(0, chosen);
        Ok(())
    }

    /// Stores a worker's definitions for its queues. On each, the newest connected build wins, and
    /// within a build the worker that connected last. Fails if a name belongs to another app.
    pub async fn define(&self, definer: &Definer) -> Result<KeyApps, RequestError> {
        self.store_definitions(definer, false).await
    }

    /// Replaces the definitions of other builds that are older or have left.
    pub async fn redefine(&self, definer: &Definer) -> Result<(), RequestError> {
        self.store_definitions(definer, true).await.map(drop)
    }

    #[boxed]
    async fn store_definitions(
        &self,
        definer: &Definer,
        keeps_own: bool,
    ) -> Result<KeyApps, RequestError> {
        let own = (self.register_build(&definer.build).await?.first_seen, &definer.build);
        let names = BTreeSet::from_iter(definer.handlers.iter().map(ToString::to_string));
        let names = Vec::from_iter(names);
        // One commit, so that a refused worker takes none of its names.
        retry_on_conflict(|| async {
            let (mut commit, mut has_changed) =
                (self.engine.new_commit(Scope::Installation), false);
            let (stored, mut key_apps) = (self.read_served(&names).await?, KeyApps::default());
            let connected = match stored.iter().flat_map(|it| &it.0).all(|it| it.build == *own.1) {
                true => Arc::default(),
                false => self.load_builds().await?,
            };
            let is_newer = |build: &Build| {
                connected.record(build).is_some_and(|it| (it.first_seen, build) > own)
            };
            for (name, (before, version)) in names.iter().zip(stored) {
                definer.require_free(name, &before)?;
                let app = definer.app_of(name).filter(|_| !definer.keeps_keys(name, &before));
                key_apps.0.extend(app.map(|app| (name.clone(), app.clone())));
                let handler = HandlerName::new(name).expect("it was one before");
                let after = definer.update(name, before.clone(), |known| {
                    (keeps_own && known.build == definer.build)
                        || connected.on(&known.queue, &handler).any(is_newer)
                });
                if after != before {
                    commit = commit.guard(field(name), version).put(field(name), encode(&after));
                    has_changed = true;
                }
            }
            if has_changed && !self.engine.commit_raw(commit).await? {
                return Ok(None);
            }
            if has_changed {
                self.forget_handlers();
            }
            Ok(Some(key_apps))
        })
        .await
    }

    /// Releases all names of an app, and returns whether it had any.
    pub(super) async fn forget_names(&self, app: &AppName) -> Result<bool, EngineError> {
        let mut had_names = false;
        for name in self.engine.installation_members(HANDLERS).await? {
            had_names |= retry_on_conflict(|| async {
                let stored = self.read_served(std::slice::from_ref(&name)).await?;
                let (mut all, version) = stored.into_iter().next().unwrap_or_default();
                if all.extract_if(.., |it| it.app.as_ref() == Some(app)).count() == 0 {
                    return Ok::<_, EngineError>(Some(false));
                }
                let commit = self.engine.new_commit(Scope::Installation);
                let commit = commit.guard(field(&name), version).put(field(&name), encode(&all));
                Ok(self.engine.commit_raw(commit).await?.then_some(true))
            })
            .await?;
        }
        self.forget_handlers();
        Ok(had_names)
    }

    /// Invalidates the cached handlers after a change by this process.
    fn forget_handlers(&self) {
        *self.handlers.lock().unwrap_or_else(PoisonError::into_inner) = None;
        *self.engine.core().sensitive.declared() = None;
    }

    async fn read_served(
        &self,
        handlers: &[String],
    ) -> Result<Vec<(Vec<Served>, Option<CommitId>)>, EngineError> {
        let mut all = Vec::with_capacity(handlers.len());
        for names in handlers.chunks(BATCH_MAX) {
            let fields = names.iter().map(|name| field(name)).collect();
            let load = LoadRequest { scope: Scope::Installation, fields };
            let (_, records) = self.engine.store().load(&[load]).await?;
            all.extend(records.into_iter().flatten().map(|stored| {
                let served = stored.as_ref().and_then(|stored| decode(&stored.bytes));
                (served.unwrap_or_default(), stored.map(|stored| stored.version))
            }));
        }
        Ok(all)
    }

    /// Stores the definitions of an announced worker that polls, because its claims do not contain
    /// them. They are removed with its announcement.
    #[boxed]
    pub async fn store_presented(
        &self,
        worker: &WorkerId,
        definer: &Definer,
        key_apps: &KeyApps,
    ) -> Result<(), EngineError> {
        let options = definer.defined.iter().map(|(name, handler)| (name, &handler.options));
        let bytes = serde_json::to_vec(&(&definer.queues, BTreeMap::from_iter(options), key_apps));
        let (field, bytes) = (worker_field(worker.as_str()), bytes.expect("plain data"));
        let [stored] = self.engine.load_stored(Scope::Installation, [field.clone()]).await?;
        if stored.is_none_or(|stored| stored.bytes != bytes) {
            self.engine
                .commit_raw(self.engine.new_commit(Scope::Installation).put(field, bytes))
                .await?;
            *self.presented.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        Ok(())
    }

    /// Returns the definitions that a polling worker has announced. If it has no announcement,
    /// those of the queues apply.
    #[boxed]
    pub async fn presented(&self, worker: &WorkerId) -> Result<Arc<Definitions>, EngineError> {
        let cache = self.cached(&self.presented).unwrap_or_else(|| {
            let empty = super::PresentedCache::default();
            self.store_cached(&self.presented, empty.clone());
            empty
        });
        let known = || cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(definitions) = known().get(worker) {
            return Ok(definitions.clone());
        }
        let field = worker_field(worker.as_str());
        let [stored] = self.engine.load_stored(Scope::Installation, [field]).await?;
        let definitions = match stored.and_then(|stored| decode_presented(&stored.bytes)) {
            Some(own) => Arc::new(own),
            None => match self.cached(&self.handlers) {
                Some(all) => all.definitions.clone(),
                None => self.load_handlers().await?.definitions.clone(),
            },
        };
        known().insert(worker.clone(), definitions.clone());
        Ok(definitions)
    }
}

fn decode_presented(bytes: &[u8]) -> Option<Definitions> {
    let (queues, handlers, key_apps): (Vec<Queue>, BTreeMap<String, Options>, KeyApps) =
        serde_json::from_slice(bytes).ok()?;
    presented(&queues, handlers.iter(), &key_apps)
}

fn presented<'h>(
    queues: &[Queue],
    handlers: impl Iterator<Item = (&'h String, &'h Options)>,
    key_apps: &KeyApps,
) -> Option<Definitions> {
    let mut all = Definitions::default();
    for (name, options) in handlers {
        let definition = options.read_in(name, key_apps.0.get(name))?;
        queues.iter().for_each(|queue| all.add(name, queue.clone(), Some(definition.clone())));
    }
    Some(all)
}
