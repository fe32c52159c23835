#!/bin/bash
# Throughput, latency and cost of one Warren node and of three, each case repeated, the median printed.
#   bench.sh PATH/TO/warren
# BENCH_SECONDS (10) and BENCH_ROUNDS (3) set length and repetitions; BENCH_CASES picks among "small large many priorities", and among
# the cases about disks: "drained backlog spread1 spread10 spread1000". BENCH_NODES ("1 3") picks the clusters.
# "confirm confirm-8k workers huge paced get" are the cases in which messages do not come in batches.
# "classic-small classic-large" use a durable classic queue, and run on single nodes only.
# "amqp10-small amqp10-classic-small", or any other case with that prefix, use AMQP 1.0. "amqp10-idle" measures the memory of idle
# connections on single nodes; put it first, since memory that other cases have freed hides growth.
# "stream-small stream-large" publish to a stream over AMQP 0-9-1. "native-small native-large" do so over the stream protocol, and
# "native-replay" reads what the case before it left; with BENCH_URL or PEERS_SH they need BENCH_STREAM_URL=stream://HOST:PORT.
# "mqtt-qos0 mqtt-qos1 mqtt-pairs mqtt-fanout mqtt-connect mqtt-idle" use MQTT, 3000 below each AMQP port; run "mqtt-idle" alone.
# BENCH_MQTT=HOST:PORT also runs them on a broker that is already running, whose processes are BENCH_MQTT_PIDS.
# "tls" is "large" over TLS, and runs on Warren only.
# BENCH_PEERS="rabbit1 rabbit3" also starts and measures one RabbitMQ node and three, with rabbitmq.sh or the script in PEERS_SH.
# BENCH_URL=amqp://... also measures a broker that is already running; give a cluster's URLs with commas between them.
# Syncs are counted where Linux's perf is installed and may trace system calls.
set -euo pipefail
warren=${1:?usage: bench.sh PATH/TO/warren}
here=$(cd "$(dirname "$0")" && pwd)
seconds=${BENCH_SECONDS:-10}
rounds=${BENCH_ROUNDS:-3}
cases=${BENCH_CASES:-amqp10-idle small large tls many confirm confirm-8k workers huge paced get classic-small classic-large amqp10-small amqp10-classic-small mqtt-qos0 mqtt-qos1}
work=$(mktemp -d "${TMPDIR:-/tmp}/warren-bench-XXXXXX")
running=()
peers=${PEERS_SH:-$here/rabbitmq.sh}
peer=
export BENCH_RABBITMQ_DATA=$work
# Idle connections need descriptors, here and in the brokers.
[ "$(ulimit -Sn)" -ge 16384 ] || ulimit -Sn 16384

clean() {
  [ -z "$peer" ] || "$peers" wipe "$peer"
  peer=
  for pid in "${running[@]}"; do kill -TERM "$pid" 2>/dev/null || true; done
  for pid in "${running[@]}"; do wait "$pid" 2>/dev/null || true; done
  running=()
}
trap 'clean; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

options_of() {
  case $1 in
    small) echo "--size 12 --producers 1 --consumers 1 --queues 1" ;;
    large | tls) echo "--size 1024 --producers 1 --consumers 1 --queues 1" ;;
    classic-small | classic-large) echo "$(options_of "${1#classic-}") --queue-type classic" ;;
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
    confirm-8k) echo "--size 8192 --window 1" ;;
    workers) echo "--size 1024 --window 1 --prefetch 1 --producers 10 --consumers 10" ;;
    huge) echo "--size 102400 --window 100 --prefetch 100" ;;
    paced) echo "--size 1024 --rate 2000" ;;
    get) echo "--size 1024 --window 2 --get --ack-every 1" ;;
    many) echo "--size 12 --producers 4 --consumers 4 --queues 10" ;;
    *) echo "bench: unknown case $1" >&2; exit 64 ;;
  esac
}

# while_counting FILE PIDS COMMAND...: runs the command; the file gets the processes' syncs, one event a line
while_counting() {
  local file=$1 pids=$2 began=$EPOCHREALTIME
  shift 2
  if $counts_syncs && [ -n "$pids" ]; then
    perf stat -x, -o "$file" -e syscalls:sys_enter_fsync,syscalls:sys_enter_fdatasync -p "$pids" -- "$@"
    awk -v now="$EPOCHREALTIME" -v began="$began" 'BEGIN { print "seconds," now - began }' >>"$file"
  else
    "$@"
  fi
}
counts_syncs=false
perf stat -e syscalls:sys_enter_fsync -a true >/dev/null 2>&1 && counts_syncs=true

