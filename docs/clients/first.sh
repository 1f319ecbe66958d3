#!/bin/sh
# Keys and values are base64-encoded.
set -eu
url=http://${ENDPOINT:-127.0.0.1:2379}/v3
encode() { printf %s "$1" | base64; }
field() { sed "s/.*\"$1\":\"\([^\"]*\)\".*/\1/"; }

written=$(curl -s "$url/kv/put" -d "{\"key\": \"$(encode greeting)\", \"value\": \"$(encode hello)\"}" | field revision)
curl -s "$url/kv/range" -d "{\"key\": \"$(encode greeting)\"}" | field value | base64 --decode
echo

curl -s "$url/kv/put" -d "{\"key\": \"$(encode greeting)\", \"value\": \"$(encode 'hello again')\"}" >/dev/null
# Watch from the revision after the first write. The first response line confirms the watch, and the second is the event.
# A watch stream stays open, so curl times out after five seconds.
printf 'event: '
curl -sN --max-time 5 "$url/watch" -d "{\"create_request\": {\"key\": \"$(encode greeting)\", \"start_revision\": $((written + 1))}}" |
  sed -n '2{p;q;}' | field value | base64 --decode
echo
