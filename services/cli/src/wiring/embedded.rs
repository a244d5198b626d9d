//! Embedded mode: a redb store, in-memory queues and a loopback API that only the owner of the data
//! directory can use.
//!
//! ```text
//! DIR/standfast.redb   the records        DIR/blobs      large outputs, artifacts, logs
//! DIR/standfast.lock   held while open    DIR/attempts   folders of running attempts
//! DIR/endpoint         address and token  DIR/artifacts  files saved by `run`
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use standfast_api::WebSettings;
use standfast_api::admin::AdminEndpoints;
use standfast_api::auth::{AuthMode, OwnerToken};
use standfast_api::{DeploymentMode, serve, serve_owner};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::ids::{Queue, WorkerId};
use standfast_engine::ports::RandomSource;
use standfast_engine::runtime::time::SystemRandom;
use standfast_engine::{Engine, EngineError};
use standfast_scheduler::{
    Scheduler, end_all_claims, end_builtin_claims, forget_schedulers, publish_ready,
};
use standfast_stores::redb::{RedbOpenError, RedbStore};
use standfast_worker::handlers::exec::reap_orphans;
use standfast_worker::{EnvironmentSecrets, WorkerService};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::claims::ClaimArgs;
use super::dependencies::ServiceDependencies;
use super::endpoint::{self, Endpoint, EndpointFile};
use super::monitoring::MetricSources;
use super::processes::{AdminArgs, serve_admin};
use super::retention::RetainArgs;
use super::stores;
use crate::failure::CliError;

/// How long a command without a server waits for follow-up work, such as cancelling child tasks.
/// The next server finishes the rest.
const FOLLOW_UPS_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long to wait for another command to release the data directory.
const FOLDER_WAIT_MAX: Duration = Duration::from_secs(10);
/// Delay between attempts to lock the data directory.
const FOLDER_RETRY_DELAY: Duration = Duration::from_millis(100);
/// No grace period after Ctrl-C: a user is waiting, and requeueing does not use up a retry.
const GRACE: Duration = Duration::ZERO;

/// Options for the embedded worker and scheduler.
#[derive(Args, Clone, Copy, Debug)]
pub struct EmbeddedArgs {
    /// Maximum concurrent attempts in the built-in worker, from 1 to 1024
    #[arg(long, env = "STANDFAST_CONCURRENCY", value_name = "N", hide_env_values = true)]
    #[arg(default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub concurrency: u16,
    /// Allow `http` steps and webhooks to reach loopback and private addresses
    #[arg(long, env = "STANDFAST_ALLOW_PRIVATE_ADDRESSES", hide_env_values = true)]
    pub allow_private_addresses: bool,
    /// How long an ended task is kept.
    #[command(flatten)]
    pub retain: RetainArgs,
    /// Health and metrics options.
    #[command(flatten)]
    pub admin: AdminArgs,
    #[command(flatten)]
    claim: ClaimArgs,
}

/// An installation in this process.
pub struct EmbeddedInstallation {
    endpoint: Endpoint,
    endpoint_file: EndpointFile,
    shutdown: CancellationToken,
    force_shutdown: CancellationToken,
    /// The worker comes first, so that its attempts are released before the other services end.
    tasks: Vec<JoinHandle<()>>,
    /// The engine, if there is no scheduler to finish its follow-up work.
    idle_engine: Option<Engine>,
    engine: Engine,
}

impl EmbeddedInstallation {
    /// Returns the API endpoint.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Requeues running attempts and shuts down. The directory is unlocked when the process exits.
    pub async fn close(self) {
        if let Some(engine) = &self.idle_engine {
            engine.finish_follow_ups(FOLLOW_UPS_WAIT_MAX).await;
        }
        self.force_shutdown.cancel();
        self.shutdown.cancel();
        for task in self.tasks {
            // A panic there was reported by the runtime.
            let _ = task.await;
        }
        self.engine.flush_recovery_log().await;
        drop(self.endpoint_file);
        self.engine.flush_spans().await;
    }
}

/// Returns where `run` leaves artifacts as files, in a folder for each task.
pub fn artifacts(data: &Path) -> PathBuf {
    data.join("artifacts")
}

/// Returns whether a folder holds state.
pub fn exists(data: &Path) -> bool {
    data.join("standfast.redb").exists()
}

