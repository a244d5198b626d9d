//! A server's position in replication, from `INFO replication`.

use super::health::fields;

/// A replica reports every second. Redis lists a hung one as online for another minute.
const SILENT_SECONDS_MAX: u64 = 5;

#[derive(Clone, Debug, Default)]
pub(super) struct ServerHistory {
    /// The replication ID, which changes with each promotion and restart.
    pub id: String,
    pub offset: u64,
    /// The history that it has continued, and the first offset of that history that it lacks.
    pub previous: Option<(String, u64)>,
    /// The addresses of the replicas that are online and respond.
    pub replicas: Vec<(String, u16)>,
}

impl ServerHistory {
    pub(super) fn parse(info: &str) -> Self {
        let info = fields(info);
        let text = |name| info.get(name).copied().unwrap_or_default().to_owned();
        let replica = |line: &&str| {
            let field = |name| line.split(',').find_map(|it| it.strip_prefix(name));
            let (host, port) = (field("ip=")?.to_owned(), field("port=")?.parse().ok()?);
            let is_hung = field("lag=").and_then(|it| it.parse().ok()) > Some(SILENT_SECONDS_MAX);
            (field("state=")? == "online" && port != 0 && !is_hung).then_some((host, port))
        };
        Self {
            id: text("master_replid"),
            offset: text("master_repl_offset").parse().unwrap_or(0),
            previous: text("second_repl_offset")
                .parse()
                .ok()
                .map(|it| (text("master_replid2"), it)),
            replicas: info.values().filter_map(replica).collect(),
        }
    }
}
