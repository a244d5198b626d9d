//! Reads responses, and distinguishes the API's from those of a proxy or another server.
//!
//! Until the API has responded once, a redirect, a login page or a bad certificate is a
//! configuration error. After that the configuration is known to work, so it is an outage.

use std::sync::atomic::Ordering;

use reqwest::header::{LOCATION, RETRY_AFTER};
use reqwest::{Response, StatusCode, Url};
use serde::de::DeserializeOwned;
use standfast_protocol::headers::PROTOCOL;
use standfast_protocol::problem::{Problem, ProblemKind, TYPE_PREFIX};
use standfast_protocol::version::{PROTOCOL_VERSION, UNVERSIONED};

use super::HttpClient;
use crate::error::{Error, root_cause};

/// The problem type of a response that did not come from the API.
const FOREIGN: &str = "about:blank";

impl HttpClient {
    fn has_reached_api(&self) -> bool {
        self.reached_api.load(Ordering::Relaxed)
    }

    /// Returns a successful response of the API, and converts any other to an error.
    pub(super) async fn check_response(&self, response: Response) -> Result<Response, Error> {
        let is_versioned = response.headers().contains_key(PROTOCOL);
        self.reached_api.fetch_or(is_versioned, Ordering::Relaxed);
        let status = response.status();
        if !status.is_success() && status != StatusCode::SWITCHING_PROTOCOLS {
            return Err(self.read_problem(response).await);
        }
        if is_versioned { Ok(response) } else { Err(self.unversioned(response.url())) }
    }

    /// Returns the error for a success that an older server sent, or a proxy's maintenance page.
    fn unversioned(&self, url: &Url) -> Error {
        let detail = format!(
            "the server is older than this SDK (protocol {UNVERSIONED}, not {PROTOCOL_VERSION}); \
             upgrade the server first, or check that {url} is a Standfast API"
        );
        match self.has_reached_api() {
            true => Error::unavailable(detail),
            false => Error::Problem(Box::new(Problem::new(ProblemKind::ProtocolMismatch, detail))),
        }
    }

    /// Returns whether an error could mean either a wrong URL or a proxy without a backend.
    pub(crate) fn may_be_wrong_url(&self, error: &Error) -> bool {
        let Error::Problem(problem) = error else { return false };
        !self.has_reached_api() && problem.title == StatusCode::NOT_FOUND.to_string()
    }

    /// Reads a response's JSON body.
    pub(crate) async fn read_json<T: DeserializeOwned>(
        &self,
        response: Response,
    ) -> Result<T, Error> {
        let url = response.url().clone();
        let bytes = response.bytes().await.map_err(|source| unreachable_error(&url, source))?;
        serde_json::from_slice(&bytes).map_err(|error| unexpected(&url, error.to_string()))
    }

    /// Returns the error for a request that got no response.
    pub(super) fn connection_error(&self, url: &Url, source: reqwest::Error) -> Error {
        let cause = standfast_http_client::configuration_error(&source).or_else(|| {
            let is_not_http = root_cause(&source).starts_with("invalid HTTP version");
            is_not_http.then(|| "the response is not HTTP; check the scheme and port".to_owned())
        });
        match cause.filter(|_| !self.has_reached_api()) {
            Some(cause) => Error::Setup(format!("reach {url}: {cause}")),
            None => unreachable_error(url, source),
        }
    }

    /// Converts an unsuccessful response to an error.
    async fn read_problem(&self, response: Response) -> Error {
        let (url, status) = (response.url().clone(), response.status());
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let seconds = header(RETRY_AFTER).and_then(|text| text.parse::<u64>().ok());
        let location = header(LOCATION).and_then(|location| url.join(location).ok());
        let mut problem = match response.json::<Problem>().await {
            Ok(problem) if problem.kind.starts_with(TYPE_PREFIX) => problem,
            Ok(_) | Err(_) => self.foreign_problem(&url, status, location),
        };
        problem.retry_after_ms =
            problem.retry_after_ms.or(seconds.map(|seconds| seconds.saturating_mul(1_000)));
        Error::Problem(Box::new(problem))
    }

    fn foreign_problem(&self, url: &Url, status: StatusCode, location: Option<Url>) -> Problem {
        let detail = match location {
            // The query of a login page may contain secrets.
            Some(to) => format!(
                "{url} redirects to {}{}; use the API's final URL",
                to.origin().ascii_serialization(),
                to.path()
            ),
            None => format!("{url} responded with {status}, but not from a Standfast API"),
        };
        let is_outage = match status.as_u16() {
            404 | 408 => true,
            // These mean the same whichever server sends them.
            409 | 413 | 414 | 429 | 431 | 500.. => false,
            _ => self.has_reached_api(),
        };
        let unavailable = Problem::new(ProblemKind::Unavailable, detail);
        Problem {
            kind: FOREIGN.to_owned(),
            title: status.to_string(),
            status: if is_outage { unavailable.status } else { status.as_u16() },
            ..unavailable
        }
    }
}

pub(crate) fn unexpected(url: &Url, why: impl Into<String>) -> Error {
    Error::Unexpected { url: url.to_string(), why: why.into() }
}

pub(crate) fn unreachable_error(url: &Url, source: reqwest::Error) -> Error {
    Error::Unreachable { url: url.to_string(), source: source.without_url() }
}
