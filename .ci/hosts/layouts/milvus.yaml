# As Milvus runs etcd: settings in variables and in flags with one or two dashes, and a directory of the host at /etcd.
services:
  etcd:
    image: ${IMAGE}
    command: etcd -advertise-client-urls=http://etcd:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd
    environment:
      ETCD_AUTO_COMPACTION_MODE: revision
      ETCD_AUTO_COMPACTION_RETENTION: "1000"
      ETCD_QUOTA_BACKEND_BYTES: "4294967296"
      ETCD_SNAPSHOT_COUNT: "50000"
    volumes: ["${HOST_DIRECTORY}:/etcd"]
    healthcheck: {test: [CMD, etcdctl, endpoint, health]}
