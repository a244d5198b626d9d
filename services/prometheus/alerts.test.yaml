# Run with `promtool test rules alerts.test.yaml`.
rule_files: [alerts.yaml]
tests:
  - name: A healthy installation raises no alert
    interval: 30s
    input_series:
      - { series: 'standfast_store_up{instance="a"}', values: 1x60 }
      - { series: 'standfast_store_memory_ratio{instance="a"}', values: 0.5x60 }
      - { series: 'standfast_store_replicas_missing{instance="a"}', values: 0x60 }
      - { series: 'standfast_store_unreplicated{instance="a"}', values: 0x60 }
      - { series: 'standfast_store_durability_relaxed{instance="a"}', values: 0x60 }
      - { series: 'standfast_store_data_lost{instance="a"}', values: 0x60 }
      - { series: 'standfast_recovery_mode{instance="a"}', values: 0x60 }
      - { series: 'standfast_blobs_failing{instance="a"}', values: 0x60 }
      - { series: 'standfast_rabbitmq_connected{instance="a",purpose="publish"}', values: 1x60 }
      - { series: 'standfast_rabbitmq_blocked{instance="a"}', values: 0x60 }
      - { series: 'standfast_scheduler_timer_rounds_total{instance="a"}', values: 0+150x60 }
      - { series: 'standfast_scheduler_timer_rounds_total{instance="stalled"}', values: 7x60 }
      - { series: 'standfast_queue_ready{queue="busy"}', values: 9x60 }
      - { series: 'standfast_queue_workers{queue="busy"}', values: 1x60 }
      - { series: 'standfast_queue_oldest_ready_age_seconds{queue="busy"}', values: 2x60 }
      - { series: 'standfast_queue_ready{queue="idle"}', values: 0x60 }
      - { series: 'standfast_queue_workers{queue="idle"}', values: 0x60 }
      - { series: 'standfast_holds{reason="approval"}', values: 3x60 }
      - { series: 'standfast_webhook_failing{webhook="chat"}', values: 0x30 1x4 0x25 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [] }

  - name: Each problem raises its alert once
    interval: 30s
    input_series:
      - { series: 'standfast_store_up{instance="a"}', values: 0x60 }
      - { series: 'standfast_store_memory_ratio{instance="a"}', values: 0.8x60 }
      - { series: 'standfast_store_replicas_missing{instance="a"}', values: 1x60 }
      - { series: 'standfast_store_unreplicated{instance="a"}', values: 1x60 }
      - { series: 'standfast_store_unreplicated{instance="b"}', values: 1x60 }
      - { series: 'standfast_store_durability_relaxed{instance="a"}', values: 1x60 }
      - { series: 'standfast_store_durability_relaxed{instance="b"}', values: 1x60 }
      - { series: 'standfast_store_data_lost{instance="a"}', values: 1x60 }
      - { series: 'standfast_store_data_lost{instance="b"}', values: 1x60 }
      - { series: 'standfast_recovery_mode{instance="a"}', values: 1x60 }
      - { series: 'standfast_recovery_mode{instance="b"}', values: 1x60 }
      - { series: 'standfast_blobs_failing{instance="a"}', values: 1x60 }
      - { series: 'standfast_blobs_failing{instance="b"}', values: 0x60 }
      - { series: 'standfast_rabbitmq_connected{instance="a",purpose="publish"}', values: 0x60 }
      - { series: 'standfast_rabbitmq_blocked{instance="b"}', values: 1x60 }
      - { series: 'standfast_queue_ready{instance="a",queue="q"}', values: 9x60 }
      - { series: 'standfast_queue_ready{instance="b",queue="q"}', values: 9x60 }
      - { series: 'standfast_queue_workers{instance="a",queue="q"}', values: 0x60 }
      - { series: 'standfast_queue_oldest_ready_age_seconds{queue="q"}', values: 0+30x60 }
      - { series: 'standfast_holds{reason="failures"}', values: 1x60 }
      - { series: 'standfast_webhook_failing{webhook="chat"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="StandfastStoreUnavailable"}', value: 1 }
          - { labels: '{alertname="StandfastStoreAlmostFull"}', value: 1 }
          - { labels: '{alertname="StandfastReplicaMissing"}', value: 1 }
          - { labels: '{alertname="StandfastWritesUnconfirmed"}', value: 1 }
          - { labels: '{alertname="StandfastDurabilityRelaxed"}', value: 1 }
          - { labels: '{alertname="StandfastDataLost"}', value: 1 }
          - { labels: '{alertname="StandfastRecoveryMode"}', value: 1 }
          - { labels: '{alertname="StandfastBlobsFailing"}', value: 1 }
          - { labels: '{alertname="StandfastBrokerUnavailable"}', value: 2 }
          - { labels: '{alertname="StandfastNoScheduler"}', value: 1 }
          - { labels: '{alertname="StandfastQueueWithoutWorkers"}', value: 1 }
          - { labels: '{alertname="StandfastQueueBacklog"}', value: 1 }
          - { labels: '{alertname="StandfastTasksNeedAnOperator"}', value: 1 }
          - { labels: '{alertname="StandfastWebhookFailing"}', value: 1 }

  - name: A failover that leaves a quorum raises only a warning
    interval: 30s
    input_series:
      - { series: 'standfast_scheduler_timer_rounds_total{instance="a"}', values: 0+150x60 }
      - { series: 'standfast_store_replicas_missing{instance="a"}', values: 1x60 }
      - { series: 'standfast_store_unreplicated{instance="a"}', values: 1 1 0x58 }
    promql_expr_test:
      - expr: count by (alertname, severity) (max_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="StandfastReplicaMissing",severity="warning"}', value: 1 }

  - name: The holds of recovery mode raise no second alert
    interval: 30s
    input_series:
      - { series: 'standfast_scheduler_timer_rounds_total{instance="a"}', values: 0+150x60 }
      - { series: 'standfast_recovery_mode{instance="a"}', values: 1x60 }
      - { series: 'standfast_holds{reason="store"}', values: 9x60 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="StandfastRecoveryMode"}', value: 1 }
