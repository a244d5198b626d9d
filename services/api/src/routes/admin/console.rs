//! Serves the embedded build of `services/console`. The files hold no data and need no token.

use std::sync::LazyLock;

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use standfast_engine::installation::tokens::sha256_hex;
use tower_http::compression::CompressionLayer;

/// Addresses of pages; each is the same document, which reads the address.
const PAGES: [&str; 5] = ["/", "/inbox", "/submit", "/workers", "/tasks/{id}"];
/// Scripts and styles of its own, and no inline ones: text from tasks can never run.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src 'self' blob:; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

macro_rules! built {
    ($file:literal, $kind:literal) => {{
        const TEXT: &str = include_str!(concat!("../../../../console/dist/", $file));
        static TAG: LazyLock<String> = LazyLock::new(|| format!("W/\"{}\"", sha256_hex(TEXT)));
        get(async |headers: HeaderMap| respond(&headers, $kind, TEXT, &TAG))
    }};
}

/// Returns the console's routes.
pub(crate) fn router() -> Router {
    let page = || built!("index.html", "text/html; charset=utf-8");
    let pages = PAGES.iter().fold(Router::new(), |router, path| router.route(path, page()));
    pages
        .route("/console/index.js", built!("console/index.js", "text/javascript"))
        .route("/console/markdown.js", built!("console/markdown.js", "text/javascript"))
        .route("/console/yaml.js", built!("console/yaml.js", "text/javascript"))
        .route("/console/index.css", built!("console/index.css", "text/css"))
        .route("/console/icon.svg", built!("console/icon.svg", "image/svg+xml"))
        .layer(CompressionLayer::new())
}

fn respond(headers: &HeaderMap, kind: &'static str, text: &'static str, tag: &str) -> Response {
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
