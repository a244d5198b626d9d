//! Judges a Redis's settings and role from what `INFO` and `CONFIG GET` say. Pure, so that each
//! sentence has a test.

use std::collections::BTreeMap;

use standfast_domain::time::{Span, Time};
use standfast_ports::{MEMORY_PERCENT_MAX, StoreHealth};

use super::ConfirmMode;

/// The oldest Redis with all commands and guarantees used here.
const VERSION_MIN: (u32, u32) = (6, 2);
/// The settings that are asked for: a pattern, since Redis 6.2 takes no second name.
pub(super) const SETTINGS: &str = "*appendfsync*";
/// The percentage of `maxmemory` from which health warns.
const MEMORY_WARNING_PERCENT: u8 = 75;
/// How far Redis's clock may lag behind the latest time given before it is worth a sentence.
const CLOCK_LAG_MAX: Span = Span::from_secs(5);

/// The one risk that ends without an operator.
pub(super) const WRITING_FIRST_FILE: &str = "Redis is still writing its first append-only file: \
    wait until `INFO persistence` shows aof_rewrite_in_progress:0";

/// What was found out.
pub(super) struct RedisHealthInput<'a> {
    /// The text that `INFO` gave.
    pub(super) info: &'a str,
    /// The settings that match [`SETTINGS`]; none where `CONFIG` is forbidden.
    pub(super) settings: BTreeMap<String, String>,
    /// Redis's own clock.
    pub(super) clock: Time,
    /// The latest time given by any process.
    pub(super) latest: Time,
    /// The marker's key, if a replica has been seen.
    pub(super) replica_marker: Option<String>,
    /// The declared number of replicas. With it, writes are confirmed.
    pub(super) replicas: Option<u32>,
    pub(super) confirm: ConfirmMode,
    pub(super) is_managed: bool,
    /// Whether confirmations can wait for the disk.
    pub(super) has_waitaof: bool,
    /// Whether this server passed the last check, and so already has an append-only file.
    pub(super) was_durable: bool,
}

/// Turns findings into sentences.
pub(super) fn evaluate_health(findings: &RedisHealthInput<'_>) -> StoreHealth {
    let info = fields(findings.info);
    let mut health = StoreHealth { product: product(&info), ..StoreHealth::default() };
    judge_version(&info, &mut health);
    judge_role(&info, &mut health);
    health.memory_used_percent = memory_used_percent(findings.info);
    judge_memory(&info, &mut health);
    judge_persistence(findings, &info, &mut health);
    judge_replicas(findings, &info, &mut health);
    let lag = findings.latest.since(findings.clock);
    if lag > CLOCK_LAG_MAX {
        health.warnings.push(format!(
            "the Redis clock is {} s behind the last recorded time, which delays timers; correct \
             the clock on its host",
            lag.0 / 1_000
        ));
    }
    health
}

/// Combines the health of a cluster's primaries, each with its address.
pub(super) fn of_cluster<'a>(
    primaries: impl Iterator<Item = (&'a str, StoreHealth)>,
) -> StoreHealth {
    let mut all = StoreHealth::default();
    for (count, (address, one)) in (1..).zip(primaries) {
        let located = |finding| format!("{address}: {finding}");
        all.product = format!("{} cluster, primaries: {count}", one.product);
        all.durability_risks.extend(one.durability_risks.into_iter().map(located));
        all.faults.extend(one.faults.into_iter().map(located));
        all.warnings.extend(one.warnings.into_iter().map(located));
        all.replication.extend(one.replication.into_iter().map(located));
        all.replicas_missing += one.replicas_missing;
        all.memory_used_percent = all.memory_used_percent.max(one.memory_used_percent);
    }
    all
}

pub(super) fn is_primary(info: &str) -> bool {
    fields(info).get("role").is_none_or(|role| *role == "master")
}

