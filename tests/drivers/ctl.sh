#!/usr/bin/env bash
# Drives $CTL, which is nornctl or etcdctl, for tests/it/clients/client_scenario.rs, which describes the commands.
set -euo pipefail
ctl() { "$CTL" --endpoints="$ENDPOINT" --command-timeout=60s "$@"; }

events='if .CompactRevision > 0 then "compacted" else .Events[] |
  "\(.kv.mod_revision) \(if .type == 1 then "DELETE" else "PUT" end) \(.kv.key | @base64d) \(.kv.value // "" | @base64d | length)" end'

while read -r name first second; do
  case $name in
    put) head -c "$second" /dev/zero | tr '\0' v | ctl put "$first" >/dev/null ;;
    delete) ctl del --prefix "$first" >/dev/null ;;
    compact) ctl compaction "$first" >/dev/null ;;
    lease)
      lease=$(ctl lease grant "$second" | cut -d' ' -f2)
      ctl lease keep-alive "$lease" >/dev/null </dev/null &
      ctl put --lease="$lease" "$first" "" >/dev/null
      ;;
    revoke) ctl lease revoke "$lease" >/dev/null ;;
    get)
      ctl get "$first" -w json | jq '.kvs[0].value | @base64d | length'
      continue
      ;;
    watch)
      ctl watch --prefix "$first" --rev="$second" -w json </dev/null | jq --unbuffered -r "$events" &
      continue
      ;;
  esac
  echo done
done
