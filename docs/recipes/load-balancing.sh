#!/bin/sh
# Load balancing: requests are distributed round-robin over the registered servers.
# Environment: ENDPOINTS (127.0.0.1:2379), CTL (nornctl, or etcdctl)
set -eu
CTL=${CTL:-nornctl}
export ETCDCTL_ENDPOINTS="${ENDPOINTS:-${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}}"

# As in service-discovery.sh. A real server also renews its lease.
register() { # ADDRESS
  lease=$($CTL lease grant 60 | cut -d ' ' -f 2)
  $CTL put "backends/$1" "$1" --lease="$lease" >/dev/null
}

turn=0
send() { # REQUEST
  # A busy client would cache this list, and update it with a watch.
  # shellcheck disable=SC2046 # Word splitting is intended: one argument per server.
  set -- "$1" $($CTL get backends/ --prefix --print-value-only)
  request=$1
  shift
  shift $((turn % $#))
  turn=$((turn + 1))
  echo "$request -> $1"
}

for server in 10.0.0.1:80 10.0.0.2:80 10.0.0.3:80; do
  register "$server"
done
for request in a b c d; do
  send "$request"
done

$CTL lease revoke "$lease" >/dev/null
echo "10.0.0.3:80 has stopped"
for request in e f g; do
  send "$request"
done
