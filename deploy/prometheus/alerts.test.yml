# Each rule fires alone, waits for its `for`, and stays quiet on healthy values.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: LsfsClusterDown fires when scrapes fail or targets vanish
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x10 stale }
      - { series: 'proglog_partitions{job="lsfs",instance="n2"}', values: 1x10 stale }
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: *firing
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="LsfsClusterDown"}', value: 1 }]
      - expr: *firing
        eval_time: 25h
        exp_samples: [{ labels: '{alertname="LsfsClusterDown"}', value: 1 }]
  - name: LsfsClusterDown fires while another cluster is up
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x10 stale }
      - { series: 'proglog_partitions{job="other",instance="n9"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="LsfsClusterDown"}', value: 1 }]
  - name: LsfsClusterDown fires if no node was ever scraped
    interval: 1m
    input_series:
      - { series: 'up{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="LsfsClusterDown"}', value: 1 }]
  - name: LsfsClusterDown stays quiet while one node answers
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x10 stale }
      - { series: 'proglog_partitions{job="lsfs",instance="n2"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsPartitionsUnavailable fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_cluster_works{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="LsfsPartitionsUnavailable"}', value: 1 }]
  - name: LsfsPartitionsUnavailable stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_cluster_works{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsRecordsLost fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_cluster_losses{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="LsfsRecordsLost"}', value: 1 }]
  - name: LsfsRecordsLost stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_cluster_losses{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsLogStopped fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_logs_stopped{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="LsfsLogStopped"}', value: 1 }]
  - name: LsfsLogStopped stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_logs_stopped{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsRequestsFailing fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_requests_total{job="lsfs",instance="n1",door="kafka",kind="produce"}', values: 0+100x60 }
      - { series: 'proglog_request_failures_total{job="lsfs",instance="n1",door="kafka",kind="produce",error="NOT_ENOUGH_REPLICAS"}', values: 0+6x60 }
      - { series: 'proglog_request_failures_total{job="lsfs",instance="n1",door="kafka",kind="produce",error="TOPIC_AUTHORIZATION_FAILED"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="LsfsRequestsFailing"}', value: 1 }]
  - name: LsfsRequestsFailing stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_requests_total{job="lsfs",instance="n1",door="kafka",kind="produce"}', values: 0+100x60 }
      - { series: 'proglog_request_failures_total{job="lsfs",instance="n1",door="kafka",kind="produce",error="NOT_ENOUGH_REPLICAS"}', values: 0+4x60 }
      - { series: 'proglog_request_failures_total{job="lsfs",instance="n1",door="kafka",kind="produce",error="TOPIC_AUTHORIZATION_FAILED"}', values: 0+50x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsNodeDown fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_nodes_away{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="LsfsNodeDown"}', value: 1 }]
  - name: LsfsNodeDown stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_nodes_away{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsUnderReplicatedPartitions fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_partitions_under_replicated{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="LsfsUnderReplicatedPartitions"}', value: 1 }]
  - name: LsfsUnderReplicatedPartitions stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_partitions_under_replicated{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsClusterAlarm fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_cluster_alarms{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples: [{ labels: '{alertname="LsfsClusterAlarm"}', value: 1 }]
  - name: LsfsClusterAlarm stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_cluster_alarms{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsDiskFillingUp fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_disk_free_bytes{job="lsfs",instance="n1"}', values: 100000-1000x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 17m
        exp_samples: [{ labels: '{alertname="LsfsDiskFillingUp"}', value: 1 }]
  - name: LsfsDiskFillingUp stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_disk_free_bytes{job="lsfs",instance="n1"}', values: 100000-100x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsDiskSlow fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_disk_slow{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples: [{ labels: '{alertname="LsfsDiskSlow"}', value: 1 }]
  - name: LsfsDiskSlow stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_disk_slow{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsSyncLatencyHigh fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_sync_seconds_bucket{job="lsfs",instance="n1",le="0.1"}', values: 0+900x60 }
      - { series: 'proglog_sync_seconds_bucket{job="lsfs",instance="n1",le="1.0"}', values: 0+1000x60 }
      - { series: 'proglog_sync_seconds_bucket{job="lsfs",instance="n1",le="+Inf"}', values: 0+1000x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="LsfsSyncLatencyHigh"}', value: 1 }]
  - name: LsfsSyncLatencyHigh stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_sync_seconds_bucket{job="lsfs",instance="n1",le="0.1"}', values: 0+1000x60 }
      - { series: 'proglog_sync_seconds_bucket{job="lsfs",instance="n1",le="1.0"}', values: 0+1001x60 }
      - { series: 'proglog_sync_seconds_bucket{job="lsfs",instance="n1",le="+Inf"}', values: 0+1001x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsJournalNotWorking fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_journal_working{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples: [{ labels: '{alertname="LsfsJournalNotWorking"}', value: 1 }]
  - name: LsfsJournalNotWorking stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_journal_working{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsConnectionsNearLimit fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_connections{job="lsfs",instance="n1"}', values: 91x60 }
      - { series: 'proglog_connections_limit{job="lsfs",instance="n1"}', values: 100x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples: [{ labels: '{alertname="LsfsConnectionsNearLimit"}', value: 1 }]
  - name: LsfsConnectionsNearLimit stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_connections{job="lsfs",instance="n1"}', values: 90x60 }
      - { series: 'proglog_connections_limit{job="lsfs",instance="n1"}', values: 100x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsObjectStoreFailing fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_store_failing_since_seconds{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="LsfsObjectStoreFailing"}', value: 1 }]
  - name: LsfsObjectStoreFailing stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_store_failing_since_seconds{job="lsfs",instance="n1"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsTableFailing fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_table_failing{job="lsfs",instance="n1",topic="orders"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="LsfsTableFailing"}', value: 1 }]
  - name: LsfsTableFailing stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_table_failing{job="lsfs",instance="n1",topic="orders"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsObserverFailing fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_observer_failing{job="lsfs",instance="n1",observer="audit"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="LsfsObserverFailing"}', value: 1 }]
  - name: LsfsObserverFailing stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_observer_failing{job="lsfs",instance="n1",observer="audit"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsConsumerLagHigh fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_group_lag_records{job="lsfs",instance="n1",group="billing"}', values: 600000x60 }
      - { series: 'proglog_group_lag_records{job="lsfs",group="billing",instance="n2"}', values: 600000x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 17m
        exp_samples: [{ labels: '{alertname="LsfsConsumerLagHigh"}', value: 1 }]
  - name: LsfsConsumerLagHigh stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_group_lag_records{job="lsfs",instance="n1",group="billing"}', values: 400000x60 }
      - { series: 'proglog_group_lag_records{job="lsfs",group="billing",instance="n2"}', values: 400000x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsConsumerLagUnknown fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_group_lag_unknown_partitions{job="lsfs",instance="n1",group="billing"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples: [{ labels: '{alertname="LsfsConsumerLagUnknown"}', value: 1 }]
  - name: LsfsConsumerLagUnknown stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_group_lag_unknown_partitions{job="lsfs",instance="n1",group="billing"}', values: 0x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsCertificateExpiring fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_tls_certificate_expiry_seconds{job="lsfs",instance="n1",port="clients"}', values: 1123200x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="LsfsCertificateExpiring"}', value: 1 }]
  - name: LsfsCertificateExpiring stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_tls_certificate_expiry_seconds{job="lsfs",instance="n1",port="clients"}', values: 1296000x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
  - name: LsfsReloadFailed fires
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_reload_failures_total{job="lsfs",instance="n1"}', values: 0 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="LsfsReloadFailed"}', value: 1 }]
  - name: LsfsReloadFailed stays quiet
    interval: 1m
    input_series:
      - { series: 'proglog_partitions{job="lsfs",instance="n1"}', values: 1x60 }
      - { series: 'proglog_reload_failures_total{job="lsfs",instance="n1"}', values: 1x60 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
