//! The checks behind `standfast doctor`.

use std::collections::BTreeSet;

use standfast_brokers::rabbitmq::{NodeStatus, RabbitBroker};
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{Partition, Queue};
use standfast_domain::state::index::{self, ready_index};
use standfast_domain::time::Time;
use standfast_engine::blobs::BlobStore;
use standfast_engine::dispatch::registry::{WorkerInfo, WorkerRegistry};
use standfast_engine::installation::Installation;
use standfast_engine::installation::schedulers;
use standfast_engine::installation::webhooks::Webhook;
use standfast_engine::ports::{Broker, MEMORY_PERCENT_MAX, MessageSource, QueueDepth, StoreHealth};
use standfast_engine::{Engine, EngineError};
use standfast_protocol::health::{DoctorCheck, Severity};

use super::brokers::{self, AnyBrokerArgs};
use super::dependencies::blobs_error;
use super::embedded;
use super::endpoint;
use super::stores::{self, DurabilityArgs, StoreArgs};
use crate::failure::CliError;
use crate::output;
use crate::show::quantities::{count, span};

/// Tolerated skew between the local clock and the store's clock, which drives timers.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 2_000;

/// The name of the check for rejected submissions.
const REJECTED: &str = "rejected messages";
/// The name of the check for dead-lettered step messages.
const DEAD_STEPS: &str = "dead step messages";

/// Checks the store and its contents.
pub async fn store(
    args: &StoreArgs,
    durability: DurabilityArgs,
    blobs: Option<&str>,
    counts: bool,
) -> Vec<DoctorCheck> {
    if args.redis.is_none()
        && let Some(endpoint) = endpoint::find_answering(&args.data).await
    {
        // A running server has locked the store, so it cannot be inspected further.
        let found = format!("process {} is serving {}", endpoint.pid, args.data.display());
        return vec![passed_check("store", found)];
    }
    if args.redis.is_none() && !embedded::exists(&args.data) {
        let found = format!("no Standfast data in {}", args.data.display());
        let advice = "run a plan first, or pass --data or --redis";
        return vec![problem("store", Severity::Error, found, advice)];
    }
    if let Err(failure) = stores::check_configuration(args).await {
        return vec![fault("store", failure)];
    }
    let engine = match stores::engine(args).await {
        Ok(engine) => engine,
        Err(failure) => return vec![fault("store", failure)],
    };
    let mut checks = store_health(&engine, durability).await;
    if checks.iter().any(|check| !check.ok && check.severity == Severity::Error) {
        return checks;
    }
    if args.redis.is_some() {
        checks.push(writes(&engine).await);
        checks.extend(replication(&engine, args).await);
    }
    checks.push(clock(&engine).await);
    if args.redis.is_some() {
        // Embedded mode has no separate services.
        checks.extend(service_checks(&engine).await);
    }
    checks.extend(webhooks(&engine).await);
    if let Some(url) = blobs {
        checks.push(blobs_marker(&engine, url).await);
    }
    checks.push(recovery(&engine).await);
    if counts {
        checks.extend(entries(&engine).await);
    }
    checks
}

/// Checks the broker, if one is configured.
pub async fn broker(args: &AnyBrokerArgs) -> Vec<DoctorCheck> {
    let Some(args) = args.named() else { return Vec::new() };
    let broker = match brokers::connect(&args).await {
        Ok(broker) => broker,
        Err(failure) => return vec![fault("broker", failure)],
    };
    let health = broker.health().await;
    let place = broker.settings().address();
    let mut checks = vec![passed_check("broker", format!("{} at {place}", health.product))];
    let advice = |fault: String| problem("broker", Severity::Error, fault, "");
    checks.extend(health.faults.into_iter().map(advice));
    let advice = "check the node with `rabbitmq-diagnostics cluster_status`";
    checks.extend(broker.check_nodes().await.into_iter().map(|(node, status)| match status {
        NodeStatus::Clustered => passed_check("broker node", format!("{node} is in the cluster")),
        NodeStatus::Unreachable(cause) => problem("broker node", Severity::Warning, cause, advice),
        NodeStatus::Separate(cause) => problem("broker node", Severity::Error, cause, advice),
    }));
    checks.push(rejected(&broker).await);
    checks.push(dead_steps(&broker).await);
    broker.close().await;
    checks
}

