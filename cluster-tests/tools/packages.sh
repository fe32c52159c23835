#!/bin/bash
# Prints cargo's options for the packages and features of a build: packages.sh trial|dev
# All commands for one profile use the same options, since other features would compile nearly every crate again.
set -euo pipefail

case ${1:-} in
  # Unit tests need these two features of the libraries. The program gets no switch, failpoint or service that could
  # reach them, so the simulations stay out: they ask for failpoints. The benchmarks would add features to dependencies.
  trial)
    echo --workspace --exclude=warren-{benches,broker-sim,sim} \
      --features warren-broker/simulation,warren-raft/fault-injection ;;
  dev) echo --workspace --features warren/tested ;;
  *) echo "there is no profile '${1:-}' for tests, only trial and dev" >&2; exit 64 ;;
esac
