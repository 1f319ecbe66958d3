#!/bin/sh
# Unique names and IDs: transactions ensure that no name or number is allocated twice.
# Environment: ENDPOINTS (127.0.0.1:2379), CTL (nornctl, or etcdctl)
set -eu
CTL=${CTL:-nornctl}
export ETCDCTL_ENDPOINTS="${ENDPOINTS:-${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}}"

# A key that does not exist has a create revision of 0.
claim() { # NAME OWNER
  answer=$($CTL txn <<END
create("names/$1") = "0"

put names/$1 $2

get names/$1

END
  )
  case $answer in
    SUCCESS*) echo "$1 now belongs to $2" ;;
    *) echo "$1 is taken by $(echo "$answer" | tail -n 1)" ;;
  esac
}

# Increments the counter with compare-and-swap, and retries on a conflict.
next() { # COUNTER
  while :; do
    last=$($CTL get "ids/$1" -w fields)
    changed=$(echo "$last" | sed -n 's/^"ModRevision" : //p')
    id=$(($(echo "$last" | sed -n 's/^"Value" : "\(.*\)"$/\1/p') + 1))
    answer=$($CTL txn <<END
mod("ids/$1") = "${changed:-0}"

put ids/$1 $id


END
    )
    case $answer in
      SUCCESS*) break ;;
    esac
  done
  echo "$1 $id"
}

claim alice user-1
claim alice user-2

# Five concurrent clients.
for _customer in 1 2 3 4 5; do
  next invoice &
done | sort