async fn store_health(engine: &Engine, durability: DurabilityArgs) -> Vec<DoctorCheck> {
    match engine.store().health().await {
        Ok(health) => health_checks(health, durability),
        Err(error) => {
            let advice = "check that the store is running and reachable at this address";
            vec![problem("store", Severity::Error, format!("failed to {error}"), advice)]
        }
    }
}

fn health_checks(health: StoreHealth, args: DurabilityArgs) -> Vec<DoctorCheck> {
    let mut checks =
        vec![passed_check("store", health.product), durability(&health.durability_risks, args)];
    let risk = |found| problem("durability", Severity::Warning, found, "");
    let fault = |found| problem("store", Severity::Error, found, "");
    let warning = |found| problem("store", Severity::Warning, found, "");
    checks.extend(health.durability_risks.into_iter().map(risk));
    checks.extend(health.faults.into_iter().map(fault));
    checks.extend(health.warnings.into_iter().map(warning));
    let replicas = |found| problem("replication", Severity::Warning, found, "");
    checks.extend(health.replication.into_iter().map(replicas));
    checks.extend(health.memory_used_percent.map(memory));
    checks
}

fn memory(percent: u8) -> DoctorCheck {
    let effect = match percent {
        ..MEMORY_PERCENT_MAX => return passed_check("memory", format!("{percent}% of the limit")),
        MEMORY_PERCENT_MAX..100 => "new tasks are rejected",
        100.. => "tasks can only be cancelled or purged",
    };
    let advice = "raise maxmemory, or delete finished tasks with `standfast purge`";
    problem("memory", Severity::Error, format!("{percent}% of the limit: {effect}"), advice)
}

/// Checks that every partition accepts a write.
async fn writes(engine: &Engine) -> DoctorCheck {
    match engine.probe_writes().await {
        Err(error) => problem("writes", Severity::Error, format!("failed to {error}"), ""),
        Ok(()) => passed_check("writes", "accepted".to_owned()),
    }
}

async fn replication(engine: &Engine, args: &StoreArgs) -> Vec<DoctorCheck> {
    let (Some(url), Some(_)) = (&args.redis, args.replicas.redis_replicas) else {
        return Vec::new();
    };
    let mut checks = vec![match engine.check_replicas().await {
        Ok(()) => passed_check("replication", "writes are confirmed".to_owned()),
        Err(error) => problem("replication", Severity::Error, format!("failed to {error}"), ""),
    }];
    let Ok(redis) = stores::redis(url, &args.redis_prefix, args.replicas) else { return checks };
    for replica in redis.volatile_replicas().await.unwrap_or_default() {
        let found = format!("the replica at {replica} has no append-only file");
        let advice = "set `appendonly yes` on it, or it loses confirmed writes when it restarts";
        checks.push(problem("replication", Severity::Warning, found, advice));
    }
    checks
}

async fn recovery(engine: &Engine) -> DoctorCheck {
    match engine.recovery().await {
        Ok(Some(it)) if it.is_active() => {
            let found = format!("side effects and schedules wait, because {}", it.cause);
            problem("recovery", Severity::Warning, found, "run `standfast recovery`")
        }
        Ok(_) => passed_check("recovery", "off".to_owned()),
        Err(error) => fault("recovery", stores::failure(error)),
    }
}

/// Reports whether acknowledged writes are durable.
fn durability(risks: &[String], args: DurabilityArgs) -> DoctorCheck {
    if risks.is_empty() {
        return passed_check("durability", "full: acknowledged work survives a crash".to_owned());
    }
    let found = "relaxed: a crash or failover can lose tasks and repeat side effects".to_owned();
    if args.accept_relaxed_durability {
        return problem("durability", Severity::Warning, found, "");
    }
    let advice = "services refuse this Redis: fix the settings below, or accept such losses with \
                  --accept-relaxed-durability";
    problem("durability", Severity::Error, found, advice)
}

async fn clock(engine: &Engine) -> DoctorCheck {
    match engine.store().now().await {
        Ok(now) => clock_check(now, output::now()),
        Err(error) => problem("clock", Severity::Error, format!("failed to {error}"), ""),
    }
}

