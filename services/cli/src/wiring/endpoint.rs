//! `DIR/endpoint`: lets commands find the server that has the data directory open.
//!
//! The server writes its address and a token to this owner-only file and removes it on exit. A
//! crash leaves a stale file, so readers check the server's health first.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use standfast_protocol::paths::HEALTH;

/// The file's name within DIR.
const FILE: &str = "endpoint";
/// Timeout for the local health check.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The address and credentials of a data directory's server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Address of its API, on a loopback address.
    pub url: String,
    /// A token that acts as the folder's owner.
    pub token: String,
    /// Its process.
    pub pid: u32,
    /// Whether it runs a worker and a scheduler, which one-off commands do not.
    pub works: bool,
}

/// Leaves out the token.
impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Endpoint")
            .field("url", &self.url)
            .field("pid", &self.pid)
            .field("works", &self.works)
            .finish_non_exhaustive()
    }
}

/// The written file; removed when this is dropped.
#[derive(Debug)]
pub struct EndpointFile {
    path: PathBuf,
}

impl Drop for EndpointFile {
    fn drop(&mut self) {
        // A stale file is harmless, because readers check the server's health.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Writes the file atomically. The caller must hold the directory's lock.
pub fn write(dir: &Path, endpoint: &Endpoint) -> std::io::Result<EndpointFile> {
    let path = dir.join(FILE);
    let new = dir.join(format!("{FILE}.new"));
    match std::fs::remove_file(&new) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(&new)?.write_all(&serde_json::to_vec(endpoint)?)?;
    std::fs::rename(&new, &path)?;
    Ok(EndpointFile { path })
}

/// Returns the directory's endpoint if its server responds.
pub async fn find_answering(dir: &Path) -> Option<Endpoint> {
    let bytes = tokio::fs::read(dir.join(FILE)).await.ok()?;
    let endpoint: Endpoint = serde_json::from_slice(&bytes).ok()?;
    // The token is not sent yet: after a crash someone else may listen at that address.
    let client =
        standfast_http_client::http_client().no_proxy().timeout(ANSWER_TIMEOUT).build().ok()?;
    let answer = client.get(format!("{}{HEALTH}", endpoint.url)).send().await.ok()?;
    let alive: Value = answer.json().await.ok()?;
    alive["version"].is_string().then_some(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_file_is_the_owners_and_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let endpoint = Endpoint {
            url: "http://127.0.0.1:9".to_owned(),
            token: "secret".to_owned(),
            pid: 7,
            works: true,
        };
        std::fs::write(dir.path().join("endpoint.new"), "left behind").unwrap();
        let written = write(dir.path(), &endpoint).unwrap();
        let path = dir.path().join(FILE);
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            let mode = std::fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        let read: Endpoint = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(read, endpoint);
        assert!(!format!("{read:?}").contains("secret"));
        assert_eq!(find_answering(dir.path()).await, None, "nobody listens there");
        drop(written);
        assert!(!path.exists());
    }
}
