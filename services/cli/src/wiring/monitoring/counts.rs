//! Process metrics, collected on each scrape.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use standfast_brokers::rabbitmq::RabbitBroker;
use standfast_engine::StoreMonitor;
use standfast_engine::ports::StoreHealth;
use standfast_engine::runtime::labeled_counter::LabeledCounter;
use standfast_worker::QueueGauges;

use super::MetricSources;
use super::checks::{LastHealth, lock};

/// Collects the metrics of a process.
pub struct MetricsCollector {
    /// The components that hold the counters.
    pub sources: MetricSources,
    /// The store's latest health report.
    pub health: LastHealth,
}

impl fmt::Debug for MetricsCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counts").finish_non_exhaustive()
    }
}

impl Collector for MetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let mut page = MetricsEncoder(encoder);
        let watched = &self.sources;
        let [commits, refused, wakes, unconfirmed] = watched.engine.counters().read();
        page.counter("standfast_commits", "Commits attempted", commits)?;
        page.counter("standfast_commits_refused", "Commit conflicts", refused)?;
        page.counter("standfast_wakes", "Step messages sent to wake workers", wakes)?;
        let help = "Step messages not confirmed by the broker; a scheduler republishes them";
        page.counter("standfast_wakes_unconfirmed", help, unconfirmed)?;
        let [sent, unsent, dropped] = watched.engine.counters().read_outgoing();
        page.counter("standfast_outgoing_sent", "Outbox messages delivered", sent)?;
        let help = "Outbox delivery attempts that were not confirmed";
        page.counter("standfast_outgoing_unconfirmed", help, unsent)?;
        let help = "Outbox messages dropped because the reply queue no longer exists";
        page.counter("standfast_outgoing_dropped", help, dropped)?;
        let help = "Cost in USD of the attempts recorded by this process";
        page.dollars(
            "standfast_attempts_cost_usd",
            help,
            watched.engine.counters().cost_usd_micros(),
        )?;
        let (name, help) = ("standfast_commands_refused", "Commands denied, by missing permission");
        page.tally(name, help, "right", watched.tokens.refusals().counts())?;
        let help = "Webhook deliveries, by outcome: delivered, failed, abandoned or dropped";
        let deliveries = &watched.engine.counters().webhook_deliveries;
        page.tally("standfast_webhook_deliveries", help, "outcome", deliveries)?;
        let expired = watched.engine.counters().signals_expired.load(Ordering::Relaxed);
        page.counter(
            "standfast_signals_expired",
            "Kept signals that no task received in time",
            expired,
        )?;
        let help = "Trace spans, by outcome: exported or dropped";
        page.tally("standfast_spans", help, "outcome", watched.engine.span_counts())?;
        of_safety(&mut page, &watched.engine, &lock(&self.health))?;
        of_store(&mut page, watched.engine.store_monitor(), &lock(&self.health))?;
        if let Some(scheduler) = &watched.scheduler {
            of_scheduler(&mut page, scheduler)?;
        }
        if let Some(worker) = &watched.worker {
            of_worker(&mut page, worker)?;
        }
        match &watched.rabbit {
            Some(rabbit) => of_rabbit(&mut page, rabbit),
            None => Ok(()),
        }
    }
}

fn of_safety(
    page: &mut MetricsEncoder<'_>,
    engine: &standfast_engine::Engine,
    health: &StoreHealth,
) -> fmt::Result {
    let status = engine.store_status();
    let mut flag = |name, help, is_set: bool| page.gauge(name, help, &[], is_set.into());
    let help = "1 if the store can lose acknowledged writes";
    flag("standfast_store_durability_relaxed", help, !health.durability_risks.is_empty())?;
    let help = "1 if too few Redis replicas confirm writes";
    flag("standfast_store_unreplicated", help, status.unreplicated.is_some())?;
    let help = "1 if the store no longer contains this installation";
    flag("standfast_store_data_lost", help, status.is_data_lost)?;
    let help = "1 if the blob store is unavailable or full";
    flag("standfast_blobs_failing", help, engine.blobs().is_some_and(|it| it.is_unavailable()))?;
    let help = "1 if side effects wait because the store has gone back in time";
    flag(
        "standfast_recovery_mode",
        help,
        status.recovery.is_some() && status.recovered_at.is_none(),
    )
}