/// Returns the percentage of `maxmemory` in use, counted as Redis does to enforce it.
pub(super) fn memory_used_percent(info: &str) -> Option<u8> {
    let info = fields(info);
    let number = |name| info.get(name).and_then(|text| text.parse::<u64>().ok());
    let used =
        number("used_memory")?.saturating_sub(number("mem_not_counted_for_evict").unwrap_or(0));
    let percent = used.saturating_mul(100).checked_div(number("maxmemory")?)?;
    u8::try_from(percent.min(100)).ok()
}

pub(super) fn fields(info: &str) -> BTreeMap<&str, &str> {
    info.lines().filter_map(|line| line.trim_end().split_once(':')).collect()
}

fn product(info: &BTreeMap<&str, &str>) -> String {
    match (info.get("valkey_version"), info.get("redis_version")) {
        (Some(version), _) => format!("valkey {version}"),
        (None, Some(version)) => format!("redis {version}"),
        (None, None) => "redis of unknown version".into(),
    }
}

fn judge_version(info: &BTreeMap<&str, &str>, health: &mut StoreHealth) {
    let version = info.get("redis_version").and_then(|text| {
        let mut numbers = text.split('.').map_while(|part| part.parse::<u32>().ok());
        Some((numbers.next()?, numbers.next()?))
    });
    let (major, minor) = VERSION_MIN;
    match version {
        Some(version) if version < VERSION_MIN => health
            .faults
            .push(format!("{} is too old: use Redis {major}.{minor} or newer", health.product)),
        Some(_) => {}
        None => health.warnings.push(unknown("the Redis version", "INFO")),
    }
}

fn judge_role(info: &BTreeMap<&str, &str>, health: &mut StoreHealth) {
    match info.get("role").copied() {
        Some("master") => {}
        Some(role) => health
            .faults
            .push(format!("Redis is a {role} and rejects writes: point the URL at the primary")),
        None => health.warnings.push(unknown("the Redis role", "INFO")),
    }
}

fn judge_memory(info: &BTreeMap<&str, &str>, health: &mut StoreHealth) {
    match info.get("maxmemory_policy").copied() {
        Some(policy) if policy.starts_with("allkeys-") => health.durability_risks.push(format!(
            "maxmemory-policy is {policy}, which evicts tasks when memory runs out: {}",
            set("maxmemory-policy", "noeviction")
        )),
        // The others remove only keys with an expiry, and none of ours has one.
        Some(_) => {}
        None => health.durability_risks.push(unknown("maxmemory-policy", "INFO")),
    }
    if let Some(percent) = health.memory_used_percent.filter(|it| *it >= MEMORY_WARNING_PERCENT) {
        health.warnings.push(format!(
            "Redis uses {percent}% of maxmemory, and new tasks are rejected from \
             {MEMORY_PERCENT_MAX}%: raise maxmemory, run `standfast purge`, or archive tasks"
        ));
    }
}

/// Checks that the primary keeps confirmed writes across its own restart.
fn judge_persistence(
    findings: &RedisHealthInput<'_>,
    info: &BTreeMap<&str, &str>,
    health: &mut StoreHealth,
) {
    let syncs = findings.settings.get("appendfsync").is_none_or(|setting| setting != "no");
    if findings.has_waitaof && syncs && info.get("aof_enabled") == Some(&"1") {
        judge_file(info, findings.was_durable, health);
    } else if !findings.is_managed || findings.replicas.unwrap_or(0) == 0 {
        judge_file(info, findings.was_durable, health);
        judge_syncing(&findings.settings, health);
        if findings.settings.is_empty() && findings.replicas.is_some_and(|count| count > 0) {
            health.durability_risks.push(
                "if this service always promotes a replica, and never restarts its primary with \
                 older data, declare that with `--redis-managed`"
                    .into(),
            );
        }
    }
}

