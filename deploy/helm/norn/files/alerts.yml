# Prometheus alerting rules. They assume one scrape job per cluster. `runbook` is a place in Norn's manual.
groups:
  - name: norn-cluster
    rules:
      - alert: NornClusterDown
        # The other rules need metrics from a member. This one fires for up to a day after the last successful scrape.
        expr: count by (job) (last_over_time(etcd_server_has_leader[1d])) unless count by (job) (etcd_server_has_leader)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: no member is reporting metrics"
          description: "All members are down or waiting to join, or Prometheus cannot reach them."
          runbook: docs/operating/runbooks.md#a-member-is-down

      - alert: NornTargetDown
        # A target that has never been scraped has no other series. The jobs have the names that the manual and the chart give them.
        expr: max by (job) (up{job=~"etcd|norn|.+/.+/member"}) == 0 unless on (job) count by (job) (last_over_time(etcd_server_has_leader[1d]))
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: no member has been scraped for a day, or ever"
          description: "No other alert can fire for this cluster. The targets page of Prometheus has the error."
          runbook: docs/operating/runbooks.md#a-member-is-down

      - alert: NornTwoClusters
        expr: max by (job) (norn_other_clusters) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: members keep meeting a server of another cluster"
          description: "Clients may be writing to both. `nornctl diagnose` and the members' logs name the other server."
          runbook: docs/operating/runbooks.md#two-clusters-have-met

      - alert: NornNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "This member cannot serve writes or linearizable reads. Check that a quorum of members is running, and that there is no network partition."
          runbook: docs/operating/runbooks.md#there-is-no-leader

      - alert: NornMemberMissing
        expr: count by (job) (etcd_server_has_leader) < max by (job) (sum by (job, instance) (etcd_network_known_peers))
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: only {{ $value }} members report metrics"
          description: "The cluster has more members than Prometheus can scrape. Start the missing member, or replace it."
          runbook: docs/operating/runbooks.md#a-member-is-down

      - alert: NornMemberWaiting
        expr: norn_member_waiting > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} waits to bootstrap, to join or for a quorum, or was removed"
          description: "Its log and its /readyz say whom it waits for, and what to do."
          runbook: docs/operating/runbooks.md#members-wait

      - alert: NornMemberReplaced
        expr: max by (job) (increase(norn_member_replacements_total[1h]) > 0 or (norn_member_replacements_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600))
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: a member has started with an empty data directory, and has replaced its predecessor"
          description: "The members' logs name it. If no disk was replaced, check that its volume is mounted: a majority that loses its data stops the cluster."
          runbook: docs/operating/runbooks.md#a-member-was-replaced

      - alert: NornDataDiffers
        # A member that repairs itself reports the mismatch only briefly.
        expr: max by (job) (max_over_time(norn_hash_mismatches[10m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: members hold different data at the same revision"
          description: "A member that a majority contradicts stops serving, and repairs itself. Without a majority, clients get different results from different members."
          runbook: docs/operating/runbooks.md#data-inconsistency

      - alert: NornMemberCutOff
        # A removed member's series stays at 0, so the rule is restricted to known peers.
        expr: etcd_network_active_peers == 0 and on (job, instance, Local, Remote) etcd_network_known_peers > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has lost its connection to peer {{ $labels.Remote }}"
          description: "Check for a network partition between the two members, and read both logs."
          runbook: docs/operating/runbooks.md#a-member-is-down

      - alert: NornLeaderChangesOften
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | printf \"%.0f\" }} leader changes in 15 minutes"
          description: "Each election delays writes. Common causes are a slow disk, CPU starvation, or an election timeout that is too short for the network."
          runbook: docs/operating/runbooks.md#writes-are-slow

      - alert: NornMembersSlowToAnswer
        expr: histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket[10m]))) > 0.15
        # Probes are rare, so a single slow one is the p99 for a whole window.
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: p99 round-trip time to peer {{ $labels.To }} is {{ $value | humanizeDuration }}"
          description: "Every write waits for a quorum. Check the network latency between the members."
          runbook: docs/operating/runbooks.md#writes-are-slow

  - name: norn-requests
    rules:
      - alert: NornWritesFail
        expr: increase(etcd_server_proposals_failed_total[15m]) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} proposals failed in 15 minutes"
          description: "Proposals fail during leader elections, and when the quorum is lost."
          runbook: docs/operating/runbooks.md#there-is-no-leader

      - alert: NornCallsFail
        expr: |
          sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{grpc_code=~"Unknown|Unavailable|Internal|DataLoss|ResourceExhausted|DeadlineExceeded"}[5m]))
            / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of {{ $labels.grpc_method }} requests are failing"
          description: "These gRPC codes indicate a server-side error or overload. Check the member's log for warnings."
          runbook: docs/operating/runbooks.md#requests-fail

      - alert: NornRequestsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket{type=~"Put|Txn|DeleteRange|Range"}[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: p99 latency of {{ $labels.type }} requests is {{ $value | humanizeDuration }}"
          description: "Check the member's WAL fsync latency and CPU usage."
          runbook: docs/operating/runbooks.md#writes-are-slow

      - alert: NornMemoryBudgetExhausted
        expr: sum by (job, instance) (increase(norn_memory_budget_backpressure_total{action=~"reject|close"}[10m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps rejecting or disconnecting clients for lack of memory"
          description: "Its log names the clients. Limit them, or raise --memory-budget."
          runbook: docs/operating/runbooks.md#find-a-heavy-client

      - alert: NornPrefixNearlyFull
        expr: max by (job, prefix) (norn_prefix_keys >= 0.8 * norn_prefix_keys_max)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.prefix }} has {{ $value }} keys, at least 80% of its limit"
          description: "At the limit, no key can be created there. Delete some, or raise --max-keys-per-prefix."
          runbook: docs/operating/runbooks.md#find-what-fills-the-database

      - alert: NornHeartbeatsLate
        expr: increase(etcd_server_heartbeat_send_failures_total[15m]) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Leader {{ $labels.instance }} is sending heartbeats late"
          description: "The member is starved of CPU. Longer delays will trigger a leader election."
          runbook: docs/operating/runbooks.md#writes-are-slow

  - name: norn-disk
    rules:
      - alert: NornDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: p99 WAL fsync latency is {{ $value | humanizeDuration }}"
          description: "Every write waits for an fsync. Move the WAL to a faster or dedicated disk (--wal-dir)."
          runbook: docs/operating/runbooks.md#writes-are-slow

      - alert: NornDiskFull
        expr: max_over_time(norn_disk_full[1m]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: the disk is full"
          description: "The member keeps new data in memory and in its WAL, and will soon stop accepting writes. Free space, or enlarge the disk."
          runbook: docs/operating/runbooks.md#a-disk-is-full

      - alert: NornDiskStalled
        expr: norn_disk_stall_seconds > 10
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: a disk write or fsync has been stalled for {{ $value | humanizeDuration }}"
          description: "The member serves no writes or linearizable reads until the disk responds. Check whether the disk is full or has failed."
          runbook: docs/operating/runbooks.md#a-disk-is-stalled

      - alert: NornDiskDamageRepaired
        expr: |
          increase(norn_disk_repairs_total[1h]) > 0
          or (norn_disk_repairs_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired corrupt data from {{ $labels.source }}"
          description: "No data is lost, but the disk may be failing. The member's log names the file, and member/quarantine has a copy."
          runbook: docs/operating/runbooks.md#check-for-corruption

      - alert: NornDiskDamageUnrepaired
        expr: norn_disk_unrepaired_files > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} files that it could not repair or verify"
          description: "The member will exit when it needs the corrupt data. nornctl scrub prints the reason and the remedy."
          runbook: docs/operating/runbooks.md#check-for-corruption

      - alert: NornScrubOverdue
        expr: time() - norn_scrub_last_timestamp_seconds > 2 * 86400 and on (job, instance) time() - process_start_time_seconds > 2 * 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub in two days"
          description: "Disk corruption could go undetected. The disk is probably overloaded or stalled."
          runbook: docs/operating/runbooks.md#check-for-corruption

      - alert: NornQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its database quota"
          description: "At 100% the NOSPACE alarm is raised and puts are rejected. Compact old revisions, delete keys, or raise --quota-backend-bytes."
          runbook: docs/operating/runbooks.md#find-what-fills-the-database

      - alert: NornAlarm
        expr: max by (job, server_id, alarm_type) (etcd_debugging_server_alarms) > 0
        labels:
          severity: critical
        annotations:
          summary: "Member {{ $labels.server_id }} has raised the {{ $labels.alarm_type }} alarm"
          description: "The cluster rejects writes until the cause is fixed and the alarm is disarmed."
          runbook: docs/operating/runbooks.md#an-alarm-is-raised

      - alert: NornFilesNearlyUsedUp
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) etcd_server_has_leader
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its file descriptors"
          description: "At the limit, new connections have to wait. Raise the file descriptor limit, or look for clients that leak connections."
          runbook: docs/operating/runbooks.md#find-a-heavy-client

      - alert: NornAuditLinesDropped
        expr: increase(norn_audit_lines_dropped_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has dropped lines of its audit log"
          description: "The disk of the audit log is full or too slow. The other members' logs have the changes, without the clients' addresses."
          runbook: docs/operating/runbooks.md#a-disk-is-full

  - name: norn-tls
    rules:
      - alert: NornCertificateExpiresSoon
        expr: norn_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: a certificate in {{ $labels.file }} (--{{ $labels.flag }}) expires in {{ $value | humanizeDuration }}"
          description: "Replace the file; no restart is needed. If your certificates are short-lived by design, lower this threshold."
          runbook: docs/operating/runbooks.md#a-certificate-expires

      - alert: NornCertificateExpiring
        expr: norn_tls_certificate_expiry_timestamp_seconds - time() < 86400
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: a certificate in {{ $labels.file }} (--{{ $labels.flag }}) has expired, or expires within a day"
          description: "New connections that depend on it fail once it has expired. Replace it, or remove it if it is an unused CA. No restart is needed."
          runbook: docs/operating/runbooks.md#a-certificate-expires

      - alert: NornTlsReloadFails
        expr: norn_tls_reload_failed > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reload {{ $labels.file }} (--{{ $labels.flag }}) or its key"
          description: "With an invalid CRL, the member rejects all connections. For other files it uses the previous contents, and would fail to restart. Its log has the reason."
          runbook: docs/operating/runbooks.md#a-certificate-expires

  # These assume one scrape job for the instances of nornbackup that follow a cluster.
  - name: norn-backup
    rules:
      - alert: NornBackupIsDown
        # The other rules need metrics from an instance that has run. The jobs have the names that the manual and the chart give them.
        # A pod that has never started is no target, and has no `up`. So a job that the members' label `backup_job` names counts as 0.
        expr: |
          max by (job) (
            up{job=~".*norn-?backup.*|.+/.+/backup"}
            or label_replace(0 * up{backup_job!=""}, "job", "$1", "backup_job", "(.+)")
          ) == 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: no instance of nornbackup can be scraped"
          description: "It has stopped, has never started, or cannot be reached."
          runbook: docs/operating/runbooks.md#the-backup-is-unhealthy

      - alert: NornBackupIsNotRestorable
        # Every instance checks the target itself, so one that can read it is enough.
        expr: max by (job) (norn_backup_restorable) == 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the latest revision cannot be restored"
          description: "`nornbackup status` and /readyz have the reason. If a snapshot takes longer to upload and read than this alert waits, raise that time."
          runbook: docs/operating/runbooks.md#the-backup-is-unhealthy

      - alert: NornBackupLags
        # A time in the future is from a wrong clock, and must not hide a lag. The alert also fires for a week after the last instance has gone.
        expr: min by (job) (abs(time() - last_over_time(norn_backup_confirmed_timestamp_seconds[7d]))) > 120
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the backup is {{ $value | humanizeDuration }} behind the cluster"
          description: "A disaster would lose the changes since then. Check that nornbackup runs; its log says whether the cluster or the target fails."
          runbook: docs/operating/runbooks.md#the-backup-is-unhealthy

      - alert: NornBackupHasNoRecentSnapshot
        expr: time() - max by (job) (norn_backup_snapshot_timestamp_seconds) > 26 * 3600
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the backup has no recent snapshot"
          description: "Changes cannot be restored without a snapshot before them. The log of nornbackup has the reason. If --snapshot-interval is above a day, raise this threshold."
          runbook: docs/operating/runbooks.md#the-backup-is-unhealthy
