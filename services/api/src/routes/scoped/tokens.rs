//! Creates scoped tokens and approval links.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::flow::check_key;
use standfast_domain::ids::check_name;
use standfast_domain::plan::read::read_duration;
use standfast_domain::rules::permissions::scoped::{Capability, ScopedGrant, TokenScope};
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_engine::installation::tokens::SCOPED_PREFIX;
use standfast_engine::mailboxes::queries::ConversationRef;
use standfast_engine::queries::approval_requests::step_approval_request;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::scoped::{ScopedToken, ScopedTokenRequest};

use crate::Api;
use crate::middleware::auth::{Authorized, AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;

/// A token repeats its request, and has to fit into the headers that proxies accept.
const REQUEST_BYTES_MAX: usize = 4 * 1024;

/// Creates a token for one task tree, conversation or request. It is signed, and is not stored.
#[utoipa::path(post, path = paths::SCOPED_TOKENS, tag = "scope", request_body = ScopedTokenRequest,
    responses((status = 200, body = ScopedToken, description = "The token")))]
pub(crate) async fn create(
    State(api): State<Api>,
    caller: Authorized<required::Delegate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ScopedToken>, ApiError> {
    let request: ScopedTokenRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let can = capabilities(&request)?;
    let scope = match (&request.task, &request.conversation) {
        (Some(task), None) => task_scope(&api, &caller, task, &request, &can).await?,
        (None, Some(name)) => conversation_scope(&caller, name, &request, &can)?,
        _ => return Err(bad_parameter("/task", "expected either `task` or `conversation`")),
    };
    let (default, longest) = scope.lifetimes();
    let lifetime = request.expires.as_ref().map_or(Ok(default), read_duration);
    let lifetime = lifetime.map_err(|why| bad_parameter("/expires", why))?;
    if lifetime > longest {
        return Err(bad_parameter("/expires", format!("expected at most {longest}")));
    }
    let grant = ScopedGrant {
        issuer: caller.principal().account().person(),
        token: caller.creator().token,
        delegation: caller.identity.delegation(),
        expires_at: api.engine().now().await?.after(lifetime),
        scope,
        can,
    };
    let mut view = ScopedToken::default();
    view.token = api.tokens().sign(SCOPED_PREFIX, &grant).await?;
    view.expires_at = grant.expires_at.rfc3339();
    // Browsers do not send a fragment, so the token appears in no access log.
    view.path = request.step.map(|_| format!("/approve#{}", view.token));
    view.url = view.path.as_ref().and_then(|path| api.settings().web.url_of(path));
    Ok(Json(view))
}

fn capabilities(request: &ScopedTokenRequest) -> Result<BTreeSet<Capability>, ApiError> {
    let (known, default) = match request.step {
        Some(_) => (&[Capability::Answer, Capability::Modify][..], 1),
        None => (&Capability::ALL[..], 2),
    };
    let parse = |name: &String| {
        known.iter().copied().find(|it| it.as_str() == name).ok_or_else(|| {
            let names = Vec::from_iter(known.iter().map(|it| it.as_str())).join(", ");
            bad_parameter("/can", format!("expected any of {names}, found `{name}`"))
        })
    };
    let mut can: BTreeSet<_> = match &request.can {
        Some(names) => names.iter().map(parse).collect::<Result<_, _>>()?,
        None => known[..default].iter().copied().collect(),
    };
    can.extend(can.contains(&Capability::Modify).then_some(Capability::Answer));
    Ok(can)
}

async fn task_scope(
    api: &Api,
    caller: &Caller,
    task: &str,
    request: &ScopedTokenRequest,
    can: &BTreeSet<Capability>,
) -> Result<TokenScope, ApiError> {
    if request.key.is_some() || request.owner.is_some() || request.options.is_some() {
        return Err(bad_parameter("/task", "`key`, `owner` and `options` need a `conversation`"));
    }
    let task = extract::task_id(task)?;
    let found = AuthorizedTask::<required::View>::find(api, caller.clone(), task).await?.records;
    if let Some(step) = &request.step {
        let step = extract::step_id(step)?;
        let holder = Identity { has_link: true, ..caller.identity.clone() };
        let open = step_approval_request(api.engine(), &holder, &found, &step).await?;
        if !open.awaits(api.engine(), &holder).await? {
            let who = "an approver who has yet to answer; set `user`, and the user's `groups`";
            return Err(ApiError::new(ProblemKind::Forbidden, format!("a link needs {who}")));
        }
        let id = open.id();
        let (task, step) = (open.records.task, open.definition.plan.id);
        return Ok(TokenScope::Request { task, step, id });
    }
    if can.contains(&Capability::Stop) {
        caller.require_on_task(Permission::Stop, &found)?;
    }
    let signals = BTreeSet::from_iter(request.signals.iter().flatten().cloned());
    Ok(TokenScope::Task { at: found.header.created_at, task: found.task, signals })
}

fn conversation_scope(
    caller: &Caller,
    name: &str,
    request: &ScopedTokenRequest,
    can: &BTreeSet<Capability>,
) -> Result<TokenScope, ApiError> {
    if request.step.is_some() || request.signals.is_some() {
        return Err(bad_parameter("/conversation", "`step` and `signals` need a `task`"));
    }
    let (key, owner) = (request.key.clone().unwrap_or_default(), request.owner.clone());
    check_name(name).map_err(|error| bad_parameter("/conversation", error.0))?;
    check_key(&key).map_err(|why| bad_parameter("/key", why))?;
    caller.require(if can.contains(&Capability::Send) {
        Permission::Submit
    } else {
        Permission::List
    })?;
    ConversationRef::new(&caller.identity, name, &key, owner.as_deref())?;
    let options = request.options.clone().unwrap_or_default();
    if options.contains_key("encoding") {
        let why = "a worker must not trust type markers in a browser's messages";
        return Err(bad_parameter("/options/encoding", why));
    }
    Ok(TokenScope::Conversation { name: name.to_owned(), key, owner, options })
}
