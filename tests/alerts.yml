# Unit tests of docs/monitoring/alerts.yml, for `promtool test rules`.
rule_files: [../docs/monitoring/alerts.yml]
tests:
  - name: all members are down
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="etcd",instance="a"}', values: 1x4 stale}
      - {series: 'etcd_server_has_leader{job="etcd",instance="b"}', values: 1x4 stale}
      - {series: 'etcd_server_has_leader{job="other",instance="c"}', values: 1x30}
    promql_expr_test:
      - {eval_time: 4m, expr: ALERTS, exp_samples: []}
      - eval_time: 30m
        expr: count by (alertname, job) (ALERTS{alertstate="firing",severity="critical"})
        exp_samples: [{labels: '{alertname="NornClusterDown",job="etcd"}', value: 1}]

  # The clock of a test starts at 0.
  - name: certificates expire in an hour, a week and a year
    interval: 1m
    input_series:
      - {series: 'norn_tls_certificate_expiry_timestamp_seconds{flag="hour"}', values: 3600x120}
      - {series: 'norn_tls_certificate_expiry_timestamp_seconds{flag="week"}', values: 604800x120}
      - {series: 'norn_tls_certificate_expiry_timestamp_seconds{flag="year"}', values: 31536000x120}
      - {series: 'norn_tls_reload_failed{flag="rotated"}', values: 0x117 1 1 1}
      - {series: 'norn_tls_reload_failed{flag="invalid"}', values: 1x120}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname, flag) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="NornCertificateExpiring",flag="hour"}', value: 1}
          - {labels: '{alertname="NornCertificateExpiresSoon",flag="hour"}', value: 1}
          - {labels: '{alertname="NornCertificateExpiresSoon",flag="week"}', value: 1}
          - {labels: '{alertname="NornTlsReloadFails",flag="invalid"}', value: 1}

  - name: backups are healthy, stuck, stopped, unrestorable and without a snapshot
    interval: 1m
    input_series:
      - {series: 'norn_backup_confirmed_timestamp_seconds{job="healthy",instance="a"}', values: 0+60x1700}
      - {series: 'norn_backup_confirmed_timestamp_seconds{job="healthy",instance="b"}', values: 0x1700}
      - {series: 'norn_backup_confirmed_timestamp_seconds{job="stuck"}', values: 90000x1700}
      - {series: 'norn_backup_confirmed_timestamp_seconds{job="stopped"}', values: 0+60x1600 stale}
      - {series: 'norn_backup_confirmed_timestamp_seconds{job="gone"}', values: 0+60x10 stale}
      - {series: 'norn_backup_confirmed_timestamp_seconds{job="was-ahead"}', values: 9000000x1500 90000x200}
      - {series: 'norn_backup_restorable{job="healthy",instance="a"}', values: 1x1700}
      - {series: 'norn_backup_restorable{job="healthy",instance="b"}', values: 0x1700}
      - {series: 'norn_backup_restorable{job="stuck"}', values: 0x1700}
      - {series: 'norn_backup_snapshot_timestamp_seconds{job="healthy"}', values: 0x1439 86400x260}
      - {series: 'norn_backup_snapshot_timestamp_seconds{job="stuck"}', values: 0x1700}
    promql_expr_test:
      - eval_time: 27h
        expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="NornBackupLags",job="stuck"}', value: 1}
          - {labels: '{alertname="NornBackupLags",job="stopped"}', value: 1}
          - {labels: '{alertname="NornBackupLags",job="gone"}', value: 1}
          - {labels: '{alertname="NornBackupLags",job="was-ahead"}', value: 1}
          - {labels: '{alertname="NornBackupIsNotRestorable",job="stuck"}', value: 1}
          - {labels: '{alertname="NornBackupHasNoRecentSnapshot",job="stuck"}', value: 1}

  - name: one member is replaced, and one waits
    interval: 1m
    input_series:
      - {series: 'norn_member_replacements_total{job="replaced",instance="a"}', values: 0x100 1x20}
      - {series: 'norn_member_replacements_total{job="restarted",instance="a"}', values: _x110 1x10}
      - {series: 'process_start_time_seconds{job="restarted",instance="a"}', values: _x110 6600x10}
      - {series: 'norn_member_replacements_total{job="long-ago",instance="a"}', values: 0x10 1x110}
      - {series: 'norn_member_waiting{job="waiting"}', values: 1x120}
      - {series: 'norn_member_waiting{job="joining"}', values: 0x115 1x5}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="NornMemberReplaced",job="replaced"}', value: 1}
          - {labels: '{alertname="NornMemberReplaced",job="restarted"}', value: 1}
          - {labels: '{alertname="NornMemberWaiting",job="waiting"}', value: 1}

  - name: a mismatch outlasts a change of the leader, and ends with the replacement
    interval: 1m
    input_series:
      - {series: 'norn_hash_mismatches{job="etcd",instance="a"}', values: 1x5 0x40}
      - {series: 'norn_hash_mismatches{job="etcd",instance="b"}', values: 0x8 1x5 0x30}
    promql_expr_test:
      - eval_time: 7m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="NornDataDiffers"}', value: 1}]
      - {eval_time: 30m, expr: ALERTS, exp_samples: []}

  - name: the memory budget is exhausted once, for good, and only slows clients down
    interval: 1m
    input_series:
      - {series: 'norn_memory_budget_backpressure_total{instance="once",action="close"}', values: 0x20 5x20}
      - {series: 'norn_memory_budget_backpressure_total{instance="for good",action="reject"}', values: 0+1x40}
      - {series: 'norn_memory_budget_backpressure_total{instance="slow",action="wait"}', values: 0+1x40}
    promql_expr_test:
      - eval_time: 29m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="NornMemoryBudgetExhausted",instance="for good"}', value: 1}]

  - name: a prefix approaches its limit on two members, and another stays below
    interval: 1m
    input_series:
      - {series: 'norn_prefix_keys{job="etcd",instance="a",prefix="/full/"}', values: 80x20}
      - {series: 'norn_prefix_keys_max{job="etcd",instance="a",prefix="/full/"}', values: 100x20}
      - {series: 'norn_prefix_keys{job="etcd",instance="b",prefix="/full/"}', values: 80x20}
      - {series: 'norn_prefix_keys_max{job="etcd",instance="b",prefix="/full/"}', values: 100x20}
      - {series: 'norn_prefix_keys{job="etcd",instance="a",prefix="/half/"}', values: 79x20}
      - {series: 'norn_prefix_keys_max{job="etcd",instance="a",prefix="/half/"}', values: 100x20}
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname, prefix) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="NornPrefixNearlyFull",prefix="/full/"}', value: 1}]

  - name: dropped audit lines are reported for a while
    interval: 1m
    input_series:
      - {series: 'norn_audit_lines_dropped_total{instance="a"}', values: 0x5 3x40}
      - {series: 'norn_audit_lines_dropped_total{instance="b"}', values: 0x45}
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="NornAuditLinesDropped",instance="a"}', value: 1}]
      - {eval_time: 30m, expr: ALERTS, exp_samples: []}

  - name: targets have never been scraped
    interval: 1m
    input_series:
      - {series: 'up{job="etcd",instance="a"}', values: 0x70}
      - {series: 'up{job="nornbackup",instance="a"}', values: 0x70}
      - {series: 'up{job="db/norn/backup",instance="a"}', values: 0x70}
      - {series: 'up{job="norn-backup",instance="a"}', values: 0x70}
      - {series: 'up{job="norn-backup",instance="standby"}', values: 1x70}
      - {series: 'up{job="unrelated",instance="a"}', values: 0x70}
    promql_expr_test:
      - eval_time: 1h
        expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="NornTargetDown",job="etcd"}', value: 1}
          - {labels: '{alertname="NornBackupIsDown",job="nornbackup"}', value: 1}
          - {labels: '{alertname="NornBackupIsDown",job="db/norn/backup"}', value: 1}

  - name: a backup's pod never becomes a target
    interval: 1m
    input_series:
      - {series: 'up{job="db/pending/member",instance="a",backup_job="db/pending/backup"}', values: 1x20}
      - {series: 'up{job="db/pending/member",instance="b",backup_job="db/pending/backup"}', values: 0x20}
      - {series: 'up{job="db/running/member",instance="a",backup_job="db/running/backup"}', values: 1x20}
      - {series: 'up{job="db/running/backup",instance="a"}', values: 1x20}
      - {series: 'up{job="db/slow/member",instance="a",backup_job="db/slow/backup"}', values: 1x20}
      - {series: 'up{job="db/slow/backup",instance="a"}', values: _x8 1x12}
      # This pod has an address now and then, which must not restart the alert's timer.
      - {series: 'up{job="db/evicted/member",instance="a",backup_job="db/evicted/backup"}', values: 1x20}
      - {series: 'up{job="db/evicted/backup",instance="a"}', values: _x4 0x2 stale _x4 0 stale}
      - {series: 'up{job="db/without/member",instance="a"}', values: 1x20}
      # This release turns its backup off.
      - {series: 'up{job="db/ended/member",instance="a",backup_job="db/ended/backup"}', values: 1x2 stale}
      - {series: 'up{job="db/ended/member",instance="a"}', values: _x3 1x17}
      - {series: 'up{job="db/ended/backup",instance="a"}', values: 1x2 stale}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 15m
        expr: count by (alertname, alertstate, job) (ALERTS)
        exp_samples:
          - {labels: '{alertname="NornBackupIsDown",alertstate="firing",job="db/pending/backup"}', value: 1}
          - {labels: '{alertname="NornBackupIsDown",alertstate="firing",job="db/evicted/backup"}', value: 1}

  - name: two clusters meet for good, and once during a bootstrap
    interval: 1m
    input_series:
      - {series: 'norn_other_clusters{job="split"}', values: 1x10}
      - {series: 'norn_other_clusters{job="once"}', values: 0x8 1 0}
    promql_expr_test:
      - eval_time: 9m
        expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="NornTwoClusters",job="split"}', value: 1}]
