//! The `standfast test-server` process, as `docs/reference/test-server.md` describes it.
//!
//! Requests block their thread. The server never waits, so each takes about as long as a function
//! call, and a test's paused Tokio clock cannot move during one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use standfast_protocol::headers::PROTOCOL;
use standfast_protocol::problem::Problem;
use standfast_protocol::version::PROTOCOL_VERSION;

use crate::{Error, lock};

/// The length of a claim. The worker measures it in real time, which a debugger can stretch.
const CLAIM_MS: u64 = 3_600_000;

/// The running servers by command. Each exits when this process does, which closes its input.
static SERVERS: Mutex<BTreeMap<PathBuf, Server>> = Mutex::new(BTreeMap::new());

pub(super) struct Request {
    pub method: String,
    pub path: String,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

#[derive(Deserialize)]
pub(super) struct Response {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    length: usize,
    #[serde(skip)]
    pub body: Vec<u8>,
}

impl Request {
    pub fn from_http(request: &reqwest::Request) -> Self {
        let (url, body) = (request.url(), request.body().and_then(reqwest::Body::as_bytes));
        let headers = request.headers().iter().map(|(name, value)| {
            (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        });
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        Self {
            method: request.method().to_string(),
            path: format!("{}{query}", url.path()),
            headers: headers.collect(),
            body: body.unwrap_or_default().to_vec(),
        }
    }
}

impl Response {
    pub fn ok(body: &impl Serialize) -> Result<Self, Error> {
        let body = serde_json::to_vec(body)?;
        Ok(Self { status: 200, headers: version_header(), length: body.len(), body })
    }

    pub fn into_http(self) -> Result<reqwest::Response, Error> {
        let head = http::Response::builder().status(self.status);
        let head = self.headers.iter().fold(head, |head, (name, value)| head.header(name, value));
        let invalid = |error| Error::Setup(format!("read a response of the test server: {error}"));
        head.body(self.body).map(Into::into).map_err(invalid)
    }
}

fn version_header() -> BTreeMap<String, String> {
    BTreeMap::from([(PROTOCOL.to_owned(), PROTOCOL_VERSION.to_string())])
}

/// An installation in the server's memory, with its own clock. Dropping it frees it.
pub(super) struct Namespace {
    binary: PathBuf,
    name: String,
}

impl Namespace {
    pub fn open(binary: &Path, now_ms: u64) -> Result<Self, Error> {
        let namespace = Self { binary: binary.to_owned(), name: uuid::Uuid::new_v4().to_string() };
        let options = json!({ "now_ms": now_ms, "claim_ms": CLAIM_MS });
        namespace.call::<()>("PUT", "/test", Some(options)).map(|()| namespace)
    }

    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call("GET", path, None)
    }

    pub fn post<T: DeserializeOwned>(&self, path: &str, body: Value) -> Result<T, Error> {
        self.call("POST", path, Some(body))
    }

    fn call<T>(&self, method: &str, path: &str, body: Option<Value>) -> Result<T, Error>
    where
        T: DeserializeOwned,
    {
        let (method, path) = (method.to_owned(), path.to_owned());
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let response = self.send(&Request { method, path, headers: version_header(), body })?;
        match response.status {
            204 => Ok(serde_json::from_value(Value::Null)?),
            200..300 => Ok(serde_json::from_slice(&response.body)?),
            _ => Err(Error::Problem(serde_json::from_slice::<Problem>(&response.body)?.into())),
        }
    }

    pub fn send(&self, request: &Request) -> Result<Response, Error> {
        let mut servers = lock(&SERVERS);
        let response = match servers.entry(self.binary.clone()) {
            Entry::Occupied(running) => Ok(running.into_mut()),
            Entry::Vacant(none) => Server::start(&self.binary).map(|server| none.insert(server)),
        };
        let response = response.and_then(|server| server.exchange(&self.name, request));
        response.map_err(|error| {
            servers.remove(&self.binary);
            Error::Setup(format!(
                "use `{} test-server`: {error}; install the `standfast` command of this SDK's \
                 release, or set STANDFAST_BINARY to its path",
                self.binary.display()
            ))
        })
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if lock(&SERVERS).contains_key(&self.binary) {
            let _ = self.call::<()>("DELETE", "/test", None);
        }
    }
}

struct Server {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Server {
    fn start(binary: &Path) -> io::Result<Self> {
        let mut command = Command::new(binary);
        command.arg("test-server").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (input, output) = pipes.expect("both were piped");
        Ok(Self { process, input, output: BufReader::new(output) })
    }

    fn exchange(&mut self, namespace: &str, request: &Request) -> io::Result<Response> {
        let Request { method, path, headers, body } = request;
        let head = json!({
            "namespace": namespace, "method": method, "path": path, "headers": headers,
            "length": body.len(),
        });
        self.input.write_all(&[head.to_string().as_bytes(), b"\n", body].concat())?;
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            return Err(io::Error::other("it has exited"));
        }
        let mut response: Response = serde_json::from_str(&line)?;
        response.body.resize(response.length, 0);
        self.output.read_exact(&mut response.body)?;
        Ok(response)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
