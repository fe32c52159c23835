#!/bin/bash
# The rate of an on-confirm shovel between two quorum queues of a running Warren or RabbitMQ, its start included.
#   shovel.sh PATH/TO/warren amqp://USER:PASSWORD@HOST:PORT http://USER:PASSWORD@HOST:PORT [MESSAGES [BYTES]]
set -euo pipefail
(($# >= 3)) || { sed -n 2,3p "$0" >&2; exit 64; }
warren=$1 amqp=$2 http=$3 messages=${4:-500000} size=${5:-100}
vhost=shovel-bench-$$
user=${amqp#*//}

api() { curl --silent --show-error --fail --output /dev/null --header content-type:application/json --request "$1" "$http/api/$2" ${3:+--data "$3"}; }

# measure PROTOCOL URI
measure() {
  local ends='"src-queue": "a", "dest-queue": "b"' began deadline=$((SECONDS + 900))
  [ "$1" != amqp10 ] || ends='"src-address": "/queues/a", "dest-address": "/queues/b"'
  api PUT "queues/$vhost/b" '{"durable": true, "arguments": {"x-queue-type": "quorum"}}'
  "$warren" perf amqp091 --uri "$amqp/$vhost" --queue a --queue-type quorum --no-consume --keep --quiet \
    --messages "$messages" --size "$size" >/dev/null
  began=$EPOCHREALTIME
  api PUT "parameters/shovel/$vhost/s" "{\"value\": {$ends, \"src-delete-after\": $messages,
    \"src-protocol\": \"$1\", \"src-uri\": \"$2\", \"dest-protocol\": \"$1\", \"dest-uri\": \"$2\"}}"
  while api GET "parameters/shovel/$vhost/s" 2>/dev/null; do
    ((SECONDS < deadline)) || { echo "the $1 shovel did not finish" >&2; exit 1; }
    sleep 0.05
  done
  awk "BEGIN { printf \"%-8s %8.0f msg/s\\n\", \"$1\", $messages / ($EPOCHREALTIME - $began) }"
  api DELETE "queues/$vhost/b"
}

api PUT "vhosts/$vhost" '{}'
trap 'api DELETE "vhosts/$vhost"' EXIT
api PUT "permissions/$vhost/${user%%:*}" '{"configure": ".*", "write": ".*", "read": ".*"}'
measure amqp091 "$amqp/$vhost"
measure local "amqp:///$vhost"
measure amqp10 "$amqp?hostname=vhost:$vhost"
