#!/bin/bash
# Runs the workspace's tests; the last thing it prints is the test runner's own summary.
#   run-tests.sh [ARGS...]           all tests; `make build` must have built the binaries that the cluster tests start
#   run-tests.sh --quick [ARGS...]   unit and property tests only
set -euo pipefail
cd "$(dirname "$0")/.."

has_nextest() { cargo nextest --version >/dev/null 2>&1; }

if [ "${1:-}" = --quick ]; then
  shift
  has_nextest && exec cargo nextest run --locked --workspace --features warren/tested --lib --bins "$@"
  exec cargo test --locked --workspace --features warren/tested --lib --bins "$@"
fi

if [ "$(id -u)" != 0 ]; then
  echo "SKIPPED without root: tests that need loop devices, TAP devices or network namespaces" >&2
  export NEXTEST_PROFILE=${NEXTEST_PROFILE:-unprivileged}
fi
# .config/nextest.toml keeps the cluster tests from crowding each other
has_nextest && exec cargo nextest run --locked --workspace --features warren/tested "$@"
cargo test --locked --workspace --features warren/tested --lib --bins --tests --exclude warren-cluster-tests "$@"
exec cargo test --locked -p warren-cluster-tests "$@" -- --test-threads=1
