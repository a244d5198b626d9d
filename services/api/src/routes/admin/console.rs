//! Serves the embedded build of `services/console`. The files hold no data and need no token.
//!
//! A proxy may serve everything under a path prefix. Pages therefore refer to their files by
//! relative URLs, and the script derives the prefix from its own URL.

use std::sync::LazyLock;

use axum::Router;
use axum::body::Body;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use standfast_engine::installation::tokens::sha256_hex;
use tower_http::compression::CompressionLayer;

/// The paths of pages. All return the same document, whose script does the routing.
const PAGES: [&str; 6] = ["/", "/approve", "/inbox", "/submit", "/workers", "/tasks/{*page}"];
const DOCUMENT: &str = include_str!("../../../../console/dist/index.html");
/// Scripts and styles of its own, and no inline ones: text from tasks can never run.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src 'self' blob:; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

macro_rules! built {
    ($file:literal, $kind:literal) => {{
        const TEXT: &str = include_str!(concat!("../../../../console/dist/", $file));
        static TAG: LazyLock<String> = LazyLock::new(|| format!("W/\"{}\"", sha256_hex(TEXT)));
        get(async |headers: HeaderMap| respond(&headers, $kind, TEXT.into(), &TAG))
    }};
}

/// Returns the console's routes.
pub(crate) fn router() -> Router {
    let pages = PAGES.iter().fold(Router::new(), |router, path| router.route(path, get(page)));
    pages
        .route("/console/index.js", built!("console/index.js", "text/javascript"))
        .route("/console/approve.js", built!("console/approve.js", "text/javascript"))
        .route("/console/layout.js", built!("console/layout.js", "text/javascript"))
        .route("/console/markdown.js", built!("console/markdown.js", "text/javascript"))
        .route("/console/yaml.js", built!("console/yaml.js", "text/javascript"))
        .route("/console/index.css", built!("console/index.css", "text/css"))
        .route("/console/icon.svg", built!("console/icon.svg", "image/svg+xml"))
        .layer(CompressionLayer::new())
}

async fn page(uri: Uri, headers: HeaderMap) -> Response {
    let root = "../".repeat(uri.path().matches('/').count().saturating_sub(1));
    let text = DOCUMENT.replace("\"/console/", &format!("\"{root}console/"));
    let tag = format!("W/\"{}\"", sha256_hex(&text));
    respond(&headers, "text/html; charset=utf-8", text.into(), &tag)
}

fn respond(headers: &HeaderMap, kind: &'static str, text: Body, tag: &str) -> Response {
    let known = headers.get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let about = [
        (CONTENT_TYPE, kind),
        (ETAG, tag),
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    match known {
        true => (StatusCode::NOT_MODIFIED, about).into_response(),
        false => (about, text).into_response(),
    }
}