/// Looks at the append-only file, without which a restart loses everything.
fn judge_file(info: &BTreeMap<&str, &str>, was_durable: bool, health: &mut StoreHealth) {
    let is = |name, value| info.get(name) == Some(&value);
    let rewriting = is("aof_rewrite_in_progress", "1") || is("aof_rewrite_scheduled", "1");
    match info.get("aof_enabled").copied() {
        // Until the first file is whole, a restart finds none. The first rewrite of a Redis that
        // started empty looks the same.
        Some("1") if rewriting && is("aof_base_size", "0") && !was_durable => {
            health.durability_risks.push(WRITING_FIRST_FILE.into());
        }
        Some("1") => {}
        Some(_) => health.durability_risks.push(format!(
            "appendonly is off, so a Redis restart loses accepted tasks: {}",
            set("appendonly", "yes")
        )),
        None => health.durability_risks.push(unknown("appendonly", "INFO")),
    }
    let failed = |name| info.get(name).is_some_and(|status| *status != "ok");
    if failed("aof_last_bgrewrite_status") {
        health.warnings.push(
            "Redis could not rewrite its append-only file, which keeps growing: check its log and \
             free disk space"
                .into(),
        );
    }
    if failed("aof_last_write_status") {
        health.faults.push(
            "Redis could not write its append-only file: check its log and free disk space".into(),
        );
    }
}

/// Looks whether each write is on disk before it is answered.
fn judge_syncing(settings: &BTreeMap<String, String>, health: &mut StoreHealth) {
    let risks = &mut health.durability_risks;
    match settings.get("appendfsync").map(String::as_str) {
        Some("always") => {}
        Some(setting) => risks.push(format!(
            "appendfsync is {setting}, so a crash of the Redis host can lose writes acknowledged \
             in the last second{}: {}",
            if setting == "everysec" { "" } else { " or longer" },
            set("appendfsync", "always")
        )),
        None => risks.push(unknown("appendfsync", "CONFIG GET")),
    }
    if settings.get("no-appendfsync-on-rewrite").is_some_and(|setting| setting != "no") {
        risks.push(format!(
            "no-appendfsync-on-rewrite is on, so writes are not synced during a snapshot or an \
             append-only file rewrite: {}",
            set("no-appendfsync-on-rewrite", "no")
        ));
    }
}

/// Returns true if `INFO all` shows that a replica is connected, or was since Redis started.
/// Replicas connect with `PSYNC`; backups by `redis-cli --rdb` use `SYNC`.
pub(super) fn shows_replica(info: &str) -> bool {
    let info = fields(info);
    connected_replicas(&info) > 0
        || info.get("cmdstat_psync").is_some_and(|stats| !stats.starts_with("calls=0,"))
}

/// A client that only copies the data listens on no port and cannot be promoted.
fn connected_replicas(info: &BTreeMap<&str, &str>) -> u32 {
    let connected: Option<u32> = info.get("connected_slaves").and_then(|it| it.parse().ok());
    connected.unwrap_or(0).saturating_sub(count_replicas(info, ",port=0,"))
}

fn count_replicas(info: &BTreeMap<&str, &str>, property: &str) -> u32 {
    let has = |(name, value): (&&str, &&str)| name.starts_with("slave") && value.contains(property);
    info.iter().map(has).map(u32::from).sum()
}

/// Replicas receive a write after it was acknowledged, and a disconnected one not at all.
fn judge_replicas(
    findings: &RedisHealthInput<'_>,
    info: &BTreeMap<&str, &str>,
    health: &mut StoreHealth,
) {
    let declared = findings.replicas.unwrap_or(0);
    let online = count_replicas(info, ",state=online,");
    health.replicas_missing = declared.saturating_sub(online);
    let consequence = match online {
        _ if online < findings.confirm.required(declared) => {
            Some("side effects wait, and writes are not acknowledged: restore the replicas")
        }
        _ if online < declared => Some("another failure may stop all writes: restore the replicas"),
        _ if online > declared && findings.replicas.is_some() => {
            Some("the extra ones count only while they are: raise `--redis-replicas` if they stay")
        }
        _ => None,
    };
    health.replication.extend(
        consequence
            .map(|it| format!("{online} of {declared} declared replicas are online, so {it}")),
    );
    let connected = connected_replicas(info);
    if declared == 0 && connected > 0 {
        health.durability_risks.push(format!(
            "Redis has a replica that is not declared, and a failover could lose acknowledged \
             writes: start all processes with `--redis-replicas {connected}`"
        ));
    } else if let (0, Some(marker)) = (declared, &findings.replica_marker) {
        health.durability_risks.push(format!(
            "Redis has a replica that is disconnected, and a failover would lose all writes since \
             then: if it was removed permanently, run `CONFIG RESETSTAT` and then `DEL {marker}`"
        ));
    }
}

