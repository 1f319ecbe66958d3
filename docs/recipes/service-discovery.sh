#!/bin/sh
# Service discovery: servers register under a prefix, and are deregistered when they stop.
# Environment: ENDPOINTS (127.0.0.1:2379), CTL (nornctl, or etcdctl)
set -eu
CTL=${CTL:-nornctl}
export ETCDCTL_ENDPOINTS="${ENDPOINTS:-${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}}"

renewing=
trap 'kill $renewing 2>/dev/null || true' EXIT

# The key exists for as long as its lease is kept alive.
register() { # NAME ADDRESS
  lease=$($CTL lease grant 10 | cut -d ' ' -f 2)
  $CTL put "services/web/$1" "$2" --lease="$lease" >/dev/null
  $CTL lease keep-alive "$lease" >/dev/null 2>&1 &
  renewing="$renewing $!"
}

servers() {
  $CTL get services/web/ --prefix --print-value-only
}

register web-1 10.0.0.1:8080
lease_1=$lease
register web-2 10.0.0.2:8080
echo "registered:"
servers

# A server revokes its lease on shutdown. After a crash, the lease expires within ten seconds.
$CTL lease revoke "$lease_1" >/dev/null
echo "after web-1 has stopped:"
servers
