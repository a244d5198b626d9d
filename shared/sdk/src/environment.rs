//! Finds the server from the environment, or from the data directory of `standfast dev`.

use std::path::Path;

use serde::Deserialize;

use crate::{Client, Error, Worker};

/// The default address of `standfast api` and `standfast dev`.
const DEFAULT_URL: &str = "http://127.0.0.1:8080";

#[derive(Deserialize)]
struct Server {
    url: String,
    token: String,
}

impl Server {
    fn find() -> Result<Self, Error> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        match (variable("STANDFAST_URL"), variable("STANDFAST_TOKEN")) {
            (None, None) => Self::of_directory(variable("STANDFAST_DATA").as_deref()),
            // A token that the user chose is never replaced by the directory's admin token.
            (url, token) => Ok(Self {
                url: url.unwrap_or_else(|| DEFAULT_URL.to_owned()),
                token: token.unwrap_or_default(),
            }),
        }
    }

    fn of_directory(data: Option<&str>) -> Result<Self, Error> {
        let path = Path::new(data.unwrap_or(".standfast")).join("endpoint");
        let bytes = std::fs::read(&path).ok();
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).ok_or_else(|| {
            Error::Setup(format!(
                "find a server in {}: start `standfast dev`, or set STANDFAST_URL and \
                 STANDFAST_TOKEN",
                path.display()
            ))
        })
    }
}

impl Client {
    /// Creates a client for `STANDFAST_URL` and `STANDFAST_TOKEN`. If neither is set, it uses the
    /// `standfast dev` that is now running in `STANDFAST_DATA` or `./.standfast`.
    pub fn from_env() -> Result<Self, Error> {
        Server::find().and_then(|server| Self::new(&server.url, server.token))
    }
}

impl Worker {
    /// Creates a worker for the server that [`Client::from_env`] finds.
    pub fn from_env() -> Result<Self, Error> {
        Server::find().and_then(|server| Self::connect(&server.url, server.token))
    }
}
