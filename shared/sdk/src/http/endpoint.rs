//! Validates the API's URL and token, and builds the connection pool.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::Url;
use reqwest::header::HeaderValue;

use crate::error::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Parses the API's URL. Errors omit it: it may contain a password, or be a misplaced token.
pub(super) fn parse_url(url: &str) -> Result<Url, Error> {
    let invalid = |why: &str| Error::Setup(format!("use the API's URL: {why}"));
    let parsed = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url = parsed.ok_or_else(|| {
        invalid("expected http:// or https:// and a host, such as http://127.0.0.1:8080")
    })?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(invalid("it contains a user name or password; pass a token instead"));
    }
    url.set_query(None);
    url.set_fragment(None);
    Ok(url)
}

/// Removes the line ending and byte order mark of a token that was read from a file.
pub(crate) fn trim_token(token: &str) -> &str {
    token.trim_start_matches('\u{feff}').trim()
}

/// Returns the `Authorization` header, or `None` for an empty token.
pub(super) fn bearer(token: &str) -> Result<Option<HeaderValue>, Error> {
    let token = trim_token(token);
    if token.is_empty() {
        return Ok(None);
    }
    let value = HeaderValue::from_str(&format!("Bearer {token}")).ok().filter(|_| token.is_ascii());
    let mut value = value.ok_or_else(|| {
        Error::Setup("use the token: expected one line of ASCII characters".to_owned())
    })?;
    value.set_sensitive(true);
    Ok(Some(value))
}

pub(super) fn new_pool(base: &Url) -> Result<reqwest::Client, Error> {
    let mut builder = standfast_http_client::http_client()
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .user_agent(concat!("standfast-sdk/", env!("CARGO_PKG_VERSION")));
    if is_local(base) {
        // A proxy cannot reach this address, and must not see the token.
        builder = builder.no_proxy();
    }
    builder.build().map_err(|error| Error::Setup(format!("create an HTTP client: {error}")))
}

fn is_local(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_end_matches('.');
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_local_address_bypasses_the_proxy() {
        let is_direct = |host| is_local(&parse_url(&format!("http://{host}:1")).unwrap());
        for host in ["LOCALHOST.", "a.localhost", "127.0.0.2", "0.0.0.0", "[::ffff:127.0.0.1]"] {
            assert!(is_direct(host), "{host}");
        }
        for host in ["localhost.example", "192.0.2.1", "[::2]"] {
            assert!(!is_direct(host), "{host}");
        }
    }

    #[test]
    fn errors_omit_secrets() {
        for url in ["secret", "ana:secret@host", "ftp://ana:secret@host", "http://a:secret@host"] {
            assert!(!parse_url(url).unwrap_err().to_string().contains("secret"), "{url}");
        }
        assert!(!bearer("secret\nmore").unwrap_err().to_string().contains("secret"));
        assert_eq!(bearer("\u{feff}secret\r\n").unwrap().unwrap(), "Bearer secret");
    }
}
