#!/bin/bash
# One run of one case of run.sh against a running broker. Prints JSON objects, one per line.
#   case.sh PATH/TO/warren CASE ADDRESSES PIDS
# ADDRESSES are URIs in the case's protocol, AMQP's for STOMP, or HOST:PORT for MQTT. Both lists have commas; PIDS may be empty.
set -euo pipefail
(($# == 4)) || { sed -n 2,4p "$0" >&2; exit 64; }
warren=$1 case=$2 addresses=$3 pids=$4
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/../tools/paths.sh"
seconds=${BENCH_SECONDS:-10}
first=${addresses%%,*}
export PYTHONPATH=$here/../clients/python

scaled() { echo $((($1 * ${BENCH_SCALE:-100} + 99) / 100)); }

# port OFFSET: run.sh and rabbitmq.sh put a node's listeners at the same distances from its AMQP port
port() {
  local rest=${first##*:}
  echo $((${rest%%/*} + $1))
}

# ordinary RATE CLIENTS QUEUES: the options of a load in which each message is confirmed and acknowledged by itself
ordinary() {
  echo "--size 1024 --headers --prefetch 50 --ack-every 1 --warmup 2 --spread --rate $1 --producers $2 --consumers $2 --queues $3"
}

options_of() {
  case $1 in
    small) echo "--size 12 --producers 1 --consumers 1 --queues 1" ;;
    large | tls | encrypted) echo "--size 1024 --producers 1 --consumers 1 --queues 1" ;;
    classic-small | classic-large) echo "$(options_of "${1#classic-}") --queue-type classic" ;;
    # What a program gets that declares a durable queue and opts into nothing.
    durable-*) echo "$(options_of "${1#durable-}") --queue-type classic" ;;
    classic-4k) echo "--size 4096 --queue-type classic" ;;
    classic-huge) echo "--size 102400 --window 200 --queue-type classic" ;;
    # No two messages have the same properties, so a broker cannot reuse what it made of the last one.
    headers) echo "--size 100 --headers" ;;
    queues200) echo "--size 1024 --producers 20 --consumers 20 --queues $(scaled 200) --warmup 3" ;;
    stream-small | stream-large | native-small | native-large) echo "$(options_of "${1#*-}") --queue-type stream --no-consume" ;;
    native-replay) echo "--no-publish --keep --messages 1000000000" ;;
    # As small, with ten priorities in turn.
    priorities) echo "--size 12 --producers 1 --consumers 1 --queues 1 --priorities 10" ;;
    # What is written per byte published: 20 and 30 MB/s, with and without a consumer that keeps up.
    drained) echo "--size 1024 --producers 1 --consumers 1 --queues 1 --rate 20000" ;;
    backlog) echo "--size 1024 --producers 1 --queues 1 --no-consume --rate 30000" ;;
    # The same load spread over more and more groups.
    spread1) echo "--size 100 --producers 1 --consumers 1 --queues 1 --rate 5000" ;;
    spread10) echo "--size 100 --producers 1 --consumers 1 --queues 10 --rate 5000" ;;
    spread1000) echo "--size 100 --producers 1 --consumers 1 --queues 1000 --rate 5000 --warmup 10" ;;
    confirm) echo "--size 1024 --window 1" ;;
    confirm-only) echo "--size 1024 --window 1 --no-consume" ;;
    confirm-ack) echo "--size 1024 --window 1 --ack-every 1" ;;
    confirm-8k) echo "--size 8192 --window 1" ;;
    workers) echo "--size 1024 --window 1 --prefetch 1 --producers 10 --consumers 10" ;;
    huge) echo "--size 102400 --window 100 --prefetch 100" ;;
    mebibyte) echo "--size 1048576 --window 20 --prefetch 20 --ack-every 1" ;;
    services)
      echo "--size 1024 --headers --window 1 --prefetch 10 --ack-every 1 --warmup 3" \
        "--producers $(scaled 200) --consumers $(scaled 100) --queues $(scaled 100)" ;;
    # The client's own windows are so wide that those between the nodes set the pace.
    distant) echo "--size 8192 --window 4000 --prefetch 4000" ;;
    paced) echo "--size 1024 --rate 2000" ;;
    ordinary-trickle) ordinary 20 "$(scaled 20)" "$(scaled 20)" ;;
    ordinary-one-queue) ordinary 500 3 1 ;;
    ordinary-services) ordinary 500 "$(scaled 50)" "$(scaled 50)" ;;
    get) echo "--size 1024 --window 2 --get --ack-every 1" ;;
    fanout) echo "--size 32768 --fanout --queues $(scaled 60) --consumers 6 --window 20 --prefetch 20" ;;
    fanout-classic) echo "$(options_of fanout) --queue-type classic" ;;
    many) echo "--size 12 --producers 4 --consumers 4 --queues 10" ;;
    *) echo "bench: unknown case $1" >&2; exit 64 ;;
  esac
}

# counting_syncs COMMAND...: also prints the broker's syncs, where Linux's perf may trace system calls
counting_syncs() {
  if [[ -z $pids || ${BENCH_SYNCS:-1} = 0 ]] || ! perf stat -e syscalls:sys_enter_fsync -a true >/dev/null 2>&1; then
    "$@"
    return
  fi
  local began=$EPOCHREALTIME
  counts=$(mktemp)
  trap 'rm -f "$counts"' EXIT
  perf stat -x, -o "$counts" -e syscalls:sys_enter_fsync,syscalls:sys_enter_fdatasync -p "$pids" -- "$@"
  awk -F, -v now="$EPOCHREALTIME" -v began="$began" \
    '{ syncs += $1 } END { printf "{\"syncs_per_second\": %.0f}\n", syncs / (now - began) }' "$counts"
}

# load PROTOCOL CASE [OPTION...]
load() {
  local options
  options=$(options_of "$2")
  [[ $options = *--warmup* || $options = *--messages* ]] || options+=" --warmup ${BENCH_WARMUP:-2}"
  # shellcheck disable=SC2086 # options are words
  counting_syncs "$warren" perf "$1" --json --quiet --duration "$seconds" --uri "$addresses" ${pids:+--pids "$pids"} $options "${@:3}"
}

mqtt() { "$warren" perf "$@" --json --address "$addresses" ${pids:+--pids "$pids"}; }

# memory: the first node's resident bytes, now and at their peak
memory() {
  awk '/^VmHWM/ { peak = $2 } /^VmRSS/ { printf "{\"resident_bytes\": %.0f, \"peak_bytes\": %.0f}\n", $2 * 1024, peak * 1024 }' \
    "/proc/${pids%%,*}/status"
}

# cpu_times: each of the brokers' threads, with its processor time in nanoseconds
cpu_times() {
  local pid
  # A thread may end between the listing and the read.
  for pid in ${pids//,/ }; do grep -sHo '^[0-9]*' "/proc/$pid"/task/*/schedstat || true; done
}

# idle_cores: the cores that all nodes use without a client. The clock ticks of /proc/PID/stat are too coarse for that.
idle_cores() {
  local before began=$EPOCHREALTIME
  before=$(cpu_times)
  sleep "$seconds"
  cpu_times | awk -F: -v began="$began" -v now="$EPOCHREALTIME" '
    NR == FNR { before[$1] = $2; next }
    { used += $2 - before[$1] }
    END { if (!used) exit 1; printf "{\"cores\": %.4f}\n", used / 1e9 / (now - began) }' <(echo "$before") -
}

# fill TYPE BYTES
fill() {
  "$warren" perf amqp091 --json --quiet --uri "$first" --no-consume --queue-type "$1" --size "$2" --messages "$(scaled 1000000)"
  memory
}

# The node that declares a queue leads it. The clients use the other nodes.
failover() {
  local perf=("$warren" perf amqp091 --json --quiet --queue failover --keep --size 100)
  "${perf[@]}" --uri "$first" --messages 100 >/dev/null
  "${perf[@]}" --uri "${addresses#*,}" --rate 1000 --warmup 1 --duration 5 &
  sleep 3
  kill -KILL "${pids%%,*}"
  wait $!
}

# rate NAME BYTES COMMAND...: prints the bytes per second of a command that moves that many
rate() {
  # Earlier writes must not take the disk's time.
  sync --file-system "$BENCH_WARREN_DIR"
  local began=$EPOCHREALTIME
  "${@:3}" >&2
  awk "BEGIN { printf \"{\\\"$1\\\": %.0f}\\n\", $2 / ($EPOCHREALTIME - $began) }"
}

# Rates count the bodies alone. run.sh removes BENCH_WARREN_DIR with the nodes.
backup() {
  local messages bytes type
  local copy=$BENCH_WARREN_DIR/backup
  local node=(--data-dir "$BENCH_WARREN_DIR/data" --node "b1@${BENCH_PEER_HOST:-localhost}")
  messages=$(scaled 1000000)
  bytes=$((2 * messages * 1024))

  rate disk "$bytes" dd if=/dev/zero of="$copy" bs=1M count="$bytes" iflag=count_bytes conv=fsync status=none
  rm "$copy"

  for type in classic quorum; do
    "$warren" perf amqp091 --json --quiet --uri "$first" --no-consume --queue "$type" --queue-type "$type" --size 1024 \
      --messages "$messages" | grep -E "\"confirmed\":${messages}[,}]" >&2
  done
  rate create "$bytes" "$warren" backup create "$copy" "${node[@]}"
  rate verify "$bytes" "$warren" backup verify "$copy"

  for type in classic quorum; do "$warren" ctl "${node[@]}" delete_queue "$type" >&2; done
  rate restore "$bytes" "$warren" backup restore "$copy" "${node[@]}"
}

# Only Warren is compared with a second cluster, and only its nodes have that directory.
neighbours() {
  local second=()
  [ ! -d "${BENCH_WARREN_DIR:-}" ] || second=(--second-cluster)
  "$python" -B "$here/bench_neighbours.py" "$warren" "$first" "http://127.0.0.1:$(port 4)" --seconds "$seconds" "${second[@]}"
}

case $case in
  idle) memory ;;
  ordinary-idle) idle_cores ;;
  limit) "$warren" perf limit --json --duration "$seconds" --directory "${TMPDIR:-/tmp}" ;;
  amqp091-idle)
    "$python" -B -m memory.idle_connections \
      --ports "$(port 0)" --pid "$pids" --connections "$(scaled 5000)" ;;
  amqp10-idle)
    "$warren" perf amqp10-idle --uri "$first" --pids "$pids" --connections "$(scaled 5000)" |
      awk '{ printf "{\"connections\": %d, \"bytes_each\": %.0f}\n", $1, $(NF - 2) * 1000 }' ;;
  mqtt-idle) mqtt mqtt-connections --connections "$(scaled 5000)" ;;
  mqtt-connect) mqtt mqtt-connections --connections "$(scaled 10000)" --subscribe 0 ;;
  mqtt-qos[012]) mqtt mqtt --duration "$seconds" --qos "${case#mqtt-qos}" ;;
  mqtt-fleet) mqtt mqtt --fleet "$(scaled 2000)" ;;
  mqtt-pairs) mqtt mqtt --duration "$seconds" --qos 1 --publishers 20 ;;
  mqtt-fanout) mqtt mqtt --duration "$seconds" --subscribers 100 ;;
  fill-quorum) fill quorum 100 ;;
  fill-classic) fill classic 1024 ;;
  declare-classic) "$warren" perf declarations --json --uri "$first" --queue-type classic --queues "$(scaled 500)" ;;
  declare-quorum) "$warren" perf declarations --json --uri "$first" --queue-type quorum --queues "$(scaled 100)" ;;
  failover) failover ;;
  backup) backup ;;
  neighbours) neighbours ;;
  shovel)
    "$here/shovel.sh" "$warren" "${first%/*}" "http://guest:guest@127.0.0.1:$(port 4)" "$(scaled 200000)" |
      awk '{ printf "{\"%s\": %d}\n", $1, $2 }' ;;
  http-classic | http-quorum)
    python3 -B "$here/bench_http.py" "http://127.0.0.1:$(port 4)" --metrics "http://127.0.0.1:$(port 40)/metrics" \
      --type "${case#http-}" --queues "$(scaled 10000)" --keep ;;
  # The queues are led by the first node, and all clients are on the others.
  fanout-classic)
    addresses=$first load amqp091 "$case" --keep --messages 1 >/dev/null
    addresses=${addresses#*,} load amqp091 "$case" --keep
    load amqp091 "$case" --messages 1 >/dev/null ;;
  amqp10-*) load amqp10 "${case#amqp10-}" ;;
  stomp-*) load stomp "${case#stomp-}" --port "$(for first in ${addresses//,/ }; do port -3200; done | paste -sd,)" ;;
  native-*) load stream "$case" ;;
  *) load amqp091 "$case" ;;
esac
