//! The framing of requests and responses: a line of JSON, and then the body.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, BufRead, Read, Write};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use standfast_engine::{EngineError, RequestError};
use standfast_protocol::headers::{JSON, PROBLEM_JSON, PROTOCOL};
use standfast_protocol::problem::{Problem, ProblemKind};
use standfast_protocol::version::PROTOCOL_VERSION;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Request {
    pub namespace: String,
    pub method: String,
    /// Includes the query.
    pub path: String,
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    #[serde(default)]
    pub length: u64,
    #[serde(skip)]
    pub body: Bytes,
}

impl Request {
    /// Returns `None` at the end of the input, even in the middle of a killed kit's message.
    pub fn read(input: &mut impl BufRead) -> io::Result<Option<Self>> {
        let (mut line, mut body) = (String::new(), Vec::new());
        input.read_line(&mut line)?;
        if !line.ends_with('\n') {
            return Ok(None);
        }
        let request: Self = serde_json::from_str(&line)?;
        let length = input.take(request.length).read_to_end(&mut body)?;
        Ok((length as u64 == request.length).then(|| Self { body: body.into(), ..request }))
    }

    pub fn route(&self) -> (&str, &str) {
        (&self.method, &self.path)
    }

    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_slice(&self.body).map_err(Failure::invalid)
    }
}

pub(crate) struct Response {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    pub body: Bytes,
}

impl Response {
    pub fn empty() -> Self {
        let headers = BTreeMap::from([(PROTOCOL.to_owned(), PROTOCOL_VERSION.to_string())]);
        Self { status: 204, headers, body: Bytes::new() }
    }

    pub fn json(body: &impl Serialize) -> Self {
        Self::with_body(200, JSON, body)
    }

    fn with_body(status: u16, media_type: &str, body: &impl Serialize) -> Self {
        let mut headers = Self::empty().headers;
        headers.insert(CONTENT_TYPE.to_string(), media_type.to_owned());
        Self { status, headers, body: json!(body).to_string().into() }
    }

    pub fn write(&self, output: &mut impl Write) -> io::Result<()> {
        let head =
            json!({ "status": self.status, "headers": self.headers, "length": self.body.len() });
        output.write_all(&[head.to_string().as_bytes(), b"\n", &self.body].concat())?;
        output.flush()
    }
}

/// Why a request to one of the test server's own routes failed.
pub(crate) struct Failure {
    kind: ProblemKind,
    detail: String,
}

impl Failure {
    pub fn new(kind: ProblemKind, detail: impl Display) -> Self {
        Self { kind, detail: detail.to_string() }
    }

    pub fn invalid(detail: impl Display) -> Self {
        Self::new(ProblemKind::InvalidRequest, detail)
    }

    pub fn internal(detail: impl Display) -> Self {
        Self::new(ProblemKind::Internal, detail)
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        Self::invalid(error)
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let RequestError::Invalid(faults) = error else { return Self::invalid(error) };
        let each = faults.iter().map(|fault| format!("{}: {}", fault.pointer, fault.message));
        Self::invalid(Vec::from_iter(each).join("; "))
    }
}

impl From<Failure> for Response {
    fn from(Failure { kind, detail }: Failure) -> Self {
        let problem = Problem::new(kind, detail);
        Self::with_body(problem.status, PROBLEM_JSON, &problem)
    }
}
