//! Extractors that authorise requests.
//!
//! `Authorized` requires an installation-wide permission. `AuthorizedTask` loads a task and
//! requires a permission on it, so a route cannot forget the check. `VisibleTask` yields only the
//! ID, for tasks whose records may be damaged.

use std::marker::PhantomData;
use std::ops::Deref;

use axum::extract::FromRequestParts;
use axum::http::request::Parts as Head;
use standfast_domain::ids::{HandlerName, Principal, Queue, TaskId};
use standfast_domain::rules::permissions::Permission;
use standfast_domain::schedule::Creator;
use standfast_domain::state::record::Meta;
use standfast_engine::RequestError;
use standfast_engine::installation::tokens::{Credential, Identity, sha256_hex};
use standfast_engine::queries::access::{may_see, require_on_task, require_visible};
use standfast_engine::queries::records::{TaskRecords, find_meta, find_task};
use standfast_protocol::problem::{Fault, ProblemKind};
use subtle::ConstantTimeEq;

use crate::Api;
use crate::middleware::extract::PathParams;
use crate::middleware::problems::ApiError;

/// Which tokens are accepted. No mode admits a caller without one.
#[derive(Clone, Debug)]
pub enum AuthMode {
    /// The installation's stored tokens.
    Tokens,
    /// Only the token of the data directory's owner.
    Owner(OwnerToken),
    /// Both.
    OwnerOrTokens(OwnerToken),
}

impl AuthMode {
    pub(crate) fn owner(&self) -> Option<&OwnerToken> {
        match self {
            Self::Tokens => None,
            Self::Owner(token) | Self::OwnerOrTokens(token) => Some(token),
        }
    }
}

/// The token that an embedded server generates when it starts. Its holder is the local user, and
/// may act as any principal.
#[derive(Clone, Debug)]
pub struct OwnerToken {
    sha256: String,
}

impl OwnerToken {
    /// Keeps only the secret's digest.
    pub fn new(secret: &str) -> Self {
        Self { sha256: sha256_hex(secret) }
    }

    pub(crate) fn matches(&self, secret: &str) -> bool {
        sha256_hex(secret).as_bytes().ct_eq(self.sha256.as_bytes()).into()
    }
}

/// The rights that routes name, as types.
pub(crate) mod required {
    use standfast_domain::rules::permissions::Permission;

    /// A permission that a route requires.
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

    need!(View, HandOver, Operate, Stop, Submit, List, Work, Administer, Repair, Delegate);
}

/// The authenticated caller.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub identity: Identity,
    /// The caller's stored token. `None` for the [`OwnerToken`].
    pub credential: Option<Credential>,
}

impl Caller {
    pub fn principal(&self) -> &Principal {
        &self.identity.principal
    }

    /// Names the caller as the creator of a schedule or trigger.
    pub fn creator(&self) -> Creator {
        let token = self.credential.as_ref().map(|credential| credential.token.clone());
        Creator { principal: self.principal().clone(), token }
    }

    pub fn is_admin(&self) -> bool {
        self.identity.is_admin()
    }

    /// Revalidates the token, which may have expired or been revoked during a wait.
    pub async fn refresh(&self, api: &Api) -> Result<Self, ApiError> {
        let Some(credential) = &self.credential else { return Ok(self.clone()) };
        let over = || ApiError::new(ProblemKind::Unauthorized, "the token is no longer valid");
        let found = api.tokens().refresh(credential).await?.ok_or_else(over)?;
        let identity = found.identity.clone().delegated(&self.identity.delegation())?;
        Ok(Self { identity, credential: Some(found) })
    }

    /// True if the caller may see a task.
    pub fn may_see(&self, meta: &Meta) -> bool {
        may_see(&self.identity, meta)
    }

    /// Requires an installation-wide permission.
    pub fn require(&self, right: Permission) -> Result<(), ApiError> {
        if self.identity.has_permission(right) {
            return Ok(());
        }
        let roles: Vec<String> = right.roles().iter().map(|role| format!("`{role}`")).collect();
        let detail = format!(
            "missing permission `{right}`: use a token with the role {}",
            roles.join(" or ")
        );
        Err(ApiError::forbidden(right, detail))
    }

    /// Requires a permission on a task that the caller may see.
    pub fn require_on_task(&self, right: Permission, base: &TaskRecords) -> Result<(), ApiError> {
        Ok(require_on_task(&self.identity, right, base)?)
    }

    /// Requires a worker's queues and handlers to be within its token's ceiling.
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

/// Any authenticated caller, for routes whose permission depends on the request.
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

/// A caller with the installation-wide permission `R`.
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
    /// Checks the permission again after a wait.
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

/// An admin, or a back end that acts in a tenant.
pub(crate) struct Purger(pub Caller);

impl FromRequestParts<Api> for Purger {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let Authenticated(caller) = Authenticated::from_request_parts(head, api).await?;
        caller.require(caller.identity.purge_permission())?;
        Ok(Self(caller))
    }
}

/// The task in the path, and a caller with permission `R` on it. A hidden task returns 404.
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
        let base = require_visible(&caller.identity, &task, find_task(api.engine(), &task).await?)?;
        caller.require_on_task(R::RIGHT, &base)?;
        Ok(Self { records: base, caller, right: PhantomData })
    }
}

/// Like [`AuthorizedTask`], for the latest generation if the task has continued as new.
pub(crate) struct AuthorizedJob<R>(pub AuthorizedTask<R>);

impl<R: required::RequiredPermission> FromRequestParts<Api> for AuthorizedJob<R> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let Authenticated(caller) = Authenticated::from_request_parts(head, api).await?;
        let task = PathParams::from_request_parts(head, api).await?.task()?;
        let mut found = find_task(api.engine(), &task).await?;
        if let Some(earlier) = found.as_ref().filter(|it| it.header.lineage().chain.is_some()) {
            let (latest, _) = api.engine().latest_generation(&task, &earlier.header).await?;
            found = find_task(api.engine(), &latest).await?;
        }
        let records = require_visible(&caller.identity, &task, found)?;
        caller.require_on_task(R::RIGHT, &records)?;
        Ok(Self(AuthorizedTask { records, caller, right: PhantomData }))
    }
}

/// The ID of a task that the caller may see, even if its records are damaged.
pub(crate) struct VisibleTask(pub TaskId);

impl FromRequestParts<Api> for VisibleTask {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let Authenticated(caller) = Authenticated::from_request_parts(head, api).await?;
        let task = PathParams::from_request_parts(head, api).await?.task()?;
        let is_visible = caller.is_admin()
            || find_meta(api.engine(), &task).await?.is_some_and(|meta| caller.may_see(&meta));
        is_visible.then(|| Self(task.clone())).ok_or_else(|| missing(&task))
    }
}

/// Returns whether the caller's token is still valid and the task still visible.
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

/// Repeats the access check after a wait. A task that was removed counts as finished.
pub(crate) async fn require_still_visible(
    api: &Api,
    caller: &Caller,
    task: &TaskId,
) -> Result<(), ApiError> {
    let caller = caller.refresh(api).await?;
    match find_task(api.engine(), task).await? {
        Some(base) if !caller.may_see(&base.meta) => Err(missing(task)),
        Some(_) | None => Ok(()),
    }
}

fn missing(task: &TaskId) -> ApiError {
    RequestError::Hidden(task.clone()).into()
}
