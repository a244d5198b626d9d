//! Redis-specific behaviour: failures, settings and keys. Faults are injected only into private
//! servers.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures::future::join_all;
use standfast_domain::commit::CommitId;
use standfast_domain::ids::Partition;
use standfast_domain::time::Time;
use standfast_engine::ports::{IndexRange, LoadRequest, Store, StoreError, StoreHealth};
use standfast_stores::redis::{RedisConnectError, RedisOptions, RedisStore};
use standfast_tests::ports::free_port;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::wait;
use tempfile::TempDir;

use super::support::{
    CommitBuilder, StoreUnderTest, applied, bodies, commit, commit_all, load, members, range, task,
    task_id, text,
};

/// A Redis of our own that may be killed, stopped and misconfigured.
struct FaultyRedisServer {
    port: u16,
    directory: TempDir,
    child: Child,
}

impl FaultyRedisServer {
    fn start() -> Self {
        let port = free_port();
        let directory = tempfile::tempdir().unwrap();
        let child = Self::spawn(port, &directory);
        Self { port, directory, child }
    }

    /// Starts the process and reads its log up to the line that says that it listens.
    fn spawn(port: u16, directory: &TempDir) -> Child {
        // A file that may not grow is then an error of its write, as on a full disk, no signal.
        let mut child = Command::new("sh")
            .args(["-c", "trap '' XFSZ; exec redis-server \"$@\"", "sh"])
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .args(["--appendonly", "yes", "--appendfsync", "always", "--dir"])
            .arg(directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("`redis-server` is installed, since these tests start one of their own");
        let mut log = BufReader::new(child.stdout.take().unwrap()).lines();
        let ready = log.any(|line| line.unwrap().contains("Ready to accept connections"));
        assert!(ready, "redis-server ended before it listened on port {port}");
        // Its later lines are of no interest, but its pipe must not fill up or break.
        std::thread::spawn(move || log.for_each(drop));
        child
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn restart(&mut self) {
        self.child = Self::spawn(self.port, &self.directory);
    }

    /// Sends a signal by name, such as `STOP`.
    fn signal(&self, name: &str) {
        let id = self.child.id().to_string();
        assert!(Command::new("kill").args(["-s", name, &id]).status().unwrap().success());
    }

    /// Lets none of its files grow any more.
    #[cfg(target_os = "linux")]
    fn fill_disk(&self) {
        let id = self.child.id().to_string();
        let limited = Command::new("prlimit").args(["--fsize=0", "--pid", &id]).status();
        assert!(limited.expect("`prlimit` is installed, of util-linux").success());
    }

    fn options(&self) -> RedisOptions {
        RedisOptions::new(format!("redis://127.0.0.1:{}", self.port))
    }

    fn run(&self, words: &[&str]) {
        run(&self.options(), words);
    }
}

impl Drop for FaultyRedisServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn run(options: &RedisOptions, words: &[&str]) {
    let mut connection =
        redis::Client::open(options.url.as_str()).unwrap().get_connection().unwrap();
    redis::cmd(words[0]).arg(&words[1..]).exec(&mut connection).unwrap();
}

fn options(place: &StoreUnderTest) -> &RedisOptions {
    match place {
        StoreUnderTest::Redis(options) => options,
        StoreUnderTest::Redb(_) | StoreUnderTest::Memory => {
            unreachable!("these tests take a Redis")
        }
    }
}

#[tokio::test]
async fn after_a_kill_calls_fail_and_then_work_again_without_a_restart_of_ours() {
    let mut server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    let scope = task();
    let before = commit(&scope).put("a", "1").events(0, &["x"]).add("i", "m");
    assert!(applied(&store, &before).await);
    server.kill();
    let lost = commit(&scope).guard("a", Some(before.id)).put("a", "2").events(1, &["y"]);
    for _ in 0..3 {
        let refused = store.commit(std::slice::from_ref(&lost)).await;
        assert!(matches!(refused, Err(StoreError::Unavailable(_))), "{refused:?}");
    }
    let calls = join_all((0..50).map(|_| store.now())).await;
    assert!(calls.iter().all(|call| matches!(call, Err(StoreError::Unavailable(_)))));
    assert!(matches!(store.health().await, Err(StoreError::Unavailable(_))));
    server.restart();
    assert!(applied(&store, &lost).await);
    assert!(applied(&store, &before).await, "what was answered before the kill is there");
    assert_eq!(bodies(&store, &scope, 0, 10).await, ["x", "y"]);
    assert!(store.health().await.unwrap().durability_risks.is_empty());
}

/// Checks a row of `docs/reference/failure-modes.md`.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_full_disk_ends_a_redis_that_syncs_each_write_and_nothing_answered_is_lost() {
    let mut server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    assert!(applied(&store, &commit(&task()).put("a", "1")).await);
    server.fill_disk();
    let refused = store.commit(&[commit(&task()).put("a", "2")]).await;
    assert!(matches!(refused, Err(StoreError::Unavailable(_))), "{refused:?}");
    assert_eq!(server.child.wait().unwrap().code(), Some(1), "it ends by itself");
    server.restart();
    assert_eq!(text(&store, &task(), "a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn callers_share_one_attempt_to_connect() {
    let mut server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    server.kill();
    assert!(store.now().await.is_err());
    // Take over the port to count connection attempts. Each is closed immediately.
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", server.port)).await.unwrap();
    let mut calls = std::pin::pin!(join_all((0..200).map(|_| store.now())));
    let mut connections = 0;
    let results = loop {
        tokio::select! {
            results = &mut calls => break results,
            _ = listener.accept() => connections += 1,
        }
    };
    assert!(results.iter().all(Result::is_err));
    assert!((1..=3).contains(&connections), "{connections} connections for 200 calls");
}

#[tokio::test]
async fn calls_to_a_frozen_server_time_out_and_recover() {
    let server = FaultyRedisServer::start();
    let mut options = server.options();
    options.response_timeout = Duration::from_secs(1);
    options.connect_timeout = Duration::from_secs(1);
    let store = RedisStore::connect(&options).await.unwrap();
    let made = commit(&task()).guard("a", None).put("a", "1").events(0, &["x"]);
    server.signal("STOP");
    let hung = store.commit(std::slice::from_ref(&made)).await;
    assert!(matches!(hung, Err(StoreError::Unavailable(_))), "{hung:?}");
    server.signal("CONT");
    // The hung call may have been applied meanwhile; the repeat is answered alike either way.
    assert!(applied(&store, &made).await);
    assert_eq!(bodies(&store, &task(), 0, 10).await, ["x"]);
}

#[tokio::test]
async fn a_script_that_redis_forgot_is_sent_again() {
    let server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    for round in 0..3 {
        let made = commit(&task()).put("a", "1").events(round, &["x"]);
        assert!(applied(&store, &made).await);
        server.run(&["SCRIPT", "FLUSH"]);
    }
    assert_eq!(bodies(&store, &task(), 0, 10).await.len(), 3);
}

#[tokio::test]
async fn a_replica_refuses_writes_by_name_and_still_reads() {
    let server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    assert!(applied(&store, &commit(&task()).put("a", "1")).await);
    server.run(&["REPLICAOF", "127.0.0.1", "1"]);
    let refused = store.commit(&[commit(&task()).put("a", "2")]).await;
    assert!(matches!(refused, Err(StoreError::ReadOnly(_))), "{refused:?}");
    assert_eq!(text(&store, &task(), "a").await.as_deref(), Some("1"));
    let health = store.health().await.unwrap();
    assert!(health.faults.iter().any(|fault| fault.contains("primary")), "{health:?}");
    server.run(&["REPLICAOF", "NO", "ONE"]);
    assert!(applied(&store, &commit(&task()).put("a", "2")).await);
}

#[tokio::test]
async fn without_memory_writes_are_refused_whole_and_removals_go_on() {
    let server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    assert!(applied(&store, &commit(&task()).put("a", "1").put("b", "1")).await);
    server.run(&["CONFIG", "SET", "maxmemory", "1"]);
    let refused = store.commit(&[commit(&task()).remove("a").put("c", "1").add("i", "m")]).await;
    assert!(matches!(refused, Err(StoreError::ReadOnly(_))), "{refused:?}");
    let found = load(&store, &task(), &["a", "b", "c"]).await;
    assert_eq!(found.iter().map(Option::is_some).collect::<Vec<_>>(), [true, true, false]);
    assert!(applied(&store, &commit(&task()).remove("a")).await);
    assert!(!store.erase(&task_id(1), 10).await.unwrap());
    let health = store.health().await.unwrap();
    assert!(health.warnings.iter().any(|text| text.contains("maxmemory")), "{health:?}");
}

#[tokio::test]
async fn health_names_settings_that_lose_tasks() {
    let server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    let health = store.health().await.unwrap();
    let product = health.product.clone();
    assert_eq!(health, StoreHealth { product, ..StoreHealth::default() });
    server.run(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    server.run(&["CONFIG", "SET", "no-appendfsync-on-rewrite", "yes"]);
    let health = store.health().await.unwrap();
    let [evicts, paused] = &health.durability_risks[..] else { panic!("{health:?}") };
    assert!(evicts.contains("noeviction"), "{evicts}");
    assert!(paused.starts_with("no-appendfsync-on-rewrite is on"), "{paused}");
    server.run(&["CONFIG", "SET", "appendfsync", "everysec"]);
    let health = store.health().await.unwrap();
    assert!(health.durability_risks[1].starts_with("appendfsync is everysec"), "{health:?}");
    server.run(&["CONFIG", "SET", "appendonly", "no"]);
    let health = store.health().await.unwrap();
    assert!(health.durability_risks[1].contains("appendonly is off"), "{health:?}");
}

#[tokio::test]
async fn a_rewrite_stops_commits_only_if_redis_may_have_no_append_only_file_yet() {
    let server = FaultyRedisServer::start();
    let options = RedisOptions { requires_durability: true, ..server.options() };
    let store = RedisStore::connect(&options).await.unwrap();
    assert!(applied(&store, &commit(&task()).put("a", "1")).await);
    server.run(&["CONFIG", "SET", "rdb-key-save-delay", "60000000"]);
    server.run(&["BGREWRITEAOF"]);
    store.check_durability().await.unwrap();

    server.run(&["CONFIG", "SET", "appendonly", "no"]);
    server.run(&["CONFIG", "SET", "appendonly", "yes"]);
    let late = RedisStore::connect(&options).await.unwrap();
    let refused = late.commit(&[commit(&task()).put("a", "2")]).await;
    server.run(&["CONFIG", "SET", "appendonly", "no"]); // ends the rewriting process
    assert!(matches!(&refused, Err(StoreError::Unavailable(why)) if why.contains("first append")));
    assert_eq!(text(&store, &task(), "a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn a_replica_that_could_take_over_is_a_risk() {
    let (server, replica) = (FaultyRedisServer::start(), FaultyRedisServer::start());
    let store = RedisStore::connect(&server.options()).await.unwrap();
    replica.run(&["REPLICAOF", "127.0.0.1", &server.port.to_string()]);
    wait::until("the replica to be named", async || {
        let risks = store.health().await.unwrap().durability_risks;
        risks.first()?.starts_with("Redis has a replica").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_disconnected_replica_is_a_risk_until_an_operator_removes_it() {
    let (mut server, mut replica) = (FaultyRedisServer::start(), FaultyRedisServer::start());
    let options = server.options();
    let risks_of_new_process = async || {
        RedisStore::connect(&options).await.unwrap().health().await.unwrap().durability_risks
    };
    server.run(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    let mut backup = Command::new("redis-cli");
    backup.args(["-p", &server.port.to_string(), "--rdb"]).arg(replica.directory.path().join("b"));
    assert!(backup.output().unwrap().status.success());
    assert!(risks_of_new_process().await.is_empty(), "a backup is not a replica");

    replica.run(&["REPLICAOF", "127.0.0.1", &server.port.to_string()]);
    let mut client = redis::Client::open(options.url.as_str()).unwrap();
    wait::until("the replica to connect", async || {
        let info: String = redis::cmd("INFO").query(&mut client).unwrap();
        info.contains(&format!(",port={},", replica.port)).then_some(())
    })
    .await;
    replica.kill();
    server.run(&["CLIENT", "KILL", "TYPE", "replica"]);
    let risks = risks_of_new_process().await;
    assert!(risks[0].contains("`DEL {standfast:sys}:replicated`"), "{risks:?}");
    server.kill();
    server.restart();
    assert_eq!(risks_of_new_process().await, risks);

    server.run(&["CONFIG", "RESETSTAT"]);
    server.run(&["DEL", "{standfast:sys}:replicated"]);
    assert!(risks_of_new_process().await.is_empty());
}

#[tokio::test]
async fn a_volatile_policy_finds_nothing_of_ours_to_remove() {
    let server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    let made = commit(&task()).put("a", "1").events(0, &["x"]).add("i", "m");
    assert!(applied(&store, &made).await);
    server.run(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    server.run(&["CONFIG", "SET", "maxmemory", "1"]);
    let refused = store.commit(&[commit(&task()).put("a", "2")]).await;
    assert!(matches!(refused, Err(StoreError::ReadOnly(_))), "{refused:?}");
    assert_eq!(text(&store, &task(), "a").await.as_deref(), Some("1"));
    assert_eq!(bodies(&store, &task(), 0, 10).await, ["x"]);
    assert_eq!(members(&store, range(task().index_scope(), "i")).await, ["m"]);
    let health = store.health().await.unwrap();
    assert!(health.faults.is_empty(), "{health:?}");
}

#[tokio::test]
async fn health_works_without_the_config_command() {
    let server = FaultyRedisServer::start();
    server.run(&["ACL", "SETUSER", "plain", "on", ">pass", "~*", "+@all", "-config"]);
    let url = format!("redis://plain:pass@127.0.0.1:{}", server.port);
    let store = RedisStore::connect(&RedisOptions::new(url)).await.unwrap();
    let health = store.health().await.unwrap();
    assert!(health.faults.is_empty(), "{health:?}");
    assert!(health.durability_risks[0].starts_with("appendfsync is unknown"), "{health:?}");
}

#[tokio::test]
async fn time_is_never_before_one_that_any_process_stored() {
    let place = StoreUnderTest::redis();
    let (one, other) = (place.open().await, place.open().await);
    let ahead = Time(one.now().await.unwrap().0 + 60_000);
    let key = format!("{{{}:sys}}:clock", options(&place).prefix);
    run(options(&place), &["SET", &key, &ahead.0.to_string()]);
    let asked = LoadRequest { scope: task(), fields: vec!["a".to_owned()] };
    assert_eq!(one.load(&[asked]).await.unwrap().0, ahead);
    assert_eq!(other.commit(&[commit(&task()).put("a", "1")]).await.unwrap().0, ahead);
    run(options(&place), &["DEL", &key]);
    assert_eq!(one.now().await.unwrap(), ahead, "each process remembers");
    assert_eq!(one.commit(&[commit(&task()).put("a", "1")]).await.unwrap().0, ahead);
    let late = place.open().await;
    assert_eq!(late.now().await.unwrap(), ahead, "and a commit stores what it remembers");
    let health = late.health().await.unwrap();
    assert!(health.warnings.iter().any(|text| text.contains("clock is ")), "{health:?}");
}

#[tokio::test]
async fn foreign_data_is_reported_as_corrupt_without_partial_writes() {
    let place = StoreUnderTest::redis();
    let store = place.open().await;
    let id = task_id(1);
    let index_scope = format!("{{{}:p{:02x}}}", options(&place).prefix, id.partition().number());
    let (records, events) = (format!("{index_scope}:r:{id}"), format!("{index_scope}:e:{id}"));
    run(options(&place), &["SET", &records, "x"]);
    let asked = LoadRequest { scope: task(), fields: vec!["a".to_owned()] };
    assert!(matches!(store.load(std::slice::from_ref(&asked)).await, Err(StoreError::Corrupt(_))));
    let made = commit(&task()).put("a", "1").events(0, &["x"]);
    assert!(matches!(store.commit(std::slice::from_ref(&made)).await, Err(StoreError::Corrupt(_))));
    run(options(&place), &["DEL", &records]);
    run(options(&place), &["SET", &events, "x"]);
    assert!(matches!(store.commit(&[made]).await, Err(StoreError::Corrupt(_))));
    assert_eq!(load(&*store, &task(), &["a"]).await, [None]);
    run(options(&place), &["HSET", &records, "a", "no version"]);
    let found = store.load(&[asked]).await;
    assert_eq!(found, Err(StoreError::Unversioned(b"no version".to_vec())));
}

#[tokio::test]
async fn an_erased_task_leaves_only_the_clock_and_the_index_version() {
    let place = StoreUnderTest::redis();
    let store = place.open().await;
    let made = commit(&task()).put("header", "h").put("a", "1").events(0, &["x"]).add("i", "m");
    assert!(applied(&*store, &made).await);
    assert_eq!(place.keys().len(), 5);
    assert!(applied(&*store, &commit(&task()).take("i", "m")).await);
    while store.erase(&task_id(1), 1).await.unwrap() {}
    let key = |name| format!("{{{}:sys}}:{name}", options(&place).prefix);
    assert_eq!(BTreeSet::from_iter(place.keys()), ["clock", "index-version"].map(key).into());
}

#[tokio::test]
async fn an_idle_poll_reads_no_index_and_sees_the_next_change_of_another_process() {
    let redis = PrivateRedis::start(&[]).await;
    let [reader, writer] =
        [(); 2].map(|()| RedisStore::open(&RedisOptions::new(redis.url())).unwrap());
    let poll = async |before: &str| {
        let range =
            |it| IndexRange { before: Some(before.into()), ..IndexRange::first_page(it, "i") };
        reader.poll_ranges(&Vec::from_iter(Partition::all().map(range))).await.unwrap().concat()
    };
    assert!(applied(&writer, &commit(&task()).add("i", "m")).await);
    for _ in 0..3 {
        redis.command(&["CONFIG", "RESETSTAT"]).await;
        assert!(poll("m").await.is_empty());
    }
    let commands = redis.command(&["INFO", "commandstats"]).await;
    assert!(commands.contains("get:calls=1,") && !commands.contains("zrange"), "{commands}");
    assert_eq!(poll("n").await, ["m"]);
    assert!(applied(&writer, &commit(&task()).add("i", "a")).await);
    for _ in 0..3 {
        assert_eq!(poll("m").await, ["a"]);
    }
}

#[tokio::test]
async fn a_call_may_name_more_than_one_script_takes() {
    let place = StoreUnderTest::redis();
    let store = place.open().await;
    let names: Vec<String> = (0..400).map(|number| number.to_string()).collect();
    let mut batch: Vec<_> = (0..5).map(|_| commit(&task())).collect();
    let mut version: Option<CommitId> = None;
    for made in &mut batch {
        for name in &names {
            *made = made.clone().put(name, "x");
        }
        *made = made.clone().guard("0", version);
        version = Some(made.id);
    }
    assert!(commit_all(&*store, &batch).await.iter().all(|answer| answer.applied));
}

#[tokio::test]
async fn options_that_cannot_work_are_refused_by_name() {
    let mut options = RedisOptions::new("redis://127.0.0.1:1");
    options.connect_timeout = Duration::from_secs(1);
    let refused = RedisStore::connect(&options).await.err();
    assert!(matches!(refused, Some(RedisConnectError::Store(StoreError::Unavailable(_)))));
    options.prefix = "a}b".to_owned();
    assert!(matches!(RedisStore::open(&options).err(), Some(RedisConnectError::Prefix(_))));
    for url in ["amqp://127.0.0.1", "rediss://127.0.0.1/#insecure"] {
        let refused = RedisStore::open(&RedisOptions::new(url)).err();
        assert!(matches!(refused, Some(RedisConnectError::Url(_))), "{url}: {refused:?}");
    }
}

#[tokio::test]
async fn remains_are_erased_only_without_a_header_also_when_memory_is_full() {
    let server = FaultyRedisServer::start();
    let store = RedisStore::connect(&server.options()).await.unwrap();
    assert!(applied(&store, &commit(&task()).put("header", "1").events(0, &["x"])).await);
    server.run(&["CONFIG", "SET", "maxmemory", "1"]);
    store.erase_remains(&task_id(1)).await.unwrap();
    assert_eq!(bodies(&store, &task(), 0, 10).await, ["x"]);
    assert!(applied(&store, &commit(&task()).remove("header")).await);
    store.erase_remains(&task_id(1)).await.unwrap();
    assert!(bodies(&store, &task(), 0, 10).await.is_empty());
}
