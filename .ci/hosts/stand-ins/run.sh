#!/bin/sh
# Stands in for the start script of Bitnami's image: it has that image's defaults, and enables authentication if there is a password.
set -e
export ETCD_DATA_DIR=/bitnami/etcd/data
export ETCD_LISTEN_CLIENT_URLS="${ETCD_LISTEN_CLIENT_URLS:-http://0.0.0.0:2379}"
export ETCD_ADVERTISE_CLIENT_URLS="${ETCD_ADVERTISE_CLIENT_URLS:-http://127.0.0.1:2379}"

if [ -n "$ETCD_ROOT_PASSWORD" ] && [ ! -d "$ETCD_DATA_DIR/member" ]; then
  # On another port, so that the health check passes only afterwards.
  ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2378 etcd &
  export ETCDCTL_ENDPOINTS=127.0.0.1:2378 ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
  etcdctl user add "root:$ETCD_ROOT_PASSWORD"
  etcdctl user grant-role root root
  etcdctl auth enable
  kill $!
  wait
fi
exec etcd