fn clock_check(store: Time, local: Time) -> DoctorCheck {
    let (ahead, behind) = (store.since(local).0, local.since(store).0);
    let difference = ahead.max(behind);
    if difference <= CLOCK_DIFFERENCE_MS_MAX {
        return passed_check("clock", format!("store and local clocks differ by {difference} ms"));
    }
    let word = if ahead > behind { "ahead of" } else { "behind" };
    let found = format!("the store's clock is {} {word} the local clock", span(difference));
    let advice = "synchronize both clocks with NTP; timers use the store's clock";
    problem("clock", Severity::Warning, found, advice)
}

/// Checks schedulers and workers. Their absence is only a warning once steps are waiting.
async fn service_checks(engine: &Engine) -> Vec<DoctorCheck> {
    let mut checks = vec![match schedulers::count_live(engine).await {
        Ok(living) => schedulers_check(living),
        Err(error) => fault("schedulers", stores::failure(error)),
    }];
    match unserved_queues(engine).await {
        Ok((workers, waiting)) => {
            checks.push(workers_check(&workers));
            checks.extend(waiting.iter().map(|(queue, steps)| unserved_check(queue, *steps)));
        }
        Err(error) => checks.push(fault("workers", stores::failure(error))),
    }
    checks
}

/// Returns the online workers, and the queues that have ready steps but no worker.
async fn unserved_queues(
    engine: &Engine,
) -> Result<(Vec<WorkerInfo>, Vec<(Queue, u64)>), EngineError> {
    let workers = WorkerRegistry::new(engine.clone()).workers().await?;
    let mut waiting = Vec::new();
    for queue in engine.queues().await? {
        let takes = |worker: &WorkerInfo| {
            worker.queues.contains(&queue) && !worker.unsubscribed.contains(&queue)
        };
        if workers.iter().any(takes) {
            continue;
        }
        let index = ready_index(&queue);
        let homes: Vec<(IndexScope, String)> =
            Partition::all().map(|part| (IndexScope::Partition(part), index.clone())).collect();
        let steps = engine.store().count_entries(&homes).await?.iter().sum();
        waiting.extend((steps > 0).then_some((queue, steps)));
    }
    Ok((workers, waiting))
}

fn schedulers_check(living: usize) -> DoctorCheck {
    match living {
        0 => {
            let advice =
                "start one: standfast scheduler; timers, retries and crash recovery need it";
            problem("schedulers", Severity::Info, "none online".to_owned(), advice)
        }
        living => passed_check("schedulers", format!("{living} online")),
    }
}

fn workers_check(workers: &[WorkerInfo]) -> DoctorCheck {
    if workers.is_empty() {
        let advice = "start your application's worker, or `standfast worker` for `exec` and `http`";
        return problem("workers", Severity::Info, "none online".to_owned(), advice);
    }
    let queues: BTreeSet<&str> =
        workers.iter().flat_map(|worker| &worker.queues).map(Queue::as_str).collect();
    let queues: Vec<&str> = queues.into_iter().collect();
    passed_check("workers", format!("{} online; queues: {}", workers.len(), queues.join(", ")))
}

fn unserved_check(queue: &Queue, steps: u64) -> DoctorCheck {
    let found = format!("{} ready, but no worker is consuming this queue", count(steps, "step"));
    let advice = format!(
        "start your application's worker for it, or for `exec` and `http` steps: standfast worker \
         --queue {queue}"
    );
    problem(&format!("queue {queue}"), Severity::Warning, found, &advice)
}

async fn webhooks(engine: &Engine) -> Vec<DoctorCheck> {
    let all = match engine.webhooks().await {
        Ok(all) => all,
        Err(error) => return vec![fault("webhooks", stores::failure(error))],
    };
    all.iter().filter_map(webhook_check).collect()
}

/// Reports a failing webhook.
fn webhook_check(webhook: &Webhook) -> Option<DoctorCheck> {
    let failing = webhook.failing.as_ref()?;
    let (word, advice) = match webhook.disabled {
        true => ("disabled", "fix the endpoint, then run: standfast webhook enable NAME"),
        false => ("failing", "fix the endpoint; failed deliveries are retried for one day"),
    };
    let since = failing.since.rfc3339();
    let found = format!("`{}` has been {word} since {since}: {}", webhook.name, failing.message);
    Some(problem("webhook", Severity::Warning, found, advice))
}

