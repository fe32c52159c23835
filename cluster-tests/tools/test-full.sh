#!/bin/bash
# What is too slow or too random for every change: test-full.sh [SEED]. Run it through `make test-full`.
# STEPS names the steps to run. With SHORT, each runs once at a small size, and with the development build.
set -euo pipefail
cd "$(dirname "$0")/../.."
seed=${1:-$((RANDOM * 32768 + RANDOM))}
all_steps=(raft brokers pairs jepsen tests ignored memory power containers plain)
programs=$CARGO_TARGET_DIR/debug

# size FULL SHORT
size() { if [ -z "${SHORT:-}" ]; then echo "$1"; else echo "$2"; fi; }

# Sets `binary` to the node as it is shipped.
build_binary() {
  binary=$CARGO_TARGET_DIR/$(size release debug)/warren
  [ -n "${SHORT:-}" ] || make release
}

step_raft() {
  for profile in ci swarm wild versions; do
    "$programs/warren-sim" run --profile "$profile" --seeds "$seed..$((seed + $(size 2000 5)))"
  done
}

step_brokers() { "$programs/warren-broker-sim" sweep --mixed --from "$seed" --count "$(size 1000 6)"; }

step_pairs() { "$programs/warren-broker-sim" sweep --pairs --from "$seed" --count "$(size 1000 3)"; }

step_jepsen() { make jepsen JEPSEN_SEED="$seed"; }

step_tests() {
  export PROPTEST_RNG_SEED=$seed
  [ -n "${SHORT:-}" ] || export WARREN_SEEDS=2000 WARREN_TEST_ROUNDS=20 WARREN_TEST_FRAMES=10000000 \
    WARREN_TEST_BACKLOG=5000000 WARREN_TEST_PASSING=5000000 WARREN_TEST_FULL_SIZE=1 WARREN_TEST_CONNECTIONS=10000 \
    WARREN_TEST_QUEUES=10000 WARREN_TEST_IMPORT=10000 WARREN_TEST_BINDINGS=100000
  cluster-tests/tools/run-tests.sh --full
}

# The tests are found by the reason in their `ignore` attribute, so that none can be forgotten here.
step_ignored() {
  local names
  mapfile -t names < <(grep -rhA2 --include='*.rs' '^ *#\[ignore = ".*make test-full"\]' cluster-tests jepsen metastore node proto queues |
    sed -nE 's/.*fn ([a-z0-9_]+).*/\1/p')
  WARREN_TEST_SEED=$seed WARREN_TEST_SECONDS=$(size 600 10) cluster-tests/tools/run-tests.sh --full --run-ignored only "${names[@]}"
}

# A faster node fills its buffers faster.
step_memory() {
  build_binary
  [ -n "${SHORT:-}" ] || export WARREN_TEST_FULL_SIZE=1
  WARREN_BIN=$binary cluster-tests/tools/run-tests.sh --full memory_budget:: growth::
}

step_power() {
  # Without root it prints a notice.
  cluster-tests/bench/cloud/run.sh check || return 0
  build_binary
  cluster-tests/bench/cloud/run.sh power_cuts "$binary" --seed "$seed" --cuts "$(size 20 2)"
}

step_containers() {
  build_binary
  cluster-tests/tools/setup.sh containers
  # Status 77 means that it was skipped without root.
  RABBITMQADMIN=$(size "${RABBITMQADMIN:-}" no) cluster-tests/deploy/containers/run.sh "$binary" || [ $? = 77 ]
}

# The crates as they are shipped, without the test features. It is last, since it replaces the binary of the other steps.
step_plain() { cargo test --locked --no-fail-fast; }

read -r -a steps <<<"${STEPS:-${all_steps[*]}}"
for step in "${steps[@]}"; do
  [[ " ${all_steps[*]} " = *" $step "* ]] || { echo "test-full: there is no step $step, only: ${all_steps[*]}" >&2; exit 64; }
done

# A run is long, so a failed step does not hide the results of the later ones.
failed=()
for step in "${steps[@]}"; do
  echo "== $step, seed $seed ($(date +%T))"
  set +e
  (set -e; "step_$step")
  status=$?
  set -e
  ((status == 0)) || failed+=("$step")
done
if ((${#failed[@]} > 0)); then
  echo "repeat what failed with: make test-full SEED=$seed STEPS='${failed[*]}'${SHORT:+ SHORT=1}" >&2
  exit 1
fi
