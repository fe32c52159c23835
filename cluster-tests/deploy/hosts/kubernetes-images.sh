#!/bin/bash
# Builds the images of the Kubernetes tests into one archive: kubernetes-images.sh ARCHIVE BINARY [OLD_TREE OLD_BINARY]
set -euo pipefail
(($# == 2 || $# == 4)) || { sed -n 2p "$0"; exit 64; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

save() { buildah push --quiet "$1" "oci:$work/oci:$1"; }

# shellcheck source=/dev/null
source "$(dirname "$0")/../containers/buildah.sh" "$2" "$work"
save localhost/warren:latest

# A pod's first container only holds its namespaces, so any program that sleeps will do.
container=$(buildah from "$BASE")
buildah config --entrypoint '["sleep", "infinity"]' --cmd '' "$container"
buildah commit --quiet --rm "$container" localhost/pause:latest >/dev/null
save localhost/pause:latest

if (($# == 4)); then
  ENGINE=buildah IMAGE=localhost/warren:old "$3/node/packaging/image.sh" "$4" >"$work/build.log" 2>&1 || { cat "$work/build.log"; exit 1; }
  save localhost/warren:old
fi

tar -C "$work/oci" -cf "$1" .
