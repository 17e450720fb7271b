# Alert rules for Prometheus (docs/operating/monitoring.md). Each cluster is one job whose name begins with redraft.
# To make runbook_url a link, put the address of your copy of the repository before docs/.
groups:
  - name: redraft
    rules:
      - alert: RedraftNodeDown
        expr: up{job=~"redraft.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't be scraped."
          runbook_url: docs/operating/runbooks.md#node-down

      - alert: RedraftMajorityDown
        # Service discovery may drop the nodes that are down: some of them, all of a job, or all there are.
        expr: >-
          avg by (job) (up{job=~"redraft.*"}) <= 0.5
          or max by (job) ((sum without (peer) (redraft_peer_up) + 1) / redraft_nodes) <= 0.5
          or (count by (job) (last_over_time(up{job=~"redraft.*"}[1h])) unless on (job) up)
          or absent_over_time(up{job=~"redraft.*"}[1h])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Half of {{ $labels.job }} or more is down, or has no quorum to check a password."
          runbook_url: docs/operating/runbooks.md#quorum-lost

      - alert: RedraftQuorumLost
        expr: min by (job) (redraft_groups_without_leader) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have no leader."
          runbook_url: docs/operating/runbooks.md#quorum-lost

      - alert: RedraftGroupAtRisk
        expr: max by (job, group, loss) (redraft_group_at_risk)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} would not survive the loss of a {{ $labels.loss }}."
          runbook_url: docs/operating/runbooks.md#group-at-risk

      - alert: RedraftGroupSetAside
        expr: count by (job, group, entry, cmd) (redraft_group_set_aside)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} is set aside on {{ $value }} nodes: entry {{ $labels.entry }} ({{ $labels.cmd }}) crashes them."
          runbook_url: docs/operating/runbooks.md#group-set-aside

      - alert: RedraftReplicaDiffered
        expr: increase(redraft_replicas_differed_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A replica on {{ $labels.instance }} differed from the others, and was rebuilt."
          runbook_url: docs/operating/runbooks.md#replicas-differ

      - alert: RedraftComparisonOverdue
        expr: redraft_comparison_age_seconds > 2 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A replica on {{ $labels.instance }} has not been compared for {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/runbooks.md#replicas-differ

      - alert: RedraftNodeNotReady
        expr: redraft_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't serve all keys."
          runbook_url: docs/operating/runbooks.md#quorum-lost

      - alert: RedraftProcessDown
        expr: redraft_process_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Process {{ $labels.process }} of {{ $labels.instance }} does not answer."
          runbook_url: docs/operating/runbooks.md#node-down

      - alert: RedraftPeerUnreachable
        expr: count by (job, peer) (redraft_peer_up == 0)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} does not answer {{ $value }} of its peers."
          runbook_url: docs/operating/runbooks.md#node-down

      - alert: RedraftNodeSick
        expr: redraft_node_sick == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} stalls, and has handed its groups and clients to other nodes."
          runbook_url: docs/operating/runbooks.md#node-sick

      - alert: RedraftDiskFull
        expr: redraft_disk_full == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes: it lacks disk space, open files or memory."
          runbook_url: docs/operating/runbooks.md#disk-full

      - alert: RedraftDiskFillingUp
        expr: redraft_disk_free_bytes / redraft_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left."
          runbook_url: docs/operating/runbooks.md#disk-full

      - alert: RedraftSnapshotsFailing
        expr: increase(redraft_snapshots_failed_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't write snapshots, so its log grows."
          runbook_url: docs/operating/runbooks.md#disk-full

      - alert: RedraftOperationStartsOver
        expr: increase(redraft_operation_restarts_total[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.operation }} on {{ $labels.instance }} keeps starting over; its log says why."
          runbook_url: docs/operating/runbooks.md#snapshot-starts-over

      - alert: RedraftDiskStalled
        expr: redraft_log_stall_seconds > 10
        labels: {severity: critical}
        annotations:
          summary: "A write on {{ $labels.instance }} has waited for the disk for {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/runbooks.md#node-sick

      - alert: RedraftSlowFsync
        expr: histogram_quantile(0.99, rate(redraft_log_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/runbooks.md#node-slow

      - alert: RedraftSlowCommits
        expr: histogram_quantile(0.99, rate(redraft_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 commit latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/runbooks.md#node-slow

      - alert: RedraftFollowerLagging
        expr: sum by (job, peer) (redraft_peer_lag_entries * redraft_peer_up) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is {{ $value }} entries behind."
          runbook_url: docs/operating/runbooks.md#node-slow

      - alert: RedraftApplyLagging
        expr: max without (group) (redraft_group_unapplied_entries) > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A replica on {{ $labels.instance }} has yet to apply {{ $value }} entries."
          runbook_url: docs/operating/runbooks.md#node-slow

      - alert: RedraftFrequentElections
        # The mean over a node's groups would hide a single unstable one.
        expr: >-
          increase(redraft_leader_changes_total[15m]) / count without (group) (redraft_group_term) > 4
          or max without (group) (changes(redraft_group_term[15m])) > 4
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The groups of {{ $labels.instance }} keep changing leaders."
          runbook_url: docs/operating/runbooks.md#node-slow

      - alert: RedraftCpuSaturated
        expr: rate(redis_cpu_user_main_thread_seconds_total[5m]) + rate(redis_cpu_sys_main_thread_seconds_total[5m]) > 0.9 and redraft_ready
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is saturating its CPU core."
          runbook_url: docs/operating/runbooks.md#node-slow

      - alert: RedraftOverMemory
        expr: redraft_over_memory == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is over maxmemory, so writes are rejected."
          runbook_url: docs/operating/runbooks.md#out-of-memory

      - alert: RedraftRefusingRequests
        # A full disk and maxmemory have alerts of their own.
        expr: redraft_refusing{reason!~"disk_full|maxmemory"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses some requests: {{ $labels.reason }}."
          runbook_url: docs/operating/runbooks.md#requests-refused

      # This also covers the states that come and go between scrapes, and limits on single requests.
      - alert: RedraftRequestsFailing
        expr: sum by (job, err) (increase(redis_errors_total{job=~"redraft.*", err=~"OOM|MISCONF|CLUSTERDOWN|TIMEOUT|TRYAGAIN|BUSY"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.job }} keep getting {{ $labels.err }} errors."
          runbook_url: docs/operating/runbooks.md#requests-refused

      - alert: RedraftMessagesDropped
        expr: increase(redraft_pubsub_messages_dropped_total[10m]) > 0 or increase(redraft_pubsub_event_gaps_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost pub/sub messages or keyspace events."
          runbook_url: docs/operating/runbooks.md#messages-dropped

      - alert: RedraftCertificateExpiring
        expr: 0 < redraft_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/runbooks.md#certificate-expired

      - alert: RedraftCertificateExpired
        expr: last_over_time(redraft_certificate_expiry_timestamp_seconds[1h]) <= time()
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} has expired."
          runbook_url: docs/operating/runbooks.md#certificate-expired

      - alert: RedraftClockOff
        expr: abs(redraft_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/runbooks.md#clock-off

      - alert: RedraftMigrationStuck
        expr: max by (job) (redraft_migrations) > 0 and sum by (job) (rate(redraft_migration_sent_bytes_total[5m])) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A slot migration of {{ $labels.job }} is making no progress."
          runbook_url: docs/operating/runbooks.md#migration-stuck

      - alert: RedraftArchiveBehind
        expr: redraft_archive_lag_seconds > 300 or redraft_archive_last_status == 0 or increase(redraft_archive_holes_total[1h]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not keeping the archive up to date."
          runbook_url: docs/operating/runbooks.md#archive-behind

      # The next two rules suit a daily backup. Adapt their 26 hours to your schedule.
      - alert: RedraftBackupTooOld
        expr: min by (job) (redraft_backup_age_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last verified backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          runbook_url: docs/operating/runbooks.md#backup-overdue

      # The range keeps a restart of all nodes from resetting the wait.
      - alert: RedraftNeverBackedUp
        expr: max by (job) (last_over_time(redraft_standby[1h])) == 0 unless on (job) last_over_time(redraft_backup_age_seconds[1h])
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "No scheduled backup of {{ $labels.job }} has ever succeeded."
          runbook_url: docs/operating/runbooks.md#backup-overdue

      - alert: RedraftStandbyBehind
        expr: min by (job) (redraft_standby_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.job }} is {{ $value | humanizeDuration }} behind its primary."
          runbook_url: docs/operating/runbooks.md#standby-behind

      - alert: RedraftChangesWaiting
        expr: max by (job) (redraft_changes_wait_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Changes in {{ $labels.job }} have waited {{ $value | humanizeDuration }} for their stream."
          runbook_url: docs/operating/runbooks.md#change-stream-behind

      - alert: RedraftChangesDropped
        expr: time() - max by (job) (redraft_changes_overflow_timestamp_seconds > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "A change stream of {{ $labels.job }} has a gap, because too many changes were waiting."
          runbook_url: docs/operating/runbooks.md#change-stream-behind
