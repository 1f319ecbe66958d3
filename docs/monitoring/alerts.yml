# Alert rules for Prometheus. They expect that one scrape job covers the members of one cluster.
groups:
  - name: norn-cluster
    rules:
      - alert: NornNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "This member cannot serve writes or linearizable reads. Check whether a majority of the members runs, and whether they reach each other."

      - alert: NornMemberMissing
        expr: count by (job) (etcd_server_has_leader) < max by (job) (sum by (job, instance) (etcd_network_known_peers))
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: only {{ $value }} members report metrics"
          description: "The cluster has more members than Prometheus can reach. Start the missing member, or replace it."

      - alert: NornMemberCutOff
        # (What is known of a removed member stays at 0, but it is no longer one of the known peers.)
        expr: etcd_network_active_peers == 0 and on (job, instance, Local, Remote) etcd_network_known_peers > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has lost the connection to member {{ $labels.Remote }}"
          description: "Check the network between the two, and the log of both."

      - alert: NornLeaderChangesOften
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} changes of the leader in 15 minutes"
          description: "Each change holds writes up. Usual causes are a slow disk, a busy machine, or an election timeout that is too short for the network."

      - alert: NornMembersSlowToAnswer
        expr: histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket[10m]))) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the way to member {{ $labels.To }} and back takes {{ $value | humanizeDuration }}"
          description: "Every write waits for a majority of the members. Look at the network between them."

  - name: norn-requests
    rules:
      - alert: NornWritesFail
        expr: increase(etcd_server_proposals_failed_total[15m]) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} writes failed in 15 minutes"
          description: "Writes fail when the leader changes or when no majority can be reached."

      - alert: NornCallsFail
        expr: |
          sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{grpc_code=~"Unavailable|Internal|DataLoss|ResourceExhausted|DeadlineExceeded"}[5m]))
            / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the {{ $labels.grpc_method }} calls fail"
          description: "The server is the cause, not the request. Look for warnings in its log."

      - alert: NornRequestsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket{type=~"Put|Txn|DeleteRange|Range"}[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: one {{ $labels.type }} in a hundred takes {{ $value | humanizeDuration }} or more"
          description: "Compare with the time that the disk takes to sync, and with the processor time of the member."

      - alert: NornHeartbeatsLate
        expr: increase(etcd_server_heartbeat_send_failures_total[15m]) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} leads, and is late with its heartbeats"
          description: "The machine has too little processor time for this member. If it gets worse, another member will be elected."

  - name: norn-disk
    rules:
      - alert: NornDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: one sync of the log in a hundred takes {{ $value | humanizeDuration }} or more"
          description: "Every write waits for a sync. Give the log a faster disk, or one of its own (--wal-dir)."

      - alert: NornDiskStalled
        expr: norn_disk_stall_seconds > 10
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: a write to the disk has not returned for {{ $value | humanizeDuration }}"
          description: "The member serves no writes or linearizable reads until it returns. Check the disk, or replace the member."

      - alert: NornDiskDamageRepaired
        expr: |
          increase(norn_disk_repairs_total[1h]) > 0
          or (norn_disk_repairs_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data from {{ $labels.source }}"
          description: "No data is lost, but the disk may be failing. The member's log names the file, and member/quarantine has a copy."

      - alert: NornDiskDamageUnrepaired
        expr: norn_disk_unrepaired_files > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} files that it could not repair or check"
          description: "The member stops when it needs the damaged data. nornctl scrub prints the reason and the remedy."

      - alert: NornScrubOverdue
        expr: time() - norn_scrub_last_timestamp_seconds > 2 * 86400 and on (job, instance) time() - process_start_time_seconds > 2 * 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not finished a scrub for two days"
          description: "Damage on its disk would go unnoticed. The disk is probably overloaded or stalled."

      - alert: NornQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its quota"
          description: "At 100 % all writes are refused. Compact old revisions, delete keys, or raise --quota-backend-bytes."

      - alert: NornAlarm
        expr: max by (job, server_id, alarm_type) (etcd_debugging_server_alarms) > 0
        labels:
          severity: critical
        annotations:
          summary: "Member {{ $labels.server_id }} has raised the alarm {{ $labels.alarm_type }}"
          description: "The cluster refuses writes until the cause is gone and the alarm is disarmed."

      - alert: NornFilesNearlyUsedUp
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) etcd_server_has_leader
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the files that it may open"
          description: "New clients will have to wait. Raise the limit of open files, or look for clients that do not close their connections."
