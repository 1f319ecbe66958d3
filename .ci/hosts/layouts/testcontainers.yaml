# As the modules for Testcontainers run etcd: a data directory in the root. To survive a restart, it is a directory of the host.
services:
  etcd:
    image: ${IMAGE}
    command:
      [etcd, --name, etcd0, --data-dir, /data.etcd, --advertise-client-urls, "http://0.0.0.0:2379", --listen-client-urls, "http://0.0.0.0:2379"]
    environment: {ETCD_LOG_LEVEL: info, ETCD_LOGGER: zap}
    volumes: ["${HOST_DIRECTORY}:/data.etcd"]
    healthcheck: {test: [CMD-SHELL, etcdctl endpoint health]}
