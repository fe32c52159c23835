#!/bin/bash
# Upgrades three and five nodes under load: upgrade.sh DIRECTORY [OLD_BINARY]. Run it through `make jepsen-upgrade`.
# DIRECTORY has warren-jepsen and warren-tested. Without OLD_BINARY, the previous release is built from git history.
set -euo pipefail
(($# == 1 || $# == 2)) || { sed -n 2,3p "$0" >&2; exit 64; }
# shellcheck source=cluster-tests/tools/paths.sh
source "$(dirname "$0")/../cluster-tests/tools/paths.sh"
programs=$(realpath "$1")
tree=$programs/../warren-$previous_release
old=${2:-$tree/target/release/warren}

if (($# == 1)) && [ ! -x "$old" ]; then
  mkdir -p "$tree"
  git -C "$(dirname "$0")/.." archive "$previous_release" | tar -x -C "$tree"
  # Its own Makefile chooses the RocksDB that it was released with.
  env -u ROCKSDB_LIB_DIR make -C "$tree" release CARGO_TARGET_DIR="$tree/target"
fi

for nodes in 3 5; do
  "$programs/warren-jepsen" run --bin "$programs/warren-tested" --old-bin "$old" --store "${JEPSEN_STORE:-store}" \
    --workload rolling,classic,classic-local,dead-letter,meta-set --nemesis rolling-upgrade --nodes "$nodes" \
    --concurrency 6 --rate 15 --nemesis-interval 2 --time-limit 60
done
