# Prometheus alert rules for one installation. Adjust the thresholds to your workload.
# Several processes report the gauges of the installation, so those are aggregated with `max`.
groups:
  - name: standfast
    rules:
      - alert: StandfastStoreUnavailable
        expr: standfast_store_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write to the store. Run `standfast doctor`."

      - alert: StandfastStoreAlmostFull
        expr: max(standfast_store_memory_ratio) > 0.75
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Redis is running out of memory. Add memory, or archive or purge finished tasks.

      - alert: StandfastReplicaMissing
        expr: max(standfast_store_replicas_missing) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A Redis replica is missing, so writes that need its confirmation wait.

      - alert: StandfastBrokerUnavailable
        expr: min by (instance) (standfast_rabbitmq_connected) == 0 or max by (instance) (standfast_rabbitmq_blocked) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "RabbitMQ is unreachable from {{ $labels.instance }}, or blocks publishers."

      - alert: StandfastNoScheduler
        expr: absent(sum(rate(standfast_scheduler_timer_rounds_total[2m])) > 0)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No scheduler is polling timers, so retries, timeouts and webhooks have stopped.

      - alert: StandfastQueueWithoutWorkers
        expr: max by (queue) (standfast_queue_ready) > 0 and max by (queue) (standfast_queue_workers) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Queue {{ $labels.queue }} has ready steps and no workers."

      - alert: StandfastQueueBacklog
        expr: max by (queue) (standfast_queue_oldest_ready_age_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Steps on queue {{ $labels.queue }} wait for more than five minutes."

      # Approvals and requests for input are expected to wait for people.
      - alert: StandfastTasksNeedAnOperator
        expr: max by (reason) (standfast_holds{reason!~"timer|task|signal|approval|input|taken|paused"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Tasks are blocked by {{ $labels.reason }}. Run `standfast inbox`."

      - alert: StandfastWebhookFailing
        expr: max by (webhook) (standfast_webhook_failing) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Webhook {{ $labels.webhook }} is failing. Run `standfast webhook list`."
