//! Starting a service while Redis or RabbitMQ is unavailable or misconfigured.

use standfast_tests::cluster::ManagedProcess;
use standfast_tests::ports::free_port;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_while_waiting_for_the_broker_exits_cleanly() {
    let nowhere = format!("amqp://guest:guest@127.0.0.1:{}/%2f", free_port());
    let own = ServiceInstallation::start_with_broker(&nowhere, "30s").await;
    for kind in ["worker", "scheduler"] {
        let mut process = ManagedProcess::start(&own, kind, &[kind], &[]);
        wait::until(&format!("the {kind} to look for the broker"), async || {
            (process.count_log_lines("the broker is unreachable") > 0).then_some(())
        })
        .await;
        process.signal("TERM");
        let code = process.wait_for_exit().await;
        // A process that ignored the signal would time out and exit with 1.
        assert_eq!(code, Some(0), "{}", process.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn services_wait_for_redis_to_start() {
    let mut own = ServiceInstallation::start("30s").await;
    own.redis.kill();
    let kinds: [(&str, &[&str]); 3] =
        [("api", &["api"]), ("scheduler", &["scheduler"]), ("worker", &["worker"])];
    let processes = kinds.map(|(kind, words)| ManagedProcess::start(&own, kind, words, &[]));
    for process in &processes {
        wait::until(&format!("{} to look for redis", process.name), async || {
            (process.count_log_lines("Redis is unavailable; retrying") > 0).then_some(())
        })
        .await;
    }
    own.redis.start_again().await;
    for process in &processes {
        process.wait_until_ready().await;
        assert_eq!(
            process.count_log_lines("Redis is unavailable; retrying"),
            1,
            "{}",
            process.log()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_configuration_error_fails_startup_without_retries() {
    let mut own = ServiceInstallation::start("30s").await;
    let locked = PrivateRedis::start(&["--requirepass", "right"]).await;
    let at = |user: &str, redis: &PrivateRedis, database: &str| {
        redis.url().replace("redis://", &format!("redis://{user}")) + database
    };
    // The default bus port, 10,000 above the server's, may be another socket's ephemeral port.
    let bus = free_port().to_string();
    let cluster = PrivateRedis::start(&["--cluster-enabled", "yes", "--cluster-port", &bus]).await;
    for (url, wanted) in [
        (at("", &locked, ""), "requires a password"),
        (at(":wrong@", &locked, ""), "rejected the user or password"),
        (at("", &own.redis, "/99"), "database number in the URL does not exist"),
        (at("", &cluster, ""), "runs in cluster mode; use redis+cluster:"),
    ] {
        let mut process =
            ManagedProcess::start(&own, "refused", &["scheduler"], &[("STANDFAST_REDIS", &url)]);
        let code = process.wait_for_exit().await;
        let log = process.log();
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains(wanted), "{wanted}: {log}");
        assert_eq!(process.count_log_lines("Redis is unavailable; retrying"), 0, "{log}");
    }
    own.redis.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_exits_when_its_queue_has_conflicting_arguments() {
    let own = ServiceInstallation::start("30s").await;
    let properties = lapin::ConnectionProperties::default();
    let connection = lapin::Connection::connect(&own.amqp, properties).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let mut arguments = lapin::types::FieldTable::default();
    arguments.insert("x-message-ttl".into(), lapin::types::AMQPValue::LongInt(5_000));
    let name = format!("{}.steps.default", own.namespace.prefix);
    let durable = lapin::options::QueueDeclareOptions { durable: true, ..Default::default() };
    channel.queue_declare(name.as_str().into(), durable, arguments).await.unwrap();
    let mut worker = ManagedProcess::start(&own, "worker", &["worker"], &[]);
    let code = worker.wait_for_exit().await;
    let log = worker.log();
    assert_eq!(code, Some(1), "{log}");
    for part in [name.as_str(), "expected", "found", "delete it"] {
        assert!(log.contains(part), "`{part}` in: {log}");
    }
}
