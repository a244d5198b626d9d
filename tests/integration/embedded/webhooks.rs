//! Webhook delivery beside hanging receivers, rate limits and retention.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::{Principal, TaskId, WorkerId};
use standfast_domain::state::index::{DELIVERIES, entries, parse_outbox_member};
use standfast_domain::state::record::{Key, Outgoing, Record, TaskState};
use standfast_domain::time::{Span, Time};
use standfast_engine::installation::webhooks::{Webhook, WebhookFailure};
use standfast_engine::ports::IndexRange;
use standfast_scheduler::{Scheduler, SchedulerSettings};
use standfast_tests::embedded::TestInstallation;
use standfast_tests::mock_http::{MockHttpServer, header};
use standfast_tests::wait;
use tokio_util::sync::{CancellationToken, DropGuard};

const FAST: Duration = Duration::from_millis(20);
/// With this interval, each job of a scheduler runs exactly once.
const ONCE: Duration = Duration::from_secs(3_600);

async fn open() -> (tempfile::TempDir, TestInstallation) {
    let directory = tempfile::tempdir().unwrap();
    let own = TestInstallation::open(directory.path()).await;
    (directory, own)
}

fn start_scheduler(own: &TestInstallation, timers_every: Duration) -> DropGuard {
    let settings = SchedulerSettings {
        timers_every,
        allow_private_addresses: true,
        ..SchedulerSettings::new(WorkerId::new("s").unwrap())
    };
    let shutdown = CancellationToken::new();
    let scheduler = Scheduler::new(own.engine.clone(), own.blobs.clone(), settings);
    tokio::spawn(scheduler.run(shutdown.clone()));
    shutdown.drop_guard()
}

fn webhook(name: &str, url: &str) -> Webhook {
    let (by, secret) = (Principal::local(), [1]);
    let stored =
        json!({"name": name, "url": url, "created_by": by, "created_at": 0, "secret": secret});
    serde_json::from_value(stored).unwrap()
}

async fn add(own: &TestInstallation, webhook: Webhook) {
    own.engine.add_webhook(&webhook).await.unwrap().unwrap();
}

fn holder() -> TaskId {
    TaskId::random([0; 16])
}

/// Stores due deliveries in one partition, in the order of their numbers.
async fn seed(own: &TestInstallation, name: &str, numbers: std::ops::Range<i64>, failures: u32) {
    for part in Vec::from_iter(numbers).chunks(250) {
        let mut commit = own.engine.new_commit(Scope::Task(holder()));
        for number in part {
            let event = json!({"id": number.to_string()});
            let message =
                json!({"webhook": name, "event": event, "since": 0, "failures": failures});
            let record = Record::Outgoing(Outgoing { at: Time(*number), message });
            let key = Key::Delivery(format!("{number}.{name}"));
            let listed = entries(&holder(), &key, &record).into_iter().map(IndexChange::add);
            commit = commit.put(key.field(), record.encode()).change_indexes(listed);
        }
        assert!(own.engine.commit_raw(commit).await.unwrap());
    }
}

async fn due_times(own: &TestInstallation) -> Vec<Time> {
    let range = IndexRange::first_page(holder().partition(), DELIVERIES);
    let members = own.engine.store().read_ranges(&[range]).await.unwrap().concat();
    members.iter().map(|member| parse_outbox_member(member).unwrap().0).collect()
}

/// Completes a task that is due for deletion immediately.
async fn complete_without_retention(own: &TestInstallation) -> TaskId {
    let step = json!({"id": "a", "uses": "exec", "with": {"command": ["true"]}});
    let task = own.submit(json!({"kind": "k", "retention": "1ms", "steps": [step]})).await.unwrap();
    own.wait_for_state(&task, &[TaskState::Completed]).await;
    task
}