/// Opens a data directory for one command, without a worker or scheduler.
pub async fn open(data: &Path) -> Result<EmbeddedInstallation, CliError> {
    let store = open_when_free(data).await?;
    start(data, store, None, None).await
}

/// Serves a data directory. `public` is an additional listener for other clients.
pub async fn work(
    data: &Path,
    work: EmbeddedArgs,
    public: Option<(TcpListener, WebSettings)>,
) -> Result<EmbeddedInstallation, CliError> {
    let store = open_when_free(data).await?;
    start(data, store, Some(work), public).await
}

/// Serves a data directory, or returns the endpoint of its running server.
pub async fn work_or_join(
    data: &Path,
    how: EmbeddedArgs,
) -> Result<(Endpoint, Option<EmbeddedInstallation>), CliError> {
    if let Some(endpoint) = endpoint::find_answering(data).await.filter(|endpoint| endpoint.works) {
        let pid = endpoint.pid;
        crate::output::note(&format!(
            "using the running server for {} (PID {pid})",
            data.display()
        ));
        return Ok((endpoint, None));
    }
    let embedded = work(data, how, None).await?;
    Ok((embedded.endpoint.clone(), Some(embedded)))
}

/// Opens the folder's store, waiting a while for another command that holds it.
async fn open_when_free(data: &Path) -> Result<RedbStore, CliError> {
    let began = tokio::time::Instant::now();
    loop {
        let folder = data.to_owned();
        match stores::try_folder(folder).await? {
            Ok(store) => return Ok(store),
            Err(RedbOpenError::Locked(path)) => {
                let holder = endpoint::find_answering(data).await;
                let stays = holder.as_ref().is_some_and(|holder| holder.works);
                if stays || began.elapsed() >= FOLDER_WAIT_MAX {
                    return Err(folder_in_use_error(RedbOpenError::Locked(path), holder));
                }
                tokio::time::sleep(FOLDER_RETRY_DELAY).await;
            }
            Err(error) => return Err(stores::not_opened(error)),
        }
    }
}

/// Adds the process that holds the lock to the error, if it is known.
fn folder_in_use_error(error: RedbOpenError, holder: Option<Endpoint>) -> CliError {
    let failure = stores::not_opened(error);
    match holder {
        Some(holder) => failure.and(format!("in use by process {} at {}", holder.pid, holder.url)),
        None => failure,
    }
}

async fn start(
    data: &Path,
    store: RedbStore,
    work: Option<EmbeddedArgs>,
    public: Option<(TcpListener, WebSettings)>,
) -> Result<EmbeddedInstallation, CliError> {
    let data = std::path::absolute(data)
        .map_err(|error| CliError::new(format!("failed to find {}: {error}", data.display())))?;
    let blobs = data.join("blobs").display().to_string();
    let allow_private = work.is_some_and(|work| work.allow_private_addresses);
    let broker = Arc::new(InProcessBroker::new());
    let mode = DeploymentMode::Folder { works: work.is_some() };
    let store = Arc::new(store);
    let mut parts =
        ServiceDependencies::start(store.clone(), broker, &blobs, mode, allow_private).await?;
    if !parts.engine.webhooks().await.map_err(stores::failure)?.is_empty() {
        parts.engine.start_notifications();
    }
    let (shutdown, force_shutdown) = (CancellationToken::new(), CancellationToken::new());
    let (mut tasks, mut admin) = (Vec::new(), AdminEndpoints::default());
    if let Some(work) = work {
        parts.retention = work.retain.retain;
        parts.claim_length = work.claim.length;
        take_over(&parts, public.is_some()).await.map_err(stores::failure)?;
        let mut watched = MetricSources::of(&parts.engine, &parts.tokens);
        tasks.push(start_worker(&data, &parts, work, &shutdown, &force_shutdown, &mut watched)?);
        // `run` is temporary, so only `dev` starts scheduled runs.
        let schedules = public.as_ref().map(|_| parts.schedules(parts.retention));
        tasks.push(start_scheduler(&data, &parts, work, schedules, &shutdown, &mut watched));
        admin = watched.admin();
        if let Some(address) = work.admin.admin_addr {
            tasks.push(serve_admin(address, admin.clone(), &shutdown).await?);
        }
    }
    let listening = |error| CliError::new(format!("failed to listen on 127.0.0.1: {error}"));
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(listening)?;
    let endpoint = Endpoint {
        url: format!("http://{}", listener.local_addr().map_err(listening)?),
        token: secret(),
        pid: std::process::id(),
        works: work.is_some(),
    };
    let owner = OwnerToken::new(&endpoint.token);
    let (public, web) = public.unzip();
    parts.web = web.unwrap_or_default();
    let api = parts.api(AuthMode::Owner(owner.clone()), true, admin.clone(), shutdown.clone());
    tasks.push(spawn_api(serve_owner(listener, api, super::snapshot::handler(store))));
    let endpoint_file = endpoint::write(&data, &endpoint).map_err(|error| {
        CliError::new(format!("failed to write {}/endpoint: {error}", data.display()))
    })?;
    // Last, so that the token can be read as soon as this address responds.
    if let Some(listener) = public {
        let api = parts.api(AuthMode::OwnerOrTokens(owner), true, admin, shutdown.clone());
        tasks.push(spawn_api(serve(listener, api)));
    }
    let idle_engine = work.is_none().then(|| parts.engine.clone());
    Ok(EmbeddedInstallation {
        endpoint,
        endpoint_file,
        shutdown,
        force_shutdown,
        tasks,
        idle_engine,
        engine: parts.engine,
    })
}

