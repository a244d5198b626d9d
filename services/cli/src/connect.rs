//! Connects a command to an API server.
//!
//! ```text
//! --url is set ──yes──▶ use that server
//!   │no
//! the server in DIR/endpoint responds ──yes──▶ use that server
//!   │no
//! open DIR and serve the API in this process until the command exits
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use standfast_domain::ids::Principal;
use standfast_sdk::Client;

use crate::failure::CliError;
use crate::wiring::embedded::{self, EmbeddedInstallation};
use crate::wiring::endpoint::{self, Endpoint};
use crate::wiring::stores::DATA_DEFAULT;

/// How long to retry an unavailable API. Short, because a user is waiting.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a wait for a result survives an unavailable API: long enough for a restart.
pub const WAIT_RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// The help section of [`ServerArgs`].
pub const CONNECTION_HEADING: &str = "Connection options";

/// Selects a data directory or a server.
#[derive(Args, Clone, Debug)]
pub struct ServerArgs {
    /// Data directory, used when --url is not set
    #[arg(long, env = "STANDFAST_DATA", hide_env_values = true, value_name = "DIR")]
    #[arg(default_value = DATA_DEFAULT, help_heading = CONNECTION_HEADING)]
    pub data: PathBuf,
    /// URL of the API server. The token is read from STANDFAST_TOKEN
    #[arg(long, env = "STANDFAST_URL", hide_env_values = true, value_name = "URL")]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub url: Option<String>,
    /// Act as this user, such as user:ben. Works only with a local data directory
    #[arg(long = "as", value_name = "PRINCIPAL", value_parser = principal)]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub acting_as: Option<Principal>,
    /// Act in this tenant, and see only its tasks
    #[arg(long, value_name = "NAME", help_heading = CONNECTION_HEADING)]
    pub tenant: Option<String>,
    /// Show sensitive values. Requires the role auditor or admin
    #[arg(long, help_heading = CONNECTION_HEADING)]
    pub reveal: bool,
}

impl ServerArgs {
    /// Returns the flags that make a suggested command use the same server.
    pub fn arguments(&self) -> String {
        let acting = self.acting_as.as_ref().map(|who| format!(" --as {}", quoted(who.as_str())));
        let tenant = self.tenant.as_ref().map(|name| format!(" --tenant {}", quoted(name)));
        [self.server()].into_iter().chain(acting).chain(tenant).collect()
    }

    /// Applies --tenant and --reveal.
    pub fn configure(&self, client: Client) -> Result<Client, CliError> {
        let client = self.tenant.as_deref().into_iter().try_fold(client, Client::in_tenant)?;
        Ok(client.reveal(self.reveal)?)
    }

    /// Explains that no server is running, and how to resume.
    pub fn idle_note(&self, task: Option<&str>) -> String {
        let task = task.map_or_else(String::new, |task| format!(" {task}"));
        let place = self.arguments();
        format!("no server is running; to continue: standfast run --resume{task}{place}")
    }

    fn server(&self) -> String {
        if let Some(url) = &self.url {
            return format!(" --url {}", quoted(url));
        }
        match self.data == Path::new(DATA_DEFAULT) {
            true => String::new(),
            false => format!(" --data {}", quoted(&self.data.to_string_lossy())),
        }
    }
}

/// Reads a principal.
pub fn principal(text: &str) -> Result<Principal, String> {
    Principal::from_input(text).map_err(|fault| fault.to_string())
}

/// Shell-quotes a word if necessary.
fn quoted(word: &str) -> String {
    let safe = |letter: char| letter.is_ascii_alphanumeric() || "-_./:@%+=,~".contains(letter);
    match !word.is_empty() && word.chars().all(safe) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// How to handle a missing data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMissing {
    /// Return an error.
    Refuse,
    /// Create it.
    Create,
    /// Return an error, also if it exists but no server is running.
    RequireServer,
}

/// A connection to the API.
pub struct ApiConnection {
    /// The API client.
    pub client: Client,
    /// Whether it is on this machine, so that it may read a plan's folder.
    pub loopback: bool,
    /// The API that this command started, if no server was running.
    pub embedded: Option<EmbeddedInstallation>,
}

impl ApiConnection {
    /// Shuts down the embedded API, if any.
    pub async fn close(self) {
        if let Some(own) = self.embedded {
            own.close().await;
        }
    }
}

