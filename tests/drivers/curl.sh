#!/usr/bin/env bash
# Drives the JSON gateway with curl for tests/it/clients/client_scenario.rs, which describes the commands.
set -euo pipefail
post() { curl --silent --fail --no-buffer --noproxy '*' "http://$ENDPOINT/v3/$1" --data-binary @-; }
encode() { printf %s "$1" | base64 -w0; }
# Prefixes end with a slash, whose successor is 0.
range() { echo "\"key\": \"$(encode "$1")\", \"range_end\": \"$(encode "${1%/}0")\""; }

events='.result | if .compact_revision then "compacted" else .events[]? |
  "\(.kv.mod_revision) \(.type // "PUT") \(.kv.key | @base64d) \(.kv.value // "" | @base64d | length)" end'

while read -r name first second; do
  case $name in
    put) post kv/put <<<"{\"key\": \"$(encode "$first")\", \"value\": \"$(head -c "$second" /dev/zero | base64 -w0)\"}" >/dev/null ;;
    delete) post kv/deleterange <<<"{$(range "$first")}" >/dev/null ;;
    compact) post kv/compaction <<<"{\"revision\": $first}" >/dev/null ;;
    lease)
      lease=$(post lease/grant <<<"{\"TTL\": $second}" | jq .ID)
      while post lease/keepalive <<<"{\"ID\": $lease}" | jq --exit-status .result.TTL >/dev/null; do sleep 0.5; done &
      post kv/put <<<"{\"key\": \"$(encode "$first")\", \"lease\": $lease}" >/dev/null
      ;;
    revoke) post lease/revoke <<<"{\"ID\": $lease}" >/dev/null ;;
    get)
      post kv/range <<<"{\"key\": \"$(encode "$first")\"}" | jq '.kvs[0].value | @base64d | length'
      continue
      ;;
    watch)
      post watch <<<"{\"create_request\": {$(range "$first"), \"start_revision\": $second}}" | jq --unbuffered -r "$events" &
      continue
      ;;
  esac
  echo done
done