/// Cleans up after the directory's previous server.
async fn take_over(parts: &ServiceDependencies, is_public: bool) -> Result<(), EngineError> {
    reap_orphans(&parts.installation.id);
    // The lock proves that no earlier built-in worker or scheduler is running. SDK workers can
    // only come back through the public listener.
    match is_public {
        true => end_builtin_claims(&parts.engine).await?,
        false => end_all_claims(&parts.engine).await?,
    };
    forget_schedulers(&parts.engine).await?;
    // In-memory queues do not survive a restart, so rebuild them from the store.
    publish_ready(&parts.engine).await.map(drop)
}

fn spawn_api(
    serving: impl Future<Output = std::io::Result<()>> + Send + 'static,
) -> JoinHandle<()> {
    tokio::spawn(async move {
        if let Err(error) = serving.await {
            tracing::error!(%error, "API server failed");
        }
    })
}

fn start_worker(
    data: &Path,
    parts: &ServiceDependencies,
    work: EmbeddedArgs,
    shutdown: &CancellationToken,
    force_shutdown: &CancellationToken,
    watched: &mut MetricSources,
) -> Result<JoinHandle<()>, CliError> {
    let queue = Queue::new("default").map_err(|fault| CliError::new(fault.to_string()))?;
    let settings = standfast_worker::WorkerSettings {
        worker: process_id("w"),
        queues: vec![queue],
        concurrency: work.concurrency,
        chained_steps_max: 0,
        grace: GRACE,
        claim_length: work.claim.length,
        attempts: data.join("attempts"),
        secrets: Arc::new(EnvironmentSecrets::default()),
    };
    let (claims, registry) = (parts.claims.clone(), parts.registry.clone());
    let worker = WorkerService::new(settings, claims, registry, parts.handlers.clone());
    let worker = worker.following_queues();
    watched.worker = Some(worker.gauges());
    let (shutdown, force_shutdown) = (shutdown.clone(), force_shutdown.clone());
    Ok(tokio::spawn(async move {
        if let Err(error) = worker.run(shutdown, force_shutdown).await {
            tracing::error!(%error, "worker failed");
        }
    }))
}

fn start_scheduler(
    data: &Path,
    parts: &ServiceDependencies,
    work: EmbeddedArgs,
    schedules: Option<standfast_scheduler::Schedules>,
    shutdown: &CancellationToken,
    watched: &mut MetricSources,
) -> JoinHandle<()> {
    let settings = standfast_scheduler::SchedulerSettings {
        artifacts: Some(artifacts(data)),
        claim_length: work.claim.length,
        allow_private_addresses: work.allow_private_addresses,
        ..standfast_scheduler::SchedulerSettings::new(process_id("s"))
    };
    let scheduler = Scheduler::new(parts.engine.clone(), parts.blobs.clone(), settings);
    let scheduler = schedules.into_iter().fold(scheduler, Scheduler::with_schedules);
    watched.scheduler = Some(scheduler.gauges());
    tokio::spawn(scheduler.run(shutdown.clone()))
}