/// Connects to a server, or starts an embedded API.
pub async fn connect(place: &ServerArgs, missing: IfMissing) -> Result<ApiConnection, CliError> {
    let connection = find_server(place, missing).await?;
    Ok(ApiConnection { client: place.configure(connection.client)?, ..connection })
}

async fn find_server(place: &ServerArgs, missing: IfMissing) -> Result<ApiConnection, CliError> {
    if let Some(url) = &place.url {
        let url = &with_scheme(url);
        let token = std::env::var("STANDFAST_TOKEN").unwrap_or_default();
        let client = acting(Client::new(url, token)?, place.acting_as.as_ref())?;
        let client = client.retry_timeout(RETRY_TIMEOUT);
        return Ok(ApiConnection { client, loopback: is_loopback(url), embedded: None });
    }
    if let Some(endpoint) = endpoint::find_answering(&place.data).await {
        return connect_to(&endpoint, place.acting_as.as_ref(), None);
    }
    match missing {
        IfMissing::Create => {}
        IfMissing::Refuse => require_state(&place.data, "--url")?,
        IfMissing::RequireServer => {
            let error = CliError::new(format!("no server is running for {}", place.data.display()));
            return Err(error.and("start `standfast dev -- YOUR_WORKER`, or pass --data or --url"));
        }
    }
    let own = embedded::open(&place.data).await?;
    let endpoint = own.endpoint().clone();
    connect_to(&endpoint, place.acting_as.as_ref(), Some(own))
}

/// Fails if the directory has no data. `other` is the alternative that the error suggests.
pub fn require_state(data: &Path, other: &str) -> Result<(), CliError> {
    if embedded::exists(data) {
        return Ok(());
    }
    let message = format!("no Standfast data in {}", data.display());
    let advice = format!("run a plan first, or pass --data or {other}");
    Err(CliError::new(message).and(advice))
}

/// Connects to an API on this machine.
pub fn connect_to(
    endpoint: &Endpoint,
    acting_as: Option<&Principal>,
    own: Option<EmbeddedInstallation>,
) -> Result<ApiConnection, CliError> {
    let client = acting(Client::new(&endpoint.url, &endpoint.token)?.reveal(false)?, acting_as)?;
    let client = client.retry_timeout(RETRY_TIMEOUT);
    Ok(ApiConnection { client, loopback: true, embedded: own })
}

fn acting(client: Client, acting_as: Option<&Principal>) -> Result<Client, CliError> {
    match acting_as {
        Some(principal) => Ok(client.acting_as(principal.as_str())?),
        None => Ok(client),
    }
}

/// Completes `localhost:8080`. Other hosts need a scheme: a guess could expose the token.
fn with_scheme(url: &str) -> String {
    let http = format!("http://{}", url.trim());
    if is_loopback(&http) { http } else { url.to_owned() }
}

/// Returns whether an address is this machine's own.
fn is_loopback(url: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_start_matches('[').trim_end_matches(']');
    let ip = address.parse::<std::net::IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_loopback() {
        for url in ["http://127.0.0.1:1", "http://localhost:8080/x", "http://[::1]:80"] {
            assert!(is_loopback(url), "{url}");
        }
        for url in ["http://10.0.0.1", "https://localhost.example", "http://[::2]", "x"] {
            assert!(!is_loopback(url), "{url}");
        }
    }

    #[test]
    fn suggested_commands_include_connection_flags() {
        let place = |data: &str, url: Option<&str>| ServerArgs {
            data: data.into(),
            url: url.map(str::to_owned),
            acting_as: None,
            tenant: None,
            reveal: false,
        };
        assert_eq!(place(DATA_DEFAULT, None).arguments(), "");
        assert_eq!(place("/srv/it's", None).arguments(), r" --data '/srv/it'\''s'");
        assert_eq!(place("x", Some("http://a:1")).arguments(), " --url http://a:1");
        let idle = place("x", None).idle_note(Some("t1"));
        assert!(idle.ends_with("to continue: standfast run --resume t1 --data x"), "{idle}");
        let acting_as = Some(Principal::new("user:ben").unwrap());
        let acting = ServerArgs { acting_as, ..place(DATA_DEFAULT, None) };
        assert_eq!(acting.arguments(), " --as user:ben");
    }
}