fn set(name: &str, value: &str) -> String {
    format!("run `CONFIG SET {name} {value}` and add the setting to the configuration file")
}

fn unknown(what: &str, command: &str) -> String {
    format!("{what} is unknown: allow the Redis user to run {command}, or check it manually")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOUND: &str = "# Server\r\nredis_version:7.0.15\r\nrole:master\r\ncluster_enabled:0\r\n\
        maxmemory:0\r\nused_memory:100\r\nmaxmemory_policy:noeviction\r\naof_enabled:1\r\n\
        aof_last_write_status:ok\r\n";

    fn settings(appendfsync: &str) -> BTreeMap<String, String> {
        [("appendfsync", appendfsync), ("no-appendfsync-on-rewrite", "no")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    fn of(info: &str, settings: BTreeMap<String, String>) -> StoreHealth {
        evaluate_health(&RedisHealthInput {
            info,
            settings,
            clock: Time(0),
            latest: Time(0),
            replica_marker: None,
            replicas: None,
            has_waitaof: false,
            was_durable: false,
            confirm: ConfirmMode::All,
            is_managed: false,
        })
    }

    #[test]
    fn a_sound_redis_has_nothing_to_say() {
        let wanted = StoreHealth { product: "redis 7.0.15".into(), ..Default::default() };
        assert_eq!(of(SOUND, settings("always")), wanted);
    }

    #[test]
    fn each_fault_is_one_sentence_that_says_what_to_do() {
        for (from, to, wanted) in [
            ("role:master", "role:slave", "point the URL at the primary"),
            ("7.0.15", "6.0.9", "use Redis 6.2 or newer"),
            ("status:ok", "status:err", "free disk space"),
        ] {
            let health = of(&SOUND.replace(from, to), settings("always"));
            assert_eq!(health.faults.len(), 1, "{to}: {health:?}");
            assert!(health.faults[0].contains(wanted), "{to}: {health:?}");
            assert!(health.durability_risks.is_empty(), "{to}: {health:?}");
        }
    }

    #[test]
    fn a_policy_that_only_removes_keys_with_an_expiry_is_none_of_our_business() {
        for policy in ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"] {
            let health = of(&SOUND.replace("noeviction", policy), settings("always"));
            assert_eq!(health, of(SOUND, settings("always")));
        }
    }

    #[test]
    fn each_way_to_lose_an_answered_write_is_a_risk_that_says_what_to_change() {
        let mut paused = settings("always");
        paused.insert("no-appendfsync-on-rewrite".into(), "yes".into());
        let with = |more: &str| format!("{SOUND}{more}\r\n");
        let first = with("aof_rewrite_in_progress:1\r\naof_base_size:0");
        let volatile = SOUND.replace("aof_enabled:1", "aof_enabled:0");
        let evicting = SOUND.replace("noeviction", "allkeys-lru");
        for (info, settings, wanted) in [
            (SOUND, settings("everysec"), "appendfsync is everysec"),
            (
                SOUND,
                settings("no"),
                "the last second or longer: run `CONFIG SET appendfsync always`",
            ),
            (SOUND, paused, "run `CONFIG SET no-appendfsync-on-rewrite no`"),
            (SOUND, BTreeMap::new(), "appendfsync is unknown"),
            (&with("connected_slaves:1"), settings("always"), "Redis has a replica"),
            (&first, settings("always"), "wait until"),
            (&volatile, settings("always"), "CONFIG SET appendonly yes"),
            (&evicting, settings("always"), "CONFIG SET maxmemory-policy noeviction"),
        ] {
            let health = of(info, settings);
            assert_eq!(health.durability_risks.len(), 1, "{wanted}: {health:?}");
            assert!(health.durability_risks[0].contains(wanted), "{health:?}");
            assert!(health.faults.is_empty() && health.warnings.is_empty(), "{health:?}");
        }
    }

    #[test]
    fn declared_replicas_are_safe_if_the_primary_cannot_lose_confirmed_writes() {
        let replicated = format!("{SOUND}connected_slaves:1\r\nslave0:port=1,state=online,lag=0");
        let volatile = replicated.replace("aof_enabled:1", "aof_enabled:0");
        for (info, settings, replicas, has_waitaof, is_safe) in [
            (&replicated, settings("always"), 1, false, true),
            (&replicated, settings("always"), 0, true, false),
            (&replicated, settings("everysec"), 1, true, true),
            (&replicated, settings("everysec"), 1, false, false),
            (&replicated, settings("no"), 1, true, false),
            (&volatile, settings("always"), 1, true, false),
            (&volatile, BTreeMap::new(), 1, false, false),
            (&volatile, BTreeMap::new(), 3, false, true), // declared as managed
            (&replicated, settings("always"), 2, false, true),
        ] {
            let health = evaluate_health(&RedisHealthInput {
                info,
                settings,
                clock: Time(0),
                latest: Time(0),
                replica_marker: Some("marker".to_owned()),
                replicas: Some(replicas),
                has_waitaof,
                was_durable: false,
                confirm: ConfirmMode::All,
                is_managed: replicas == 3,
            });
            assert_eq!(health.durability_risks.is_empty(), is_safe, "{health:?}");
            assert_eq!(health.replicas_missing, replicas.saturating_sub(1), "{health:?}");
        }
    }

    #[test]
    fn a_program_that_copies_the_data_is_no_replica() {
        let copying = "slave0:ip=::1,port=0,state=wait_bgsave,offset=0,lag=0";
        let replica = "slave1:ip=::1,port=6379,state=online,offset=14,lag=0";
        for (connected, others, risks) in [(1, "", 0), (2, replica, 1)] {
            let info = format!("{SOUND}connected_slaves:{connected}\r\n{copying}\r\n{others}\r\n");
            let health = of(&info, settings("always"));
            assert_eq!(health.durability_risks.len(), risks, "{health:?}");
        }
    }

    #[test]
    fn memory_or_a_disk_that_runs_out_is_a_warning() {
        let full = SOUND.replace("maxmemory:0", "maxmemory:110");
        assert!(of(&full, settings("always")).warnings[0].contains("raise maxmemory"));
        let full = format!("{SOUND}aof_last_bgrewrite_status:err\r\n");
        assert!(of(&full, settings("always")).warnings[0].contains("free disk space"));
    }

    #[test]
    fn what_is_hidden_is_called_unknown() {
        let health = of("", BTreeMap::new());
        assert!(health.faults.is_empty(), "{health:?}");
        assert_eq!((health.warnings.len(), health.durability_risks.len()), (2, 3), "{health:?}");
        let mut all = health.warnings.iter().chain(&health.durability_risks);
        assert!(all.all(|text| text.contains("is unknown: allow")), "{health:?}");
    }

    #[test]
    fn a_clock_that_went_back_is_named() {
        let mut findings = RedisHealthInput {
            info: SOUND,
            settings: settings("always"),
            clock: Time(0),
            latest: Time(5_000),
            replica_marker: None,
            replicas: None,
            has_waitaof: false,
            was_durable: false,
            confirm: ConfirmMode::All,
            is_managed: false,
        };
        assert!(!evaluate_health(&findings).warnings.iter().any(|text| text.contains("clock")));
        findings.latest = Time(65_000);
        assert!(
            evaluate_health(&findings).warnings.iter().any(|text| text.contains("65 s behind"))
        );
    }
}