fn of_store(
    page: &mut MetricsEncoder<'_>,
    standing: &StoreMonitor,
    health: &StoreHealth,
) -> fmt::Result {
    let help = "1 if the store is available and writable, otherwise 0";
    page.gauge("standfast_store_up", help, &[], u64::from(standing.is_healthy()))?;
    let help = "Times the store became unavailable or rejected writes";
    page.counter("standfast_store_outages", help, standing.outages())?;
    let help = "Failed store requests";
    page.counter("standfast_store_failures", help, standing.failures())?;
    let help = "Store configuration problems that can lose data or reject writes";
    page.gauge("standfast_store_faults", help, &[], health.faults.len() as u64)?;
    let help = "Declared Redis replicas that are not online";
    page.gauge("standfast_store_replicas_missing", help, &[], health.replicas_missing.into())?;
    let Some(percent) = health.memory_used_percent else { return Ok(()) };
    let help = "The share of maxmemory that the fullest Redis primary uses";
    let metric =
        page.0.encode_descriptor("standfast_store_memory_ratio", help, None, MetricType::Gauge)?;
    ConstGauge::new(f64::from(percent) / 100.0).encode(metric)
}

fn of_scheduler(
    page: &mut MetricsEncoder<'_>,
    gauges: &standfast_scheduler::SchedulerGauges,
) -> fmt::Result {
    for (name, help, count) in [
        ("standfast_scheduler_timer_rounds", "Completed timer polls", &gauges.rounds),
        ("standfast_scheduler_timers_fired", "Timers fired", &gauges.fired),
        ("standfast_scheduler_claims_taken_over", "Lost attempts recovered", &gauges.taken_over),
        (
            "standfast_scheduler_steps_swept",
            "Lost step messages republished",
            &gauges.steps_republished,
        ),
        (
            "standfast_scheduler_outgoing_swept",
            "Outbox messages resent",
            &gauges.outgoing_republished,
        ),
        ("standfast_scheduler_tasks_removed", "Tasks removed after retention", &gauges.removed),
        ("standfast_scheduler_tasks_archived", "Tasks archived or compressed", &gauges.archived),
    ] {
        page.counter(name, help, read(count))?;
    }
    let name = "standfast_scheduler_steps_dead";
    page.tally(name, "Dead-lettered step messages, by reason", "reason", &gauges.dead)?;
    let help = "Runs of schedules that came due, by outcome: started, skipped or failed";
    page.tally("standfast_schedule_runs", help, "outcome", &gauges.schedule_runs)?;
    let help = "Triggers that reject every event, because their token is no longer valid";
    page.gauge("standfast_triggers_failing", help, &[], read(&gauges.intake.triggers_failing))?;
    let name = "standfast_intake_messages";
    let help = "AMQP intake messages processed, by outcome: created, known or an error type";
    page.tally(name, help, "outcome", &gauges.intake.messages)?;
    let name = "standfast_intake_messages_held";
    page.gauge(
        name,
        "AMQP intake messages waiting for the store or broker",
        &[],
        read(&gauges.intake.messages_held),
    )
}

fn of_worker(
    page: &mut MetricsEncoder<'_>,
    gauges: &standfast_worker::WorkerGauges,
) -> fmt::Result {
    let name = "standfast_worker_deliveries_spent";
    page.tally(
        name,
        "Deliveries that did not start an attempt, by reason",
        "reason",
        &gauges.deliveries.unneeded,
    )?;
    let name = "standfast_worker_deliveries_malformed";
    page.counter(name, "Malformed deliveries", read(&gauges.deliveries.malformed))?;
    let name = "standfast_worker_deliveries_held";
    let help = "Deliveries waiting because the store is unavailable";
    page.gauge(name, help, &[], read(&gauges.deliveries.held))?;
    let queues: Vec<(String, QueueGauges)> =
        gauges.queues().into_iter().map(|(queue, counts)| (queue.to_string(), counts)).collect();
    let of = |value: fn(&QueueGauges) -> u64| {
        let each = queues.iter().map(move |(queue, counts)| (vec![queue.clone()], value(counts)));
        each.collect::<Vec<_>>()
    };
    let name = "standfast_worker_attempts_running";
    page.family(name, "Attempts currently running", false, &["queue"], of(|q| q.running))?;
    let name = "standfast_worker_subscribed";
    let subscribed = of(|q| u64::from(q.subscribed));
    page.family(name, "1 if the worker is consuming the queue", false, &["queue"], subscribed)?;
    let name = "standfast_worker_attempts_started";
    page.family(name, "Attempts started", true, &["queue"], of(|q| q.starts))?;
    let outcome = |word: &str, value| {
        let each = of(value).into_iter();
        each.map(|(labels, count)| ([labels, vec![word.to_owned()]].concat(), count))
            .collect::<Vec<_>>()
    };
    let ended = [
        outcome("succeeded", |q| q.succeeded),
        outcome("failed", |q| q.failed),
        outcome("given_up", |q| q.handed_back),
    ];
    let (name, labels) = ("standfast_worker_attempts_ended", ["queue", "outcome"]);
    page.family(name, "Attempts ended, by outcome", true, &labels, ended.concat())
}