async fn deletion(own: &TestInstallation, task: &TaskId) {
    wait::until("the deletion", async || own.header(task).await.is_none().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_round_delivers_a_burst_behind_the_backlog_of_a_hanging_receiver() {
    let (_directory, own) = open().await;
    let hanging = MockHttpServer::start(|_, _| None::<u16>).await;
    let healthy = MockHttpServer::start(|_, _| Some(204)).await;
    add(&own, webhook("hanging", &hanging.url)).await;
    add(&own, webhook("healthy", &healthy.url)).await;
    seed(&own, "hanging", 0..1_500, 0).await;
    seed(&own, "healthy", 1_500..1_650, 0).await;
    let _scheduler = start_scheduler(&own, ONCE);
    wait::until("all events", async || (healthy.count_requests("POST") == 150).then_some(())).await;
    assert!(hanging.count_requests("POST") < 64, "its backlog waits for a few connections");
    let heads = healthy.request_heads();
    let agent = header(&heads[0], "user-agent");
    assert_eq!(agent, Some(concat!("standfast/", env!("CARGO_PKG_VERSION"))));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sweep_reaches_deliveries_in_the_middle_of_a_backlog() {
    let (_directory, own) = open().await;
    let hanging = MockHttpServer::start(|_, _| None::<u16>).await;
    let healthy = MockHttpServer::start(|_, _| Some(204)).await;
    add(&own, webhook("hanging", &hanging.url)).await;
    add(&own, webhook("healthy", &healthy.url)).await;
    seed(&own, "hanging", 0..1_500, 0).await;
    seed(&own, "healthy", 1_200..1_210, 0).await;
    let _scheduler = start_scheduler(&own, FAST);
    wait::until("all events", async || (healthy.count_requests("POST") == 10).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_wait_for_retry_after_and_are_spread_out() {
    let (_directory, own) = open().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    add(&own, webhook("busy", &format!("http://{}", listener.local_addr().unwrap()))).await;
    let busy = async || (axum::http::StatusCode::TOO_MANY_REQUESTS, [("retry-after", "3000")]);
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(busy)).into_future());
    seed(&own, "busy", 0..16, 0).await;
    let start = own.engine.now().await.unwrap();
    let _scheduler = start_scheduler(&own, ONCE);
    let due = wait::until("all to be rescheduled", async || {
        Some(due_times(&own).await).filter(|due| due[0] > start)
    })
    .await;
    assert!(due[0].since(start) >= Span::from_secs(3_000), "{due:?}");
    assert!(due[15].since(due[0]) >= Span::from_secs(100), "{due:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_day_of_failures_disables_a_webhook_also_behind_a_backlog() {
    // The last retry of one delivery, or the first request of many.
    for (count, failures) in [(1, 8), (120, 0)] {
        let (_directory, own) = open().await;
        let broken = MockHttpServer::start(|_, _| Some(500)).await;
        let failing = Some(WebhookFailure { since: Time(0), message: String::new() });
        add(&own, Webhook { failing, ..webhook("broken", &broken.url) }).await;
        seed(&own, "broken", 0..count, failures).await;
        let _scheduler = start_scheduler(&own, ONCE);
        let is_disabled = async || own.engine.webhooks().await.unwrap()[0].disabled.then_some(());
        wait::until("the webhook to be disabled", is_disabled).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_is_delivered_after_its_task_was_deleted() {
    let (_directory, mut own) = open().await;
    let is_up = Arc::new(AtomicBool::new(false));
    let state = is_up.clone();
    let status = move |_: &str, _| Some(if state.load(Ordering::SeqCst) { 204 } else { 503 });
    let receiver = MockHttpServer::start(status).await;
    add(&own, webhook("late", &receiver.url)).await;
    own.start_worker(&["default"], 1);
    let task = complete_without_retention(&own).await;
    let _scheduler = start_scheduler(&own, FAST);
    deletion(&own, &task).await;
    is_up.store(true, Ordering::SeqCst);
    let counts = &own.engine.counters().webhook_deliveries;
    wait::until("the delivery", async || counts.read().remove("delivered")).await;
    let id = receiver.request_heads().pop().unwrap();
    assert!(header(&id, "webhook-id").unwrap().starts_with(task.as_str()), "{id}");
    assert_eq!(own.index_entries(&task, &[DELIVERIES]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_waits_for_a_notification_in_the_outbox() {
    let (_directory, mut own) = open().await;
    own.start_worker(&["default"], 1);
    let task = complete_without_retention(&own).await;
    // The sweep cannot send this one, as if the broker were unavailable.
    let at = own.header(&task).await.unwrap().changed_at;
    let (key, record) =
        (Key::Outgoing("9".into()), Record::Outgoing(Outgoing { at, message: json!(0) }));
    let listed = entries(&task, &key, &record);
    let commit = own.engine.new_commit(Scope::Task(task.clone())).put(key.field(), record.encode());
    let commit = commit.change_indexes(listed.iter().cloned().map(IndexChange::add));
    own.engine.commit_raw(commit).await.unwrap();
    let _scheduler = start_scheduler(&own, FAST);
    // The round that deletes the second has begun after a whole earlier round.
    for _ in 0..2 {
        let step = json!({"id": "a", "uses": "timer", "with": {"for": "1ms"}});
        let other = own.submit(json!({"kind": "k", "retention": "1ms", "steps": [step]})).await;
        deletion(&own, &other.unwrap()).await;
    }
    assert!(own.header(&task).await.is_some());
    let sent = listed.into_iter().map(IndexChange::remove).collect();
    own.engine.change_indexes(Scope::Task(task.clone()), sent).await.unwrap();
    deletion(&own, &task).await;
}
