# As APISIX runs Bitnami's image: no command, and a named volume at /bitnami/etcd.
services:
  etcd:
    image: ${IMAGE}
    environment:
      ALLOW_NONE_AUTHENTICATION: "yes"
      ETCD_ENABLE_V2: "true"
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd:2379
    volumes: ["data:/bitnami/etcd"]
    healthcheck: {test: [CMD, etcdctl, endpoint, health]}
volumes: {data: {}}