fn of_rabbit(page: &mut MetricsEncoder<'_>, rabbit: &RabbitBroker) -> fmt::Result {
    let (counts, standing) = (rabbit.counters(), rabbit.status());
    let (name, help) = ("standfast_rabbitmq_connected", "1 while the connection is open");
    let connected = [("publish", standing.publishing), ("consume", standing.consuming)]
        .map(|(purpose, open)| (vec![purpose.to_owned()], u64::from(open)));
    page.family(name, help, false, &["purpose"], connected.to_vec())?;
    let (name, help) = ("standfast_rabbitmq_blocked", "1 while the broker blocks publishers");
    page.gauge(name, help, &[], u64::from(standing.blocked))?;
    for (name, help, count) in [
        ("standfast_rabbitmq_reconnections", "Connections reopened", counts.reconnections),
        ("standfast_rabbitmq_resubscriptions", "Consumers resubscribed", counts.resubscriptions),
        (
            "standfast_rabbitmq_renewals",
            "Unresponsive queues that were recreated",
            counts.recreations,
        ),
        ("standfast_rabbitmq_confirmed", "Messages confirmed", counts.confirmed),
        ("standfast_rabbitmq_returned", "Unroutable messages", counts.returned),
        ("standfast_rabbitmq_nacked", "Messages rejected by the broker", counts.nacked),
        ("standfast_rabbitmq_unanswered", "Messages never confirmed", counts.unanswered),
        ("standfast_rabbitmq_acks_lost", "Acknowledgements lost", counts.acks_lost),
    ] {
        page.counter(name, help, count)?;
    }
    Ok(())
}

fn read(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}

/// Writes metrics; the format adds `_total` to the names of counters.
struct MetricsEncoder<'e>(DescriptorEncoder<'e>);

impl MetricsEncoder<'_> {
    fn counter(&mut self, name: &str, help: &str, count: u64) -> fmt::Result {
        let metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(count).encode(metric)
    }

    fn dollars(&mut self, name: &str, help: &str, micros: u64) -> fmt::Result {
        let metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        let dollars = micros as f64 / 1e6; // exact enough for a sum that is only looked at
        ConstCounter::new(dollars).encode(metric)
    }

    fn tally(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        tally: &LabeledCounter,
    ) -> fmt::Result {
        let values = tally.read().into_iter().map(|(word, count)| (vec![word.to_owned()], count));
        self.family(name, help, true, &[label], values.collect())
    }

    fn gauge(&mut self, name: &str, help: &str, labels: &[&str], value: u64) -> fmt::Result {
        self.family(name, help, false, labels, vec![(Vec::new(), value)])
    }

    fn family(
        &mut self,
        name: &str,
        help: &str,
        counts: bool,
        labels: &[&str],
        values: Vec<(Vec<String>, u64)>,
    ) -> fmt::Result {
        let kind = if counts { MetricType::Counter } else { MetricType::Gauge };
        let mut metric = self.0.encode_descriptor(name, help, None, kind)?;
        for (of, value) in values {
            let of: Vec<(String, String)> =
                labels.iter().map(|label| (*label).to_owned()).zip(of).collect();
            let one = metric.encode_family(&of)?;
            match counts {
                true => ConstCounter::new(value).encode(one)?,
                false => ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(one)?,
            }
        }
        Ok(())
    }
}
