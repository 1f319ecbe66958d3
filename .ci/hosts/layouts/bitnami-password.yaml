# Bitnami's image with a root password, its default URLs and its own health check.
services:
  etcd:
    image: ${IMAGE}
    read_only: true
    environment: {ETCD_ROOT_PASSWORD: "two words"}
    volumes: ["data:/bitnami/etcd"]
    healthcheck: {test: [CMD, /opt/bitnami/scripts/etcd/healthcheck.sh]}
volumes: {data: {}}
