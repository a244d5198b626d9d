//! A mock HTTP server that records requests and returns scripted responses.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// How the server responds to a request.
pub enum MockHttpResponse {
    /// Answers with this status and the number of the request as `id`.
    Status(u16),
    /// Keeps the connection and never answers.
    NoResponse,
    /// Closes the connection without an answer.
    Close,
    /// Answers with this status once the wait is over.
    Delayed(Pin<Box<dyn Future<Output = ()> + Send>>, u16),
}

impl From<Option<u16>> for MockHttpResponse {
    fn from(status: Option<u16>) -> Self {
        status.map_or(Self::NoResponse, Self::Status)
    }
}

/// The server; it ends with the test.
pub struct MockHttpServer {
    pub url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl MockHttpServer {
    /// Starts a server that calls `answer` with each request's head and 1-based number.
    pub async fn start<A: Into<MockHttpResponse>>(
        answer: impl Fn(&str, usize) -> A + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let sent = Arc::new(Mutex::new(Vec::new()));
        let (list, answer) = (sent.clone(), Arc::new(answer));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (list, answer) = (list.clone(), answer.clone());
                tokio::spawn(async move {
                    let mut stream = BufReader::new(stream);
                    let Some(head) = read(&mut stream).await else { return };
                    let number = {
                        let mut list = list.lock().unwrap_or_else(PoisonError::into_inner);
                        list.push(head.clone());
                        list.len()
                    };
                    let answer = answer(&head, number).into();
                    reply(stream.into_inner(), answer, number).await;
                });
            }
        });
        Self { url, requests: sent }
    }

    /// Returns the request heads in order of arrival.
    pub fn request_heads(&self) -> Vec<String> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Counts the requests whose head begins like this: with a method, or that and a path.
    pub fn count_requests(&self, start: &str) -> usize {
        self.request_heads().iter().filter(|head| head.starts_with(start)).count()
    }
}

/// Returns a header from a request head. The name must be lowercase.
pub fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| {
        let (found, value) = line.split_once(':')?;
        found.eq_ignore_ascii_case(name).then(|| value.trim())
    })
}

/// Reads a request and returns its head with lowercase header names, unless it is truncated.
async fn read(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await.ok()? == 0 {
            return None;
        }
    }
    let length = header(&head, "content-length").map_or(Ok(0), str::parse).ok()?;
    stream.read_exact(&mut vec![0; length]).await.ok()?;
    Some(head)
}

async fn reply(mut stream: TcpStream, answer: MockHttpResponse, number: usize) {
    let status = match answer {
        MockHttpResponse::Status(status) => status,
        MockHttpResponse::Close => return,
        MockHttpResponse::NoResponse => {
            // Until the other side gives up.
            let _ = stream.read_u8().await;
            return;
        }
        MockHttpResponse::Delayed(wait, status) => {
            wait.await;
            status
        }
    };
    let body = format!("{{\"id\":{number}}}");
    let head = format!(
        "HTTP/1.1 {status} X\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n{body}",
        body.len()
    );
    let _ = stream.write_all(head.as_bytes()).await;
}
