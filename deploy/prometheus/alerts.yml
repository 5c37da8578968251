# Alert rules for lsfs nodes. A cluster is the targets that share the labels `job` and, if they have it, `namespace`.
# `.ci/alerts` runs the tests in alerts.test.yml.
groups:
  - name: lsfs
    rules:
      # It goes by what nodes have reported, because `up` vanishes with the targets.
      - alert: LsfsClusterDown
        expr: |
          (
            group by (namespace, job) (last_over_time(proglog_partitions[1d]))
            unless group by (namespace, job) (proglog_partitions)
          )
          or absent(last_over_time(proglog_partitions[1d]))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node of the cluster answers Prometheus."
          runbook: docs/runbooks.md#cluster-down
      - alert: LsfsPartitionsUnavailable
        expr: proglog_cluster_works == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reports partitions that accept no records."
          runbook: docs/runbooks.md#partition-without-a-leader
      - alert: LsfsRecordsLost
        expr: proglog_cluster_losses > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reports lost records."
          runbook: docs/runbooks.md#lost-records
      - alert: LsfsLogStopped
        expr: max_over_time(proglog_logs_stopped[1m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "A disk of {{ $labels.instance }} fails, or files are damaged."
          runbook: docs/runbooks.md#damaged-data
      # Errors that a client causes, such as a denied or invalid request, do not count.
      - alert: LsfsRequestsFailing
        expr: |
          sum without (error) (rate(proglog_request_failures_total{error=~"5..|UNKNOWN|INTERNAL|UNAVAILABLE|DATA_LOSS|DEADLINE_EXCEEDED|UNKNOWN_SERVER_ERROR|KAFKA_STORAGE_ERROR|REQUEST_TIMED_OUT|NOT_ENOUGH_REPLICAS|NOT_LEADER_OR_FOLLOWER|COORDINATOR_NOT_AVAILABLE"}[5m]))
          > 0.05 * rate(proglog_requests_total[5m])
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Over 5% of {{ $labels.door }} requests ({{ $labels.kind }}) fail on {{ $labels.instance }}."
          runbook: docs/runbooks.md#requests-failing
      - alert: LsfsNodeDown
        expr: proglog_nodes_away > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach another node."
          runbook: docs/runbooks.md#node-down
      - alert: LsfsUnderReplicatedPartitions
        expr: proglog_partitions_under_replicated > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Partitions that {{ $labels.instance }} leads have a replica out of sync. One more failure may stop writes."
          runbook: docs/runbooks.md#node-down
      - alert: LsfsClusterAlarm
        expr: proglog_cluster_alarms > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "lsfs status reports a problem on {{ $labels.instance }}."
          runbook: docs/runbooks.md#runbooks
      - alert: LsfsDiskFillingUp
        expr: predict_linear(proglog_disk_free_bytes[1h], 6 * 3600) < 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within six hours."
          runbook: docs/runbooks.md#disk-full
      - alert: LsfsDiskSlow
        expr: proglog_disk_slow > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} take over a second."
          runbook: docs/runbooks.md#slow-node
      - alert: LsfsSyncLatencyHigh
        expr: histogram_quantile(0.99, rate(proglog_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 of syncs on {{ $labels.instance }} exceeds 100 ms."
          runbook: docs/runbooks.md#slow-node
      - alert: LsfsJournalNotWorking
        expr: proglog_journal_working == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The journal of {{ $labels.instance }} takes no writes, so each partition syncs by itself."
          runbook: docs/runbooks.md#slow-node
      - alert: LsfsConnectionsNearLimit
        expr: proglog_connections > 0.9 * proglog_connections_limit
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of its connection limit."
          runbook: docs/runbooks.md#slow-node
      - alert: LsfsObjectStoreFailing
        expr: proglog_store_failing_since_seconds > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Tiered storage fails on {{ $labels.instance }}."
          runbook: docs/runbooks.md#background-work-failing
      - alert: LsfsTableFailing
        expr: proglog_table_failing > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The table {{ $labels.topic }} misses the newest records."
          runbook: docs/runbooks.md#background-work-failing
      - alert: LsfsObserverFailing
        expr: proglog_observer_failing > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The observer {{ $labels.observer }} has failed."
          runbook: docs/runbooks.md#background-work-failing
      - alert: LsfsConsumerLagHigh
        expr: sum by (namespace, job, group) (proglog_group_lag_records) > 1e6
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The group {{ $labels.group }} lags by over a million records."
          runbook: docs/runbooks.md#consumer-lag
      - alert: LsfsConsumerLagUnknown
        expr: max by (namespace, job, group) (proglog_group_lag_unknown_partitions) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The lag of the group {{ $labels.group }} is unknown."
          runbook: docs/runbooks.md#consumer-lag
      - alert: LsfsCertificateExpiring
        expr: proglog_tls_certificate_expiry_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} for {{ $labels.port }} expires within two weeks."
          runbook: docs/runbooks.md#expiring-certificate
      - alert: LsfsReloadFailed
        expr: increase(proglog_reload_failures_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use a new certificate or policy."
          runbook: docs/runbooks.md#expiring-certificate
