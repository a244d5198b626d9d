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
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A Redis replica is missing. Replace it before another node fails.

      - alert: StandfastWritesUnconfirmed
        expr: max(standfast_store_unreplicated) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Too few Redis replicas confirm writes, so requests fail and side effects wait. Run `standfast doctor`.

      - alert: StandfastDurabilityRelaxed
        expr: max(standfast_store_durability_relaxed) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Redis could lose acknowledged work, so writes are refused unless that is accepted. Run `standfast doctor`.

      - alert: StandfastDataLost
        expr: max(standfast_store_data_lost) == 1
        labels: { severity: critical }
        annotations:
          summary: Redis has lost the installation's data. Restore a backup.

      - alert: StandfastRecoveryMode
        expr: max(standfast_recovery_mode) == 1
        labels: { severity: critical }
        annotations:
          summary: The store may have lost writes, so side effects and schedules wait. Run `standfast recovery`.

      - alert: StandfastBlobsFailing
        expr: standfast_blobs_failing == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot use the blob store. Run `standfast doctor`."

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

      # Approvals and requests for input are expected to wait for people. The causes of `store`
      # holds have their own alerts.
      - alert: StandfastTasksNeedAnOperator
        expr: max by (reason) (standfast_holds{reason!~"timer|task|signal|approval|input|taken|paused|store"}) > 0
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
