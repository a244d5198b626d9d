//! Who may ask for what.
//!
//! A route learns who asks by one of two extractors, each of which demands a right: `Authorized`
//! for what the installation as a whole allows, and `AuthorizedTask` for one task, which it loads
//! with its people. There is no other way to a task's records, so that no route can forget to ask.
//! `VisibleTask` gives the task's name alone, to look for what is wrong with its records.

use std::marker::PhantomData;
use std::ops::Deref;

use axum::extract::FromRequestParts;
use axum::http::request::Parts as Head;
use standfast_domain::ids::{HandlerName, Principal, Queue, TaskId};
use standfast_domain::rules::permissions::{Permission, TaskPrincipals};
use standfast_domain::state::record::Meta;
use standfast_engine::installation::tokens::{Credential, Identity};
use standfast_protocol::problem::{Fault, ProblemKind};

use crate::Api;
use crate::middleware::extract::PathParams;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::{self, TaskRecords};

/// How callers are known.
#[derive(Clone, Debug)]
pub enum AuthMode {
    /// One token that the process made itself: the embedded mode, where whoever can read the
    /// endpoint's file is the person, and may act for another.
    Fixed {
        /// SHA-256 of the token, in hex.
        token_sha256: String,
        /// Whom it names.
        identity: Identity,
    },
    /// The installation's tokens.
    Tokens {
        /// As long as no token was ever made, requests without one act as the local person.
        /// For listeners on loopback addresses alone.
        open_if_none: bool,
    },
}

/// The rights that routes name, as types.
pub(crate) mod required {
    use standfast_domain::rules::permissions::Permission;

    /// A right that a route needs.
    pub(crate) trait RequiredPermission: Send {
        const RIGHT: Permission;
    }

    macro_rules! need {
        ($($right:ident),*) => {
            $(
                #[derive(Debug)]
                pub(crate) struct $right;

                impl RequiredPermission for $right {
                    const RIGHT: Permission = Permission::$right;
                }
            )*
        };
    }

    need!(View, HandOver, Operate, Stop, Submit, List, Work, Administer, Repair);
}

/// Who asks.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub identity: Identity,
    /// The token by which; none for an api of one's own.
    pub credential: Option<Credential>,
}

impl Caller {
    pub fn principal(&self) -> &Principal {
        &self.identity.principal
    }

    pub fn is_admin(&self) -> bool {
        self.identity.is_admin()
    }

    /// Gives the caller as it is now: its token may have been revoked, or have expired, while
    /// its request waited.
    pub async fn refresh(&self, api: &Api) -> Result<Self, ApiError> {
        let over = || ApiError::new(ProblemKind::Unauthorized, "the token is no longer valid");
        match (&self.credential, &api.settings().access) {
            (Some(credential), _) => {
                let found = api.tokens().refresh(credential).await?.ok_or_else(over)?;
                Ok(Self { identity: found.identity.clone(), credential: Some(found) })
            }
            (None, AuthMode::Tokens { .. }) if api.tokens().any_issued().await? => Err(over()),
            (None, AuthMode::Tokens { .. } | AuthMode::Fixed { .. }) => Ok(self.clone()),
        }
    }

    /// True if the caller may see a task.
    pub fn may_see(&self, meta: &Meta) -> bool {
        self.identity.has_task_permission(Permission::View, &TaskPrincipals::of(&meta.owner, meta))
    }

    /// Demands a right of the installation.
    pub fn require(&self, right: Permission) -> Result<(), ApiError> {
        if self.identity.has_permission(right) {
            return Ok(());
        }
        let roles: Vec<String> = right.roles().iter().map(|role| format!("`{role}`")).collect();
        let detail =
            format!("missing permission `{right}`: use a token with the role {}", or(&roles));
        Err(ApiError::forbidden(right, detail))
    }

    /// Demands a right on a task that the caller may see.
    pub fn require_on_task(&self, right: Permission, base: &TaskRecords) -> Result<(), ApiError> {
        let people = TaskPrincipals::of(&base.meta.owner, &base.meta);
        if self.identity.has_task_permission(right, &people) {
            return Ok(());
        }
        let parts: Vec<String> =
            right.task_roles().iter().map(|part| part.as_str().to_owned()).collect();
        let names: Vec<String> =
            people.allowed_principals(right).into_iter().map(Principal::to_string).collect();
        let (parts, names) = (or(&parts), names.join(", "));
        let detail = format!(
            "missing permission `{right}` on the task, which is granted to: {parts} ({names})"
        );
        Err(ApiError::forbidden(right, format!("{detail}, or an admin")).with_task(&base.task))
    }

    /// Demands that a worker's queues and handlers are within its ceiling; all faults at once.
    pub fn require_within_ceiling(
        &self,
        queues: &[(String, &Queue)],
        handlers: &[(String, &HandlerName)],
    ) -> Result<(), ApiError> {
        let ceiling = &self.identity.ceiling;
        let mut errors = Vec::new();
        let mut beyond = |pointer: &String, what: &str, name: &str| {
            let message = format!("your token does not allow {what} `{name}`");
            errors.push(Fault { pointer: pointer.clone(), message });
        };
        for (pointer, queue) in queues {
            if ceiling.queues.as_ref().is_some_and(|allowed| !allowed.contains(queue)) {
                beyond(pointer, "queue", queue.as_str());
            }
        }
        for (pointer, handler) in handlers {
            if ceiling.handlers.as_ref().is_some_and(|allowed| !allowed.contains(handler)) {
                beyond(pointer, "handler", handler.as_str());
            }
        }
        if errors.is_empty() {
            return Ok(());
        }
        let each = errors.iter().map(|fault| format!("{}: {}", fault.pointer, fault.message));
        let detail = each.collect::<Vec<_>>().join("; ");
        Err(ApiError::forbidden(Permission::Work, detail).with_errors(errors))
    }
}

