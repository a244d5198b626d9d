//! Detects configuration errors at startup, which waiting cannot fix.

use std::collections::HashMap;

use ::redis::{ConnectionInfo, ErrorKind, RedisError};
use async_recursion::async_recursion as boxed;
use standfast_ports::StoreError;

use super::link::Connector;
use super::topology::{SentinelGroup, Topology, at_address};
use super::{RedisStore, reply_parser};

/// Why a process cannot start on a Redis.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedisStartupError {
    /// It is unavailable. Waiting may help.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It responds, but does not match the configuration.
    #[error("use this Redis server: {0}")]
    Unusable(String),
}

/// The kind of server that a URL expects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerMode {
    Standalone,
    Sentinel,
    Cluster,
}

impl RedisStore {
    /// Checks the credentials, and that the servers match the URL.
    #[boxed]
    pub async fn check_startup(&self) -> Result<(), RedisStartupError> {
        let connector = &self.shared.connector;
        match &connector.topology {
            Topology::Single(server) => {
                check_mode(connector, server, ServerMode::Standalone).await?
            }
            Topology::Cluster(nodes) => {
                first_usable(connector, nodes, ServerMode::Cluster).await.map(|_| ())?
            }
            Topology::Sentinel(group) => {
                let primary = monitored_primary(connector, group).await?;
                check_mode(connector, &primary, ServerMode::Standalone).await?;
            }
        }
        Ok(())
    }

    /// Returns true if the URL names Sentinel or a cluster, which can promote replicas.
    pub fn can_fail_over(&self) -> bool {
        !matches!(self.shared.connector.topology, Topology::Single(_))
    }
}

/// Returns the first server that is reachable. One that is of another kind is an error.
async fn first_usable<'a>(
    connector: &Connector,
    servers: &'a [ConnectionInfo],
    mode: ServerMode,
) -> Result<&'a ConnectionInfo, RedisStartupError> {
    let mut last = StoreError::Unavailable("the URL names no server".to_owned());
    for server in servers {
        match check_mode(connector, server, mode).await {
            Ok(()) => return Ok(server),
            Err(RedisStartupError::Store(error)) => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last.into())
}

async fn check_mode(
    connector: &Connector,
    server: &ConnectionInfo,
    expected: ServerMode,
) -> Result<(), RedisStartupError> {
    let failed = |error| classify_startup_error(&error, expected);
    let mut connection = connector.connect_to(server).await.map_err(failed)?;
    let info = match ::redis::cmd("INFO").query_async::<String>(&mut connection).await {
        Ok(info) => info,
        // An access list may forbid INFO. Health reports that.
        Err(error) if error.code() == Some("NOPERM") => return Ok(()),
        Err(error) => return Err(failed(error)),
    };
    let has = |ending| info.lines().any(|line| line.trim_end().ends_with(ending));
    let (found, what, scheme) = if has("_mode:sentinel") {
        (ServerMode::Sentinel, "is a Sentinel", "redis+sentinel://HOST:PORT/NAME")
    } else if has("cluster_enabled:1") {
        (ServerMode::Cluster, "runs in cluster mode", "redis+cluster://HOST:PORT")
    } else {
        (ServerMode::Standalone, "is neither a Sentinel nor in cluster mode", "redis://HOST:PORT")
    };
    match found == expected {
        true => Ok(()),
        false => {
            Err(RedisStartupError::Unusable(format!("{} {what}; use {scheme}", server.addr())))
        }
    }
}

async fn monitored_primary(
    connector: &Connector,
    group: &SentinelGroup,
) -> Result<ConnectionInfo, RedisStartupError> {
    let sentinel = first_usable(connector, &group.sentinels, ServerMode::Sentinel).await?;
    let failed = |error| classify_startup_error(&error, ServerMode::Sentinel);
    let mut connection = connector.connect_to(sentinel).await.map_err(failed)?;
    let mut cmd = ::redis::cmd("SENTINEL");
    cmd.arg("GET-MASTER-ADDR-BY-NAME").arg(&group.name);
    let found: Option<(String, u16)> = cmd.query_async(&mut connection).await.map_err(failed)?;
    if let Some((host, port)) = found {
        let latest = connector.sentinels.as_ref().expect("set for this topology").primary().await;
        return Ok(latest.unwrap_or_else(|_| at_address(&group.primary, &host, port)));
    }
    // A restricted user cannot list them.
    let listed = ::redis::cmd("SENTINEL").arg("MASTERS").query_async(&mut connection).await;
    let primaries: Vec<HashMap<String, String>> = listed.unwrap_or_default();
    let names = Vec::from_iter(primaries.into_iter().filter_map(|mut it| it.remove("name")));
    let hint = if names.is_empty() { "" } else { "; it monitors " };
    let (name, names) = (&group.name, names.join(", "));
    Err(RedisStartupError::Unusable(format!("Sentinel has no primary named `{name}`{hint}{names}")))
}

/// Separates outages from rejections. A process keeps its URL, so the latter are permanent.
fn classify_startup_error(error: &RedisError, mode: ServerMode) -> RedisStartupError {
    if let Some(refused) = reply_parser::tls_refusal(error) {
        return RedisStartupError::Unusable(refused);
    }
    let is = |code: &str| error.code() == Some(code);
    let mentions = |reason| error.detail().is_some_and(|detail| detail.contains(reason));
    let is_wrong = error.kind() == ErrorKind::AuthenticationFailed || is("WRONGPASS");
    let is_missing = is("NOAUTH") || mentions("Authentication required");
    let refused = if mode == ServerMode::Sentinel && (is_wrong || is_missing) {
        "Sentinel rejected the credentials; check `?sentinel_password=` in the URL"
    } else if is_wrong {
        "it rejected the user or password in the URL"
    } else if is_missing {
        "it requires a password; add one to the URL"
    } else if mentions("DB index") {
        "the database number in the URL does not exist"
    } else {
        return RedisStartupError::Store(reply_parser::classify_error(error).error);
    };
    RedisStartupError::Unusable(refused.to_owned())
}
