#!/bin/sh
# Publish and subscribe: every subscriber receives every message in order, including those published while it was offline.
# Environment: ENDPOINTS (127.0.0.1:2379), CTL (nornctl, or etcdctl)
set -eu
CTL=${CTL:-nornctl}
export ETCDCTL_ENDPOINTS="${ENDPOINTS:-${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}}"

dir=$(mktemp -d)
watches=
trap 'kill $watches 2>/dev/null || true; rm -r "$dir"' EXIT

# A message is a new value of the topic's key. The old values stay in the history until they are compacted.
publish() { # MESSAGE
  $CTL put topics/news "$1" >/dev/null
}

# Prints COUNT messages, starting at REVISION.
subscribe() { # NAME REVISION COUNT
  mkfifo "$dir/$1"
  $CTL watch topics/news --rev="$2" >"$dir/$1" &
  watches="$watches $!"
  count=$3
  while [ "$count" -gt 0 ] && read -r _kind && read -r _key && read -r message; do
    echo "$1: $message"
    count=$((count - 1))
  done <"$dir/$1"
}

revision=$($CTL put topics/news "(the topic begins)" -w json | sed 's/.*"revision":\([0-9]*\).*/\1/')
publish "it rains"
publish "it pours"
subscribe anna $((revision + 1)) 2

publish "the sun shines"
subscribe bert $((revision + 1)) 3
