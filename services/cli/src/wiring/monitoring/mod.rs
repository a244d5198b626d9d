//! The readiness checks, metrics and traces of a process.

mod checks;
mod counts;
mod gauges;
mod latencies;
pub mod traces;

use std::sync::Arc;

use prometheus_client::registry::Registry;
use standfast_api::admin::{AdminEndpoints, ReadinessCheck};
use standfast_brokers::rabbitmq::RabbitBroker;
use standfast_engine::Engine;
use standfast_engine::installation::tokens::TokenService;

pub use self::checks::any_process_runs;
use self::checks::{
    BrokerCheck, LastHealth, SchedulerCheck, StoreCheck, WorkerCheck, WriteCheck, WriteProbe,
};
use self::counts::MetricsCollector;
use self::gauges::InstallationGauges;
use self::latencies::LatencyHistograms;

/// The monitored components of a process.
#[derive(Clone)]
pub struct MetricSources {
    /// The engine, its store and its broker.
    pub engine: Engine,
    /// The token service, which counts denied commands.
    pub tokens: Arc<TokenService>,
    /// The RabbitMQ adapter, if used.
    pub rabbit: Option<Arc<RabbitBroker>>,
    /// The worker, if the process has one.
    pub worker: Option<Arc<standfast_worker::WorkerGauges>>,
    /// The scheduler, if the process has one.
    pub scheduler: Option<Arc<standfast_scheduler::SchedulerGauges>>,
}

impl MetricSources {
    /// Monitors only the engine and the token service.
    pub fn of(engine: &Engine, tokens: &Arc<TokenService>) -> Self {
        let (engine, tokens) = (engine.clone(), tokens.clone());
        Self { engine, tokens, rabbit: None, worker: None, scheduler: None }
    }

