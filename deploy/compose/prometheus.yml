global: {scrape_interval: 15s, evaluation_interval: 15s}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: etcd
    static_configs:
      - targets: ["n1:2379", "n2:2379", "n3:2379"]
  # By DNS, so that there is no target without the profile `backup`.
  - job_name: etcd-backup
    dns_sd_configs:
      - {names: [backup], type: A, port: 2381}
