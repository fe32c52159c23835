#!/bin/bash
# Migrates a temporary three-node cluster from the legacy store under load, and prints how long clients waited.
# It uses the ports of `warren local-cluster`, and the same variables change them.
set -euo pipefail
[ $# -eq 4 ] || { echo "usage: migration-demo.sh PATH/TO/warren QUEUES BINDINGS CLIENTS" >&2; exit 64; }
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/paths.sh"
ports=${WARREN_RUN_AMQP_PORTS:-5672 5673 5674}
run=$(mktemp -d)

finish() {
  local status=$?
  kill "$cluster" 2>/dev/null || true
  wait "$cluster" || true
  if [ "$status" -eq 0 ]; then rm -rf "$run"; else echo "Logs and data are kept in $run." >&2; fi
}

echo "Starting three nodes on the legacy store ..."
WARREN_RUN_DIR=$run WARREN_RUN_CONFIG='feature_flags.forced_on_init = -khepri_db' "$1" local-cluster >"$run/out" &
cluster=$!
trap finish EXIT
until grep -qs Ctrl-C "$run/out"; do
  kill -0 "$cluster" 2>/dev/null || exit 1
  sleep 0.1
done

PYTHONPATH=$here/../clients/python "$python" -B -m operations.online_migration --ports "${ports// /,}" --limit 1800 \
  --warren "$1" --data-dir "$run/data" --queues "$2" --bindings "$3" --clients "$4"