async fn blobs_marker(engine: &Engine, url: &str) -> DoctorCheck {
    // Creating an installation here would make the store unusable for an import.
    let id = match Installation::find(engine.store()).await {
        Ok(found) => found.map_or_else(|| "(not yet created)".to_owned(), |it| it.id),
        Err(error) => return fault("blobs", stores::failure(error)),
    };
    match async { BlobStore::check_shared(engine, url, &id).await?.probe().await }.await {
        Ok(()) => passed_check("blobs", format!("{url} is usable by installation {id}")),
        Err(error) => fault("blobs", blobs_error(error)),
    }
}

/// Counts the entries of each index across all partitions.
async fn entries(engine: &Engine) -> Vec<DoctorCheck> {
    let queues = match engine.queues().await {
        Ok(queues) => queues,
        Err(error) => return vec![fault("indexes", stores::failure(error))],
    };
    let fixed = [index::TASKS, index::TIMERS, index::WORK, index::CLAIMS, index::OUTBOX];
    let names = fixed.into_iter().map(str::to_owned).chain(queues.iter().map(ready_index));
    let mut checks = Vec::new();
    for name in names {
        let homes: Vec<(IndexScope, String)> =
            Partition::all().map(|part| (IndexScope::Partition(part), name.clone())).collect();
        let counted = engine.store().count_entries(&homes).await;
        let title = format!("index {name}");
        checks.push(match counted {
            Ok(counts) => passed_check(&title, count_entries(counts.iter().sum())),
            Err(error) => problem(&title, Severity::Error, format!("failed to {error}"), ""),
        });
    }
    checks
}

fn count_entries(number: u64) -> String {
    match number {
        1 => "1 entry".to_owned(),
        number => format!("{number} entries"),
    }
}

async fn rejected(broker: &RabbitBroker) -> DoctorCheck {
    match broker.rejected_count().await {
        Ok(messages) => rejected_check(messages, &broker.settings().names().rejected()),
        Err(error) => fault(REJECTED, brokers::failure(error)),
    }
}

fn rejected_check(messages: u64, queue: &str) -> DoctorCheck {
    if messages == 0 {
        return passed_check(REJECTED, format!("none in {queue}"));
    }
    let found = format!("{} in {queue}", count(messages, "message"));
    let advice = "find the cause with `standfast dead list`, then run `standfast dead requeue ID` \
                  or `standfast dead drop ID`";
    problem(REJECTED, Severity::Warning, found, advice)
}

async fn dead_steps(broker: &RabbitBroker) -> DoctorCheck {
    match broker.depth_of(&MessageSource::DeadSteps).await {
        Ok(depth) => dead_steps_check(&depth, &broker.settings().names().dead_steps()),
        Err(error) => fault(DEAD_STEPS, brokers::failure(error)),
    }
}

/// These messages only accumulate when no scheduler consumes them.
fn dead_steps_check(depth: &QueueDepth, queue: &str) -> DoctorCheck {
    if depth.ready == 0 {
        return passed_check(DEAD_STEPS, format!("none in {queue}"));
    }
    let found = format!("{} in {queue}", count(depth.ready, "message"));
    if depth.consumers > 0 {
        return passed_check(DEAD_STEPS, format!("{found}, being processed by a scheduler"));
    }
    let advice = "start a scheduler to log the causes and requeue the steps";
    problem(DEAD_STEPS, Severity::Warning, found, advice)
}

fn passed_check(name: &str, found: String) -> DoctorCheck {
    DoctorCheck {
        name: name.to_owned(),
        ok: true,
        severity: Severity::Info,
        found,
        advice: String::new(),
    }
}

fn problem(name: &str, severity: Severity, found: String, advice: &str) -> DoctorCheck {
    let (name, advice) = (name.to_owned(), advice.to_owned());
    DoctorCheck { name, ok: false, severity, found, advice }
}

fn fault(name: &str, failure: CliError) -> DoctorCheck {
    problem(name, Severity::Error, failure.message, &failure.lines.join("; "))
}

#[cfg(test)]
mod tests {
    use standfast_domain::ids::WorkerId;

    use super::*;

    #[test]
    fn clocks_that_differ_are_a_warning() {
        let check = clock_check(Time(10_000), Time(12_000));
        assert!(check.ok, "{check:?}");
        let check = clock_check(Time(10_000), Time(12_001));
        assert_eq!((check.ok, check.severity), (false, Severity::Warning));
        assert!(check.found.contains("2.0 s behind"), "{}", check.found);
        assert!(clock_check(Time(90_000), Time(0)).found.contains("ahead of"));
    }