    /// Starts monitoring. Worker-only processes do not report the gauges of the installation.
    pub fn admin(self) -> AdminEndpoints {
        let health = LastHealth::default();
        let probe = WriteProbe::start(&self.engine, health.clone());
        let mut checks: Vec<Arc<dyn ReadinessCheck>> = vec![
            Arc::new(StoreCheck(self.engine.clone())),
            Arc::new(WriteCheck(probe)),
            Arc::new(BrokerCheck(self.engine.clone())),
        ];
        if let Some(worker) = &self.worker {
            checks.push(Arc::new(WorkerCheck(worker.clone())));
        }
        if let Some(scheduler) = &self.scheduler {
            checks.push(Arc::new(SchedulerCheck(scheduler.clone())));
        }
        let only_worker = self.worker.is_some() && self.scheduler.is_none();
        let (engine, gauges) = (self.engine.clone(), InstallationGauges::new(&self.engine));
        let mut registry = Registry::default();
        engine.observe_latencies(Arc::new(LatencyHistograms::register(&mut registry)));
        registry.register_collector(Box::new(MetricsCollector { sources: self, health }));
        let admin = match only_worker {
            true => AdminEndpoints::new(checks, Arc::new(registry), None),
            false => AdminEndpoints::new(checks, Arc::new(registry), Some(Arc::new(gauges))),
        };
        admin.with_durability(&engine)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use serde_json::{Value, json};
    use standfast_brokers::in_process::InProcessBroker;
    use standfast_domain::ids::{Principal, Queue};
    use standfast_engine::commands::submission::{
        RETENTION_DEFAULT, SubmissionInput, prepare_submission,
    };
    use standfast_engine::ports::{Broker, Store};
    use standfast_scheduler::{Scheduler, forget_schedulers, publish_ready};
    use standfast_stores::redb::RedbStore;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::wiring::dependencies::ServiceDependencies;
    use crate::wiring::embedded::process_id;

    async fn parts(
        store: &Arc<dyn Store>,
        broker: &Arc<dyn Broker>,
        blobs: &Path,
    ) -> ServiceDependencies {
        let blobs = blobs.display().to_string();
        ServiceDependencies::start(
            store.clone(),
            broker.clone(),
            &blobs,
            standfast_api::DeploymentMode::Processes,
            false,
        )
        .await
        .unwrap()
    }

    fn in_process() -> Arc<dyn Broker> {
        Arc::new(InProcessBroker::new())
    }

    /// Submits a plan whose steps have no worker.
    async fn submit(parts: &ServiceDependencies, steps: usize) {
        let step = |n: usize| {
            json!({"id": format!("s{n}"), "uses": "exec", "queue": "q",
                "with": {"command": ["true"]}})
        };
        let steps: Vec<Value> = (0..steps).map(step).collect();
        let submitted = SubmissionInput {
            body: json!({"kind": "k", "steps": steps}),
            plan_dir: None,
            by: Principal::local(),
            key: None,
            traceparent: None,
        };
        let announced = BTreeSet::new();
        let submission =
            prepare_submission(submitted, RETENTION_DEFAULT, &parts.handlers, &announced);
        parts.engine.submit(submission.unwrap()).await.unwrap();
    }

    /// Requests an admin endpoint. Returns whether it succeeded, and the body.
    async fn asked(admin: AdminEndpoints, path: &str) -> (bool, String) {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let ended = CancellationToken::new();
        tokio::spawn(standfast_api::admin::serve(listener, admin, ended.clone()));
        let answer = standfast_http_client::http_client()
            .build()
            .unwrap()
            .get(format!("http://{address}{path}"))
            .send()
            .await
            .unwrap();
        let asked = (answer.status().is_success(), answer.text().await.unwrap());
        ended.cancel();
        asked
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn fifty_queued_steps_show_as_fifty() {
        let dir = tempfile::tempdir().unwrap();
        let store: Arc<dyn Store> = Arc::new(RedbStore::open(dir.path()).unwrap());
        let parts = parts(&store, &in_process(), &dir.path().join("blobs")).await;
        submit(&parts, 50).await;
        let (_, text) =
            asked(MetricSources::of(&parts.engine, &parts.tokens).admin(), "/metrics").await;
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines.contains(&"standfast_queue_ready{queue=\"q\"} 50"), "{text}");
        let age = "standfast_queue_oldest_ready_age_seconds{queue=\"q\"} ";
        assert!(lines.iter().any(|line| line.starts_with(age)), "{text}");
        for line in [
            "standfast_tasks{state=\"queued\"} 1",
            "standfast_holds{reason=\"approval\"} 0",
            "standfast_queue_workers{queue=\"q\"} 0",
            "standfast_webhook_deliveries_pending 0",
        ] {
            assert!(lines.contains(&line), "{line} is missing in {text}");
        }
        let name = "standfast_commits_total ";
        let commits = lines.iter().find_map(|line| line.strip_prefix(name));
        assert!(commits.unwrap().parse::<u64>().unwrap() > 0, "{text}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_scheduler_and_a_worker_that_do_not_work_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let store: Arc<dyn Store> = Arc::new(RedbStore::open(dir.path()).unwrap());
        let parts = parts(&store, &in_process(), &dir.path().join("blobs")).await;
        let settings = standfast_scheduler::SchedulerSettings::new(process_id("s"));
        let idle = Scheduler::new(parts.engine.clone(), parts.blobs.clone(), settings);
        let watched = MetricSources {
            scheduler: Some(idle.gauges()),
            worker: Some(Arc::default()),
            ..MetricSources::of(&parts.engine, &parts.tokens)
        };
        let (ready, text) = asked(watched.admin(), "/readyz").await;
        assert!(!ready, "{text}");
        assert!(text.contains("worker: not subscribed"), "{text}");
        assert!(text.contains("scheduler: timers have not been polled yet"), "{text}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_start_publishes_what_is_ready_and_forgets_dead_schedulers() {
        let dir = tempfile::tempdir().unwrap();
        let store: Arc<dyn Store> = Arc::new(RedbStore::open(dir.path()).unwrap());
        let blobs = dir.path().join("blobs");
        let before = parts(&store, &in_process(), &blobs).await;
        submit(&before, 3).await;
        let broker = in_process();
        let after = parts(&store, &broker, &blobs).await;
        let queue = Queue::new("q").unwrap();
        assert_eq!(broker.depth(&queue).await.unwrap().ready, 0);
        assert_eq!(publish_ready(&after.engine).await.unwrap(), 3);
        assert_eq!(broker.depth(&queue).await.unwrap().ready, 3);
        let range = standfast_engine::ports::IndexRange {
            index_scope: standfast_domain::commit::IndexScope::Installation,
            index: "schedulers".to_owned(),
            after: String::new(),
            before: None,
            limit: 10,
            reverse: false,
        };
        let entry = (range.index.clone(), "s-dead|999999999999999");
        let dead = standfast_domain::commit::IndexChange::add(entry);
        let scope = standfast_domain::commit::Scope::Installation;
        after.engine.change_indexes(scope, vec![dead]).await.unwrap();
        forget_schedulers(&after.engine).await.unwrap();
        assert_eq!(store.read_ranges(&[range]).await.unwrap(), vec![Vec::<String>::new()]);
    }
}
