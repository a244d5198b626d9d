//! Registers and lists workers.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::{Map, Value};
use standfast_domain::ids::{
    AppName, Build, HandlerName, NameError, Principal, Queue, WorkerId, check_name,
};
use standfast_domain::plan::FREE_HANDLERS;
use standfast_domain::plan::definition::HandlerSet;
use standfast_engine::dispatch::registry::{
    ANNOUNCEMENT_TTL, DefinedHandler, Definer, KeyApps, Options, WorkerAnnouncement, WorkerInfo,
    WorkerLoad, WorkerProcess,
};
use standfast_engine::queries::step_status::online_workers;
use standfast_protocol::claims::AnnounceResponse;
use standfast_protocol::limits::{ANNOUNCED_MAX, REQUEST_BYTES_MAX};
use standfast_protocol::paths;
use standfast_protocol::problem::{Fault, ProblemKind};
use standfast_protocol::schedules::DeleteResponse;
use standfast_protocol::workers::{Announcement, WorkerList, WorkerView};

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::views::text::line;

/// The longest DNS name.
const HOST_CHARS_MAX: usize = 253;

/// Lists the workers that are online.
#[utoipa::path(get, path = paths::WORKERS, tag = "workers",
    responses((status = 200, body = WorkerList, description = "The workers")))]
pub(crate) async fn list(
    State(api): State<Api>,
    _: Authorized<required::List>,
) -> Result<Json<WorkerList>, ApiError> {
    let mut workers: Vec<WorkerView> =
        online_workers(api.live_registry()).await?.into_iter().map(view).collect();
    workers.sort_by(|one, other| one.worker.cmp(&other.worker));
    Ok(Json(WorkerList { workers }))
}

fn view(info: WorkerInfo) -> WorkerView {
    WorkerView {
        worker: info.worker.to_string(),
        principal: info.principal.map(|principal| principal.to_string()),
        queues: info.queues.iter().map(ToString::to_string).collect(),
        unsubscribed: info.unsubscribed.iter().map(ToString::to_string).collect(),
        handlers: info.handlers.iter().map(ToString::to_string).collect(),
        running: info.load.map(|load| load.running),
        concurrency: info.load.map(|load| load.concurrency),
        host: info.process.host,
        pid: info.process.pid,
        build: (!info.process.build.is_default()).then(|| info.process.build.to_string()),
        app: info.process.app.map(|app| app.to_string()),
    }
}

/// Releases the names of an app that has no workers, and deletes its declared schedules.
#[utoipa::path(delete, path = paths::APP, tag = "workers",
    params(("name" = String, Path, description = "The app's name")),
    responses((status = 200, body = DeleteResponse, description = "The app does not exist")))]
pub(crate) async fn forget_app(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    path: PathParams,
) -> Result<Json<DeleteResponse>, ApiError> {
    let mut response = DeleteResponse::default();
    response.deleted = api.automation().forget_app(path.name()).await?;
    Ok(Json(response))
}

/// Announces or withdraws a worker. Its ID belongs to the caller until the announcement expires.
#[utoipa::path(post, path = paths::WORKERS, tag = "claims", request_body = Announcement,
    responses(
        (status = 200, body = AnnounceResponse, description = "The announcement was stored"),
    ))]
