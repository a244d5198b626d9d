//! Sends requests to the API, with authentication and retries.

mod endpoint;
mod responses;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, Response, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use standfast_protocol::headers::{JSON, PROTOCOL};
use standfast_protocol::version::PROTOCOL_VERSION;

pub(crate) use self::endpoint::trim_token;
use self::endpoint::{bearer, new_pool, parse_url};
pub(crate) use self::responses::{unexpected, unreachable_error};
use crate::backoff::Backoff;
use crate::error::{Error, is_transient_status};

/// How long a request is retried by default.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a request is retried if the URL may be wrong: enough for a proxy to reload.
const WRONG_URL_RETRY_TIMEOUT: Duration = Duration::from_secs(8);
/// The response timeout, in addition to the wait of a long poll.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest `Retry-After` that is honoured, in case the server's value is wrong.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// When a request may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryMode {
    /// After any transient error: the request is idempotent.
    Always,
    /// Only if the API cannot have processed it.
    IfNotAccepted,
    /// The caller decides.
    Never,
}

/// An API request.
#[derive(Clone, Debug)]
pub(crate) struct ApiRequest {
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Option<Bytes>,
    timeout: Option<Duration>,
    retry_mode: RetryMode,
}

impl ApiRequest {
    /// Adds a header, or fails if the value is invalid.
    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Result<Self, Error> {
        let value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| Error::Setup(format!("send `{name}`: control characters are invalid")))?;
        self.headers.insert(HeaderName::from_static(name), value);
        Ok(self)
    }

    /// Adds query parameters.
    pub(crate) fn query<K: AsRef<str>>(
        mut self,
        pairs: impl IntoIterator<Item = (K, String)>,
    ) -> Self {
        let mut pairs = pairs.into_iter().peekable();
        if pairs.peek().is_some() {
            self.url.query_pairs_mut().extend_pairs(pairs);
        }
        self
    }

    /// Sets a JSON body.
    pub(crate) fn json(self, body: &impl Serialize) -> Result<Self, Error> {
        let body = Bytes::from(serde_json::to_vec(body)?);
        Ok(self.body(JSON, body))
    }

    /// Sets a body of any type.
    pub(crate) fn body(mut self, media_type: &'static str, body: Bytes) -> Self {
        self.headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        self.body = Some(body);
        self
    }

    /// Sets when the request may be retried.
    pub(crate) fn retry_mode(mut self, repeat: RetryMode) -> Self {
        self.retry_mode = repeat;
        self
    }

    /// Sets the timeout for the whole response. Use `None` for streams.
    pub(crate) fn timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout;
        self
    }
}

/// Answers requests in place of the network. The test kit passes them to its server.
pub(crate) type Responder = Arc<dyn Fn(reqwest::Request) -> Result<Response, Error> + Send + Sync>;

/// An API's base URL, token and connection pool.
#[derive(Clone)]
pub(crate) struct HttpClient {
    base_url: Url,
    /// `None` for an empty token, which a local API may accept.
    token: Option<HeaderValue>,
    client: reqwest::Client,
    responder: Option<Responder>,
    retry_timeout: Duration,
    /// Added to every request.
    headers: Box<reqwest::header::HeaderMap>,
    /// Whether the API has ever responded to this client or a clone.
    reached_api: Arc<AtomicBool>,
}

/// Leaves out the token.
impl std::fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Http").field("base", &self.base_url.as_str()).finish_non_exhaustive()
    }
}

impl HttpClient {
    pub(crate) fn new(url: &str, token: &str) -> Result<Self, Error> {
        // `standfast check` must reach a worker that has the production URL in its code.
        let [check_url, check_token] =
            ["STANDFAST_CHECK_URL", "STANDFAST_CHECK_TOKEN"].map(|name| std::env::var(name).ok());
        let (url, token) = check_url.as_deref().zip(check_token.as_deref()).unwrap_or((url, token));
        let base_url = parse_url(url)?;
        Ok(Self {
            token: bearer(token)?,
            client: new_pool(&base_url)?,
            base_url,
            responder: None,
            retry_timeout: RETRY_TIMEOUT,
            headers: Default::default(),
            reached_api: Arc::default(),
        })
    }

    pub(crate) fn with_responder(responder: Responder) -> Result<Self, Error> {
        Ok(Self { responder: Some(responder), ..Self::new("http://localhost", "")? })
    }

    /// Clones the client with a new pool. A connection is driven by the runtime that opened it, so
    /// independent runtimes need separate pools.
    pub(crate) fn with_own_connections(&self) -> Result<Self, Error> {
        Ok(Self { client: new_pool(&self.base_url)?, ..self.clone() })
    }

    pub(crate) fn set_retry_timeout(&mut self, timeout: Duration) {
        self.retry_timeout = timeout;
    }

    pub(crate) fn set_header(&mut self, name: &'static str, text: &str) -> Result<(), Error> {
        let value = HeaderValue::from_bytes(text.as_bytes())
            .map_err(|_| Error::Setup(format!("send `{text}`: control characters are invalid")))?;
        self.headers.insert(name, value);
        Ok(())
    }