fn or(words: &[String]) -> String {
    words.join(" or ")
}

/// Who asks, whatever its token allows. For the few routes whose right depends on the request.
pub(crate) struct Authenticated(pub Caller);

impl FromRequestParts<Api> for Authenticated {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, _: &Api) -> Result<Self, ApiError> {
        let caller = head.extensions.get::<Caller>().cloned();
        caller
            .map(Self)
            .ok_or_else(|| ApiError::internal(&"the route has no authentication middleware"))
    }
}

/// Who asks, and has the right `R` in the installation.
pub(crate) struct Authorized<R> {
    caller: Caller,
    right: PhantomData<fn() -> R>,
}

impl<R> Deref for Authorized<R> {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl<R: required::RequiredPermission> Authorized<R> {
    /// Demands the right again, of a request that has waited.
    pub async fn recheck(&mut self, api: &Api) -> Result<(), ApiError> {
        self.caller = self.caller.refresh(api).await?;
        self.caller.require(R::RIGHT)
    }
}

impl<R: required::RequiredPermission> FromRequestParts<Api> for Authorized<R> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let Authenticated(mut caller) = Authenticated::from_request_parts(head, api).await?;
        caller.require(R::RIGHT)?;
        // A step never runs under its approver's principal, and the local user is both.
        let is_local = caller.credential.is_none() && *caller.principal() == Principal::local();
        if is_local && R::RIGHT == Permission::Work {
            caller.identity.principal = Principal::new("worker:local").expect("a valid principal");
        }
        Ok(Self { caller, right: PhantomData })
    }
}

/// The task of the path, and who asks and has the right `R` on it. To those who may not see it
/// the task does not exist.
pub(crate) struct AuthorizedTask<R> {
    pub records: TaskRecords,
    pub caller: Caller,
    right: PhantomData<fn() -> R>,
}

impl<R: required::RequiredPermission> FromRequestParts<Api> for AuthorizedTask<R> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let Authenticated(caller) = Authenticated::from_request_parts(head, api).await?;
        let task = PathParams::from_request_parts(head, api).await?.task()?;
        Self::find(api, caller, task).await
    }
}

impl<R: required::RequiredPermission> AuthorizedTask<R> {
    /// Loads a task for a caller.
    pub async fn find(api: &Api, caller: Caller, task: TaskId) -> Result<Self, ApiError> {
        Self::authorize(caller, &task, task_records::find_task(api, &task).await?)
    }

    /// Authorises a caller for a task whose records were read already.
    pub fn authorize(
        caller: Caller,
        task: &TaskId,
        records: Option<TaskRecords>,
    ) -> Result<Self, ApiError> {
        let base =
            records.ok_or_else(|| ApiError::not_found(format!("failed to find task {task}")))?;
        if !caller.may_see(&base.meta) {
            return Err(missing(task));
        }
        caller.require_on_task(R::RIGHT, &base)?;
        Ok(Self { records: base, caller, right: PhantomData })
    }
}

/// The task of the path, be it that its records are damaged, for who may see it. That follows from
/// what was submitted and from who owns it now; an admin sees every task.
pub(crate) struct VisibleTask(pub TaskId);

impl FromRequestParts<Api> for VisibleTask {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let Authenticated(caller) = Authenticated::from_request_parts(head, api).await?;
        let task = PathParams::from_request_parts(head, api).await?.task()?;
        let is_visible = caller.is_admin()
            || task_records::find_meta(api, &task).await?.is_some_and(|meta| caller.may_see(&meta));
        is_visible.then(|| Self(task.clone())).ok_or_else(|| missing(&task))
    }
}

/// Says whether a request that goes on for long may do so: its token still holds, and its task
/// is still to be seen. A caller learns of neither but by the end of the connection.
pub(crate) async fn can_still_see(
    api: &Api,
    caller: &Caller,
    task: &TaskId,
) -> Result<bool, ApiError> {
    match require_still_visible(api, caller, task).await {
        Ok(()) => Ok(true),
        Err(fail) if fail.is(ProblemKind::Unauthorized) || fail.is(ProblemKind::NotFound) => {
            Ok(false)
        }
        Err(fail) => Err(fail),
    }
}

/// Demands, before a request that has waited is answered, what it began with: a token that
/// holds, and a task that its caller may see. One that was removed has ended.
pub(crate) async fn require_still_visible(
    api: &Api,
    caller: &Caller,
    task: &TaskId,
) -> Result<(), ApiError> {
    let caller = caller.refresh(api).await?;
    match task_records::find_task(api, task).await? {
        Some(base) if !caller.may_see(&base.meta) => Err(missing(task)),
        Some(_) | None => Ok(()),
    }
}

fn missing(task: &TaskId) -> ApiError {
    let fail = ApiError::not_found(format!("failed to find task {task}"));
    fail.with_missing_permission(Permission::View).with_task(task)
}
