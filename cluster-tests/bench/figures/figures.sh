#!/bin/bash
# Measures every figure of docs/reference/performance.md beside RabbitMQ, then rewrites that page, its chart and the README's table.
#   figures.sh PATH/TO/warren [RESULTS]
# RESULTS is a new directory for the raw results, by default under bench-results/. FIGURES_SECONDS (5400) bounds the whole run.
# Exits with status 1 if a figure is missing; the others are written all the same.
set -euo pipefail
[[ $# = [12] && -x $1 ]] || { sed -n 2,5p "$0" >&2; exit 64; }
warren=$(realpath "$1")
tests=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$tests/tools/paths.sh"
export BENCH_RESULTS=${2:-$(dirname "$tests")/bench-results/$(date +%Y%m%d-%H%M%S)}
[ ! -e "$BENCH_RESULTS" ] || { echo "figures.sh: $BENCH_RESULTS exists; results of two runs must not mix" >&2; exit 64; }
unset BENCH_URL BENCH_STREAM_URL BENCH_MQTT
trap 'exit 130' INT TERM

"$tests/tools/setup.sh" clients figures
rabbitmq=$(BENCH_RABBITMQ_DATA=$BENCH_RESULTS "$tests/tools/rabbitmq.sh" version rabbit1)
export BENCH_SECONDS=${BENCH_SECONDS:-5} BENCH_ROUNDS=${BENCH_ROUNDS:-3} BENCH_WARMUP=1 BENCH_SCALE=${BENCH_SCALE:-100}
export BENCH_TIMEOUT=${BENCH_TIMEOUT:-300} BENCH_DEADLINE=$((EPOCHSECONDS + ${FIGURES_SECONDS:-5400}))
# No figure shows the syncs, and tracing them slows both brokers down.
export BENCH_SYNCS=0
drill_mb=${FIGURES_DRILL_MB:-2000}
# A lone publisher's rate follows the disk's latency, which drifts for seconds at a time.
lone_seconds=$(awk "BEGIN { print 2 * $BENCH_SECONDS }")
# Without root it prints a notice, and the page says that those rows are missing.
cloud=yes
"$tests/bench/cloud/run.sh" check || cloud=no

mkdir -p "$BENCH_RESULTS"
cat >"$BENCH_RESULTS/run.txt" <<END
warren=$("$warren" --version | awk '{ print $2 }')
rabbitmq=$rabbitmq
cores=$(nproc)
cpu=$(LC_ALL=C lscpu | sed -n 's/^Model name: *//p' | head -n 1)
gib=$(awk '/^MemTotal/ { printf "%.0f", $2 / 1048576 }' /proc/meminfo)
system=$(sed -n 's/^PRETTY_NAME="\(.*\)"/\1/p' /etc/os-release)
seconds=$BENCH_SECONDS
lone_seconds=$lone_seconds
rounds=$BENCH_ROUNDS
scale=$BENCH_SCALE
drill_mb=$drill_mb
cloud=$cloud
END

# bench WARREN_NODES RABBITMQ CASE...: the last step reports the failures
bench() {
  BENCH_NODES=$1 BENCH_PEERS=$2 BENCH_CASES=${*:3} "$tests/bench/run.sh" "$warren" || true
  echo "figures.sh: $SECONDS s so far"
}

# The most important first, in case time runs out. Light loads precede heavy ones, which leave caches full.
# A case without a consumer leaves its queue behind, so `stream-large` follows those that declare other types.
BENCH_SECONDS=$lone_seconds bench 3 rabbit3 limit confirm-only confirm confirm-ack confirm-8k
BENCH_SECONDS=$lone_seconds bench 3 rabbit3 durable-confirm
bench 3 rabbit3 durable-services durable-large durable-huge
bench 3 rabbit3 ordinary-idle ordinary-trickle ordinary-one-queue ordinary-services
bench 3 rabbit3 get workers paced declare-classic declare-quorum \
  services small headers amqp10-small large tls many huge mebibyte queues200 fanout-classic fanout stream-large failover neighbours mqtt-fleet
bench 3 "" encrypted
bench 1 rabbit1 idle mqtt-qos0 mqtt-qos1 classic-small classic-large classic-4k classic-huge small large \
  native-small native-replay native-large stomp-small stomp-classic-small
# RabbitMQ needs minutes to declare that many quorum queues.
bench 3 "" http-quorum
bench 1 rabbit1 amqp091-idle amqp10-idle mqtt-idle fill-quorum fill-classic shovel http-classic backup

# cloud BROKER [CASE]: on modelled disks and links
cloud() {
  local left=$((BENCH_DEADLINE - EPOCHSECONDS))
  [[ $cloud = yes && $left -gt 0 ]] || return 0
  timeout --foreground "$left" "$tests/bench/cloud/run.sh" bench "$warren" "$@" || true
  echo "figures.sh: $SECONDS s so far"
}
cloud warren3
cloud rabbit3

# drill NAME BROKER: leaves its result as bench/run.sh does
drill() {
  local results=$BENCH_RESULTS/$1/drill left=$((BENCH_DEADLINE - EPOCHSECONDS))
  mkdir -p "$results"
  if ((left <= 0)); then
    echo "no time left" >"$results/stderr"
  elif timeout --foreground "$left" "$tests/bench/drill.sh" "$2" --backlog-mb $((drill_mb * BENCH_SCALE / 100)) 2>"$results/stderr" |
    tee "$results/1.jsonl"; then
    touch "$results/finished"
  fi
  echo "figures.sh: $SECONDS s so far"
}
drill warren3 "$warren"
drill rabbit3 rabbitmq

# One failure should not cost the whole run, so each case without a result gets a second attempt. The page names them.
for directory in "$BENCH_RESULTS"/{warren,rabbit}[13]/*; do
  ((EPOCHSECONDS < BENCH_DEADLINE)) || break
  python3 -B "$tests/bench/figures/summary.py" "$directory" >/dev/null && continue
  broker=$(basename "$(dirname "$directory")")
  case=$(basename "$directory")
  echo "figures.sh: repeating $broker/$case"
  mkdir -p "$BENCH_RESULTS/failed/$broker"
  mv "$directory" "$BENCH_RESULTS/failed/$broker/"

  # A replay needs a stream to read.
  [ "$case" != native-replay ] || case="native-small $case"
  case $broker:$case in
    warren3:drill) drill warren3 "$warren" ;;
    rabbit3:drill) drill rabbit3 rabbitmq ;;
    *:cloud-*) cloud "$broker" "$case" ;;
    warren*) bench "${broker#warren}" "" "$case" ;;
    *) bench "" "$broker" "$case" ;;
  esac
done

echo "figures.sh: raw results are in $BENCH_RESULTS"
"$WARREN_TOOLS/figures/bin/python" -B "$tests/bench/figures/render.py" "$BENCH_RESULTS"
