#!/bin/bash
# The bad-day drill for one broker: drill.sh PATH/TO/warren|rabbitmq [OPTION...]
# --help as an option lists the sizes. The nodes keep their data in TMPDIR.
set -euo pipefail
[[ ${1:-} = rabbitmq || -x ${1:-} ]] || { sed -n 2,3p "$0" >&2; exit 64; }
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/../tools/paths.sh"

"$here/../tools/setup.sh" clients >&2
broker=(--warren "$1")
if [ "$1" = rabbitmq ]; then
  export BENCH_RABBITMQ_DATA=${TMPDIR:-/tmp}
  # Asking for the version installs it.
  version=$("$here/../tools/rabbitmq.sh" version rabbit3)
  echo "RabbitMQ $version" >&2
  broker=(--rabbitmq "$("$here/../tools/rabbitmq.sh" prefix rabbit3)")
fi
PYTHONPATH=$here/../clients/python exec "$python" -B -m drill "${broker[@]}" "${@:2}"
