#!/bin/bash
# Builds as little as three nodes need, and runs them until Ctrl-C. Run it through `make run`.
set -euo pipefail
cargo=${CARGO:-cargo}
read -r -a packages < <("$(dirname "$0")/packages.sh" trial)
# Scripts may look for the programs in this folder, whichever profile has built them.
programs=$CARGO_TARGET_DIR/debug

tests_are_built() { [ -e "$programs/warren-tested" ]; }

# build PROGRAM: builds it unoptimised, and puts it among the programs
build() {
  $cargo build --locked --profile trial "${packages[@]}" --bin "$1" || return

  # The tests of `make build` must keep their own programs.
  local built=$CARGO_TARGET_DIR/trial/$1
  if tests_are_built || [ "$built" -ef "$programs/$1" ]; then return 0; fi

  # A copy would write through the old file, which may be running, or be a hard link into cargo's cache.
  mkdir -p "$programs" && ln -f "$built" "$programs/$1.new" && mv -f "$programs/$1.new" "$programs/$1"
}

build_harness() {
  if CARGO_TERM_QUIET=true build warren-jepsen; then
    echo "warren-jepsen is ready."
  else
    echo "warren-jepsen failed to build. The nodes keep running." >&2
  fi
}

stop_build() {
  local group
  for group in $(jobs -pr); do
    kill -- "-$group" && echo "warren-jepsen is not built yet. The next make run goes on with it."
  done
}

# Passes the cluster's output on, and has the harness built from the greeting's last line until the cluster ends.
relay_output() {
  # The nodes take a while to stop after Ctrl-C, and there is more output.
  trap '' INT HUP
  trap stop_build EXIT

  local line
  while IFS= read -r line; do
    printf '%s\n' "$line"
    if [[ $line = Stop:*Ctrl-C ]]; then
      printf '\nBuilding warren-jepsen in the background ...\n'
      # In a process group of its own, the compilers can be ended together with cargo.
      setsid nice "$0" --harness </dev/null &
    fi
  done
}

if [ "${1:-}" = --harness ]; then
  build_harness
else
  build warren
  exec "$CARGO_TARGET_DIR/trial/warren" local-cluster > >(relay_output)
fi
