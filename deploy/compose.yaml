# Three members on one machine. From the root of a clone:
#   docker compose -f deploy/compose.yaml up --wait
#   docker compose -f deploy/compose.yaml exec n1 nornctl put greeting hello
#
# --profile monitoring adds Prometheus and Grafana, and --profile backup adds nornbackup. There is no TLS or authentication, so all ports are
# published on 127.0.0.1 only.
name: norn

x-member: &member
  image: ${NORN_IMAGE:-norn:local}
  # The members share one image, which n1 builds.
  pull_policy: never
  restart: unless-stopped
  # A stopping member writes a snapshot, for which the default of 10 seconds may be too short.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  command:
    - nornd
    - --data-dir=/var/lib/norn/data
    - --initial-cluster-state=auto
    - --initial-cluster=n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
    - --listen-client-urls=http://0.0.0.0:2379
    - --auto-compaction-retention=1h
  healthcheck:
    test: [CMD, nornctl, endpoint, health]
    interval: 5s
    timeout: 10s
    start_period: 1m

services:
  n1:
    <<: *member
    build: {context: .., dockerfile: deploy/Containerfile, args: {PROFILE: release}}
    hostname: n1
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["n1:/var/lib/norn"]
  n2:
    <<: *member
    hostname: n2
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["n2:/var/lib/norn"]
  n3:
    <<: *member
    hostname: n3
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["n3:/var/lib/norn"]

  backup:
    profiles: [backup]
    image: ${NORN_IMAGE:-norn:local}
    pull_policy: never
    restart: unless-stopped
    command: [nornbackup, follow, /var/lib/norn/backup, "--listen-metrics=0.0.0.0:2381"]
    environment: {ETCDCTL_ENDPOINTS: "n1:2379,n2:2379,n3:2379"}
    volumes: ["backup:/var/lib/norn"]

  prometheus:
    profiles: [monitoring]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro,z
      - ../docs/monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro,z
      - prometheus:/prometheus

  grafana:
    profiles: [monitoring]
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboard.json
    volumes:
      - ./compose/grafana-datasource.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro,z
      - ../docs/monitoring/dashboard.json:/etc/grafana/dashboard.json:ro,z

volumes: {n1: {}, n2: {}, n3: {}, backup: {}, prometheus: {}}
