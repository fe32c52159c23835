#!/bin/bash
# Upgrades unprepared clusters, then a loaded one and its standby, with a rollback on the way: upgrade.sh OLD_BINARY NEW_BINARY
set -euo pipefail
[[ $# = 2 && -x $1 && -x $2 ]] || { sed -n 2p "$0" >&2; exit 64; }
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/tools/paths.sh"

"$here/tools/setup.sh" clients >&2
# The nodes have fixed ports, so they get a network namespace of their own.
PYTHONPATH=$here/clients/python exec unshare -Urn sh -c 'ip link set lo up && exec "$@"' sh \
  "$python" -Bu -m upgrade "$@"
