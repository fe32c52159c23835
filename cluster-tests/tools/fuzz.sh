#!/bin/bash
# Builds and runs the fuzz targets whose names match REGEX, for `make fuzz`.
#   fuzz.sh SECONDS JOBS [REGEX]
set -euo pipefail
cd "$(dirname "$0")/../.."
export seconds=${1:-} build=${CARGO_TARGET_DIR:?use make fuzz}
jobs=${2:-} regex=${3:-.}
if ! [[ $seconds =~ ^[1-9][0-9]*$ && $jobs =~ ^[1-9][0-9]*$ ]]; then
  echo "SECONDS and JOBS must be positive integers" >&2
  exit 64
fi

# seed TARGET SEEDS_FILE
seed() {
  local corpus=$build/fuzz/$1/corpus line number=0
  local mnesia=(tar -xf node/tools/migrate/fixtures/3.13-killed.tar.gz -C "$corpus" --transform 's,.*/,,' --wildcards)
  mkdir -p "$corpus"
  case $1 in
    node-definitions) cp cluster-tests/data/definitions-*.json "$corpus" ;;
    migrate-dets) "${mnesia[@]}" '*.DAT' ;;
    migrate-disk_log) "${mnesia[@]}" '*.DCD' ;;
  esac
  [[ -f $2 ]] || return 0
  while IFS= read -r line; do
    number=$((number + 1))
    printf %b "$line" >"$corpus/seed-$number"
  done <"$2"
}

# fuzz TARGET
fuzz() {
  local binary=$build/debug/examples/$1 work=$build/fuzz/$1 TIMEFORMAT='cpu: %U %S'
  # The targets of the stores write and sync files for every input.
  [[ -w /dev/shm ]] && export TMPDIR=/dev/shm
  if { time "$binary" -max_total_time="$seconds" -timeout=60 -max_len=16384 -artifact_prefix="$work/" "$work/corpus"; } &>"$work/log"; then
    awk -v target="$1" '$2 == "DONE" { runs = substr($1, 2); edges = $4 }
      $1 == "cpu:" { printf "ok      %-22s %11s executions %5.0f CPU seconds %6d edges\n", target, runs, $2 + $3, edges }' "$work/log"
  else
    echo "FAILED  $1: see $work/log"
    awk -v binary="$binary" '/Test unit written to/ { print "        reproduce:", binary, $NF }' "$work/log"
    return 1
  fi
}
export -f fuzz

targets=()
for source in */fuzz/fuzz_targets/*.rs node/{*,*/*}/fuzz/fuzz_targets/*.rs; do
  target=$(basename "${source%/fuzz/*}")-$(basename "$source" .rs)
  [[ $target =~ $regex ]] || continue
  targets+=("$target")
  seed "$target" "${source%.rs}.seeds"
done
if ((${#targets[@]} == 0)); then
  echo "no fuzz target matches $regex" >&2
  exit 64
fi

# Examples of the whole workspace resolve to the features of `make build`, so its dependencies are reused.
# libFuzzer itself is compiled only here: `make lint` checks the targets without it.
RUSTC_WORKSPACE_WRAPPER=$PWD/cluster-tests/tools/fuzz-rustc.sh \
  cargo build --locked --keep-going --workspace --features warren/tested,libfuzzer,libfuzzer-sys/link_libfuzzer \
  "${targets[@]/#/--example=}"
printf '%s\n' "${targets[@]}" | xargs -P "$jobs" -I TARGET bash -c 'fuzz TARGET'