# measure_mqtt TARGET CASE ADDRESSES PIDS: the run with the median rate
measure_mqtt() {
  local runs=$rounds options
  case $2 in
    mqtt-qos[012]) options=(mqtt --qos "${2#mqtt-qos}" --duration "$seconds") ;;
    mqtt-pairs) options=(mqtt --qos 1 --publishers 20 --duration "$seconds") ;;
    mqtt-fanout) options=(mqtt --subscribers 100 --duration "$seconds") ;;
    mqtt-connect) options=(mqtt-connections --subscribe 0) runs=1 ;;
    mqtt-idle) options=(mqtt-connections) runs=1 ;;
    *) echo "bench: unknown case $2" >&2; exit 64 ;;
  esac
  printf '%-10s %-20s ' "$1" "$2"
  for _ in $(seq "$runs"); do "$warren" perf "${options[@]}" --address "$3" ${4:+--pids "$4"}; done | sort -n | sed -n "$((runs / 2 + 1))p"
}

# mqtt_addresses URIS
mqtt_addresses() {
  grep -oE '[^@/]+:[0-9]+/' <<<"$1" | awk -F: '{ print $1 ":" ($2 - 3000) }' | paste -sd,
}

# measure TARGET URIS PIDS [TLS_URIS [STREAM_URI]]: every case, the run with the median consumed rate as one line
measure() {
  local target=$1 pids=$3 uris case round protocol
  for case in $cases; do
    if [ "$case" = tls ]; then uris=${4:-}; else uris=$2; fi
    [[ $case = native-* ]] && uris=${5:-${BENCH_STREAM_URL:-}}
    [ -n "$uris" ] || continue
    if [[ $case = mqtt-* ]]; then
      [ "$target" = external ] || measure_mqtt "$target" "$case" "$(mqtt_addresses "$uris")" "$pids"
      continue
    fi
    [[ ($case = *classic-* || $case = amqp10-idle) && $uris = *,* ]] && continue
    if [ "$case" = amqp10-idle ]; then
      [ -n "$pids" ] || continue
      printf '%-10s %-20s ' "$target" "$case"
      "$warren" perf amqp10-idle --uri "$uris" --pids "$pids"
      continue
    fi
    protocol=amqp091
    [[ $case = amqp10-* ]] && protocol=amqp10
    [[ $case = native-* ]] && protocol=stream
    for round in $(seq "$rounds"); do
      # shellcheck disable=SC2046 # options are words
      while_counting "$work/$round.syncs" "$pids" "$warren" perf "$protocol" --json --quiet --duration "$seconds" --uri "$uris" \
        ${pids:+--pids "$pids"} $(options_of "${case#amqp10-}") >"$work/$round.json"
    done
    python3 - "$target" "$case" "$work"/[0-9]*.json <<'END'
import json, sys

target, case, *files = sys.argv[1:]
runs = [json.load(open(file)) for file in files]
if any(run["errors"] or run["nacked"] for run in runs):
    print(f"{target} {case}: errors in a run: {[run['errors'] for run in runs]}", file=sys.stderr)
for run, file in zip(runs, files):
    try:
        lines = [line.strip().split(",") for line in open(file.removesuffix(".json") + ".syncs") if "," in line]
        took = next(float(line[1]) for line in lines if line[0] == "seconds")
        # An event that never happened is `<not counted>`.
        counts = [int(line[0]) for line in lines if len(line) > 2 and line[0].isdigit()]
        run["syncs_per_second"] = sum(counts) / took
    except (OSError, StopIteration):
        pass
run = sorted(runs, key=lambda run: (run["consumed_per_second"], run["confirmed_per_second"]))[len(runs) // 2]
confirm, cpu = run.get("confirm_us") or {}, sum(p["cpu_seconds"] for p in run["watched"])
resident = max((p["resident_bytes"] for p in run["watched"]), default=0) / 1e6
syncs = f"{run['syncs_per_second']:.0f}" if "syncs_per_second" in run else "-"
published = run["confirmed_per_second"] * run["seconds"] * run["size"]
written = sum(p.get("written_bytes", 0) for p in run["watched"]) / max(len(run["watched"]), 1)
ratio = f"{written / published:.2f}" if published and written else "-"
ms = lambda name: f"{confirm[name] / 1000:.2f}" if name in confirm else "-"
print(f"{target:<10} {case:<20} {run['consumed_per_second']:>10.0f} {run['confirmed_per_second']:>10.0f} "
      f"{ms('p50'):>9} {ms('p99'):>9} {cpu:>8.2f} {syncs:>8} {resident:>9.0f} {ratio:>8}", flush=True)
END
    rm -f "$work"/[0-9]*
  done
}

# warren_nodes COUNT: nodes on ports of their own, data in the work folder; sets $uris, $tls_uris and $pids
warren_nodes() {
  local count=$1 folder=$work/warren$1 i j
  mkdir -p "$folder/data"
  (umask 077 && echo "bench-$RANDOM$RANDOM" >"$folder/data/.erlang.cookie")
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$folder/key.pem" -out "$folder/cert.pem" \
    -subj /CN=bench -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE 2>/dev/null
  uris="" tls_uris="" pids=""
  for i in $(seq "$count"); do
    {
      echo "listeners.tcp.1 = 127.0.0.1:$((15680 + i))"
      echo "listeners.ssl.1 = 127.0.0.1:$((15700 + i))"
      echo "stream.listeners.tcp.1 = 127.0.0.1:$((15750 + i))"
      echo "mqtt.listeners.tcp.1 = 127.0.0.1:$((12680 + i))"
      echo "ssl_options.certfile = $folder/cert.pem"
      echo "ssl_options.keyfile = $folder/key.pem"
      echo "peer.ip = 127.0.0.1"
      echo "peer.port = $((15690 + i))"
      echo "cluster_formation.peer_discovery_backend = classic_config"
      for j in $(seq "$count"); do echo "cluster_formation.classic_config.nodes.$j = b$j@localhost:$((15690 + j))"; done
    } >"$folder/b$i.conf"
    env -u WARREN_DATA_DIR "$warren" server --config "$folder/b$i.conf" --data-dir "$folder/data" --node "b$i@localhost" \
      >"$folder/b$i.log" 2>&1 </dev/null &
    running+=($!)
    pids+=${pids:+,}$!
    uris+=${uris:+,}amqp://guest:guest@127.0.0.1:$((15680 + i))/%2f
    tls_uris+="${tls_uris:+,}amqps://guest:guest@127.0.0.1:$((15700 + i))/%2f?cacertfile=$folder/cert.pem"
  done
  for i in $(seq "$count"); do
    for _ in $(seq 600); do
      (exec 3<>"/dev/tcp/127.0.0.1/$((15680 + i))") 2>/dev/null && continue 2
      sleep 0.1
    done
    tail -n 20 "$folder/b$i.log" >&2
    exit 1
  done
  sleep 2
}

echo "persistent messages, by default window 1000, prefetch 1000; $seconds s a run, median of $rounds; times in ms, memory in MB, bytes written by a node per byte of body"
printf '%-10s %-20s %10s %10s %9s %9s %8s %8s %9s %8s\n' broker case consumed/s confirm/s p50 p99 cpu_s sync/s resident written
for count in ${BENCH_NODES:-1 3}; do
  warren_nodes "$count"
  measure "warren$count" "$uris" "$pids" "$tls_uris" stream://127.0.0.1:15751
  clean
  rm -rf "$work/warren$count"
done
for peer in ${BENCH_PEERS:-}; do
  "$peers" start "$peer" >/dev/null
  uris=$("$peers" url "$peer" | sed -E 's#([^,]+)#amqp://guest:guest@\1/%2f#g')
  measure "$peer" "$uris" "$("$peers" pids "$peer")" "" "${BENCH_STREAM_URL:-stream://127.0.0.1:$((${BENCH_RABBITMQ_PORT:-15701} + 70))}"
  clean
done
[ -z "${BENCH_URL:-}" ] || measure external "$BENCH_URL" ""
for case in $cases; do
  [[ -z ${BENCH_MQTT:-} || $case != mqtt-* ]] || measure_mqtt external "$case" "$BENCH_MQTT" "${BENCH_MQTT_PIDS:-}"
done
