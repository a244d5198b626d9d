//! Parses the Redis URL, whose scheme selects a single server, Sentinel or Cluster.

use ::redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo};

const SENTINEL_FORM: &str = "redis+sentinel://[user:password@]host:26379,host:26379/NAME[/DB]";
const CLUSTER_FORM: &str = "redis+cluster://[user:password@]host:6379,host:6379";
const SENTINEL_PORT: u16 = 26379;

/// How the primaries are found.
#[derive(Clone)]
pub(super) enum Topology {
    /// One address, which a managed service may point at another server.
    Single(ConnectionInfo),
    /// The primary that Sentinel names.
    Sentinel(SentinelGroup),
    /// Redis Cluster, discovered from any of these nodes.
    Cluster(Vec<ConnectionInfo>),
}

/// The Sentinels that monitor a primary.
#[derive(Clone)]
pub(super) struct SentinelGroup {
    pub(super) sentinels: Vec<ConnectionInfo>,
    /// The name under which they monitor it.
    pub(super) name: String,
    /// The primary's credentials, database and TLS mode. Its address is a placeholder.
    pub(super) primary: ConnectionInfo,
}

impl Topology {
    /// Parses a URL. Errors never repeat it, because it may contain a password.
    pub(super) fn parse(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        match scheme.split_once('+') {
            Some((base, "sentinel")) => parse_sentinel(&UrlParts::split(base, rest)),
            Some((base, "cluster")) => parse_cluster(&UrlParts::split(base, rest)),
            _ => connection_info(url).map(Self::Single),
        }
    }
}

/// A URL with several hosts, still percent-encoded.
struct UrlParts<'a> {
    scheme: &'a str,
    /// `user:password@`, or empty.
    credentials: &'a str,
    hosts: &'a str,
    path: &'a str,
    query: &'a str,
}

impl<'a> UrlParts<'a> {
    fn split(scheme: &'a str, rest: &'a str) -> Self {
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (credentials, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        Self { scheme, credentials, hosts, path: path.trim_end_matches('/'), query }
    }

    fn hosts(&self) -> impl Iterator<Item = &'a str> {
        self.hosts.split(',').map(str::trim)
    }

    fn check(&self, form: &str) -> Result<(), String> {
        if self.path.contains('@') || self.query.contains('@') {
            return Err("percent-encode `/`, `?` and `@` in passwords".to_owned());
        }
        match self.hosts().any(str::is_empty) {
            true => Err(format!("a host is missing; expected {form}")),
            false => Ok(()),
        }
    }
}

fn parse_sentinel(parts: &UrlParts<'_>) -> Result<Topology, String> {
    parts.check(SENTINEL_FORM)?;
    let (name, database) = parts.path.split_once('/').unwrap_or((parts.path, "0"));
    if name.is_empty() {
        return Err(format!("the primary's name is missing; expected {SENTINEL_FORM}"));
    }
    let (mut user, mut password) = ("", "");
    for parameter in parts.query.split('&').filter(|parameter| !parameter.is_empty()) {
        match parameter.split_once('=') {
            Some(("sentinel_username", value)) => user = value,
            Some(("sentinel_password", value)) => password = value,
            _ => {
                let expected = "`sentinel_username` or `sentinel_password`";
                return Err(format!("unknown parameter; expected {expected}"));
            }
        }
    }
    let (scheme, credentials) = (parts.scheme, parts.credentials);
    let sentinel = |host: &str| {
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
        let port = if has_port { String::new() } else { format!(":{SENTINEL_PORT}") };
        connection_info(&format!("{scheme}://{user}:{password}@{host}{port}"))
    };
    Ok(Topology::Sentinel(SentinelGroup {
        sentinels: parts.hosts().map(sentinel).collect::<Result<_, _>>()?,
        name: name.to_owned(),
        primary: connection_info(&format!("{scheme}://{credentials}primary/{database}"))?,
    }))
}

fn parse_cluster(parts: &UrlParts<'_>) -> Result<Topology, String> {
    parts.check(CLUSTER_FORM)?;
    if !matches!(parts.path, "" | "0") || !parts.query.is_empty() {
        return Err(format!("a cluster has no database or parameters; expected {CLUSTER_FORM}"));
    }
    let node = |host| connection_info(&format!("{}://{}{host}", parts.scheme, parts.credentials));
    parts.hosts().map(node).collect::<Result<_, _>>().map(Topology::Cluster)
}

fn connection_info(url: &str) -> Result<ConnectionInfo, String> {
    let info = url.into_connection_info().map_err(|error| error.to_string())?;
    if let ConnectionAddr::TcpTls { insecure: true, .. } = info.addr() {
        let advice = "set SSL_CERT_FILE to the server's CA certificate";
        return Err(format!("`#insecure` is not supported: {advice}"));
    }
    // Commands are small and latency matters, so Nagle's algorithm is off.
    let tcp = info.tcp_settings().clone().set_nodelay(true);
    Ok(info.set_tcp_settings(tcp))
}

/// Returns the same settings for another server.
pub(super) fn at_address(template: &ConnectionInfo, host: &str, port: u16) -> ConnectionInfo {
    let mut address = template.addr().clone();
    if let ConnectionAddr::Tcp(old_host, old_port)
    | ConnectionAddr::TcpTls { host: old_host, port: old_port, .. } = &mut address
    {
        (*old_host, *old_port) = (host.to_owned(), port);
    }
    template.clone().set_addr(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(nodes: &[ConnectionInfo]) -> Vec<String> {
        nodes.iter().map(|node| node.addr().to_string()).collect()
    }

    #[test]
    fn sentinels_and_the_primary_have_separate_credentials() {
        let url = "redis+sentinel://app:a%2Fb@one,two:1,[::1]/main/3?sentinel_password=s%40";
        let Ok(Topology::Sentinel(group)) = Topology::parse(url) else { panic!("{url}") };
        assert_eq!(addresses(&group.sentinels), ["one:26379", "two:1", "::1:26379"]);
        let (sentinel, primary) =
            (group.sentinels[0].redis_settings(), group.primary.redis_settings());
        assert_eq!(
            (sentinel.username(), sentinel.password(), sentinel.db()),
            (None, Some("s@"), 0)
        );
        assert_eq!((primary.username(), primary.password()), (Some("app"), Some("a/b")));
        assert_eq!((group.name.as_str(), primary.db()), ("main", 3));
    }

    #[test]
    fn cluster_nodes_share_credentials_and_tls() {
        let Ok(Topology::Cluster(nodes)) = Topology::parse("rediss+cluster://:pw@a, b:7000/")
        else {
            panic!("expected a cluster")
        };
        assert_eq!(addresses(&nodes), ["a:6379", "b:7000"]);
        assert_eq!(nodes[1].redis_settings().password(), Some("pw"));
        assert!(matches!(at_address(&nodes[0], "c", 1).addr(), ConnectionAddr::TcpTls { .. }));
    }

    #[test]
    fn errors_name_the_problem_and_hide_passwords() {
        for (url, expected) in [
            ("redis+sentinel://:secret@a:26379", "name is missing"),
            ("redis+sentinel://:secret@a,,b/main", "host is missing"),
            ("redis+sentinel://a/main?password=secret", "unknown parameter"),
            ("redis+sentinel://:secret/x@a/main", "percent-encode"),
            ("redis+cluster://:secret@a/2", "no database"),
        ] {
            let error = Topology::parse(url).err().unwrap_or_default();
            assert!(error.contains(expected) && !error.contains("secret"), "{url}: {error}");
        }
    }
}