    pub(crate) fn retry_timeout(&self) -> Duration {
        self.retry_timeout
    }

    /// Starts building a request. The path may include a query.
    pub(crate) fn call(&self, method: Method, path: &str) -> ApiRequest {
        let mut url = self.base_url.clone();
        let (path, query) = path.split_once('?').map_or((path, None), |(p, q)| (p, Some(q)));
        url.set_path(&format!("{}{path}", self.base_url.path().trim_end_matches('/')));
        url.set_query(query);
        let repeat = if method == Method::GET { RetryMode::Always } else { RetryMode::Never };
        let timeout = Some(ANSWER_TIMEOUT);
        ApiRequest {
            method,
            url,
            headers: HeaderMap::new(),
            body: None,
            timeout,
            retry_mode: repeat,
        }
    }

    /// Sends a request, with retries, and returns the response before its body is read.
    pub(crate) async fn send(&self, call: ApiRequest) -> Result<Response, Error> {
        self.retry(call.retry_mode, || self.send_once(&call)).await
    }

    /// Sends a request, with retries, and returns its JSON body.
    pub(crate) async fn fetch<T: DeserializeOwned>(&self, call: ApiRequest) -> Result<T, Error> {
        let once = || async { self.read_json(self.send_once(&call).await?).await };
        self.retry(call.retry_mode, once).await
    }

    async fn retry<T, F>(&self, mode: RetryMode, once: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (mut retries, mut is_retry) = (Retries::new(self), false);
        loop {
            let error = match once().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // An earlier try may still be running.
            if !(may_repeat(mode, &error) || is_retry && error.is_in_progress()) {
                return Err(error);
            }
            retries.pause(error).await?;
            is_retry = true;
        }
    }

    #[boxed]
    async fn send_once(&self, call: &ApiRequest) -> Result<Response, Error> {
        let mut request = self.client.request(call.method.clone(), call.url.clone());
        request = request.headers(call.headers.clone()).header(PROTOCOL, PROTOCOL_VERSION);
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token.clone());
        }
        request = request.headers(*self.headers.clone());
        if let Some(body) = &call.body {
            request = request.body(body.clone());
        }
        if let Some(timeout) = call.timeout {
            request = request.timeout(timeout);
        }
        let failed = |source| self.connection_error(&call.url, source);
        let response = match &self.responder {
            Some(respond) => respond(request.build().map_err(failed)?)?,
            None => request.send().await.map_err(failed)?,
        };
        self.check_response(response).await
    }
}

/// The backoff and time limit of one operation's retries.
pub(crate) struct Retries<'a> {
    http: &'a HttpClient,
    began: Instant,
    backoff: Backoff,
}

impl<'a> Retries<'a> {
    pub(crate) fn new(http: &'a HttpClient) -> Self {
        Self { http, began: Instant::now(), backoff: Backoff::new() }
    }

    /// Waits until the next retry, or returns the error if there is no time for one.
    pub(crate) async fn pause(&mut self, error: Error) -> Result<(), Error> {
        let mut limit = self.http.retry_timeout;
        if self.http.may_be_wrong_url(&error) {
            limit = limit.min(WRONG_URL_RETRY_TIMEOUT);
        }
        let pause = self.backoff.next_pause(retry_after(&error));
        if self.began.elapsed() + pause > limit {
            return Err(error);
        }
        tracing::debug!(%error, pause_ms = pause.as_millis(), "retrying a request");
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

/// Returns the pause that the server asked for.
pub(crate) fn retry_after(error: &Error) -> Option<Duration> {
    match error {
        Error::Problem(problem) => {
            problem.retry_after_ms.map(|ms| Duration::from_millis(ms).min(RETRY_AFTER_MAX))
        }
        _ => None,
    }
}

fn may_repeat(repeat: RetryMode, error: &Error) -> bool {
    match (repeat, error) {
        (RetryMode::Always, Error::Problem(problem)) => is_transient_status(problem.status),
        (RetryMode::Always, Error::Unreachable { .. }) => true,
        (RetryMode::IfNotAccepted, Error::Problem(problem)) => problem.status == 429,
        (RetryMode::IfNotAccepted, Error::Unreachable { source, .. }) => source.is_connect(),
        (RetryMode::Always | RetryMode::IfNotAccepted | RetryMode::Never, _) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_cannot_be_used_are_refused() {
        for url in ["", "127.0.0.1:8080", "ftp://x", "http://u:p@x", "unix:/x"] {
            assert!(matches!(HttpClient::new(url, "t"), Err(Error::Setup(_))), "{url}");
        }
        assert!(matches!(HttpClient::new("http://x", "a\nb"), Err(Error::Setup(_))));
    }

    #[test]
    fn a_base_path_and_a_query_are_kept() {
        let http = HttpClient::new("http://x/base/", "t").unwrap();
        let call = http.call(Method::GET, "/v1/a%2Fb?x=1").query([("y", "ä&".to_owned())]);
        assert_eq!(call.url.as_str(), "http://x/base/v1/a%2Fb?x=1&y=%C3%A4%26");
        assert!(!format!("{http:?}").contains("Bearer"));
    }
}
