#!/bin/bash
# Runs the RabbitMQ that benchmarks and tests compare with, on loopback: rabbitmq.sh version|prefix|start|url|pids|kill|wipe rabbit1|rabbit3
# BENCH_RABBITMQ names an installation's prefix. Without it, micromamba installs BENCH_RABBITMQ_VERSION from conda-forge.
set -euo pipefail
[[ $# = 2 && $2 = rabbit[13] ]] || { sed -n 2,3p "$0" >&2; exit 64; }
# shellcheck source=cluster-tests/tools/paths.sh
source "$(dirname "$0")/paths.sh"
version=${BENCH_RABBITMQ_VERSION:-4.2.5}
prefix=${BENCH_RABBITMQ:-$peers_cache/rabbitmq-$version}
data=${BENCH_RABBITMQ_DATA:?names the directory for the data}/$2
count=${2#rabbit}
# Node 1 takes AMQP on BENCH_RABBITMQ_PORT. BENCH_RABBITMQ_PLUGINS lists management plugins; HTTP is 4 ports above AMQP, metrics 40.
amqp_base=$((${BENCH_RABBITMQ_PORT:-15701} - 1))
# epmd listens here, and node N on this port plus N.
erlang_base=$((amqp_base + 10))

fail() { echo "rabbitmq.sh: $*" >&2; exit 1; }

install_rabbitmq() {
  [ -d "$prefix/lib/rabbitmq" ] && return 0
  [ -z "${BENCH_RABBITMQ:-}" ] || fail "$prefix has no lib/rabbitmq"
  command -v micromamba >/dev/null || fail "install micromamba, or set BENCH_RABBITMQ or BENCH_URL"
  micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "rabbitmq-server=$version" >&2
}

# start_node N: returns once it accepts connections. Later nodes join the first.
start_node() {
  local home=$data/$1 port=$((amqp_base + $1))
  mkdir -p "$home"
  echo '[rabbitmq_mqtt,rabbitmq_stream].' >"$home/plugins"
  cat >"$home/rabbitmq.conf" <<END
listeners.tcp.1 = 127.0.0.1:$port
mqtt.listeners.tcp.1 = 127.0.0.1:$((port - 3000))
distribution.listener.interface = 127.0.0.1
END
  if [ -n "${BENCH_RABBITMQ_PLUGINS:-}" ]; then
    echo "[$BENCH_RABBITMQ_PLUGINS]." >"$home/plugins"
    printf 'management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = %s\n' $((port + 4)) >>"$home/rabbitmq.conf"
    [[ $BENCH_RABBITMQ_PLUGINS != *stream* ]] ||
      printf 'stream.listeners.tcp.1 = 127.0.0.1:%s\nstream.advertised_host = 127.0.0.1\n' $((port - 3100)) >>"$home/rabbitmq.conf"
    [[ $BENCH_RABBITMQ_PLUGINS != *stomp* ]] || echo "stomp.listeners.tcp.1 = 127.0.0.1:$((port - 3200))" >>"$home/rabbitmq.conf"
    [[ $BENCH_RABBITMQ_PLUGINS != *prometheus* ]] ||
      printf 'prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = %s\n' $((port + 40)) >>"$home/rabbitmq.conf"
  else
    echo "stream.listeners.tcp.1 = 127.0.0.1:$((port + 70))" >>"$home/rabbitmq.conf"
  fi
  RABBITMQ_NODENAME=bench$1@localhost RABBITMQ_DIST_PORT=$((erlang_base + $1)) RABBITMQ_PID_FILE=$home/pid \
    RABBITMQ_CONFIG_FILE=$home/rabbitmq.conf RABBITMQ_MNESIA_BASE=$home RABBITMQ_LOG_BASE=$home \
    RABBITMQ_ENABLED_PLUGINS_FILE=$home/plugins rabbitmq-server </dev/null >"$home/console" 2>&1 &
  local deadline=$((SECONDS + 300))
  until (: <>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    if ! kill -0 $! 2>/dev/null || ((SECONDS > deadline)); then
      fail "node $1 did not start: $(tail -n 20 "$home/console")"
    fi
    sleep 0.5
  done
  if (($1 > 1)); then
    local ctl=(rabbitmqctl --quiet --node "bench$1@localhost")
    "${ctl[@]}" stop_app
    "${ctl[@]}" join_cluster bench1@localhost
    "${ctl[@]}" start_app
  fi
}

case $1 in
  version)
    install_rabbitmq
    find "$prefix/lib/rabbitmq/" -name 'rabbit-[0-9]*' -printf '%f\n' -quit | cut -d- -f2 ;;
  prefix) echo "$prefix" ;;
  start)
    install_rabbitmq
    mkdir -p "$data"
    export PATH=$prefix/lib/rabbitmq/sbin:$prefix/lib/rabbitmq/bin:$prefix/bin:$PATH
    export HOME=$data LC_ALL=C.UTF-8 ERL_EPMD_PORT=$erlang_base ERL_EPMD_ADDRESS=127.0.0.1 RABBITMQ_CONF_ENV_FILE=/dev/null
    # In the foreground, so that it has a known process id and does not outlive the benchmark.
    epmd </dev/null >/dev/null 2>&1 &
    echo $! >"$data/epmd.pid"
    for node in $(seq "$count"); do start_node "$node"; done ;;
  url) seq -s, -f '127.0.0.1:%g' $((amqp_base + 1)) $((amqp_base + count)) ;;
  pids) paste -d, "$data"/*/pid ;;
  kill | wipe)
    for file in "$data"/*/pid "$data/epmd.pid"; do
      [ -s "$file" ] || continue
      pid=$(<"$file")
      kill -KILL "$pid" 2>/dev/null || continue
      timeout 10 tail --pid="$pid" -s 0.1 -f /dev/null || true
    done
    [ "$1" = kill ] || rm -rf "$data" ;;
  *) fail "unknown command: $1" ;;
esac
