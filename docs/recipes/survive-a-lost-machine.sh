#!/bin/sh
# Failover: starts three members, kills one, keeps writing, and restarts it.
# Arguments: a client port and a peer port for each member (12379 12380 22379 22380 32379 32380)
# Environment: CTL (nornctl, or etcdctl), NORND (nornd)
set -eu
CTL=${CTL:-nornctl}
NORND=${NORND:-nornd}
[ $# -eq 6 ] || set -- 12379 12380 22379 22380 32379 32380
export ETCDCTL_ENDPOINTS="127.0.0.1:$1,127.0.0.1:$3,127.0.0.1:$5"
members="n1=http://127.0.0.1:$2,n2=http://127.0.0.1:$4,n3=http://127.0.0.1:$6"

dir=$(mktemp -d)
n1='' n2='' n3=''
trap 'kill $n1 $n2 $n3 2>/dev/null || true; wait; rm -r "$dir"' EXIT
trap 'exit 1' INT TERM

start() { # NAME CLIENT_PORT PEER_PORT
  $NORND --name "$1" --data-dir "$dir/$1" --initial-cluster "$members" \
    --listen-client-urls "http://127.0.0.1:$2" --advertise-client-urls "http://127.0.0.1:$2" \
    --listen-peer-urls "http://127.0.0.1:$3" --initial-advertise-peer-urls "http://127.0.0.1:$3" 2>>"$dir/$1.log" &
}

# Retries while there is no leader. That is safe here, because these puts are idempotent.
put() { # KEY VALUE
  until $CTL put "$1" "$2" >/dev/null 2>&1; do sleep 0.1; done
}

start n1 "$1" "$2"
n1=$!
start n2 "$3" "$4"
n2=$!
start n3 "$5" "$6"
n3=$!
for i in 1 2 3 4 5; do put "orders/$i" new; done
echo "three members: 5 orders written"

kill -9 "$n1"
wait "$n1" 2>/dev/null || true
for i in 6 7 8 9; do put "orders/$i" new; done
echo "n1 is lost: 4 more written"

start n1 "$1" "$2"
n1=$!
export ETCDCTL_ENDPOINTS="127.0.0.1:$1"
until orders=$($CTL get orders/ --prefix --keys-only 2>/dev/null); do sleep 0.1; done
echo "n1 is back, and has $(echo "$orders" | grep -c orders/)"
