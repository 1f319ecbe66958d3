# Three members with etcd's default data directory, on one volume at the image's working directory. The entry point is replaced.
x-member: &member
  image: ${IMAGE}
  entrypoint: [/usr/local/bin/etcd]
  environment:
    ETCD_INITIAL_CLUSTER: etcd=http://etcd:2380,second=http://second:2380,third=http://third:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  volumes: ["data:/var/lib/etcd"]
  healthcheck: {test: [CMD, etcdctl, endpoint, health]}
services:
  etcd:
    <<: *member
    command: --name etcd --initial-advertise-peer-urls http://etcd:2380 --advertise-client-urls http://etcd:2379
  second:
    <<: *member
    command: --name second --initial-advertise-peer-urls http://second:2380 --advertise-client-urls http://second:2379
  third:
    <<: *member
    command: --name third --initial-advertise-peer-urls http://third:2380 --advertise-client-urls http://third:2379
volumes: {data: {}}
