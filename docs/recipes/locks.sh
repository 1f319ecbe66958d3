#!/bin/sh
# Locks: five workers increment a shared counter under a distributed lock.
# Environment: ENDPOINTS (127.0.0.1:2379), CTL (nornctl, or etcdctl)
set -eu
CTL=${CTL:-nornctl}
export ETCDCTL_ENDPOINTS="${ENDPOINTS:-${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}}"
export CTL

# The critical section. A worker that was paused may have lost the lock without noticing, so the write is fenced: it succeeds only if
# the lock's key still exists.
work='
  count=$($CTL get count --print-value-only)
  $CTL txn >/dev/null <<END
version("$ETCD_LOCK_KEY") > "0"

put count $((count + 1))


END
'

$CTL put count 0 >/dev/null
for _worker in 1 2 3 4 5; do
  $CTL lock count-lock -- sh -c "$work" &
done
wait
echo "count: $($CTL get count --print-value-only)"