pub(crate) async fn announce(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AnnounceResponse>, ApiError> {
    let request: Announcement = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let (leaving, running) = (request.leaving, request.running.unwrap_or_default());
    let load = request.concurrency.map(|concurrency| WorkerLoad { concurrency, running });
    let mut registration = Registration::read(&caller, request)?;
    if leaving {
        let by = (!caller.is_admin()).then_some(caller.principal());
        if !api.registry().withdraw(&registration.worker, by).await? {
            return Err(registration.id_in_use());
        }
        let _ = api.left_workers.send(registration.worker); // it may have no open poll here
    } else {
        registration.process.receives_referrals = api.dispatcher().is_polling(&registration.worker);
        let key_apps = registration.define_functions(&api).await?;
        registration.announce(&api, load).await?;
        let Registration { worker, definer, .. } = &registration;
        api.registry().store_presented(worker, definer, &key_apps).await?;
        registration.reconcile_schedules(&api).await?;
    }
    Ok(Json(AnnounceResponse {
        principal: caller.principal().to_string(),
        again_ms: ANNOUNCEMENT_TTL.0 / 3,
        websocket: true,
    }))
}

/// A validated announcement.
pub(crate) struct Registration {
    pub worker: WorkerId,
    pub queues: Vec<Queue>,
    pub handlers: Vec<HandlerName>,
    pub process: WorkerProcess,
    definer: Definer,
    principal: Principal,
}

impl Registration {
    pub fn read(caller: &Caller, request: Announcement) -> Result<Self, ApiError> {
        let mut names = NameValidator::default();
        let worker = names.one("/worker", WorkerId::new(request.worker));
        let queues = names.all("/queues", request.queues.into_iter().map(Queue::new));
        let handlers = request.handlers.into_iter().map(|handler| HandlerName::new(handler.name));
        let handlers = names.all("/handlers", handlers);
        let build = names.build(request.build);
        let app = request.app.and_then(|app| names.one("/app", AppName::new(app)));
        let schedules = request.schedules.map(|all| {
            names.all("/schedules", all.into_iter().map(|name| check_name(&name).map(|()| name)))
        });
        let Some(worker) = worker else { return Err(names.into_fail()) };
        let (functions, mut steps) = (request.functions, request.steps);
        // A handler's definition carries its app, so each of a named app needs one.
        for name in handlers.iter().filter(|_| app.is_some()) {
            if !functions.contains_key(name.as_str()) && !FREE_HANDLERS.contains(&name.as_str()) {
                steps.entry(name.to_string()).or_default();
            }
        }
        let defined = read_definitions(functions, steps, &handlers, &mut names.0);
        names.check()?;
        let host = request.host.map(|host| line(&host, HOST_CHARS_MAX));
        let pid = request.pid;
        let process = WorkerProcess { host, pid, build, app, schedules, ..Default::default() };
        let (principal, ceiling) = (caller.principal().clone(), caller.identity.ceiling.clone());
        let definer = Definer {
            queues: queues.clone(),
            handlers: handlers.clone(),
            defined,
            ceiling,
            build: process.build.clone(),
            app: process.app.clone(),
        };
        let registration = Self { worker, queues, handlers, process, definer, principal };
        registration.require_within_ceiling(caller)?;
        Ok(registration)
    }

    pub fn require_within_ceiling(&self, caller: &Caller) -> Result<(), ApiError> {
        for (name, handler) in &self.definer.defined {
            let owner = handler.definition.owner();
            if let Some(owner) = owner.filter(|owner| !caller.identity.can_hand_over_to(owner)) {
                let detail = format!("your ceiling does not allow `{owner}` as owner of `{name}`");
                return Err(ApiError::new(ProblemKind::Forbidden, detail));
            }
        }
        let queues = placed("/queues", &self.queues);
        caller.require_within_ceiling(&queues, &placed("/handlers", &self.handlers))
    }

    pub async fn announce(&self, api: &Api, load: Option<WorkerLoad>) -> Result<(), ApiError> {
        let Self { worker, queues, handlers, process, principal, .. } = self;
        let unsubscribed = &[];
        let announcement =
            WorkerAnnouncement { worker, principal, queues, unsubscribed, handlers, load, process };
        api.registry().announce(announcement).await?.then_some(()).ok_or_else(|| self.id_in_use())
    }

    pub async fn define_functions(&self, api: &Api) -> Result<KeyApps, ApiError> {
        Ok(api.registry().define(&self.definer).await?)
    }

    /// Restores the worker's definitions if a newer build has left, or an older one has raced it.
    pub async fn redefine_functions(&self, api: &Api) -> Result<(), ApiError> {
        Ok(api.registry().redefine(&self.definer).await?)
    }

    /// Updates the declared schedules of an announced worker's app.
    pub async fn reconcile_schedules(&self, api: &Api) -> Result<(), ApiError> {
        match self.process.schedules {
            Some(_) => Ok(api.automation().reconcile_schedules(&self.definer).await?),
            None => Ok(()),
        }
    }

    /// Returns what the worker presents with its claims.
    pub fn handler_set(&self, key_apps: &KeyApps) -> HandlerSet {
        let names = HandlerSet::from_iter(self.handlers.iter().cloned());
        let build = self.process.build.clone();
        names.with_definitions(Arc::new(self.definer.definitions(key_apps))).with_build(build)
    }

    fn id_in_use(&self) -> ApiError {
        let detail = format!("worker `{}` is registered to another principal", self.worker);
        ApiError::new(ProblemKind::Forbidden, detail)
    }
}

/// Parses the options that a worker announces for its handlers.
fn read_definitions(
    functions: BTreeMap<String, Map<String, Value>>,
    steps: BTreeMap<String, Map<String, Value>>,
    handlers: &[HandlerName],
    errors: &mut Vec<Fault>,
) -> BTreeMap<String, DefinedHandler> {
    let functions =
        functions.into_iter().map(|(name, it)| ("functions", name, Options::Function(it)));
    let steps = steps.into_iter().map(|(name, it)| ("steps", name, Options::Step(it)));
    let mut all = BTreeMap::new();
    for (list, name, options) in functions.chain(steps) {
        let mut reject = |field: &str, message: &str| {
            let (pointer, message) = (format!("/{list}/{name}{field}"), message.to_owned());
            errors.push(Fault { pointer, message });
        };
        let is_duplicate = all.contains_key(&name);
        if !handlers.iter().any(|handler| handler.as_str() == name) {
            reject("", "must also be listed in `handlers`");
        } else if is_duplicate {
            reject("", "is also listed in `functions`");
        } else {
            match options.read(&name).map(Arc::new) {
                Ok(definition) => drop(all.insert(name, DefinedHandler { options, definition })),
                Err(found) => found.iter().for_each(|it| reject(&it.pointer, &it.message)),
            }
        }
    }
    all
}

/// Pairs each name with its JSON Pointer.
pub(crate) fn placed<'n, T>(pointer: &str, names: &'n [T]) -> Vec<(String, &'n T)> {
    let each = names.iter().enumerate();
    each.map(|(at, name)| (format!("{pointer}/{at}"), name)).collect()
}

