#!/bin/bash
# Throughput, latency and cost of one Warren node and of three, each case repeated, the median printed.
#   run.sh PATH/TO/warren
# docs/internals/benchmarking.md lists the cases and the BENCH_ variables. PEERS_SH names a script to use in place of rabbitmq.sh.
# A case that fails is reported, the next one gets a new broker, and the exit status is 1.
set -euo pipefail
warren=${1:?usage: run.sh PATH/TO/warren}
here=$(cd "$(dirname "$0")" && pwd)
export BENCH_SECONDS=${BENCH_SECONDS:-10} LC_ALL=C.UTF-8
rounds=${BENCH_ROUNDS:-3}
cases=${BENCH_CASES:-amqp10-idle small large tls many confirm confirm-ack confirm-8k workers services huge mebibyte paced get classic-small classic-large amqp10-small amqp10-classic-small mqtt-qos0 mqtt-qos1 stomp-small stomp-classic-small}
work=$(mktemp -d "${TMPDIR:-/tmp}/warren-bench-XXXXXX")
launcher=""
results=${BENCH_RESULTS:-$work/results}
peers=${PEERS_SH:-$here/../tools/rabbitmq.sh}
peer=""
up=false
status=0
export BENCH_RABBITMQ_DATA=$work BENCH_WARREN_DIR=$work/warren
mkdir -p "$results"
# Idle connections need descriptors, here and in the brokers.
[ "$(ulimit -Sn)" -ge 16384 ] || ulimit -Sn 16384

stop() {
  [ -z "$peer" ] || "$peers" wipe "$peer" || status=1
  if [ -n "$launcher" ]; then
    kill "$launcher" 2>/dev/null || true
    wait "$launcher" || true
  fi
  rm -rf "$BENCH_WARREN_DIR"
  peer="" launcher="" up=false
}
trap 'jobs -p | xargs -r kill 2>/dev/null || true; stop; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

# warren_nodes COUNT: nodes on ports of their own, data in the work folder; sets $uris, $tls_uris and $pids
warren_nodes() {
  local ports port
  mapfile -t ports < <(seq 15681 $((15680 + $1)))
  uris="" tls_uris=""
  for port in "${ports[@]}"; do
    uris+=${uris:+,}amqp://guest:guest@127.0.0.1:$port/%2f
    tls_uris+="${tls_uris:+,}amqps://guest:guest@127.0.0.1:$((port + 20))/%2f?cacertfile=$BENCH_WARREN_DIR/cert.pem"
  done

  coproc NODES { PYTHONPATH=$here/../clients/python exec python3 -B "$here/warren_nodes.py" "$warren" "$BENCH_WARREN_DIR" "${ports[@]}"; }
  launcher=$!
  read -r pids <&"${NODES[0]}"
}

# limited COMMAND...: ends it and its children at the timeout or the deadline
limited() {
  local limit=${BENCH_TIMEOUT:-$((${BENCH_SECONDS%.*} + 600))} code=0
  [[ -z ${BENCH_DEADLINE:-} ]] || ((BENCH_DEADLINE - EPOCHSECONDS > limit)) || limit=$((BENCH_DEADLINE - EPOCHSECONDS))
  # In the background, so that Ctrl-C need not wait for it.
  timeout --kill-after 2 $((limit > 0 ? limit : 1)) "$@" &
  wait $! || code=$?
  ((code != 124)) || echo "timed out after $limit s" >&2
  return "$code"
}

# start BROKER CASE: sets $uris, $tls_uris, $stream_uri and $pids
start() {
  local plugins=${BENCH_RABBITMQ_PLUGINS:-}
  up=true
  case $1 in
    external) return 0 ;;
    warren*)
      stream_uri=stream://127.0.0.1:15751
      warren_nodes "${1#warren}" || return ;;
    *)
      # Only where needed, since they slow RabbitMQ down.
      [[ $2 != shovel && $2 != http-* ]] || plugins=rabbitmq_shovel_management,rabbitmq_prometheus
      [[ $2 != neighbours ]] || plugins=rabbitmq_management
      [[ $2 != stomp-* ]] || plugins=rabbitmq_stomp
      peer=$1
      BENCH_RABBITMQ_PLUGINS=$plugins limited "$peers" start "$peer" >/dev/null || return
      uris=$("$peers" url "$peer" | sed -E 's#([^,]+)#amqp://guest:guest@\1/%2f#g')
      stream_uri=${BENCH_STREAM_URL:-stream://127.0.0.1:$((${BENCH_RABBITMQ_PORT:-15701} + 70))}
      pids=$("$peers" pids "$peer") ;;
  esac
  sleep 2
}