    #[test]
    fn each_store_finding_is_a_separate_check() {
        let health = StoreHealth {
            product: "redis 7.0.15".into(),
            durability_risks: vec!["set appendfsync always".into()],
            faults: vec!["point the URL at the primary".into()],
            warnings: vec!["raise maxmemory".into()],
            ..StoreHealth::default()
        };
        let accepted = DurabilityArgs { accept_relaxed_durability: true };
        assert_eq!(health_checks(health.clone(), accepted)[1].severity, Severity::Warning);
        let checks = health_checks(health, DurabilityArgs::default());
        let severities: Vec<_> = checks.iter().map(|check| (check.ok, check.severity)).collect();
        let expected = [
            (true, Severity::Info),
            (false, Severity::Error),
            (false, Severity::Warning),
            (false, Severity::Error),
            (false, Severity::Warning),
        ];
        assert_eq!(severities, expected);
        assert_eq!(checks[2].found, "set appendfsync always");
        assert!(checks[1].advice.contains("--accept-relaxed-durability"));
    }

    #[test]
    fn online_and_missing_services_are_reported() {
        let worker = |queue: &str| WorkerInfo {
            process: Default::default(),
            worker: WorkerId::new("w").unwrap(),
            principal: None,
            queues: vec![Queue::new(queue).unwrap()],
            unsubscribed: Vec::new(),
            handlers: Vec::new(),
            load: None,
            expires_at: Time(0),
        };
        let workers = [worker("night"), worker("default"), worker("night")];
        assert_eq!(workers_check(&workers).found, "3 online; queues: default, night");
        assert_eq!(schedulers_check(2).found, "2 online");
        for check in [workers_check(&[]), schedulers_check(0)] {
            assert_eq!((check.ok, check.severity), (false, Severity::Info), "{check:?}");
            assert!(check.advice.starts_with("start "), "{check:?}");
        }
        let check = unserved_check(&Queue::new("night").unwrap(), 1);
        assert_eq!((check.name.as_str(), check.severity), ("queue night", Severity::Warning));
        assert!(check.found.starts_with("1 step ready"), "{check:?}");
        assert!(check.advice.ends_with("--queue night"), "{check:?}");
    }

    #[test]
    fn dead_letters_are_a_warning_with_advice() {
        let good = |check: DoctorCheck| (check.ok, check.found);
        assert_eq!(good(rejected_check(0, "q")), (true, "none in q".to_owned()));
        let depth = |ready, consumers| dead_steps_check(&QueueDepth { ready, consumers }, "q");
        assert_eq!(good(depth(0, 0)), (true, "none in q".to_owned()));
        let taken = "1 message in q, being processed by a scheduler".to_owned();
        assert_eq!(good(depth(1, 1)), (true, taken));
        for (check, cure) in
            [(rejected_check(3, "q"), "standfast dead list"), (depth(3, 0), "start a scheduler")]
        {
            let found = (check.ok, check.severity, check.found.as_str());
            assert_eq!(found, (false, Severity::Warning, "3 messages in q"));
            assert!(check.advice.contains(cure), "{check:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_fresh_folder_is_healthy_and_one_without_state_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let args = StoreArgs {
            redis: None,
            replicas: stores::ReplicaArgs::default(),
            redis_prefix: stores::PREFIX.to_owned(),
            data: dir.path().join("state"),
        };
        let blobs = dir.path().join("blobs").display().to_string();
        let checks = store(&args, DurabilityArgs::default(), Some(&blobs), true).await;
        assert_eq!((checks.len(), checks[0].ok, args.data.exists()), (1, false, false));
        drop(stores::folder(args.data.clone()).await.expect("a folder can be made"));
        let checks = store(&args, DurabilityArgs::default(), Some(&blobs), true).await;
        assert!(checks.iter().all(|check| check.ok), "{checks:?}");
        let names: Vec<&str> = checks.iter().map(|check| check.name.as_str()).collect();
        assert_eq!(
            names[..6],
            ["store", "durability", "clock", "blobs", "recovery", "index tasks"]
        );
    }
}
