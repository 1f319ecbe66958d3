#!/bin/sh
# Shared configuration: clients read settings, watch them, and update them with compare-and-swap.
# Environment: ENDPOINTS (127.0.0.1:2379), CTL (nornctl, or etcdctl)
set -eu
CTL=${CTL:-nornctl}
export ETCDCTL_ENDPOINTS="${ENDPOINTS:-${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}}"

dir=$(mktemp -d)
watch=
trap 'kill $watch 2>/dev/null || true; rm -r "$dir"' EXIT

settings() {
  $CTL get config/ --prefix | paste -d = - -
}

# A transaction has three sections, each followed by an empty line: comparisons, requests on success, and requests on failure.
$CTL txn >/dev/null <<END

put config/color blue
put config/limit 10


END
echo "settings:"
settings

# The watch starts right after the revision that was read, so it misses no update.
revision=$($CTL get config/ --prefix -w json | sed 's/.*"revision":\([0-9]*\).*/\1/')
mkfifo "$dir/changes"
$CTL watch config/ --prefix --rev=$((revision + 1)) >"$dir/changes" &
watch=$!

# Two updates based on the same revision: only the first succeeds.
for limit in 20 30; do
  answer=$($CTL txn <<END
mod("config/limit") < "$((revision + 1))"

put config/limit $limit


END
  )
  echo "limit $limit: $(echo "$answer" | head -n 1)"
done

{ read -r kind && read -r key && read -r value; } <"$dir/changes"
echo "event: $kind $key=$value"
