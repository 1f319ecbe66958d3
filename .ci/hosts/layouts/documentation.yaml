# As in etcd's guide to containers: the program's full path, and a named volume at a data directory of its own.
services:
  etcd:
    image: ${IMAGE}
    command:
      - /usr/local/bin/etcd
      - --data-dir=/etcd-data
      - --name
      - node1
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd:2380
      - --initial-cluster=node1=http://etcd:2380
    volumes: ["data:/etcd-data"]
    healthcheck: {test: [CMD, /usr/local/bin/etcdctl, endpoint, health]}
volumes: {data: {}}
