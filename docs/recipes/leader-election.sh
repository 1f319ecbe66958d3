#!/bin/sh
# Leader election: one candidate is active, and another takes over when it stops.
# Environment: ENDPOINTS (127.0.0.1:2379), CTL (nornctl, or etcdctl)
set -eu
CTL=${CTL:-nornctl}
export ETCDCTL_ENDPOINTS="${ENDPOINTS:-${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}}"

dir=$(mktemp -d)
anna='' bert=''
trap 'kill $anna $bert 2>/dev/null || true; rm -r "$dir"' EXIT
mkfifo "$dir/anna" "$dir/bert"

# `elect` prints a key and the candidate's name once elected, and stays leader until it is stopped.
elected() { # CANDIDATE: blocks until it is elected
  { read -r _key && read -r name; } <"$dir/$1"
  echo "$name leads"
}

$CTL elect scheduler anna >"$dir/anna" &
anna=$!
elected anna

$CTL elect scheduler bert >"$dir/bert" &
bert=$!

# A leader resigns on shutdown. After a crash, it is replaced when its lease expires, within 60 seconds.
kill "$anna"
elected bert

# Any client can look up the leader: it is the candidate with the lowest create revision.
echo "asked: $($CTL get scheduler/ --prefix --sort-by=CREATE --order=ASCEND --limit=1 --print-value-only)"
