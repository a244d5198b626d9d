//! The console's session cookie.
//!
//! It holds the token itself, so any API process can serve a session and revoking the token ends
//! it. Browsers share cookies between ports, so the cookie's name includes the port.
//!
//! It has no `Path`, so the browser limits it to the directory of the sign-in request: `/v1`, under
//! any path prefix of a proxy. Other applications on the same host never receive the token.

use axum::http::HeaderMap;
use axum::http::header::COOKIE;

/// Returns the token in the request's cookie.
pub(crate) fn token<'h>(headers: &'h HeaderMap, host: &str) -> Option<&'h str> {
    let name = name(host);
    let lines = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| key.trim() == name).map(|(_, secret)| secret.trim())
}

/// Writes the cookie; without a token, one that ends the session.
pub(crate) fn set(token: Option<&str>, host: &str, encrypted: bool) -> String {
    let (name, secret) = (name(host), token.unwrap_or_default());
    let secure = if encrypted { "; Secure" } else { "" };
    let end = if token.is_some() { "" } else { "; Max-Age=0" };
    format!("{name}={secret}; HttpOnly; SameSite=Strict{secure}{end}")
}

fn name(host: &str) -> String {
    match host.rsplit_once(':') {
        Some((_, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("standfast-{port}")
        }
        _ => "standfast".to_owned(),
    }
}