# applies BROKER CASE
applies() {
  case $1:$2 in
    *:limit | *:encrypted) [[ $1 = warren3 ]] ;;
    *:backup) [[ $1 = warren* ]] ;;
    external:mqtt-*) [ -n "${BENCH_MQTT:-}" ] ;;
    external:native-*) [ -n "${BENCH_STREAM_URL:-}" ] ;;
    external:*idle | external:fill-* | external:http-* | external:shovel | external:stomp-* | external:failover | external:tls | external:neighbours) false ;;
    external:*) [[ -n ${BENCH_URL:-} && ($2 != *classic-* || $BENCH_URL != *,*) ]] ;;
    *:tls) [[ $1 = warren* ]] ;;
    *:*classic-* | *:amqp*-idle) [[ $1 = *1 ]] ;;
    *:failover | *:fanout-classic) [[ $1 != *1 ]] ;;
  esac
}

# These need other plugins or an empty broker, or measure growth, which memory that other cases have freed would hide.
has_own_broker() { [[ $1 = *-idle || $1 = fill-* || $1 = http-* || $1 = shovel || $1 = backup || $1 = neighbours || $1 = mqtt-fleet ]]; }

# run_case BROKER CASE
run_case() {
  local arguments
  case $1:$2 in
    external:mqtt-*) arguments=("$BENCH_MQTT" "${BENCH_MQTT_PIDS:-}") ;;
    external:native-*) arguments=("$BENCH_STREAM_URL" "") ;;
    external:*) arguments=("$BENCH_URL" "") ;;
    *:mqtt-*) arguments=("$(grep -oE '[^@/]+:[0-9]+/' <<<"$uris" | awk -F: '{ print $1 ":" ($2 - 3000) }' | paste -sd,)" "$pids") ;;
    *:native-*) arguments=("$stream_uri" "$pids") ;;
    *:tls) arguments=("$tls_uris" "$pids") ;;
    *) arguments=("$uris" "$pids") ;;
  esac
  limited "$here/case.sh" "$warren" "$2" "${arguments[@]}"
}

# run_rounds BROKER CASE DIRECTORY
run_rounds() {
  local count=$rounds round
  ((EPOCHSECONDS < ${BENCH_DEADLINE:-EPOCHSECONDS + 1})) || { echo "no time left" >&2; return 1; }
  if has_own_broker "$2" || [[ $2 = idle || $2 = stomp-* ]]; then stop; fi
  if has_own_broker "$2" || [[ $2 = failover || $2 = mqtt-connect ]]; then count=1; fi
  $up || start "$1" "$2" || return
  for round in $(seq "$count"); do run_case "$1" "$2" >"$3/$round.jsonl" || return; done
  if has_own_broker "$2" || [[ $2 = failover || $2 = stomp-* ]]; then stop; fi
}

# measure_encrypted: nodes encrypt only at an address other than loopback, so the case gets a network namespace that has one
measure_encrypted() {
  local ip=192.0.2.1
  stop
  BENCH_PEER_IP=$ip BENCH_PEER_HOST=$ip BENCH_NODES=3 BENCH_PEERS="" BENCH_CASES=encrypted BENCH_RESULTS=$results \
    unshare --map-root-user --net sh -c "ip link set lo up && ip address add $ip dev lo && exec \"\$@\"" sh "$here/run.sh" "$warren" |
    tail -n +3
}

# measure BROKER
measure() {
  local case directory node
  for case in $cases; do
    applies "$1" "$case" || continue
    if [[ $case = encrypted && -z ${BENCH_PEER_IP:-} ]]; then
      measure_encrypted || status=1
      continue
    fi
    directory=$results/$1/$case
    mkdir -p "$directory"
    rm -f "$directory"/*.jsonl "$directory/finished"
    if run_rounds "$1" "$case" "$directory" 2>"$directory/stderr"; then touch "$directory/finished"; fi
    python3 -B "$here/figures/summary.py" "$directory" && continue
    status=1
    for node in "$BENCH_WARREN_DIR"/b[0-9]*; do cp "$node/console" "$directory/${node##*/}.log" 2>/dev/null || true; done
    cp "$work"/rabbit*/*/*.log "$directory" 2>/dev/null || true
    stop
  done
  stop
}

echo "persistent messages, by default window 1000, prefetch 1000; $BENCH_SECONDS s a run, median of $rounds; times in ms, memory in MB, bytes written by a node per byte of body"
printf '%-10s %-20s %10s %10s %9s %9s %8s %8s %9s %8s\n' broker case consumed/s confirm/s p50 p99 cpu_s sync/s resident written
for count in ${BENCH_NODES-1 3}; do measure "warren$count"; done
for broker in ${BENCH_PEERS:-} external; do measure "$broker"; done
((status == 0))
