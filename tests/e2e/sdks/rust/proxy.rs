//! A TCP proxy in front of the API that records requests and can respond in its place.

use std::sync::{Arc, Mutex};

use standfast_tests::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

#[derive(Clone, Copy)]
pub enum Mode {
    Forward,
    WithoutWebSockets,
    /// Responds with an HTML page under this status line.
    Page(&'static str),
}

pub struct Proxy {
    pub url: String,
    mode: watch::Sender<Mode>,
    requests: Arc<Mutex<Vec<String>>>,
    _accepting: AbortOnDropHandle<()>,
}

impl Proxy {
    pub async fn start(api: &str, mode: Mode) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let ((mode, modes), requests) = (watch::channel(mode), Arc::default());
        let (api, log) = (api.replace("http://", ""), Arc::clone(&requests));
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, api.clone(), modes.clone(), Arc::clone(&log)));
            }
        });
        Self { url, mode, requests, _accepting: AbortOnDropHandle::new(accepting) }
    }

    /// Changes the mode, cuts all connections and clears the record of requests.
    pub fn switch(&self, mode: Mode) {
        self.requests.lock().unwrap().clear();
        self.mode.send_replace(mode);
    }

    pub fn count(&self, path: &str) -> usize {
        self.requests.lock().unwrap().iter().filter(|line| line.contains(path)).count()
    }

    pub async fn wait_for(&self, path: &str, count: usize) {
        wait::until(path, async || (self.count(path) >= count).then_some(())).await;
    }
}

async fn relay(
    mut client: TcpStream,
    api: String,
    mut modes: watch::Receiver<Mode>,
    log: Arc<Mutex<Vec<String>>>,
) -> std::io::Result<()> {
    let mode = *modes.borrow_and_update();
    let mut api = TcpStream::connect(api).await?;
    client.set_nodelay(true).and(api.set_nodelay(true))?;
    let (mut up, mut down) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        let (read, is_up) = tokio::select! {
            biased;
            _ = modes.changed() => return Ok(()),
            read = client.read(&mut up) => (read?, true),
            read = api.read(&mut down) => (read?, false),
        };
        if read == 0 {
            return Ok(());
        }
        if !is_up {
            client.write_all(&down[..read]).await?;
            continue;
        }
        let text = String::from_utf8_lossy(&up[..read]);
        let line = text.lines().next().filter(|line| line.ends_with(" HTTP/1.1"));
        log.lock().unwrap().extend(line.map(str::to_owned));
        let status = match mode {
            Mode::Page(status) => status,
            Mode::WithoutWebSockets if line.is_some_and(|it| it.contains("/connect")) => "400 Bad",
            Mode::WithoutWebSockets | Mode::Forward => {
                api.write_all(&up[..read]).await?;
                continue;
            }
        };
        if line.is_some() {
            let head = format!("HTTP/1.1 {status}\r\ncontent-type: text/html\r\ncontent-length: 6");
            client.write_all(format!("{head}\r\n\r\n<html>").as_bytes()).await?;
        }
    }
}