/// Collects errors in the names of a request.
#[derive(Default)]
pub(crate) struct NameValidator(Vec<Fault>);

impl NameValidator {
    /// Takes one name.
    pub fn one<T>(&mut self, pointer: &str, name: Result<T, NameError>) -> Option<T> {
        match name {
            Ok(name) => Some(name),
            Err(fault) => {
                self.0.push(Fault { pointer: pointer.to_owned(), message: fault.to_string() });
                None
            }
        }
    }

    /// Takes a worker's optional build.
    pub fn build(&mut self, build: Option<String>) -> Build {
        build.and_then(|build| self.one("/build", Build::new(build))).unwrap_or_default()
    }

    /// Takes a list of names.
    pub fn all<T>(
        &mut self,
        pointer: &str,
        names: impl ExactSizeIterator<Item = Result<T, NameError>>,
    ) -> Vec<T> {
        if names.len() > ANNOUNCED_MAX {
            let message = format!("expected at most {ANNOUNCED_MAX}, found {}", names.len());
            self.0.push(Fault { pointer: pointer.to_owned(), message });
            return Vec::new();
        }
        let each = names.enumerate();
        each.filter_map(|(at, name)| self.one(&format!("{pointer}/{at}"), name)).collect()
    }

    /// Fails if any name was invalid.
    pub fn check(&self) -> Result<(), ApiError> {
        if self.0.is_empty() { Ok(()) } else { Err(Self(self.0.clone()).into_fail()) }
    }

    /// Returns the collected errors.
    pub fn into_fail(self) -> ApiError {
        let each = self.0.iter().map(|fault| format!("{}: {}", fault.pointer, fault.message));
        ApiError::invalid(each.collect::<Vec<_>>().join("; ")).with_errors(self.0)
    }
}
