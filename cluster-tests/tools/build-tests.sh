#!/bin/bash
# Builds the programs and tests of a profile, and meanwhile installs what the tests need: build-tests.sh trial|dev [TARGETS...]
# TARGETS are cargo's options for building only some of them.
set -euo pipefail
cd "$(dirname "$0")/../.."
options=$(cluster-tests/tools/packages.sh "$1")
read -r -a packages <<<"$options"
targets=("${@:2}")
[ $# -gt 1 ] || targets=(--bins --tests)
parts=(browser clients jepsen nextest registries s3)

# Debian's packages come first: apt may ask for a password, or replace a library that the compiler is using.
cluster-tests/tools/setup.sh --only-packages "${parts[@]}"

install_tools() { cluster-tests/tools/setup.sh --no-packages "${parts[@]}" >&2; }
build() { "${CARGO:-cargo}" build --locked --profile "$1" "${packages[@]}" "${targets[@]}"; }

# The pipe carries nothing. It runs both in the foreground, where Ctrl-C reaches them, and fails if either does.
install_tools | build "$1"