/// Generates a unique process ID.
pub fn process_id(kind: &str) -> WorkerId {
    WorkerId::random(kind, SystemRandom.random()).expect("letters, digits and a dash are a name")
}

/// Makes a secret of 244 random bits.
fn secret() -> String {
    format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use standfast_domain::time::Span;
    use standfast_engine::commands::submission::RETENTION_DEFAULT;
    use standfast_engine::dispatch::claims::CLAIM_DURATION;
    use standfast_protocol::tasks::SubmitRequest;

    use super::*;
    use crate::connect;
    use crate::exit::Exit;
    use crate::output::samples::pipe;
    use crate::progress::{FollowOptions, ProgressDisplay, follow};

    fn work_with(retain: Span) -> EmbeddedArgs {
        EmbeddedArgs {
            concurrency: 1,
            allow_private_addresses: false,
            retain: RetainArgs { retain },
            admin: AdminArgs { admin_addr: None },
            claim: ClaimArgs { length: CLAIM_DURATION },
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn saved_artifacts_expire_with_their_task() {
        let dir = tempfile::tempdir().unwrap();
        let own = work(dir.path(), work_with(Span::from_millis(1)), None).await.unwrap();
        let connection = connect::connect_to(own.endpoint(), None, None).unwrap();
        let gate = dir.path().join("gate");
        let script = format!("until test -e {}; do sleep 0.01; done", gate.display());
        let with = json!({"command": ["sh", "-c", script]});
        let plan = json!({"kind": "k", "steps": [{"id": "a", "uses": "exec", "with": with}]});
        let task = connection.client.submit(plan).await.unwrap().id;
        let (files, others) = (artifacts(dir.path()).join(&task), artifacts(dir.path()).join("x"));
        for folder in [&files, &others] {
            std::fs::create_dir_all(folder).unwrap();
            std::fs::write(folder.join("notes.md"), "notes").unwrap();
        }
        std::fs::write(gate, "").unwrap();
        let gone = async {
            while files.exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), gone).await.expect("the files are removed");
        assert!(others.join("notes.md").exists());
        own.close().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_slot_serves_every_queue_of_a_plan() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        let own = work(&state, work_with(RETENTION_DEFAULT), None).await.unwrap();
        let connection = connect::connect_to(own.endpoint(), None, None).unwrap();
        let step = |queue: &str| {
            let with = json!({"command": ["true"]});
            json!({"id": queue, "uses": "exec", "queue": queue, "with": with})
        };
        let plan =
            json!({"kind": "k", "steps": [step("default"), step("research"), step("night")]});
        let request = SubmitRequest { plan, plan_dir: None };
        let task = connection.client.submit_keyed(&request, "key").await.unwrap().id;
        let watch = FollowOptions {
            client: &connection.client,
            task: &task,
            is_new: true,
            prompts: crate::progress::Prompts { person: false, unattended: false },
            wait_for_people: false,
            style: pipe(),
        };
        let ended = follow(&watch, &ProgressDisplay::Quiet).await.unwrap();
        assert_eq!(ended.exit, Exit::Completed);
        let ready = standfast_http_client::http_client()
            .build()
            .unwrap()
            .get(format!("{}/readyz", own.endpoint().url))
            .send()
            .await
            .unwrap();
        let (status, text) = (ready.status(), ready.text().await.unwrap());
        assert!(status.is_success(), "{text}");
        for check in ["store", "write", "broker", "worker", "scheduler"] {
            assert!(text.contains(check), "{check} is missing in {text}");
        }
        assert!(text.contains(r#""durability":"full""#), "{text}");
        own.close().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_command_opens_the_folder_and_others_find_it() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("state");
        assert!(!exists(&data));
        let own = open(&data).await.unwrap();
        assert!(exists(&data));
        let found = endpoint::find_answering(&data).await.expect("the api answers");
        assert_eq!(&found, own.endpoint());
        let connection = connect::connect_to(&found, None, None).unwrap();
        let page = connection.client.list(&Default::default()).await.unwrap();
        assert!(page.tasks.is_empty());
        own.close().await;
        assert_eq!(endpoint::find_answering(&data).await, None);
    }
}
