//! Authenticates the holders of scoped tokens, and lets allowed origins call their routes.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, ORIGIN, RETRY_AFTER};
use axum::http::request::Parts as Head;
use axum::http::{HeaderName, Method};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::rules::permissions::scoped::{Capability, ScopedGrant};
use standfast_engine::installation::tokens::{SCOPED_PREFIX, TokenStatus};
use standfast_engine::scoped::ScopedCaller;
use standfast_protocol::headers::{LAST_EVENT_ID, PROTOCOL};
use standfast_protocol::problem::ProblemKind;
use tower_http::cors::{AllowOrigin, CorsLayer};

use crate::Api;
use crate::middleware::guard::{bearer, check_origin, host};
use crate::middleware::problems::ApiError;

/// How long a browser may cache a preflight response.
const PREFLIGHT_TTL: Duration = Duration::from_secs(600);

/// A request with a valid scoped token. A route gets its caller only by naming a capability.
pub(crate) struct Scoped(ScopedCaller);

impl Scoped {
    /// Requires any one of the capabilities.
    pub fn require(self, any: &[Capability]) -> Result<ScopedCaller, ApiError> {
        if any.iter().any(|it| self.0.grant.can.contains(it)) {
            return Ok(self.0);
        }
        let detail = format!("the token was created without `{}` in `can`", any[0].as_str());
        Err(ApiError::new(ProblemKind::Forbidden, detail))
    }
}

impl FromRequestParts<Api> for Scoped {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let allowed = &api.settings().web.allowed_origins;
        if head.headers.get(ORIGIN).is_some_and(|own| allowed.iter().all(|it| it != own))
            // A proxy on the page's own origin may have replaced `Host`.
            && head.headers.get("sec-fetch-site").is_none_or(|it| it != "same-origin")
            && check_origin(&head.headers, host(head)?).is_err()
        {
            let detail = "this origin is not allowed; start the server with `--allow-origin`";
            return Err(ApiError::new(ProblemKind::Forbidden, detail));
        }
        let token = bearer(&head.headers)?.unwrap_or_default();
        let Some(grant) = api.tokens().open(SCOPED_PREFIX, token).await? else {
            let detail = "send a scoped token as `Authorization: Bearer TOKEN`";
            return Err(ApiError::new(ProblemKind::Unauthorized, detail));
        };
        Ok(Self(ScopedCaller { identity: identity(api, &grant).await?, grant }))
    }
}

/// Returns the holder's current identity. Fails once the token, or its issuer's, is invalid.
pub(crate) async fn identity(api: &Api, grant: &ScopedGrant) -> Result<Identity, ApiError> {
    let issuer = match &grant.token {
        _ if grant.expires_at <= api.engine().now().await? => None,
        Some(id) => match api.tokens().status_by_id(id).await? {
            TokenStatus::Valid(found) => Some(found.identity),
            TokenStatus::Expired | TokenStatus::Unknown => None,
        },
        None => {
            let has_owner = api.settings().access.owner().is_some();
            let is_valid = has_owner || api.tokens().honours_local_grants().await?;
            is_valid.then(|| Identity { principal: grant.issuer.clone(), ..Identity::local() })
        }
    };
    let detail = "the token has expired, or its issuer's access has ended; request a new one";
    let expired = || ApiError::new(ProblemKind::Unauthorized, detail);
    issuer.and_then(|it| grant.identity(it)).ok_or_else(expired)
}

pub(crate) fn cors(api: &Api) -> CorsLayer {
    let origins = api.settings().web.allowed_origins.iter().filter_map(|it| it.parse().ok());
    let [last_event_id, protocol] = [LAST_EVENT_ID, PROTOCOL].map(HeaderName::from_static);
    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::POST])
        .allow_headers([AUTHORIZATION, CONTENT_TYPE, last_event_id, protocol.clone()])
        .expose_headers([RETRY_AFTER, protocol])
        .max_age(PREFLIGHT_TTL)
}
