#!/bin/bash
# Cargo's RUSTC_WORKSPACE_WRAPPER: adds libFuzzer's coverage instrumentation to Warren's own crates.
[[ ${CARGO_CRATE_NAME:-build_script} = build_script* ]] && exec "$@"
exec "$@" -C opt-level=1 -C codegen-units=64 -C lto=off -C debug-assertions=on -C passes=sancov-module \
  -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares}
